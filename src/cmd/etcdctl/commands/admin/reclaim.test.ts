import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import {
  type FakeSetup,
  plainErrors,
  type RunResult,
  run,
} from "../../../../../test/support/fake-etcdctl.ts";
import { temporaryDirectory } from "../../../../../test/support/temporary-directory.ts";
import { encodeMemberListResponse } from "../../../../wire/generated/messages/rpc-cluster.ts";
import { encodeRangeResponse } from "../../../../wire/generated/messages/rpc-kv.ts";
import {
  AlarmType,
  encodeAlarmResponse,
  encodeStatusResponse,
} from "../../../../wire/generated/messages/rpc-maintenance.ts";
import { Code, RpcError } from "../../../../wire/status.ts";

const header = { clusterId: 1n, memberId: 0xa2n, revision: 50, raftTerm: 2 };
const READ_ONLY = ["Alarm", "MaintenanceLog", "MemberList", "Status"];

/** Fakes a cluster that has the leader m2, a learner, and by default a NOSPACE alarm. */
function cluster({ hasAlarm = true, errors = [] as string[], sizeAfter = 1000 } = {}): FakeSetup {
  let dbSize = 9900;
  const members = [
    { id: 0xa2n, name: "m2", clientURLs: ["http://c:2"] },
    { id: 0xa3n, name: "m3", clientURLs: ["http://c:3"], isLearner: true },
  ];
  const alarms = hasAlarm ? [{ memberID: 0xa2n, alarm: AlarmType.NOSPACE }] : [];
  return {
    respond: ({ path }) => {
      if (path.endsWith("/MemberList")) return encodeMemberListResponse({ header, members });
      if (path.endsWith("/Alarm")) return encodeAlarmResponse({ header, alarms });
      if (path.endsWith("/Defragment")) dbSize = sizeAfter;
      if (!path.endsWith("/Status")) return new Uint8Array(0);
      return encodeStatusResponse({ header, dbSize, dbSizeQuota: 10_000, leader: 0xa2n, errors });
    },
  };
}

function methodsOf({ calls }: RunResult): string[] {
  return [...new Set(calls.map(({ path }) => path.split("/").at(-1)!))].sort();
}

test("reclaim does nothing without a NOSPACE alarm, unless it is forced", async () => {
  const idle = await run(["reclaim", "--yes"], cluster({ hasAlarm: false }));
  assert.equal(idle.code, 0);
  assert.match(idle.out, /^No NOSPACE alarm is active/);
  assert.deepEqual(methodsOf(idle), ["Alarm"]);
  const words = ["reclaim", "--yes", "--force", "--snapshot="];
  const forced = await run(words, cluster({ hasAlarm: false }));
  assert.ok(methodsOf(forced).includes("Compact"));
  assert.doesNotMatch(forced.out, /Disarm/);
});

test("reclaim --dry-run shows the plan and changes nothing", async () => {
  const ran = await run(["reclaim", "--dry-run", "--yes"], cluster());
  assert.equal(ran.code, 0, ran.err);
  assert.deepEqual(methodsOf(ran), READ_ONLY);
  assert.match(ran.out, /1\. Save a snapshot of m2 to reclaim-\d{8}T\d{6}Z-r50\.db\n/);
  assert.match(ran.out, /Dry run: nothing was changed\.\n$/);
  const json = await run(["reclaim", "--dry-run", "-w", "json"], cluster());
  assert.equal(JSON.parse(json.out).plan.length, 5);
});

test("reclaim requires confirmation from a terminal", async () => {
  const answer = (stdin: string, isInputTerminal: boolean): Promise<RunResult> =>
    run(["reclaim", "--snapshot="], { ...cluster(), stdin, isInputTerminal });
  for (const ran of [
    await answer("\n", /* isInputTerminal */ true),
    await answer("", /* isInputTerminal */ true),
    await answer("y\n", /* isInputTerminal */ false),
  ]) {
    assert.equal(ran.code, 1);
    assert.match(ran.out, /^Plan:$/m);
    assert.deepEqual(methodsOf(ran), READ_ONLY);
  }
  assert.equal((await answer("y\n", /* isInputTerminal */ true)).code, 0);
});

test("reclaim runs its steps in order, and touches no key", async () => {
  const ran = await run(["reclaim", "--snapshot=", "--yes", "--keep-revisions=10"], cluster());
  assert.deepEqual(ran.out.slice(ran.out.indexOf("[1/4]")).split("\n"), [
    "[1/4] Compact all history before revision 40 (current: 50). " +
      "Deleted keys and old values will be lost, because no snapshot is saved",
    "[2/4] Defragment m2 (leader)",
    "      9.9 kB → 1.0 kB",
    "[3/4] Disarm the NOSPACE alarm",
    "[4/4] Check that writes succeed",
    "Reclaimed 8.9 kB in total. The cluster accepts writes.",
    "",
  ]);
  const writes = methodsOf(ran).filter((method) => !READ_ONLY.includes(method));
  assert.deepEqual(writes, ["Compact", "Defragment", "LeaseGrant", "LeaseRevoke"]);
});

test("reclaim waits for every voter to finish compacting before it defragments", async () => {
  const members = [
    { id: 0xa1n, name: "m1", clientURLs: ["http://c:1"] },
    { id: 0xa2n, name: "m2", clientURLs: ["http://c:2"] },
  ];
  const { respond } = cluster();
  const methods: string[] = [];
  await run(["reclaim", "--snapshot=", "--yes"], {
    respond(call) {
      const method = call.path.split("/").at(-1)!;
      methods.push(method);
      if (method === "MemberList") return encodeMemberListResponse({ header, members });
      return respond!(call);
    },
  });
  const steps = methods.filter((method) => method === "Compact" || method === "Defragment");
  assert.deepEqual(steps, ["Compact", "Compact", "Defragment", "Defragment"]);
});

test("on etcd, reclaim recommends a retention only if Kubernetes does not compact already", async () => {
  const adviceWith = async (objectCount: number): Promise<string> => {
    const { respond } = cluster();
    const { out } = await run(["reclaim", "--snapshot=", "--yes"], {
      respond(call) {
        if (call.path.endsWith("/MaintenanceLog")) throw new RpcError(Code.Unimplemented, "");
        if (call.path.endsWith("/Range")) return encodeRangeResponse({ count: objectCount });
        return respond!(call);
      },
    });
    return out;
  };
  assert.match(await adviceWith(0), /Set --auto-compaction-retention/);
  assert.match(await adviceWith(5), /API server already compacts.*fix their controller/s);
});

test("reclaim never overwrites a file", async (t) => {
  const directory = temporaryDirectory("reclaim", t);
  const path = join(directory, "before.db");
  writeFileSync(path, "first run");
  const ran = await run(["reclaim", "--yes", `--snapshot=${path}`], cluster());
  assert.match(plainErrors(ran), /before\.db already exists/);
  assert.deepEqual(methodsOf(ran), READ_ONLY);
  assert.equal(readFileSync(path, "utf8"), "first run");
});

test("reclaim stops at the first problem", async () => {
  const words = ["reclaim", "--snapshot=", "--yes"];
  const corrupt = await run(words, cluster({ errors: ["alarm:CORRUPT"] }));
  assert.equal(corrupt.code, 1);
  assert.match(plainErrors(corrupt), /m2 reports alarm:CORRUPT\. Nothing was changed/);
  assert.deepEqual(methodsOf(corrupt), ["Alarm", "MemberList", "Status"]);
  const full = await run(words, cluster({ sizeAfter: 9500 }));
  assert.match(plainErrors(full), /step 3 failed: m2 still uses 9\.5 kB of its 10 kB quota/);
  assert.ok(!methodsOf(full).includes("LeaseGrant"));
});
