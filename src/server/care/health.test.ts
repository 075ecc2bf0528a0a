import assert from "node:assert/strict";
import { test } from "node:test";
import { SmallCluster } from "../../../test/simulation/small-cluster.ts";
import type { Member } from "../member.ts";
import type { Status } from "./health.ts";
import type { ProgramFigures } from "./limits.ts";
import { judge } from "./troubles.ts";

const DAY_MS = 24 * 3600_000;

/** Starts members whose certificates end after so many days. */
function started(size: number, days = [23.5], figures: Partial<ProgramFigures> = {}) {
  const cluster = new SmallCluster(1, size);
  cluster.program = (wallMs): ProgramFigures => ({
    ...{ cpuMs: 0, longestStepMs: 5, memoryBytes: 1e8, connections: 3, connectionsMax: 1000 },
    disks: [{ path: "/data", usedBytes: 1e9, totalBytes: 1e10 }],
    certificates: days.map((left) => ({ file: `/pki/${left}.crt`, endMs: wallMs + left * DAY_MS })),
    ...figures,
  });
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  cluster.put(cluster.leader!, "a", "1");
  assert.ok(cluster.awaitResponses() && cluster.awaitEqual());
  return cluster;
}

function statusOf({ world }: SmallCluster, member: Member): Status {
  let status: Status | undefined;
  member.health.look("admin", (found) => {
    status = found;
  });
  assert.ok(world.runUntil(() => status !== undefined, 5000));
  return status!;
}

test("three healthy members are well, and one of them may fail", () => {
  const cluster = started(3);
  for (const member of cluster.running) {
    const { verdict, summary, members, troubles } = statusOf(cluster, member);
    assert.deepEqual(troubles, []);
    assert.equal(verdict, "well");
    assert.equal(summary, "Well. One more member may fail. Next limit: certificate, in 23 days.");
    assert.deepEqual(members.map(({ role }) => role).sort(), ["follower", "follower", "leader"]);
    assert.equal(new Set(members.map(({ fingerprint }) => fingerprint)).size, 1);
    for (const one of members) {
      assert.deepEqual([one.reachable, one.differs, one.lag, one.revision], [true, false, 0, 2]);
      assert.equal(one.version, "3.7.5");
      assert.match(one.quorateVersion, /^\d/);
    }
  }
});

test("a lost member is shown as it was, with the commands that replace it", () => {
  const cluster = started(3);
  cluster.world.runFor(20_000);
  const lost = cluster.running.find((member) => member !== cluster.leader)!;
  const { id } = lost;
  cluster.kill(cluster.numberOf(lost));
  cluster.world.runFor(60_000);
  const status = statusOf(cluster, cluster.leader!);
  assert.equal(status.verdict, "watch");
  assert.equal(status.mayFail, 0);
  const shown = status.members.find((member) => member.id === id)!;
  assert.deepEqual([shown.reachable, shown.role, shown.version], [false, "", "3.7.5"]);
  assert.ok(shown.seenMsAgo >= 60_000 && shown.seenMsAgo < 75_000, String(shown.seenMsAgo));
  const [trouble] = status.troubles;
  assert.ok(trouble!.commands.includes(`etcdctl member remove ${id.toString(16)}`));
  assert.equal(trouble!.page, "docs/operate/lost-member.md");
  assert.match(
    status.summary,
    /^Watch\. m\d does not respond\. No more member may fail\. Next limit/,
  );
});

test("the name and URL of a member cannot add a command to those that an operator copies", () => {
  const cluster = started(1);
  const [own] = statusOf(cluster, cluster.member(1)).members;
  const added = { name: "it's\nid", peerUrls: ["http://a;$(id):1"], reachable: false };
  const members = [{ ...own!, ...added }];
  const [trouble] = judge({ members, limits: [], alarms: [], mayFail: 0, leaderChanges: 0 });
  const { commands } = trouble!;
  assert.equal(commands.at(-1), "etcdctl member add 'it'\\''s?id' --peer-urls 'http://a;$(id):1'");
  assert.doesNotMatch(commands.join(""), /\n/);
});

test("without a quorum the last member tells what it knows", () => {
  const cluster = started(3);
  cluster.world.runFor(20_000);
  cluster.kill(1);
  cluster.kill(2);
  cluster.world.runFor(30_000);
  const status = statusOf(cluster, cluster.member(3));
  assert.deepEqual([status.verdict, status.mayFail], ["trouble", -1]);
  assert.match(status.summary, /^Trouble\. There is no leader, so nobody can write\. Next limit/);
  assert.equal(status.troubles.length, 1);
  assert.match(status.troubles[0]!.cause, /^1 of 3 voting members respond; missing: m1, m2$/);
  assert.ok(status.members.every(({ version }) => version === "3.7.5"));
});

test("a member with other data is marked", () => {
  const cluster = started(3);
  const { mvcc, id } = cluster.member(2);
  mvcc.begin();
  mvcc.put(Buffer.from("a"), 0, 1, Buffer.from("2"), 0, 1, 0n);
  mvcc.end();
  const { members, verdict, troubles } = statusOf(cluster, cluster.member(1));
  assert.deepEqual(
    members.filter(({ differs }) => differs).map((member) => member.id),
    [id],
  );
  assert.equal(verdict, "trouble");
  assert.match(troubles[0]!.text, /^m2 has other data than the majority$/);
});

test("limits of all members are listed, the first to be reached first", () => {
  const disks = [{ path: "/data", usedBytes: 95, totalBytes: 100 }];
  const cluster = started(3, [400, 5.5], { disks });
  const { limits, verdict, troubles } = statusOf(cluster, cluster.member(1));
  assert.deepEqual(
    limits
      .slice(0, 3)
      .map(({ subject }) => subject)
      .sort(),
    [...["m1:/pki/5.5.crt", "m2:/pki/5.5.crt", "m3:/pki/5.5.crt"]],
  );
  assert.equal(verdict, "watch");
  assert.deepEqual([...new Set(troubles.map(({ page }) => page))].sort(), [
    ...["docs/operate/certificates.md", "docs/operate/no-space.md"],
  ]);
});

test("the quota of a prefix that grows has a date", () => {
  const cluster = started(1, []);
  const member = cluster.member(1);
  cluster.put(member, "quorate.io/quotas//jobs/", ":132");
  cluster.put(member, "quorate.io/quotas//calm/", ":132");
  for (let minute = 0; minute < 12; minute++) {
    cluster.world.runFor(60_000);
    cluster.put(member, `/jobs/${minute}`, "");
  }
  assert.ok(cluster.awaitResponses());
  const { limits } = statusOf(cluster, member);
  const of = (prefix: string) => limits.find(({ subject }) => subject === prefix)!;
  assert.equal(Math.round(of("/jobs/").reachedInMs / 3600_000), 2);
  assert.match(of("/jobs/").text, /of its quota; it is full in .* at this rate$/);
  assert.equal(of("/calm/").reachedInMs, -1);
});

test("many callers who wait for a lost member share one status", () => {
  let looked = 0;
  const cluster = started(3, [], {
    get connections() {
      return ++looked;
    },
  });
  cluster.kill(3);
  cluster.world.runFor(5000);
  looked = 0;
  let told = 0;
  for (let n = 0; n < 500; n++)
    cluster.member(1).health.look(n % 2 === 0 ? "admin" : "user", () => told++);
  let most = 0;
  let before = 0;
  const look = (): boolean => {
    most = Math.max(most, told - before);
    before = told;
    return told === 500;
  };
  assert.ok(cluster.world.runUntil(look, 5000));
  assert.ok(most < 20, `${most} responses in one turn`);
  assert.ok(looked < 20, `${looked} times`);
});

test("a file whose certificate is damaged is no file without a limit", () => {
  const cluster = started(1, [Number.NaN]);
  const { verdict, troubles } = statusOf(cluster, cluster.member(1));
  assert.equal(verdict, "trouble");
  assert.equal(troubles[0]!.text, "/pki/NaN.crt on m1 has no certificate that can be read");
  assert.equal(troubles[0]!.page, "docs/operate/certificates.md");
});

test("members that are slow for minutes are named", () => {
  const cluster = started(1, [], { longestStepMs: 300 });
  assert.equal(statusOf(cluster, cluster.member(1)).verdict, "well");
  cluster.world.runFor(10 * 60_000);
  const { summary } = statusOf(cluster, cluster.member(1));
  assert.equal(
    summary,
    "Watch. Single requests hold up all others on m1. There is only one member.",
  );
});

test("when the first backup fails, the status tells why at once", () => {
  const cluster = new SmallCluster(1, 1, {
    backup: { directory: "/backups", intervalMs: DAY_MS, keepCount: 7 },
  });
  const { disk } = cluster.world.machine(1n);
  const make = disk.makeDirectory.bind(disk);
  disk.makeDirectory = (path) => {
    if (path === "/backups") throw new Error("mkdir /backups: permission denied");
    make(path);
  };
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  cluster.world.runFor(5000);
  const { verdict, troubles } = statusOf(cluster, cluster.member(1));
  assert.equal(verdict, "watch");
  const text = "m1 has made no good backup yet: mkdir /backups: permission denied";
  assert.deepEqual([troubles[0]!.text, troubles[0]!.page], [text, "docs/operate/backup.md"]);
  disk.makeDirectory = make;
  cluster.world.runFor(10 * 60_000);
  assert.equal(statusOf(cluster, cluster.member(1)).verdict, "well");
});
