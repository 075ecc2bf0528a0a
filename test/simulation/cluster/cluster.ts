// A simulated cluster. Owns the nodes, executes scheduled events one at a time, and reports every
// message, applied entry and log line to the invariant checkers.

import { EventEmitter } from "node:events";
import { InvariantError } from "../../../src/base/assert.ts";
import { CorruptionError } from "../../../src/base/corruption-error.ts";
import type { Fields, Logger } from "../../../src/base/log.ts";
import { isProgrammingError } from "../../../src/io/task.ts";
import type { Entry } from "../../../src/raft/ready.ts";
import { EntryType } from "../../../src/raft/ready.ts";
import {
  DEFAULT_AUTH,
  type MemberOptions,
  minLeaseTtlSeconds,
} from "../../../src/server/options.ts";
import { WAL_RESERVE_BYTES } from "../../../src/storage/disk-space.ts";
import { MIN_RESERVE_BYTES } from "../../../src/storage/store.ts";
import { memberOptions } from "../member-options.ts";
import { urlOf } from "../sim-network.ts";
import { SimWorld } from "../world.ts";
import { BackupTarget } from "./backup-target.ts";
import { recoveryPathOf } from "./coverage.ts";
import { Divergence, KEEPS_CORRECT_COPIES } from "./divergence.ts";
import { BACKUP_FAILED, ErrorLogChecker } from "./error-log-checker.ts";
import { PlacementOracle } from "./leader-placement.ts";
import { Oracle } from "./oracle.ts";
import { RaftSafety } from "./raft-safety.ts";
import { type HostDeps, type NodeObserver, type ProcessIo, SimNode } from "./sim-node.ts";
import type { Plan } from "./swarm.ts";
import { Trace } from "./trace.ts";
import { require, Violation } from "./violation.ts";

interface ClusterEvents {
  /** A member has opened its data directory, and has done nothing else yet. */
  opened: [node: SimNode];
  /** A member starts to serve requests. */
  ready: [node: SimNode];
  /** A member has stopped gracefully, and its clients must close their streams. */
  stopped: [node: SimNode];
}

/** Thrown where the real process would exit, so that no later code runs. */
class ProcessExit extends Error {
  override name = "ProcessEnd";
  readonly node: SimNode;
  readonly generation: number;

  constructor(node: SimNode, cause: Error) {
    super(cause.message, { cause });
    this.node = node;
    this.generation = node.generation;
  }
}

/** Covers the refill of the reserve, the next measurement, and the report to the peers. */
const FULL_DISK_MEMORY_MS = 35_000;

export class SimCluster implements NodeObserver {
  readonly plan: Plan;
  /** True if the cluster began with a restore, which has no revision bump here. */
  readonly isRestored: boolean;
  readonly world: SimWorld;
  readonly nodes: SimNode[] = [];
  readonly oracle: Oracle;
  readonly safety: RaftSafety = new RaftSafety();
  readonly trace: Trace;
  readonly errorLines: ErrorLogChecker;
  readonly events: EventEmitter<ClusterEvents> = new EventEmitter();
  readonly divergence: Divergence;
  readonly backupTarget: BackupTarget;
  readonly placement: PlacementOracle = new PlacementOracle(this);
  /** Called when a process has opened its data directory, before it does anything else. */
  onStarted: ((node: SimNode) => void) | undefined;
  #diskFullUntilMs = 0;
  /** Nodes with injected disk faults. Only their processes are allowed to exit. */
  readonly faultyDisks: Set<SimNode> = new Set();
  /** The node whose database the nemesis has corrupted. No other node may be quarantined. */
  corrupted: SimNode | undefined;
  /** The only node whose data the nemesis damages or takes away. See `chooseVictim`. */
  victim: SimNode | undefined;
  readonly counts: Map<string, number>;
  /** By the recipient's ID in hex, the snapshot transfers since the status oracle's last fault. */
  readonly snapshotCounts: Map<string, number> = new Map();
  /** The asynchronous code that must run before the next event. See `whileFrozen`. */
  readonly #frozenWork: (() => Promise<void>)[] = [];
  /** See `beforeNextEvent`. */
  readonly #urgentWork: (() => void)[] = [];
  /** The key-value checksum after each log index, as reported by the first member to apply it. */
  readonly #checksums = new Map<number, number>();
  /** An error that fails the current event, even if production code catches it. */
  #thrown: Error | undefined;

  /** A cluster that replaces a `previous` one takes over its hosts and its backup target. */
  constructor(plan: Plan, isFullTrace = false, previous?: SimCluster) {
    this.plan = plan;
    this.isRestored = plan.restoredRevisions > 0 || previous !== undefined;
    this.world = previous?.world ?? new SimWorld(plan.seed);
    this.trace = previous?.trace ?? new Trace(this.world.schedule, isFullTrace);
    this.counts = previous?.counts ?? new Map();
    this.errorLines =
      previous?.errorLines ?? new ErrorLogChecker((name) => this.count(`exempt ${name}`));
    this.backupTarget = previous?.backupTarget ?? new BackupTarget(plan);
    this.divergence = new Divergence(this);
    const { network } = this.world;
    network.faults = { ...plan.network };
    network.onSent = (message) => {
      this.safety.sent(message);
      this.divergence.onSent(message);
    };
    if (isFullTrace) {
      network.onDelivered = (to, { type, from, term, index, commit, entries, reject }) => {
        const label = `${type} ${term}/${index}+${entries.length} commit ${commit} ${reject}`;
        this.trace.add(`m${to} receives from ${(from & 0xffffn).toString(16)}: ${label}`);
      };
    }
    const shared = memberOptions(plan.options);
    this.oracle = new Oracle(() => this.world.nowMs, minLeaseTtlSeconds(shared));
    if (plan.hasLargeValues) this.oracle.quotaBytes = plan.options.quotaBackendBytes!;
    for (let number = 1; number <= plan.memberCount; number++) {
      this.addNode(this.optionsFor(number));
    }
  }

  addNode(options: MemberOptions): SimNode {
    const node = this.newNode(this.nodes.length + 1, options);
    this.nodes.push(node);
    return node;
  }

  /** Returns a node that is not in `nodes`, so that clients and faults ignore it. */
  newNode(number: number, options: MemberOptions): SimNode {
    const machine = this.world.machine(BigInt(number));
    machine.disk.fates = this.plan.fates;
    machine.disk.hasColdCache = this.plan.hasColdCache;
    machine.disk.writeMs = this.plan.writeMs;
    machine.disk.syncMs = this.plan.syncMs;
    // Simulated clients identify themselves by their certificates.
    const auth = {
      ...DEFAULT_AUTH,
      clientCertAuth: true,
      rootPassword: options.auth?.rootPassword,
    };
    return new SimNode(number, machine, { ...options, auth }, this);
  }

  count(label: string, amount = 1): void {
    this.counts.set(label, (this.counts.get(label) ?? 0) + amount);
  }

  /** Fails the run after the current event. Production code could catch an error thrown here. */
  fail(violation: Violation): void {
    this.#thrown ??= violation;
  }

  get upNodes(): SimNode[] {
    return this.nodes.filter((node) => node.isUp);
  }

  get leader(): SimNode | undefined {
    return this.upNodes
      .filter(({ member }) => member!.status.raftStatus().role === "leader")
      .sort((left, right) => right.member!.status.term - left.member!.status.term)[0];
  }

  /** Starts a member. Returns false when its disk is unusable. */
  start(node: SimNode): boolean {
    if (node.isRunning) return true;
    this.trace.add(`start m${node.number}`);
    try {
      node.start();
      return true;
    } catch (error) {
      node.kill();
      if (this.#thrown instanceof ProcessExit) this.#thrown = undefined;
      const reason = error instanceof ProcessExit ? error.cause : error;
      node.lastError = reason as Error;
      this.trace.add(`m${node.number} failed to start: ${reason}`);
      if (!this.#isExplainedByDisk(node, reason)) throw reason;
      return false;
    }
  }

  /** Runs one event. Returns false when no events are left. */
  step(): boolean {
    let hasMore = true;
    try {
      hasMore = this.world.schedule.step();
      while (this.#urgentWork.length > 0) this.#urgentWork.shift()!();
    } catch (error) {
      // Like the real process, ignore a corruption error that a quarantine has already contained.
      if (!(error instanceof CorruptionError && error.isContained)) this.#thrown ??= error as Error;
    }
    if (this.#thrown === undefined) return hasMore;
    const thrown = this.#thrown;
    this.#thrown = undefined;
    if (!(thrown instanceof ProcessExit)) throw thrown;
    this.#handleExit(thrown);
    return true;
  }

  /** Runs `work` after the current event, ahead of the other events that are already due. */
  beforeNextEvent(work: () => void): void {
    this.#urgentWork.push(work);
  }

  runUntil(condition: () => boolean, limitMs: number): boolean {
    const { schedule } = this.world;
    const endMs = schedule.nowMs + limitMs;
    while (!condition()) {
      if (schedule.nextMs() > endMs || !this.step()) {
        schedule.advanceTo(endMs);
        return condition();
      }
    }
    return true;
  }

  runFor(durationMs: number): void {
    this.runUntil(() => false, durationMs);
  }

  /**
   * Queues asynchronous code, such as a client library or a restore. `runAsync` awaits it between
   * two events, so the run stays deterministic however long the code takes in real time.
   */
  whileFrozen(work: () => Promise<void>): void {
    this.#frozenWork.push(work);
  }

  /** Like `runFor`, but also runs the code that is passed to `whileFrozen`. */
  async runAsync(durationMs: number): Promise<void> {
    const endMs = this.world.nowMs + durationMs;
    while (this.runUntil(() => this.#frozenWork.length > 0, endMs - this.world.nowMs)) {
      await this.#frozenWork.shift()!();
    }
  }

  /**
   * True if a disk is too full for the database's reserve, or was until so recently that a peer's
   * last report may still say so. `fillDisk` causes that only if a seed has shrunk the limits.
   */
  get mayLackSpaceForPuts(): boolean {
    return this.world.nowMs < this.#diskFullUntilMs;
  }

  /**
   * Leaves so little free space on the node's disk that only the WAL and the database may use it.
   */
  fillDisk({ machine: { disk } }: SimNode): void {
    const extend = (): void => {
      if (disk.availableBytes === Infinity) return;
      this.#diskFullUntilMs = this.world.nowMs + FULL_DISK_MEMORY_MS;
      this.world.schedule.after(1000, extend);
    };
    disk.availableBytes = WAL_RESERVE_BYTES / 2;
    if (WAL_RESERVE_BYTES / 2 < MIN_RESERVE_BYTES) extend();
    this.errorLines.allow(BACKUP_FAILED);
    this.errorLines.allow(/^failed to save incoming database snapshot$/);
  }

  /**
   * Returns the node whose data may be damaged, or undefined if a majority would not remain intact.
   * All such faults of a run hit one node, because it is hard to tell when it is intact again.
   */
  chooseVictim(preferred: SimNode): SimNode | undefined {
    const node = this.victim ?? preferred;
    // With membership changes, the nodes that stay down are not members, so they are no failures.
    const isTolerated = this.plan.operations.includes("members") || this.toleratesFailureOf(node);
    if (this.plan.memberCount < 3 || node.staysDown || !isTolerated) return undefined;
    this.victim = node;
    return node;
  }

  /**
   * Whether a majority remains intact if `node` fails too. The victim counts as failed,
   * because a quarantined member cannot lead, even if no other member has the newest entries.
   */
  toleratesFailureOf(node: SimNode): boolean {
    // A host that has never started may need all others in order to join.
    const hasNewHost = this.nodes.some(({ memberId }) => memberId === undefined);
    if (hasNewHost && this.plan.features.has("autoJoin")) return false;
    const failed = this.nodes.filter((other) => other.staysDown || other === this.victim);
    return 2 * new Set([...failed, node]).size < this.nodes.length;
  }

  // --- NodeObserver

  depsFor(node: SimNode, io: ProcessIo): HostDeps {
    const writer = (level: string) => (message: string, fields?: Fields) => {
      this.logged(node, level, message, fields);
      // Startup falls back to reading all records, which would hide a bug in the checkpoints.
      const isMismatch =
        message.startsWith("failed to load the index checkpoint") &&
        `${fields?.["error"]}`.includes("stored checksum");
      if (isMismatch && node !== this.corrupted && node !== this.victim)
        this.fail(new Violation("an index checkpoint matches its database", `m${node.number}`));
    };
    const log: Logger = {
      debug() {},
      info: writer("info"),
      warn: writer("warn"),
      error: writer("error"),
      named: () => log,
    };
    const backupStore = this.backupTarget.storeFor(io, (violation) => this.fail(violation));
    return { log, backupStore };
  }

  applying(node: SimNode, entry: Entry): void {
    this.oracle.apply(`m${node.number}`, entry);
  }

  applied(node: SimNode, entry: Entry): void {
    const member = node.member!;
    if (entry.type !== EntryType.Normal || member.status.appliedIndex !== entry.index) return;
    const expected = this.oracle.revisionAt(entry.index);
    require(member.status.revision === expected, "replicas are identical at each index", () => {
      return `m${node.number} has revision ${member.status.revision} at ${entry.index}, not ${expected}`;
    });
    if (this.divergence.observe(node)) return;
    const value = member.mvcc.checksums.sum;
    const first = this.#checksums.get(entry.index) ?? value;
    this.#checksums.set(entry.index, first);
    require(value === first, "replicas are identical at each index", () => {
      return `m${node.number} has checksum ${value} at ${entry.index}, not ${first}`;
    });
  }

  opened(node: SimNode): void {
    this.safety.started(node.member!.id);
    node.member!.watchScheduler.metrics.writeHolds.add = () => {
      this.count("recovery writes held for watchers");
    };
    const { compaction, mvcc } = node.member!.state;
    if (compaction.current?.records === "deleted")
      this.count("recovery checkpoint older than a compaction");
    if (mvcc.tombstoneJournal.sizeBytes > 0) this.count("recovery tombstone journal");
    this.onStarted?.(node);
    this.events.emit("opened", node);
  }

  removed(node: SimNode): void {
    this.trace.add(`m${node.number} is removed`);
    if (node === this.victim && !this.plan.operations.includes("members")) {
      const detail = `m${node.number} has stopped permanently, but no operator has removed it`;
      this.fail(new Violation("every host joins without an operator", detail));
    }
    const { generation } = node;
    node.staysDown = true;
    this.world.schedule.after(0, () => {
      if (node.generation === generation && node.isUp) node.kill();
    });
  }

  restarting(node: SimNode): void {
    this.count("recovery in-process restart");
    node.stop(
      () => {
        if (!node.staysDown) this.start(node);
      },
      { keepsProcess: true },
    );
  }

  ready(node: SimNode): void {
    this.trace.add(`m${node.number} is ready`);
    this.events.emit("ready", node);
  }

  logged(node: SimNode, level: string, message: string, fields: object | undefined): void {
    if (this.trace.isFull || level !== "info") {
      this.trace.add(`m${node.number} ${level}: ${message} ${fieldsText(fields)}`);
    }
    this.placement.onLogged(node, message, fields);
    if (message === "saved database snapshot to disk") node.indexAtLastSnapshot = this.oracle.index;
    if (message === "sending merged snapshot") {
      const { to } = fields as { to: string };
      this.snapshotCounts.set(to, (this.snapshotCounts.get(to) ?? 0) + 1);
    }
    const path = recoveryPathOf(message);
    if (path !== undefined) this.count(path);
    if (path === "recovery divergence detected") this.divergence.onReported(node);
    if (path === "recovery quarantine") {
      if (node === this.corrupted || this.divergence.hasAffected(node)) return;
      const detail = `m${node.number} is intact, but was quarantined: ${fieldsText(fields)}`;
      this.fail(new Violation(KEEPS_CORRECT_COPIES, detail));
    }
    if (node === this.corrupted && BACKUP_FAILED.test(message)) return;
    if (message === "deleted expired backups of removed members") {
      // A removed member that starts again rightly reports that its backup is gone.
      for (const name of (fields as { names: string[] }).names)
        this.errorLines.allowBackupFailure(new RegExp(`${name} has disappeared`));
    }
    // Defer the throw to the end of the event, because production code might catch it here.
    this.#thrown ??= this.errorLines.check(
      level,
      node,
      this.faultyDisks.has(node),
      message,
      fields,
    );
  }

  stopped(node: SimNode): void {
    this.events.emit("stopped", node);
    // Shutdown gives up on a task or file whose disk operation takes longer than its timeout.
    const { faults } = this.plan;
    const mayHang = faults.has("slowDisk") || faults.has("slowDisks") || faults.has("hungDisk");
    const { disk } = node.machine;
    const hasStuckTask = node.member!.tasks.runningNames.length > 0 && disk.inFlightCount > 0;
    // A stuck task may hold resources of any kind.
    if (mayHang && hasStuckTask) return;
    const leaks = node.findLeaks({ ignoresBusyFiles: mayHang });
    this.count("check leaks");
    if (leaks.length === 0) return;
    const detail = `m${node.number}: ${leaks.join("; ")}`;
    this.fail(new Violation("a stopped member holds no resources", detail));
  }

  exited(node: SimNode, error: Error): never {
    const exit = new ProcessExit(node, error);
    // Production code may catch it.
    this.#thrown ??= exit;
    throw exit;
  }

  /** A faulty disk is a reason to exit, but not for a bug. */
  #isExplainedByDisk(node: SimNode, error: unknown): boolean {
    const isBug = error instanceof InvariantError || isProgrammingError(error);
    return this.faultyDisks.has(node) && !isBug;
  }

  #handleExit({ node, generation, cause }: ProcessExit): void {
    if (node.generation !== generation || !node.isRunning) return;
    this.trace.add(`m${node.number} exited: ${cause}`);
    node.lastError = cause as Error;
    // A member that is shutting down reports corruption by exiting, not by entering quarantine.
    const foundCorruption =
      node.isStopping && node === this.corrupted && cause instanceof CorruptionError;
    require(foundCorruption ||
      this.#isExplainedByDisk(node, cause), "a process exits only if its disk failed", () => {
      // Operator-facing errors have no stack trace.
      return `m${node.number}: ${(cause as Error).stack ?? cause}`;
    });
    node.kill();
  }

  optionsFor(number: number): MemberOptions {
    const numbers = Array.from({ length: this.plan.memberCount }, (_, id) => id + 1);
    const peerUrls = [urlOf(BigInt(number))];
    const autoJoin = { secret: "the shared secret", peerUrls };
    return memberOptions({
      ...this.plan.options,
      name: `m${number}`,
      leaderPriority: this.plan.leaderPriorities[number - 1] ?? 0,
      autoJoin: this.plan.features.has("autoJoin") ? autoJoin : undefined,
      clientUrls: [`http://m${number}:2379`],
      initialCluster: new Map(numbers.map((id) => [`m${id}`, [urlOf(BigInt(id))]])),
    });
  }
}

function fieldsText(fields: object | undefined): string {
  if (fields === undefined) return "";
  return JSON.stringify(fields, (_key, value) => {
    if (typeof value === "bigint") return value.toString(16);
    return value instanceof Error ? value.message : value;
  });
}
