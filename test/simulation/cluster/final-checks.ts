// Liveness and convergence checks at the end of a run. Once fault injection has stopped and at
// least a majority of the members is healthy, the cluster must recover, and every member must reach
// the same state as the model.

import { deepStrictEqual } from "node:assert";
import { Job } from "../../../src/base/job.ts";
import { Column } from "../../../src/state/accounting/prefix-tree.ts";
import { KeepSet } from "../../../src/state/mvcc/hash.ts";
import { findRecordKey, foundKey } from "../../../src/state/mvcc/record-key.ts";
import { ALL_RECORDS, Records } from "../../../src/storage/local-record-table.ts";
import { snapshotRecordsSteps, validSnapshots } from "../../../src/storage/wal/log-summary.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { hashOf } from "../../model/hash-of.ts";
import { alarmTexts } from "./alarm-model.ts";
import { authSnapshot } from "./auth-model.ts";
import type { SimCluster } from "./cluster.ts";
import { removeThrottles } from "./control-keys.ts";
import { blocksWrites, disarm } from "./edge-case-workload.ts";
import { awaitJoined } from "./join-faults.ts";
import { startAddedMembers } from "./membership-workload.ts";
import { SLOWEST_WRITE_MS } from "./nemesis.ts";
import { SimClient } from "./sim-client.ts";
import type { SimNode } from "./sim-node.ts";
import { require, Violation } from "./violation.ts";
import type { Workload } from "./workload.ts";

/** Allows for elections, request timeouts, and snapshot transfers to lagging members. */
const RECOVERY_LIMIT_MS = 120_000;
const RETRY_MS = 500;
/** The time within which a disk of normal speed reports a failure that is already in progress. */
const DISK_FAILURE_WAIT_MS = 3000;
const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");

/**
 * Clears all faults and restarts the members. If `mayLoseMinority` is true, a minority may stay
 * down. Returns false if the cluster is rightly waiting for an operator (see divergence.ts).
 */
export function recover(cluster: SimCluster, mayLoseMinority = true): boolean {
  const { world, plan } = cluster;
  const { network } = world;
  network.heal();
  // Liveness needs a network that is fast relative to the election timeout. A learner, for example,
  // is promoted only if a linearizable read, which takes four messages, completes within one
  // election timeout.
  const [minDelayMs, maxDelayMs] = network.faults.delayMs;
  const { electionMs } = cluster.nodes[0]!.options;
  const delayMs = [minDelayMs, Math.min(maxDelayMs, electionMs / 4)] as const;
  network.faults = { ...network.faults, delayMs, lossOneIn: Infinity, snapshotCutOneIn: Infinity };
  cluster.backupTarget.bucket.status = "up";
  const areStopped = (): boolean => !cluster.nodes.some(({ isStopping }) => isStopping);
  require(cluster.runUntil(areStopped, RECOVERY_LIMIT_MS), "a member stops in time", () => {
    return `m${cluster.nodes.find(({ isStopping }) => isStopping)?.number} is still running`;
  });
  if (mayLoseMinority && !plan.operations.includes("members")) failMinority(cluster);
  for (const { machine } of cluster.nodes) {
    machine.disk.clearFaults();
    machine.disk.syncMs = plan.syncMs;
    machine.disk.availableBytes = Infinity;
    machine.clock.loopIterationMs = 0;
  }
  // A write that is still in flight may fail and make its member exit. A paused member sees the
  // failure only when it resumes.
  const isPaused = ({ machine }: SimNode): boolean => machine.clock.isPaused;
  cluster.runUntil(() => ![...cluster.faultyDisks].some(isPaused), RECOVERY_LIMIT_MS);
  const wasSlow = plan.faults.has("slowDisk") || plan.faults.has("slowDisks");
  cluster.runFor(wasSlow ? SLOWEST_WRITE_MS : DISK_FAILURE_WAIT_MS);
  for (const node of cluster.nodes) if (!node.staysDown && !node.isUp) cluster.start(node);
  // Let the members apply what they know to be committed.
  cluster.runFor(RETRY_MS);
  startAddedMembers(cluster);
  cluster.trace.add(`recovery of ${cluster.upNodes.map(({ number }) => `m${number}`)}`);
  if (!cluster.divergence.awaitOutcome(RECOVERY_LIMIT_MS)) return false;
  awaitJoined(cluster, RECOVERY_LIMIT_MS);
  awaitRemoved(cluster);
  awaitRepair(cluster);
  if (plan.operations.includes("edgeCases")) restartAll(cluster);
  removeThrottles(cluster, RECOVERY_LIMIT_MS);
  deleteExcessData(cluster);
  checkLiveness(cluster);
  return true;
}

/** Waits until the corrupted member has completed a scrub, after being repaired if necessary. */
function awaitRepair(cluster: SimCluster): void {
  const node = cluster.corrupted;
  if (node === undefined) return;
  if (node.member?.status.isQuarantined === false) node.member.integrity.scrubber.start();
  const sinceMs = node.machine.clock.wallMs();
  const before = node.member;
  const isHealthy = (): boolean => {
    const { member, staysDown, isReady } = node;
    if (staysDown) return true;
    if (member === undefined || member.status.isQuarantined || !isReady) return false;
    return member.integrity.scrubber.lastCompletedMs >= (member === before ? sinceMs : 1);
  };
  require(cluster.runUntil(isHealthy, RECOVERY_LIMIT_MS), "a corrupted member is repaired", () => {
    return `m${node.number}: ${node.member?.integrity.report().repairError}`;
  });
}

/** Deletes keys if they fill the quota. That must be all that an operator has to do. */
function deleteExcessData(cluster: SimCluster): void {
  const { oracle, world } = cluster;
  const client = new SimClient(0, cluster, world.random.fork("cleanup"));
  const request = encodeDeleteRangeRequest({ key: bytes("k"), rangeEnd: bytes("l") });
  for (let ms = 0; ms < RECOVERY_LIMIT_MS; ms += RETRY_MS) {
    if (oracle.liveBytes.at(-1)! < 0.85 * oracle.quotaBytes) return;
    client.node = cluster.leader ?? client.node;
    client.send("free space", "/etcdserverpb.KV/DeleteRange", request, () => {});
    cluster.runFor(RETRY_MS);
  }
}

/** Restarts every member, to verify that each can recover from its data directory. */
function restartAll(cluster: SimCluster): void {
  const running = cluster.upNodes;
  for (const node of running) node.kill();
  for (const node of running) cluster.start(node);
  const client = new SimClient(0, cluster, cluster.world.random.fork("operator"));
  const tryDisarm = (): boolean => {
    const leader = cluster.leader;
    if (leader?.isReady !== true) return false;
    client.node = leader;
    disarm(cluster, client);
    return !cluster.oracle.alarms.some(blocksWrites);
  };
  for (let left = RECOVERY_LIMIT_MS; left > 0 && !tryDisarm(); left -= RETRY_MS) {
    cluster.runFor(RETRY_MS);
  }
  require(tryDisarm(), "the cluster recovers with a majority", () => "alarms cannot be disarmed");
}

/** In about a third of the runs, permanently fails a minority of the members. */
function failMinority(cluster: SimCluster): void {
  const random = cluster.world.random.fork("recovery");
  if (!random.oneIn(3)) return;
  for (const node of cluster.nodes) {
    if (node.staysDown || !cluster.toleratesFailureOf(node) || !random.oneIn(2)) continue;
    if (node.isRunning) node.crash();
    node.staysDown = true;
  }
}

/** Waits until removed members have learned of their removal from the others. */
function awaitRemoved(cluster: SimCluster): void {
  const removedNodes = (): SimNode[] => {
    const members = cluster.leader?.member?.state.members;
    if (members === undefined) return [];
    return cluster.upNodes.filter(({ memberId }) => members.isRemoved(memberId!));
  };
  const hasLeader = (): boolean => cluster.leader !== undefined;
  require(cluster.runUntil(
    hasLeader,
    RECOVERY_LIMIT_MS,
  ), "the cluster recovers with a majority", () => {
    return "there is no leader";
  });
  // As in etcd, a member that was removed before it received any entries cannot learn of its
  // removal.
  for (const node of removedNodes()) {
    if (node.member!.status.term > 0) continue;
    node.kill();
    node.staysDown = true;
  }
  const isSettled = (): boolean => hasLeader() && removedNodes().length === 0;
  require(cluster.runUntil(isSettled, RECOVERY_LIMIT_MS), "removed members shut down", () =>
    removedNodes()
      .map(({ number }) => `m${number} is still running`)
      .join(", "));
}

/** Checks that each member accepts a write, and that all reach the same index. */
function checkLiveness(cluster: SimCluster): void {
  const running = cluster.upNodes;
  for (const node of running) {
    if (isLearner(cluster, node)) continue;
    const client = new SimClient(0, cluster, cluster.world.random.fork(`last ${node.number}`));
    client.node = node;
    let isWritten = false;
    const key = bytes(`last ${node.number}`);
    const attempt = (): void => {
      client.send("last put", "/etcdserverpb.KV/Put", encodePutRequest({ key }), (result) => {
        if (result instanceof Uint8Array) isWritten = true;
        else cluster.world.schedule.after(RETRY_MS, attempt);
      });
    };
    attempt();
    // A delayed request may still remove one of the members.
    const isOver = (): boolean => isWritten || node.staysDown;
    require(cluster.runUntil(
      isOver,
      RECOVERY_LIMIT_MS,
    ), "the cluster recovers with a majority", () => {
      return `m${node.number} does not accept writes`;
    });
  }
  awaitCaughtUp(cluster, running);
}

/** Waits until all members have applied the latest index, which lease expiry keeps advancing. */
function awaitCaughtUp(cluster: SimCluster, running: readonly SimNode[]): void {
  const areEqual = (): boolean => {
    const { index } = cluster.oracle;
    return running.every(
      ({ member, staysDown }) => staysDown || member?.status.appliedIndex === index,
    );
  };
  require(cluster.runUntil(areEqual, RECOVERY_LIMIT_MS), "members catch up", () =>
    running.map(({ number, member }) => `m${number} ${member?.status.appliedIndex}`).join(", "));
}

/** Uses the leader's view, because the member itself may be lagging. */
function isLearner(cluster: SimCluster, { memberId }: SimNode): boolean {
  return cluster.leader?.member?.state.members.find(memberId!)?.isLearner === true;
}

export function runFinalChecks(cluster: SimCluster, workload: Workload): void {
  workload.watchers.finish();
  readAll(cluster);
  awaitCaughtUp(cluster, cluster.upNodes);
  awaitFreeQuotas(cluster);
  awaitFullSpeed(cluster);
  compareStates(cluster);
  compareHashes(cluster);
  compareRecords(cluster);
  for (const node of cluster.upNodes) {
    checkDatabase(cluster, node);
    checkLog(node);
  }
  // The members' backups can overlap, so that one of them always has a temporary file.
  for (const node of cluster.upNodes) awaitExpectedFiles(cluster, node);
}

/** Checks that compactions finish, and that writes are no longer slowed down afterward. */
function awaitFullSpeed(cluster: SimCluster): void {
  const slowNodes = (): SimNode[] =>
    cluster.upNodes.filter(({ member }) => {
      const { state } = member!;
      const { flowControl, writeQueue } = member!.admission;
      const isCompacting = state.compaction.current !== undefined;
      return isCompacting || flowControl.slowdown > 0 || writeQueue.sizeBytes > 0;
    });
  const isOver = cluster.runUntil(() => slowNodes().length === 0, RECOVERY_LIMIT_MS);
  require(isOver, "compaction and flow control end", () =>
    slowNodes()
      .map(
        ({ number, member }) =>
          `m${number} is slowed down by ${member!.admission.flowControl.slowdown}`,
      )
      .join(", "));
  awaitCaughtUp(cluster, cluster.upNodes);
}

/** A running member has renamed or acted on the other records. */
const LASTING_RECORDS = ALL_RECORDS.filter(
  (record) => record !== Records.join && record !== Records.evicted,
);
/** The files that a member may retain indefinitely, relative to its data directory. */
const EXPECTED_FILES: readonly RegExp[] = [
  ...LASTING_RECORDS.map(({ fileName }) => new RegExp(`^member/${fileName}(\\.tmp)?$`)),
  /^member\/quorate-events$/,
  /^member\.evicted-\d+\//,
  /^member\/snap\/db(\.corrupted\.old)?$/,
  /^member\/snap\/[0-9a-f]{16}-[0-9a-f]{16}\.snap(\.broken)?$/,
  /^member\/wal\/[0-9a-f]{16}-[0-9a-f]{16}\.wal(\.broken)?$/,
];
/** The preallocated next WAL segment, of which there is at most one. */
const NEXT_SEGMENT = /^member\/wal\/(0|1|reused)\.tmp$/;

/** Checks for leaks: temporary files must eventually be removed. */
function awaitExpectedFiles(cluster: SimCluster, node: SimNode): void {
  const unexpected = (): string[] => (cluster.upNodes.includes(node) ? unexpectedFiles(node) : []);
  for (let left = RECOVERY_LIMIT_MS; left > 0 && unexpected().length > 0; left -= RETRY_MS) {
    cluster.runFor(RETRY_MS);
  }
  require(unexpected().length === 0, "the data directory has only expected files", () =>
    unexpected().join(", "));
}

function unexpectedFiles({ number, machine: { disk }, member }: SimNode): string[] {
  const filesUnder = (path: string): string[] =>
    disk.isDirectory(path)
      ? disk.list(path).flatMap((name) => filesUnder(`${path}/${name}`))
      : [path];
  const files = filesUnder("/data")
    // A file that the disk failed to remove may stay until the next startup.
    .filter((path) => !disk.failedRemovals.has(path))
    .map((path) => path.slice("/data/".length));
  const checkpointFile = `member/quorate-index-${member!.backend.checkpointId.toString(16).padStart(12, "0")}`;
  const nextSegment = files.find((file) => NEXT_SEGMENT.test(file));
  // As in etcd, a received snapshot that raft ignored is retained until the next snapshot.
  const mayBeNeeded = (file: string): boolean => {
    const index = /^member\/snap\/([0-9a-f]{16})\.snap\.db$/.exec(file)?.[1];
    if (index === undefined) return false;
    return (
      Number.parseInt(index, 16) >= (validSnapshots(disk, "/data/member/wal").at(-1)?.index ?? 0)
    );
  };
  return files
    .filter((file) => file !== checkpointFile && file !== nextSegment && !mayBeNeeded(file))
    .filter((file) => !EXPECTED_FILES.some((pattern) => pattern.test(file)))
    .map((file) => `m${number}: ${file}`);
}

/** Reads all keys from all voters. `checkResponse` verifies the results. */
function readAll(cluster: SimCluster): void {
  let responses = 0;
  const request = encodeRangeRequest({ key: bytes("\0"), rangeEnd: bytes("\0") });
  const running = cluster.upNodes.filter((node) => !isLearner(cluster, node));
  for (const node of running) {
    const client = new SimClient(0, cluster, cluster.world.random.fork(`reader ${node.number}`));
    client.node = node;
    const attempt = (): void => {
      client.send("read all", "/etcdserverpb.KV/Range", request, (result) => {
        if (result instanceof Uint8Array) responses++;
        else cluster.world.schedule.after(RETRY_MS, attempt);
      });
    };
    attempt();
  }
  const areRead = cluster.runUntil(() => responses === running.length, RECOVERY_LIMIT_MS);
  require(areRead, "the cluster recovers with a majority", () => "a member does not serve reads");
}

/** Checks that every prefix quota reservation is released once its request has completed. */
function awaitFreeQuotas(cluster: SimCluster): void {
  const held = (): string[] =>
    cluster.upNodes.flatMap(({ number, member }) =>
      member!.admission.prefixQuotas.states
        .filter(({ tracker }) => tracker.pendingCount > 0)
        .map(
          ({ prefix, tracker }) =>
            `m${number} has ${tracker.pendingCount} pending puts under ${prefix}`,
        ),
    );
  const areFree = cluster.runUntil(() => held().length === 0, RECOVERY_LIMIT_MS);
  require(areFree, "quota reservations are released", () => held().join(", "));
}

function compareStates(cluster: SimCluster): void {
  const { model } = cluster.oracle;
  const [first] = cluster.upNodes;
  for (const { number, member } of cluster.upNodes) {
    const { state } = member!;
    const leases = [...state.leases.all()].map(({ id, ttl }) => `${id}/${ttl}`).sort();
    const expected = [...model.leases].map(([id, ttl]) => `${id}/${ttl}`).sort();
    equal(leases, expected, `the leases of m${number}`);
    equal(state.members.all(), first!.member!.state.members.all(), `the members of m${number}`);
    equal(
      alarmTexts(member!.status.alarms),
      alarmTexts(cluster.oracle.alarms),
      `the alarms of m${number}`,
    );
    equal(state.members.clusterVersion, first!.member!.state.members.clusterVersion, "the version");
    equal(state.members.downgrade, first!.member!.state.members.downgrade, "the downgrade");
    const accounts = [state.authStore, cluster.oracle.authStore].map(authSnapshot);
    equal(accounts[0], accounts[1], `users and roles of m${number}`);
    equal(state.mvcc.compactRevision, model.compactRevision, `the compaction of m${number}`);
  }
}

function equal(actual: unknown, expected: unknown, what: string): void {
  try {
    deepStrictEqual(actual, expected);
  } catch (error) {
    throw new Violation("replicas converge", `${what}: ${(error as Error).message}`);
  }
}

/** Compares HashKV results. Retries because they can differ while a compaction is in progress. */
function compareHashes(cluster: SimCluster): void {
  const hashes = (): string[] =>
    cluster.upNodes.map(({ member }) => {
      const { hash, compactRevision } = hashOf(member!.state, cluster.oracle.revision);
      return `${hash}/${compactRevision}`;
    });
  const areEqual = (): boolean => new Set(hashes()).size === 1;
  let isEqual = areEqual();
  for (let round = 0; round < 20 && !isEqual; round++) {
    cluster.runFor(500);
    isEqual = areEqual();
  }
  require(isEqual, "hashes converge", () => hashes().join(" "));
}

/**
 * Checks that compaction has left no record behind. It deletes only what the key index lists, and
 * HashKV skips compacted records, so nothing else would notice.
 */
function compareRecords(cluster: SimCluster): void {
  const isIdle = (node: SimNode): boolean => node.member!.state.compaction.current === undefined;
  const haveFinished = cluster.runUntil(() => cluster.upNodes.every(isIdle), RECOVERY_LIMIT_MS);
  require(haveFinished, "compactions finish", () => "a compaction is still running");
  for (const { number, member } of cluster.upNodes) {
    const { index, spaceUsage, compactRevision } = member!.mvcc;
    const keepSet = new KeepSet(index, compactRevision, /* withTombstones */ true);
    let count = 0;
    member!.mvcc.scanRecords(0, 0, (main, sub, _tombstone, bytes, start, end) => {
      findRecordKey(bytes, start, end);
      const isKept =
        main >= compactRevision || keepSet.has(bytes, foundKey.start, foundKey.end, main, sub);
      require(isKept, "compaction leaves no garbage", () => `m${number} has ${main}.${sub}`);
      count++;
      return true;
    });
    const counted = spaceUsage.total(Column.Keys) + spaceUsage.total(Column.HistoryRecords);
    equal(counted, count, `the number of records that m${number} accounts for`);
  }
}

/** Runs the bolt consistency check right after a commit, when the freelist is exact. */
function checkDatabase(cluster: SimCluster, node: SimNode): void {
  const { backend } = node.member!;
  let problems: string[] | undefined;
  backend.commit(() => {
    problems = backend.checkIntegrity();
  });
  cluster.runUntil(() => problems !== undefined || !node.isUp, RECOVERY_LIMIT_MS);
  require(problems !== undefined, "a commit completes", () => {
    return `m${node.number} ${node.isUp ? "has not finished it" : "has stopped"}`;
  });
  require(problems!.length === 0, "the database is valid", () => {
    return `m${node.number}: ${problems!.join("; ")}`;
  });
}

/** Recovery uses the last snapshot record in the WAL, so the records must be in index order. */
function checkLog({ number, machine }: SimNode): void {
  const { snapshots } = Job.runSync(snapshotRecordsSteps(machine.disk, "/data/member/wal"));
  const indexes = snapshots.map(({ index }) => index);
  const isAscending = indexes.every((index, at) => at === 0 || indexes[at - 1]! <= index);
  require(isAscending, "WAL snapshot records are in index order", () => {
    return `the log of m${number} has ${indexes.join(", ")}`;
  });
}
