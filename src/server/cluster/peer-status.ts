// Tells this member what state its peers are in. Each member describes itself in a `MemberReport`
// (member/report.ts), which its peers poll with `Peer.Report` (proto/peer.proto) when it connects,
// periodically, and on demand. A quarantined member keeps responding. A member that runs etcd has
// no report.
//
// An open connection does not show that a peer holds usable data, because a quarantined member
// stays connected and votes. Safety checks therefore call `checkCopies`. It never uses cached
// reports, because they would miss a quarantine that began since the last poll.

import { assert } from "../../base/assert.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import type { Clock, Network } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { all, sleep, type Task, type TaskScope } from "../../io/task.ts";
import type { MemberRecord, Members } from "../../state/members.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import { callPeer, type IncomingCall, type PeerCallOptions } from "../peer-rpc.ts";
import type { PeerKinds } from "./peer-kinds.ts";

/** The periodic poll records when a peer was last seen, and what it reported before it failed. */
const POLL_INTERVAL_MS = 10_000;
/** A report's `neededWalIndex` is honored for this long, which outlasts an election. */
const NEEDED_WAL_INDEX_TTL_MS = 60_000;
/** A healthy member responds within milliseconds. */
export const STATUS_TIMEOUT_MS = 1000;
/** No caller waits for the periodic poll, so it allows for a slow network or a starved peer. */
const PERIODIC_TIMEOUT_MS = 5000;
const IN_BACKGROUND: PeerCallOptions = { timeoutMs: PERIODIC_TIMEOUT_MS, isPeriodic: true };
/**
 * A report normally has about a kilobyte. This limit bounds the time to decode one.
 * @atLeast 16_384 An ordinary report must fit.
 */
const MAX_REPORT_BYTES = 1 << 20;
/** The longest time between two periodic reports of a peer that responds. */
export const MAX_REPORT_GAP_MS: number = POLL_INTERVAL_MS + 2 * PERIODIC_TIMEOUT_MS;

assert(MAX_REPORT_GAP_MS < NEEDED_WAL_INDEX_TTL_MS, "a needed WAL index expires between two polls");

interface PeerStatusDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly network: Pick<Network, "request" | "activeSinceMs">;
  readonly members: Pick<Members, "all" | "find">;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly localReport: () => MemberReport;
  readonly kinds: PeerKinds;
}

/** A peer's response. */
export interface PeerContact {
  /** The monotonic time of the response. */
  readonly atMs: number;
  /** Undefined if the peer runs etcd. */
  readonly report: MemberReport | undefined;
}

/**
 * The state of a member's copy of the data. It is "disputed" if it may have diverged
 * (integrity/provenance.ts), "outdated" if this member is withholding a snapshot that it needs, and
 * "unknown" if the member is disconnected or did not respond. A member that runs etcd reports no
 * problems, so its copy is otherwise "usable".
 */
export type CopyState = "usable" | "disputed" | "outdated" | "quarantined" | "unknown";

/** Returns the state of a member's copy. */
export type CopyStates = (id: bigint) => CopyState;

export class PeerStatus {
  readonly #deps: PeerStatusDeps;
  readonly #lastContacts = new KeyedMap<bigint, PeerContact>();
  /** By peer, the start of the connection for which `tick` has polled it. */
  readonly #polledConnections = new KeyedMap<bigint, number>();
  /** The peers whose response to `refresh` is outstanding. */
  readonly #refreshing = new KeyedSet<bigint>();
  /** The peers that had started before the latest periodic poll, and so had time to respond. */
  #overdue: ReadonlySet<bigint> = new KeyedSet();

  constructor(deps: PeerStatusDeps) {
    this.#deps = deps;
  }

  start(): void {
    this.#deps.tasks.spawn("peer status", this.#pollPeriodically());
  }

  /** Polls each peer that has just connected, because it may have been switched to or from etcd. */
  tick(): void {
    const { network, tasks } = this.#deps;
    for (const peer of this.#peers()) {
      const sinceMs = network.activeSinceMs(peer.id);
      if (sinceMs === undefined || sinceMs === this.#polledConnections.get(peer.id)) continue;
      this.#polledConnections.set(peer.id, sinceMs);
      tasks.spawn("connected peer's status", this.#pollConnected(peer));
    }
  }

  *#pollConnected(peer: MemberRecord): Task {
    yield* this.#query(peer, IN_BACKGROUND);
  }

  /** Requests new reports in the background, with at most one request in flight for each peer. */
  refresh(): void {
    const { network, tasks } = this.#deps;
    for (const peer of this.#peers()) {
      const canReport = network.activeSinceMs(peer.id) !== undefined && !this.runsEtcd(peer.id);
      if (!canReport || this.#refreshing.has(peer.id)) continue;
      this.#refreshing.add(peer.id);
      tasks.spawn("peer status refresh", this.#refresh(peer));
    }
  }

  *#refresh(peer: MemberRecord): Task {
    try {
      yield* this.#query(peer, { timeoutMs: PERIODIC_TIMEOUT_MS });
    } finally {
      this.#refreshing.delete(peer.id);
    }
  }

  handleReport(call: IncomingCall<"Report">): void {
    call.respond(this.#deps.localReport());
  }

  /** Returns a peer's latest response, or undefined if there has been none since startup. */
  lastContact(id: bigint): PeerContact | undefined {
    return this.#lastContacts.get(id);
  }

  /** Reports whether the peer's latest response, even one before startup, came from etcd. */
  runsEtcd(id: bigint): boolean {
    return this.#deps.kinds.get(id) === "etcd";
  }

  /** Like `runsEtcd`, but also true for a member that has started and has never responded. */
  mayRunEtcd(id: bigint): boolean {
    const { kinds, members } = this.#deps;
    const kind = kinds.get(id);
    return kind === undefined ? hasStarted(members.find(id)) : kind === "etcd";
  }

  /** True if `mayRunEtcd` holds for some peer. */
  get mayHaveEtcdPeer(): boolean {
    return this.#peers().some(({ id }) => this.mayRunEtcd(id));
  }

  /**
   * True if some peer may compare its quota with the size of its file, as etcd does. A compaction
   * cannot be undone, so a peer that has never responded counts only once it has missed a poll.
   */
  get anyPeerCountsFile(): boolean {
    return this.#peers().some(({ id }) => {
      const kind = this.#deps.kinds.get(id);
      return kind === undefined ? this.#overdue.has(id) : kind !== "quorate";
    });
  }

  /**
   * Returns the highest value that a quorum of connected voters reaches, by their latest reports.
   * `own` is this member's value. A peer without a report counts as Infinity, and the result is
   * also Infinity if no quorum is connected.
   */
  bestQuorumValue(own: number, readValue: (report: MemberReport) => number): number {
    const { members, memberId, network } = this.#deps;
    const voters = members.all().filter(({ isLearner }) => !isLearner);
    const values = voters.flatMap(({ id }) => {
      if (id === memberId) return own;
      if (network.activeSinceMs(id) === undefined) return [];
      const report = this.#lastContacts.get(id)?.report;
      return report === undefined ? Infinity : readValue(report);
    });
    return values.sort((left, right) => right - left)[voters.length >> 1] ?? Infinity;
  }

  /**
   * The highest applied index that a peer has reported recently. Older reports are ignored, because
   * they may describe another history of the cluster, such as the one before a restore.
   */
  get highestAppliedIndex(): number {
    const sinceMs = this.#deps.clock.monotonicMs() - MAX_REPORT_GAP_MS;
    let index = 0;
    for (const { atMs, report } of this.#lastContacts.values()) {
      if (atMs > sinceMs) index = Math.max(index, report?.appliedIndex ?? 0);
    }
    return index;
  }

  /** Returns the indexes from which the peers have recently asked this member to keep its WAL. */
  neededWalIndexes(): number[] {
    const sinceMs = this.#deps.clock.monotonicMs() - NEEDED_WAL_INDEX_TTL_MS;
    return [...this.#lastContacts.values()].flatMap(({ atMs, report }) =>
      atMs > sinceMs && report?.neededWalIndex ? report.neededWalIndex : [],
    );
  }

  /** Polls all peers now. Returns each one's response, or the reason why there is none. */
  poll(options: PeerCallOptions = {}): Task<Map<bigint, PeerContact | PeerError>> {
    return this.#poll(this.#peers(), options);
  }

  /**
   * Asks the connected voters for the state of their copies. The result includes this member. A
   * learner is asked only if it is `learnerId`, so that a slow standby delays nothing.
   */
  checkCopies(learnerId?: bigint): Task<CopyStates> {
    const peers = this.#peers().filter(({ id, isLearner }) => !isLearner || id === learnerId);
    return this.#checkCopies(peers);
  }

  /** Like `checkCopies`, but asks only one peer, so that no other one can delay the result. */
  checkCopy(peerId: bigint): Task<CopyStates> {
    return this.#checkCopies(this.#peers().filter(({ id }) => id === peerId));
  }

  *#checkCopies(peers: readonly MemberRecord[]): Task<CopyStates> {
    const { network, memberId, localReport } = this.#deps;
    const connected = peers.filter(({ id }) => network.activeSinceMs(id) !== undefined);
    const responses = yield* this.#poll(connected);
    const local = localReport();
    return (id) => {
      if (id === memberId) return copyStateOf(local);
      const response = responses.get(id);
      if (response === undefined || response instanceof Error) return "unknown";
      const state = response.report === undefined ? "usable" : copyStateOf(response.report);
      return state === "usable" && local.withheldFrom.includes(id) ? "outdated" : state;
    };
  }

  /**
   * Like `checkCopies`, but from the latest reports, so it is not for safety checks. A connected
   * peer that has not reported yet counts as usable.
   */
  lastCopies(): CopyStates {
    const { network, memberId, localReport } = this.#deps;
    return (id) => {
      if (id === memberId) return copyStateOf(localReport());
      if (network.activeSinceMs(id) === undefined) return "unknown";
      const report = this.#lastContacts.get(id)?.report;
      return report === undefined ? "usable" : copyStateOf(report);
    };
  }

  *#pollPeriodically(): Task {
    const { clock, members } = this.#deps;
    // Start after half an interval, so that this poll does not coincide with the consistency check.
    // If a peer runs etcd, that check also sends a HashKV request, and overlapping with that
    // request would open a second connection.
    for (let delayMs = POLL_INTERVAL_MS / 2; ; delayMs = POLL_INTERVAL_MS) {
      yield* sleep(clock, delayMs);
      const peers = this.#peers();
      yield* this.#poll(peers, IN_BACKGROUND);
      this.#overdue = new KeyedSet(peers.filter(hasStarted).map(({ id }) => id));
      for (const byPeer of [this.#lastContacts, this.#polledConnections]) {
        for (const id of byPeer.keys()) if (members.find(id) === undefined) byPeer.delete(id);
      }
    }
  }

  #peers(): MemberRecord[] {
    const { members, memberId } = this.#deps;
    return members.all().filter(({ id }) => id !== memberId);
  }

  *#poll(
    peers: readonly MemberRecord[],
    options: PeerCallOptions = {},
  ): Task<Map<bigint, PeerContact | PeerError>> {
    const responses = yield* all(peers.map((peer) => this.#query(peer, options)));
    return new KeyedMap(peers.map(({ id }, at) => [id, responses[at]!]));
  }

  *#query(peer: MemberRecord, options: PeerCallOptions): Task<PeerContact | PeerError> {
    const response = yield* callPeer(this.#deps, {
      peer,
      method: "Report",
      request: {},
      maxResponseBytes: MAX_REPORT_BYTES,
      timeoutMs: STATUS_TIMEOUT_MS,
      ...options,
    });
    const isError = response instanceof PeerError;
    if (isError && response.kind !== "runs-etcd") return response;
    const contact = {
      atMs: this.#deps.clock.monotonicMs(),
      report: isError ? undefined : response,
    };
    this.#lastContacts.set(peer.id, contact);
    this.#deps.kinds.update(peer.id, contact.report);
    return contact;
  }
}

/** A member that was added has no name, and no data, until it starts. */
function hasStarted(member: MemberRecord | undefined): boolean {
  return member !== undefined && member.name !== "";
}

function copyStateOf({ quarantined, disputedBy }: MemberReport): CopyState {
  if (quarantined) return "quarantined";
  return disputedBy.length > 0 ? "disputed" : "usable";
}

/**
 * Reports whether `copy` can stand in for `other`. A disputed copy can stand in for another one, so
 * that an operator can remove either side of a dispute, or move leadership to it.
 */
export function canStandIn(copy: CopyState, other: CopyState): boolean {
  return copy === "usable" || (copy === "disputed" && other === "disputed");
}
