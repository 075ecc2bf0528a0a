// A simulated cluster. Owns the nodes, executes scheduled events one at a time, and reports every
// message, applied entry and log line to the invariant checkers.

import { CorruptionError } from "../../../src/base/corruption-error.ts";
import type { Entry } from "../../../src/raft/ready.ts";
import { EntryType } from "../../../src/raft/ready.ts";
import { type MemberOptions, minLeaseTtlSeconds } from "../../../src/server/options.ts";
import { memberOptions } from "../member-options.ts";
import { urlOf } from "../sim-network.ts";
import { SimWorld } from "../world.ts";
import { ErrorLogChecker } from "./error-log-checker.ts";
import { Oracle } from "./oracle.ts";
import { RaftSafety } from "./raft-safety.ts";
import { type NodeObserver, ProcessExit, SimNode } from "./sim-node.ts";
import { setWalSegmentBytes } from "./small-segments.ts";
import type { Plan } from "./swarm.ts";
import { Trace } from "./trace.ts";
import { require } from "./violation.ts";

export class SimCluster implements NodeObserver {
  readonly plan: Plan;
  readonly world: SimWorld;
  readonly nodes: SimNode[] = [];
  readonly oracle: Oracle;
  readonly safety: RaftSafety = new RaftSafety();
  readonly trace: Trace;
  readonly errorLines: ErrorLogChecker = new ErrorLogChecker();
  /** Called when a member starts to serve requests. */
  onReady: ((node: SimNode) => void) | undefined;
  /** Called when a process has opened its data directory, before it does anything else. */
  onStarted: ((node: SimNode) => void) | undefined;
  /** Nodes with injected disk faults. Only their processes are allowed to exit. */
  readonly faultyDisks: Set<SimNode> = new Set();
  /** The node whose database the nemesis has corrupted. No other node may be quarantined. */
  corrupted: SimNode | undefined;
  readonly counts: Map<string, number> = new Map();
  /** The key-value checksum after each log index, as reported by the first member to apply it. */
  readonly #checksums = new Map<number, number>();
  /** An error that fails the current event, even if production code catches it. */
  #thrown: Error | undefined;

  constructor(plan: Plan, isFullTrace = false) {
    this.plan = plan;
    this.world = new SimWorld(plan.seed);
    this.trace = new Trace(this.world.schedule, isFullTrace);
    const { network } = this.world;
    network.faults = { ...plan.network };
    network.onSent = (message) => this.safety.sent(message);
    if (isFullTrace) {
      network.onDelivered = (to, { type, from, term, index, commit, entries, reject }) => {
        const label = `${type} ${term}/${index}+${entries.length} commit ${commit} ${reject}`;
        this.trace.add(`m${to} receives from ${(from & 0xffffn).toString(16)}: ${label}`);
      };
    }
    const shared = memberOptions(plan.options);
    this.oracle = new Oracle(() => this.world.nowMs, minLeaseTtlSeconds(shared));
    this.oracle.hasQuota = plan.options.autoMaintenance === "on";
    for (let number = 1; number <= plan.memberCount; number++) {
      this.addNode(this.#optionsFor(number));
    }
  }

  addNode(options: MemberOptions): SimNode {
    const number = this.nodes.length + 1;
    const machine = this.world.machine(BigInt(number));
    machine.disk.fates = this.plan.fates;
    machine.disk.hasColdCache = this.plan.hasColdCache;
    machine.disk.writeMs = this.plan.writeMs;
    machine.disk.syncMs = this.plan.syncMs;
    setWalSegmentBytes(machine.disk, this.plan.walSegmentBytes);
    const node = new SimNode(number, machine, options, this);
    this.nodes.push(node);
    return node;
  }

  count(label: string): void {
    this.counts.set(label, (this.counts.get(label) ?? 0) + 1);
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
    this.trace.add(`start m${node.number}`);
    try {
      node.start();
      return true;
    } catch (error) {
      if (this.#thrown instanceof ProcessExit) this.#thrown = undefined;
      const reason = error instanceof ProcessExit ? error.cause : error;
      node.lastError = reason as Error;
      this.trace.add(`m${node.number} failed to start: ${reason}`);
      if (!this.faultyDisks.has(node)) throw reason;
      return false;
    }
  }

  /** Runs one event. Returns false when no events are left. */
  step(): boolean {
    let hasMore = true;
    try {
      hasMore = this.world.schedule.step();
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
   * Whether a majority remains intact if `node` fails too. A corrupted node counts as failed,
   * because a quarantined member cannot lead, even if no other member has the newest entries.
   */
  toleratesFailureOf(node: SimNode): boolean {
    const failed = this.nodes.filter((other) => other.staysDown || other === this.corrupted);
    return 2 * new Set([...failed, node]).size < this.nodes.length;
  }

  // --- NodeObserver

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
    const value = member.mvcc.checksums.sum;
    const first = this.#checksums.get(entry.index) ?? value;
    this.#checksums.set(entry.index, first);
    require(value === first, "replicas are identical at each index", () => {
      return `m${node.number} has checksum ${value} at ${entry.index}, not ${first}`;
    });
  }

  opened(node: SimNode): void {
    this.safety.started(node.member!.id);
    this.onStarted?.(node);
  }

  removed(node: SimNode): void {
    this.trace.add(`m${node.number} is removed`);
    const { generation } = node;
    node.staysDown = true;
    this.world.schedule.after(0, () => {
      if (node.generation === generation && node.isUp) node.kill();
    });
  }

  restarting(node: SimNode): void {
    this.count(node.member!.repair === undefined ? "quarantines" : "repairs");
    node.stop(() => {
      if (!node.staysDown) this.start(node);
    });
  }

  ready(node: SimNode): void {
    this.trace.add(`m${node.number} is ready`);
    this.onReady?.(node);
  }

  logged(node: SimNode, level: string, message: string, fields: object | undefined): void {
    if (this.trace.isFull || level !== "info") {
      this.trace.add(`m${node.number} ${level}: ${message} ${fieldsText(fields)}`);
    }
    if (node === this.corrupted && message.startsWith("database is corrupted")) return;
    // Defer the throw to the end of the event, because production code might catch it here.
    this.#thrown ??= this.errorLines.check(
      level,
      node,
      this.faultyDisks.has(node),
      message,
      fields,
    );
  }

  exited(end: ProcessExit): void {
    this.#thrown ??= end;
  }

  #handleExit({ node, generation, cause }: ProcessExit): void {
    if (node.generation !== generation || !node.isUp) return;
    this.trace.add(`m${node.number} exited: ${cause}`);
    node.lastError = cause as Error;
    // A member that is shutting down reports corruption by exiting, not by entering quarantine.
    const foundCorruption =
      node.isStopping && node === this.corrupted && cause instanceof CorruptionError;
    require(foundCorruption ||
      this.faultyDisks.has(node), "a process exits only if its disk failed", () => {
      // Operator-facing errors have no stack trace.
      return `m${node.number}: ${(cause as Error).stack ?? cause}`;
    });
    node.kill();
  }

  #optionsFor(number: number): MemberOptions {
    const numbers = Array.from({ length: this.plan.memberCount }, (_, id) => id + 1);
    return memberOptions({
      ...this.plan.options,
      name: `m${number}`,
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
