import assert from "node:assert/strict";
import { test } from "node:test";
import { type FakeSetup, plainErrors, run } from "../../../../../test/fake-world.ts";
import {
  type CareStatusResponseInit,
  encodeCareStatusResponse,
  type MemberHealthInit,
} from "../../../../wire/generated/messages/quorate.ts";
import { Code, RpcError } from "../../../../wire/status.ts";

const members: readonly MemberHealthInit[] = [1, 2, 3].map((at) => ({
  ...{ id: BigInt(at), name: `n${at}`, clientUrls: [`http://n${at}:2379`], reachable: true },
  ...{ role: at === 1 ? "leader" : "follower", version: "3.7.5", quorateVersion: "0.1.0" },
  ...{ dbSize: 1_234_567, revision: 4711, fingerprint: "a1b2c3d4", comparedIndex: 9 },
}));

const well: CareStatusResponseInit = {
  verdict: "well",
  summary: "Well. One more member may fail. Next limit: certificate, in 23 days.",
  mayFail: 1,
  members,
  limits: [
    {
      ...{ kind: "certificate", subject: "n2:/etc/etcd/pki/long-name-of-a-folder/n2.crt" },
      ...{ unit: "seconds", reachedInMs: 23.5 * 24 * 3600_000 },
    },
    { kind: "disk", subject: "n1:/", used: 1e9, total: 1e10, unit: "bytes", reachedInMs: -1 },
    { kind: "disk", subject: "n3:/", used: 5e9, total: 1e10, unit: "bytes", reachedInMs: -1 },
  ],
};

const lost: CareStatusResponseInit = {
  ...well,
  verdict: "watch",
  summary: "Watch. n3 does not respond. No more member may fail.",
  members: [
    ...members.slice(0, 2),
    { id: 3n, name: "n3", clientUrls: ["http://n3:2379"], seenMsAgo: 300_000 },
  ],
  troubles: [
    {
      ...{ severity: "watch", text: "n3 does not respond", cause: "it last did 5 min ago" },
      ...{ commands: ["etcdctl member remove 3"], page: "docs/operate/lost-member.md" },
    },
  ],
};

function says(status: CareStatusResponseInit): FakeSetup {
  return { answer: () => encodeCareStatusResponse(status) };
}

test("a healthy cluster is one screen of 80 columns, and exit code 0", async () => {
  const { out, code } = await run(["status"], says(well));
  assert.equal(code, 0);
  assert.equal(
    out,
    `Well. One more member may fail. Next limit: certificate, in 23 days.

member          role     version            lag database  revision, fingerprint
n1              leader   3.7.5/0.1.0          0   1.2 MB  4711 a1b2c3d4
n2              follower 3.7.5/0.1.0          0   1.2 MB  4711 a1b2c3d4
n3              follower 3.7.5/0.1.0          0   1.2 MB  4711 a1b2c3d4

limit         of                        used                  reached
certificate   …-name-of-a-folder/n2.crt                       in 23 days
disk          n3:/                      5.0 GB of 10 GB       –
`,
  );
});

test("troubles have their commands, and the exit code tells how urgent they are", async () => {
  const { out, code } = await run(["status"], says(lost));
  assert.equal(code, 10);
  assert.match(out, /^n3 +does not respond, last seen 5 min ago$/m);
  assert.match(
    out,
    /\n\nsoon: n3 does not respond\n {2}it last did 5 min ago\n {4}etcdctl member remove 3\n {2}see docs/,
  );
  assert.ok(out.split("\n").every((line) => line.length <= 80));
  const urgent = await run(["status", "-w", "json"], says({ ...lost, verdict: "trouble" }));
  assert.equal(urgent.code, 11);
  assert.equal(JSON.parse(urgent.out).verdict, "trouble");
});

test("the response of the member that reaches most others is shown", async () => {
  let calls = 0;
  const answer = () => {
    calls++;
    if (calls === 1) return encodeCareStatusResponse(lost);
    if (calls === 2) throw new RpcError(Code.Internal, "down");
    return encodeCareStatusResponse(well);
  };
  const ran = await run(["status", "--endpoints=n1:2379,n2:2379", "--cluster"], { answer });
  assert.equal(ran.code, 0);
  assert.equal(calls, 3);
  assert.match(plainErrors(ran), /^no response from n2:2379: /m);
});

test("silence and servers that are not Quorate have other exit codes", async () => {
  const fail = (code: Code): FakeSetup => ({
    answer: () => {
      throw new RpcError(code, "no");
    },
  });
  const silent = await run(["status"], fail(Code.Unavailable));
  assert.equal(silent.code, 2);
  assert.match(plainErrors(silent), /no endpoint responds\. Start the members: /);
  assert.equal((await run(["status"], fail(Code.Unimplemented))).code, 4);
  // A wrong password must not make a script report that the cluster is down.
  for (const words of [["status"], ["status", "--user=ann:wrong"]]) {
    const refused = await run(words, fail(Code.InvalidArgument));
    assert.equal(refused.code, 1);
    assert.match(plainErrors(refused), /the members work, but refuse to tell: check --user/);
  }
});

test("in a cluster with a member of Go etcd, a cron script gets no mail while all is well", async () => {
  let calls = 0;
  const answer = () => {
    calls++;
    if (calls === 1) throw new RpcError(Code.Unimplemented, "unknown service quoratepb.Care");
    return encodeCareStatusResponse(well);
  };
  const ran = await run(["status", "--endpoints=n1:2379,n2:2379"], { answer });
  assert.equal(ran.code, 0);
  assert.equal(ran.err, "");
});
