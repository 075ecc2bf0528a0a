import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import { PeerError } from "../../../src/io/peer-error.ts";
import { finish } from "../../../src/io/task.ts";
import { findObstacle, probeMembers } from "../../../src/salvage/quorum-probe.ts";
import { readWatchLead } from "../../../src/server/bootstrap/restored.ts";
import type { Member } from "../../../src/server/member/member.ts";
import { clockRevision } from "../../../src/storage/backup/revision-bump.ts";
import { localRecordsOf } from "../../../src/storage/data-dir.ts";
import { Records } from "../../../src/storage/local-record-table.ts";
import { NO_SNAPSHOT } from "../../../src/storage/wal/read-log.ts";
import { Wal } from "../../../src/storage/wal/wal.ts";
import { EntryType } from "../../../src/wire/generated/messages/raft.ts";
import { decodeWatchResponse } from "../../../src/wire/generated/messages/rpc-watch.ts";
import { addStandby, runForceNewCluster, runRecover } from "../../simulation/restoring.ts";
import { urlOf } from "../../simulation/sim-network.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { runTask } from "../../support/run-task.ts";
import { scaled } from "../../support/scale.ts";
import { FakeWatchSink } from "../../support/watch-sink.ts";

function write(cluster: TestCluster, member: Member, key: string, value: string): void {
  cluster.put(member, key, value);
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
}

function startAlone(cluster: TestCluster, at: number): Member {
  const member = cluster.start(at);
  assert.ok(cluster.until(() => cluster.isReady(member)));
  assert.deepEqual(member.state.members.confState(), { voters: [member.id], learners: [] });
  return member;
}

test("a watch that resumes on a recovered standby is canceled, and misses nothing", async () => {
  const cluster = TestCluster.started({ size: 1, auth: true });
  addStandby(cluster, 2);
  const main = cluster.member(1);
  cluster.grant(main, 7n, 30);
  cluster.put(main, "k", "kept", () => {}, 7n);
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  cluster.crash(2);
  cluster.putMany(main, 20);
  assert.ok(cluster.awaitResponses());
  cluster.restart(1);
  const seen = cluster.member(1).status.revision;
  const seenTerm = cluster.member(1).status.raftStatus().term;
  cluster.kill(1);

  const plan = await runRecover(cluster, 2);
  assert.equal(plan.revision, seen - 20);
  assert.ok(plan.newRevision > seen);
  const standby = startAlone(cluster, 2);
  assert.equal(standby.status.revision, plan.newRevision);
  assert.ok(standby.status.raftStatus().term > seenTerm);
  assert.equal(cluster.read(standby, "k"), "kept");
  assert.ok(standby.state.authStore.isEnabled);
  cluster.putMany(standby, 25);
  assert.ok(cluster.awaitResponses());

  let compactRevision = 0;
  const sink = new FakeWatchSink((response) => {
    compactRevision ||= decodeWatchResponse(response).compactRevision;
  });
  const stream = standby.watch.openStream(sink, () => {
    compactRevision = plan.newRevision;
  });
  const all = { from: "", to: undefined };
  standby.watch.create(stream, { ...all, flags: 0, startRevision: seen + 1, id: 0n });
  assert.ok(cluster.until(() => compactRevision === plan.newRevision));

  // The bump is not in the log, so a new member has to get it with a snapshot.
  addStandby(cluster, 3);
  assert.equal(cluster.member(3).status.revision, plan.newRevision + 25);
  cluster.world.runFor(32_000);
  assert.equal(cluster.read(standby, "k"), undefined, "the lease should have expired");
});

for (const bumpRevision of [undefined, 2e9]) {
  test(`a second recovery from older data reuses no revision, with a bump of ${bumpRevision}`, async () => {
    const cluster = TestCluster.started({ size: 3 });
    for (const at of [1, 2, 3]) cluster.kill(at);
    await runRecover(cluster, 1);
    const first = startAlone(cluster, 1);
    cluster.putMany(first, 100);
    assert.ok(cluster.awaitResponses());
    const seen = first.status.revision;
    cluster.kill(1);
    cluster.world.runFor(1000);
    await runRecover(cluster, 2, { bumpRevision });
    const { revision } = startAlone(cluster, 2).status;
    assert.ok(seen < revision && revision < 1e14, `${revision} after ${seen}`);
  });
}

test("a recovery that ends below an earlier one's revision cancels the watches from there", async () => {
  const cluster = TestCluster.started({ size: 3 });
  for (const at of [1, 2, 3]) cluster.kill(at);
  const bumpRevision = clockRevision(cluster.world.machine(1n).start().clock.wallMs() + 3_600_000);
  const seen = (await runRecover(cluster, 1, { bumpRevision })).newRevision;
  const { newRevision } = await runRecover(cluster, 2);
  const lead = readWatchLead(startAlone(cluster, 2).backend);
  assert.ok(lead > 1 && newRevision + lead < seen, `${newRevision} + ${lead} after ${seen}`);
  cluster.kill(2);
  await runRecover(cluster, 3, { bumpRevision: 0 });
  assert.equal(readWatchLead(startAlone(cluster, 3).backend), 1);
});

test("a voter keeps an acknowledged write that it does not know to be committed", async () => {
  const cluster = TestCluster.started({ size: 3 });
  cluster.elect(1);
  cluster.kill(3);
  const follower = cluster.member(2);
  assert.ok(cluster.awaitApplied());
  // The client gets its response while the new commit index is still on its way.
  cluster.world.network.degrade(1n, 2n, { extraMs: 50 });
  cluster.put(cluster.member(1), "k", "v");
  assert.ok(cluster.awaitResponses());
  assert.deepEqual([cluster.failures, cluster.read(follower, "k")], [[], undefined]);
  cluster.kill(1);
  cluster.crash(2);
  const plan = await runRecover(cluster, 2, { bumpRevision: 0 });
  const member = startAlone(cluster, 2);
  assert.equal(cluster.read(member, "k"), "v");
  assert.deepEqual(
    [plan.revision, member.status.revision, member.mvcc.compactRevision > 0],
    [2, 2, false],
  );
});

test("old members exit when they return, even if they have formed a quorum", async () => {
  const cluster = TestCluster.started({ size: 3 });
  addStandby(cluster, 4);
  for (const at of [1, 2, 3, 4]) cluster.kill(at);
  await runRecover(cluster, 1);
  const survivor = startAlone(cluster, 1);
  write(cluster, survivor, "k", "new");
  const { term } = survivor.status.raftStatus();

  cluster.world.network.isolate(1n);
  for (const at of [2, 3, 4]) cluster.start(at);
  assert.ok(cluster.awaitReady());
  write(cluster, cluster.member(2), "k", "old");
  cluster.world.network.heal();
  assert.ok(cluster.until(() => cluster.removed.size === 3));
  assert.deepEqual([survivor.status.raftStatus().term, cluster.read(survivor, "k")], [term, "new"]);
});

test("with --auto-join, the old cluster cannot evict the recovered member", async () => {
  const cluster = TestCluster.started({ size: 3, autoJoin: { spareHosts: 1 } });
  cluster.checks.failsTest = false;
  cluster.world.runFor(10_000);
  const { id } = cluster.member(1);
  cluster.elect(2);
  cluster.kill(1);
  cluster.member(2).cluster.membership.evict(id, () => {});
  assert.ok(cluster.until(() => cluster.member(3).state.members.isEvicted(id)));
  await runRecover(cluster, 1);
  const survivor = startAlone(cluster, 1);
  // A second voter that never starts leaves the survivor without a leader, so it asks around.
  survivor.cluster.membership.add([urlOf(9n)], /* isLearner */ false, () => {});
  cluster.world.runFor(30_000);
  assert.equal(survivor.status.raftStatus().lead, 0n);
  assert.equal(cluster.node(1).member, survivor);
});

for (const [survivor, at] of [
  ["is a standby", 4],
  ["has a new secret", 1],
] as const) {
  test(`old members with --auto-join stop serving if the survivor ${survivor}`, async () => {
    const cluster = TestCluster.started({ size: 3, autoJoin: { spareHosts: 1 } });
    cluster.configure(4, { autoJoin: undefined });
    addStandby(cluster, 4);
    for (const other of [1, 2, 3, 4]) cluster.kill(other);
    await runRecover(cluster, at);
    cluster.autoJoin.hosts[0]!.configureAutoJoin({ secret: "a new secret" });
    const recovered = startAlone(cluster, at);
    cluster.world.network.isolate(BigInt(at));
    const old = [2, 3].map((other) => cluster.start(other));
    assert.ok(cluster.awaitReady());
    write(cluster, recovered, "k", "new");

    cluster.world.network.heal();
    // The old members are told when they next dial.
    cluster.world.runFor(150);
    for (const member of old) cluster.put(member, "k", "old", () => assert.fail("acknowledged"));
    assert.ok(old.every((member) => !cluster.isReady(member) && !member.status.hasLeader));
    assert.ok(cluster.awaitResponses());
  });
}

for (const tool of [runRecover, runForceNewCluster]) {
  test(`${tool.name} accepts a WAL that has an entry of a term, but not its hard state`, async () => {
    const cluster = TestCluster.started({ size: 3 });
    for (const at of [1, 2, 3]) cluster.kill(at);
    const machine = cluster.world.machine(2n);
    const { disk, clock } = machine.start();
    const walOptions = { disk, clock, log: silentLogger, directory: "/data/member/wal" };
    const { wal, contents } = Wal.open(walOptions, NO_SNAPSHOT);
    const position = { term: contents.hardState!.term + 1, index: contents.lastIndex + 1 };
    const entry = { ...position, type: EntryType.EntryNormal, data: new Uint8Array(0) };
    // The hard state follows the entries, so this is what a power failure can leave.
    const append = finish((done) => wal.append([entry], undefined, /* mustSync */ true, done));
    runTask(append, cluster.world);
    wal.close();
    machine.kill();
    await tool(cluster, 2);
    write(cluster, startAlone(cluster, 2), "k", "v");
  });
}

test("the only voter needs no recovery, unless the other's removal is not committed", async () => {
  const cluster = TestCluster.started({ size: 2 });
  cluster.elect(1);
  cluster.world.runFor(6000);
  const leader = cluster.member(1);
  const { id } = cluster.member(2);
  cluster.onSent = ({ entries }) => {
    if (entries.some(({ type }) => type === EntryType.EntryConfChange)) cluster.diskOf(2).hang();
  };
  leader.cluster.membership.remove(id, () => {});
  cluster.world.runFor(500);
  for (const at of [1, 2]) cluster.kill(at);
  const needed = await runRecover(cluster, 1);
  assert.deepEqual([needed.others[0]?.id, findObstacle(needed, [])], [id, undefined]);
  assert.match(needed.report.notes.join(), /The other members may have accepted/);

  startAlone(cluster, 1);
  cluster.stop(1);
  assert.match(findObstacle(await runRecover(cluster, 1), []) ?? "none", /is the only voter/);
});

test("the plan says that the member's data is disputed", async () => {
  const cluster = TestCluster.started({ size: 2 });
  const { id: memberId, clusterId } = cluster.member(1);
  const disputes = [[cluster.member(2).id, 1]] as const;
  for (const at of [1, 2]) cluster.kill(at);
  const records = localRecordsOf(cluster.diskOf(1), cluster.optionsOf(1));
  records.attach({ clusterId, memberId, lastIndex: 99, durableIndex: () => 1 });
  records.write(Records.provenance, { copies: [[memberId, 1]], disputes, isLost: false });
  assert.match((await runRecover(cluster, 1)).warnings.join(), /differed from m2's.*is a copy/);
});

test("a running member, an empty directory and a learner without data are rejected", async () => {
  const cluster = TestCluster.started({ size: 1 });
  await assert.rejects(runRecover(cluster, 1, { dataDir: "/other" }), /does not exist/);
  await assert.rejects(runRecover(cluster, 1), /stop the member first/);
  const joined = { memberId: 5n, clusterId: 6n, members: [] };
  cluster.start(2, { joined });
  cluster.stop(2);
  await assert.rejects(runRecover(cluster, 2), /has never caught up/);
});

for (const walDir of [undefined, "/wal"]) {
  test(`recovery survives a crash at any file operation, with --wal-dir=${walDir}`, async () => {
    const options = { walDir, walSegmentBytes: 1 << 16 };
    const cluster = TestCluster.started({ size: 1, options });
    cluster.checks.failsTest = false;
    addStandby(cluster, 2);
    write(cluster, cluster.member(1), "k", "v");
    assert.ok(cluster.awaitApplied());
    cluster.kill(1);
    cluster.crash(2);
    const disk = cluster.diskOf(2);
    const original = disk.image();
    const fresh = () => {
      disk.mount(original.afterCrash(disk.random, ["kept"]));
      cluster.checks.beginHistory();
    };

    const outcomes = new Set<string>();
    for (let call = 1, isDone = false; !isDone; call += scaled(7, 1)) {
      for (const interrupt of ["crash", "kill"] as const) {
        for (const startsFirst of [false, true]) {
          fresh();
          const onPlanned = () => disk.losePowerAt(call);
          await runRecover(cluster, 2, { onPlanned }).catch((error) => {
            if (!disk.hasLostPower) throw error;
          });
          isDone = !disk.hasLostPower;
          cluster.world.machine(2n)[interrupt]();
          if (startsFirst) {
            // The directory belongs either to the old member or to the recovered one.
            const member = cluster.start(2);
            const isRecovered = member.status.revision > 2;
            const { voters } = member.state.members.confState();
            assert.equal(voters.includes(member.id), isRecovered, `call ${call}`);
            outcomes.add(isRecovered ? "recovered" : "old");
            cluster.kill(2);
            if (isRecovered) continue;
          }
          const plan = await runRecover(cluster, 2);
          cluster.world.machine(2n).crash();
          const member = startAlone(cluster, 2);
          assert.deepEqual(
            [member.status.revision, cluster.read(member, "k")],
            [plan.newRevision, "v"],
          );
          assert.ok(plan.newRevision > 2);
          cluster.kill(2);
          const copies = disk.list("/data").filter((name) => name !== "member");
          assert.equal(copies.length, 1, `call ${call}: ${copies}`);
          assert.ok(plan.isRepeat || plan.oldDataPath === `/data/${copies[0]}`);

          disk.remove("/data/member");
          disk.rename(`/data/${copies[0]}`, "/data/member");
          const undone = await runRecover(cluster, 2, { walDir: undefined });
          assert.deepEqual([undone.self.isLearner, undone.revision], [true, 2]);
        }
      }
    }
    assert.deepEqual([...outcomes], ["old", "recovered"]);
  });
}

test("the salvage of a damaged member survives a crash at any file operation", async () => {
  const cluster = TestCluster.started({ size: 1, options: { walSegmentBytes: 1 << 16 } });
  cluster.checks.failsTest = false;
  write(cluster, cluster.member(1), "k", "v");
  cluster.stop(1);
  const disk = cluster.diskOf(1);
  const [segment] = disk.list("/data/member/wal").filter((name) => name.endsWith(".wal"));
  for (const name of ["snap/db", `wal/${segment}`]) {
    const file = disk.open(`/data/member/${name}`, { mode: "write" });
    file.writeBlocking(new Uint8Array(8192), 0);
    file.syncBlocking();
    file.close();
  }
  const damaged = disk.image();
  for (let call = 1, isDone = false; !isDone; call += scaled(7, 1)) {
    disk.mount(damaged.afterCrash(disk.random, ["kept"]));
    await runRecover(cluster, 1, { onPlanned: () => disk.losePowerAt(call) }).catch((error) => {
      if (!disk.hasLostPower) throw error;
    });
    isDone = !disk.hasLostPower;
    cluster.world.machine(1n).crash();
    const { newRevision } = await runRecover(cluster, 1);
    const member = startAlone(cluster, 1);
    assert.equal(cluster.read(member, "k"), "v", `call ${call}`);
    assert.ok(newRevision > 2 && member.status.revision === newRevision, `call ${call}`);
    cluster.kill(1);
  }
});

test("a member that a replay of the WAL would reject is probed at every URL, and removed", async () => {
  const cluster = TestCluster.started({ size: 1 });
  cluster.checks.failsTest = false;
  const first = cluster.member(1);
  const change = (start: (done: () => void) => void): void => {
    let isDone = false;
    start(() => (isDone = true));
    assert.ok(cluster.until(() => isDone));
  };
  const addLearner = (at: bigint) =>
    change((done) => first.cluster.membership.add([urlOf(at)], true, done));
  // The second learner exceeds --max-learners. A replay accepts it, and then finds its URL taken.
  addLearner(8n);
  addLearner(2n);
  const [unused, ...rejected] = first.state.members.confState().learners;
  assert.deepEqual(rejected, []);
  change((done) => first.cluster.membership.remove(unused!, done));
  addStandby(cluster, 2);
  const { id } = cluster.member(2);
  change((done) => first.cluster.membership.update(id, [urlOf(5n)], done));
  cluster.kill(1);
  cluster.diskOf(1).remove("/data/member/snap/db");

  const plan = await runRecover(cluster, 1);
  assert.ok(plan.others.every((other) => other.id !== id));
  const network = cluster.world.machine(9n).start().network;
  const probed = runTask(probeMembers(network, plan), cluster.world);
  assert.deepEqual(
    probed.map(({ member, state }) => `${member.peerUrls} ${state}`),
    [`${urlOf(2n)} no quorum`, `${urlOf(5n)} unavailable`],
  );
  assert.ok(startAlone(cluster, 1).state.members.isRemoved(id));
});

test("the probe finds a quorum, or enough voters for one", () => {
  const cluster = TestCluster.started({ size: 3 });
  addStandby(cluster, 4);
  const { clusterId } = cluster.member(1);
  const { members } = cluster.member(1).state;
  const records = members.all();
  const obstacleFor = (at: number): string => {
    const self = records.find(({ name }) => name === `m${at}`)!;
    const others = records.filter((other) => other !== self);
    const old = {
      clusterId,
      self,
      others,
      possibleOthers: [],
      isNeedless: false,
      diagnosis: { action: "start" } as const,
    };
    const network =
      cluster.world.network.networkOf(9n) ?? cluster.world.machine(9n).start().network;
    return findObstacle(old, runTask(probeMembers(network, old), cluster.world)) ?? "none";
  };
  cluster.kill(4);
  assert.match(obstacleFor(4), /has a working quorum/);
  cluster.elect(1);
  cluster.kill(1);
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  assert.match(obstacleFor(1), /has a working quorum/);
  cluster.kill(2);
  assert.match(obstacleFor(1), /enough voting members are left/);
  assert.equal(obstacleFor(4), "none");
  cluster.kill(3);
  assert.equal(obstacleFor(1), "none");
  for (const to of [1, 2]) cluster.failProbes(9, to, new PeerError("tls", "bad certificate"));
  assert.match(obstacleFor(4), /cannot tell/);
});
