// The consistency check, which is on by default, compares checksums of the members' data. Members
// that have applied the same log must have the same data, but Raft cannot detect a restore from a
// different backup, a copied data directory or a bug in apply. The scrubber (the background check
// of the database file) cannot either, because such a database is internally consistent. Each
// member therefore keeps samples: its revision and checksum at every 64th log index
// (checksum-history.ts), and requests a few of them from every peer (proto/peer.proto).
//
// Almost always, one of the returned log indexes is common to all members, and divergence.ts
// evaluates the checksums at that index. Members that are slow or down are compared later. A peer
// that runs etcd has no checksums, so a mixed cluster also compares HashKV, at a low rate to bound
// its cost. HashKV covers only the keys, so it can show a divergence, but not an agreement.
//
// If no majority settles a dispute between voters, either side may be wrong, so both stop serving
// keys until it ends. The CORRUPT alarm would not do, because it lets reads through, and outlasts
// the repair that follows when an absent member returns.
//
// An old etcd cluster may have diverged long ago, and a migration must not turn that into an
// outage. So while a member runs etcd, only a member that differs from a quorum stops serving keys,
// and no alarm is raised. It is repaired if the checksums of that quorum agree. HashKV is not
// enough for that, because it also covers the history, and because the quorum may be wrong.
//
// Checksums are also compared on demand: for the health report, and before this member's data
// leaves it as a snapshot or a backup. Every comparison updates provenance.ts, but only the
// periodic ones can lead to a quarantine or an alarm.
//
// A member that was just restored from a backup compares itself with its peers before it joins Raft
// (`compareIfRestored`). Every member remembers the state it was restored to, so that members that
// start later can still be compared with it.

import type { CorruptionError } from "../../base/corruption-error.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import { maxOf } from "../../base/lists.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Network } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { all, attempt, sleep, type Task, type TaskScope } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { idText, type MemberRecord } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { checksumText } from "../../storage/checksum.ts";
import type { ChecksumsResponse } from "../../wire/generated/messages/peer.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { PeerStatus } from "../cluster/peer-status.ts";
import { callPeer, type IncomingCall, type PeerCallOptions } from "../peer-rpc.ts";
import {
  CHECKSUM_FORMAT,
  ChecksumHistory,
  type ChecksumSample,
  hasSameData,
  selectComparable,
} from "./checksum-history.ts";
import type { CorruptionCheck } from "./corruption-check.ts";
import {
  type Comparison,
  DivergenceDetector,
  evaluate,
  isMajority,
  type Standing,
} from "./divergence.ts";
import type { Provenance } from "./provenance.ts";
import type { Quarantine } from "./quarantine.ts";

/**
 * HashKV reads the whole store, which takes about 10 ms per megabyte. The pause between two HashKV
 * comparisons is a fixed time plus a time per byte of data, which limits HashKV to 0.1% of one
 * core.
 */
const HASH_PAUSE_MS = 30_000;
const HASH_PAUSE_PER_BYTE_MS = 0.01;
/** Time between two comparisons while a mismatch is unconfirmed or a dispute is open. */
const URGENT_INTERVAL_MS = 1000;
/** A dispute that a majority can settle ends sooner, even if a comparison misses a member. */
const LASTING_DISPUTE_MS = 5000;
/** Members that agree and apply no entries are compared in only one of this many intervals. */
const IDLE_INTERVALS = 6;
/** Peers that do not respond within this time are left out of a comparison on demand. */
const ON_DEMAND: PeerCallOptions = { timeoutMs: 1000 };
const RESTORE_PROBE_RETRY_MS = 200;

interface ConsistencyCheckDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly state: State;
  readonly network: Pick<Network, "request" | "activeSinceMs">;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly quarantine: Pick<Quarantine, "enter" | "phase" | "isEnabled">;
  readonly provenance: Provenance;
  readonly peerStatus: Pick<PeerStatus, "runsEtcd" | "mayRunEtcd">;
  /** Returns the index of the last entry in this member's log. */
  readonly lastIndex: () => number;
  /** The state that this member was restored to; undefined if it was not restored from a backup. */
  readonly restored: ChecksumSample | undefined;
  /** Time between two comparisons. 0 disables them, and this member then ignores disputes. */
  readonly intervalMs: number;
  /** Compares HashKV, and raises the CORRUPT alarm. */
  readonly corruption: Pick<CorruptionCheck, "checkAtStart" | "collectHashes" | "raiseAlarm">;
  /** Called after each comparison that leaves this member's data disputed. */
  readonly onDisputed: () => void;
}

interface PeerChecksums {
  readonly member: MemberRecord;
  /** Empty during a quarantine. Undefined if the member's checksums cannot be compared. */
  readonly samples: readonly ChecksumSample[] | undefined;
  /** The state that the member was restored to, if it was restored from a backup. */
  readonly restored: ChecksumSample | undefined;
  readonly isQuarantined: boolean;
  /** See `Provenance`. */
  readonly copies: readonly bigint[];
  readonly disputedBy: readonly bigint[];
}

/** Stands in for the response of a member that runs etcd. */
const ETCD_CHECKSUMS: Omit<PeerChecksums, "member"> = {
  samples: undefined,
  restored: undefined,
  isQuarantined: false,
  copies: [],
  disputedBy: [],
};

/** One comparison of checksums. */
interface Round extends Comparison {
  /** The peers that responded. */
  readonly peers: readonly PeerChecksums[];
  /** This member's samples, from both before and after it waited for the peers. */
  readonly local: readonly ChecksumSample[];
  /** The compared members' samples at `index`. */
  readonly samples: ReadonlyMap<bigint, ChecksumSample>;
}

export interface ComparisonResult {
  /** The samples of the members that could be compared, all at the same log index. */
  readonly samples: ReadonlyMap<bigint, ChecksumSample>;
  /** The members outside the majority, or all that were compared if they differ without one. */
  readonly suspects: ReadonlySet<bigint>;
  /** True if a majority of witnesses has outvoted the suspects. */
  readonly isDecided: boolean;
}

export class ConsistencyCheck {
  readonly history: ChecksumHistory = new ChecksumHistory();
  readonly #deps: ConsistencyCheckDeps;
  /** The earliest time for the next HashKV comparison with etcd members. */
  #hashesDueAtMs = 0;
  /** Addresses at which a member of another cluster has responded. */
  readonly #foreignUrls = new KeyedSet<string>();
  /** The members that have needed a snapshot during the current dispute. */
  readonly #withheldFrom = new KeyedSet<bigint>();
  /** By peer, whether its latest response had comparable checksums. Absent until it responds. */
  readonly #hasChecksums = new KeyedMap<bigint, boolean>();
  /**
   * Since when a voter has disputed this member's data. A stored dispute has lasted long enough.
   */
  #disputedSinceMs: number | undefined = Number.NEGATIVE_INFINITY;
  #hasLastingDispute = false;
  /** The members whose HashKV differs from this member's, if they are a quorum. Otherwise empty. */
  #outvotedBy: bigint[] = [];
  readonly #checksumDetector: DivergenceDetector;
  readonly #hashKvDetector: DivergenceDetector;

  constructor(deps: ConsistencyCheckDeps) {
    this.#deps = deps;
    const { log, memberId, state, quarantine, provenance, corruption } = deps;
    const detectorDeps = {
      log,
      memberId,
      members: state.members,
      onOutvoted: (error: CorruptionError) => {
        if (!quarantine.isEnabled) return;
        // Enter quarantine before dropping the disputes. In the opposite order, a crash in between
        // would leave the diverged data in service, with no record that it is disputed.
        quarantine.enter(error);
        provenance.concede();
      },
      raiseAlarm: () => {
        if (!this.#allHaveChecksums) return;
        // Member ID 0 means that the corrupted member is unknown.
        if (!state.alarms.isActive(AlarmType.CORRUPT)) corruption.raiseAlarm(0n);
      },
    };
    this.#checksumDetector = new DivergenceDetector(detectorDeps, "checksum");
    this.#hashKvDetector = new DivergenceDetector(
      { ...detectorDeps, onOutvoted() {}, raiseAlarm() {} },
      "HashKV",
    );
  }

  /** The members that dispute this member's data (provenance.ts). */
  get disputedBy(): bigint[] {
    return this.#honorsDisputes ? this.#deps.provenance.disputedBy : this.#outvotedBy;
  }

  get mayHaveDiverged(): boolean {
    return this.disputedBy.length > 0 || (this.#deps.provenance.isLost && this.#honorsDisputes);
  }

  /** True if this member must not serve keys, because a voter keeps reporting different data. */
  get hasLastingDispute(): boolean {
    return this.#hasLastingDispute;
  }

  #updateLastingDispute(): void {
    const { clock, log, state, quarantine } = this.#deps;
    const nowMs = clock.monotonicMs();
    // A standby that has diverged must not take the voters out of service.
    const isDisputed = this.disputedBy.some((id) => state.members.find(id)?.isLearner === false);
    this.#disputedSinceMs = isDisputed ? (this.#disputedSinceMs ?? nowMs) : undefined;
    const hasLasted = nowMs - (this.#disputedSinceMs ?? nowMs) >= LASTING_DISPUTE_MS;
    const mayReject = this.#allHaveChecksums || this.#outvotedBy.length > 0;
    const isLasting = hasLasted && quarantine.isEnabled && mayReject;
    if (isLasting === this.#hasLastingDispute) return;
    this.#hasLastingDispute = isLasting;
    if (isLasting) {
      log.warn("rejecting requests for keys, because no majority confirms this member's data", {
        "disputed-by": this.disputedBy.map(idText),
        runbook: "etcdctl runbook corrupted-member",
      });
    } else log.info("serving requests for keys again");
  }

  /**
   * Withholding snapshots and backups causes no outage, so it is done even if a peer is unknown.
   */
  get #honorsDisputes(): boolean {
    const { intervalMs, peerStatus } = this.#deps;
    return (
      intervalMs > 0 &&
      this.#peers().every(({ id }) => this.#hasChecksums.get(id) ?? !peerStatus.runsEtcd(id))
    );
  }

  /** False if some peer may run etcd, or uses another checksum format. */
  get #allHaveChecksums(): boolean {
    const { peerStatus } = this.#deps;
    return this.#peers().every(
      ({ id }) => this.#hasChecksums.get(id) ?? !peerStatus.mayRunEtcd(id),
    );
  }

  /** The members to which this member sends no snapshot because it may have diverged. */
  get withheldFrom(): bigint[] {
    return this.mayHaveDiverged ? [...this.#withheldFrom] : [];
  }

  start(): void {
    const { tasks, intervalMs } = this.#deps;
    this.#updateLastingDispute();
    if (intervalMs > 0) tasks.spawn("consistency check", this.#comparePeriodically());
  }

  /** Called after each applied entry. */
  onApplied(): void {
    this.history.record(this.#deps.state);
  }

  handleChecksums({ request, respond }: IncomingCall<"Checksums">): void {
    const { restored, quarantine, provenance } = this.#deps;
    respond({
      format: CHECKSUM_FORMAT,
      samples: this.#localSamples([request.index]),
      restored,
      quarantined: quarantine.phase !== undefined,
      unverifiedCopies: provenance.copies,
      disputedBy: this.disputedBy,
    });
  }

  /** Compares the members' checksums now, and adds the latest confirmed result of HashKV. */
  *compare(): Task<ComparisonResult> {
    const round = yield* this.#compareChecksums(ON_DEMAND);
    const findings = [
      evaluate(round, this.#deps.state.members.confState().voters),
      this.#hashKvDetector.confirmedFinding,
    ].filter((finding) => finding !== undefined);
    const decided = findings.filter(({ kind }) => kind === "minority");
    const relevant = decided.length > 0 ? decided : findings;
    return {
      samples: round.samples,
      suspects: new KeyedSet(relevant.flatMap(({ suspects }) => suspects)),
      isDecided: decided.length > 0,
    };
  }

  /**
   * Compares this member with each peer at their newest common log index of at least `minIndex`.
   * A peer is omitted if it does not respond or if there is no such index. It is "unable" to
   * confirm the data if it has no checksums, or if either member holds an unverified copy.
   */
  *compareWithEachPeer(minIndex: number): Task<Map<bigint, "same" | "different" | "unable">> {
    const { peers, local } = yield* this.#compareChecksums(ON_DEMAND);
    const { memberId, provenance } = this.#deps;
    const isLocalCopy = provenance.copies.includes(memberId);
    const results = new KeyedMap<bigint, "same" | "different" | "unable">();
    for (const { member, samples = [], copies } of peers) {
      const [common] = samples
        .filter(({ index }) => index >= minIndex && local.some((own) => own.index === index))
        .sort((a, b) => b.index - a.index);
      if (samples.length === 0) results.set(member.id, "unable");
      if (common === undefined) continue;
      const isSame = hasSameData(common, local.find(({ index }) => index === common.index)!);
      const isIndependent = !isLocalCopy && !copies.includes(member.id);
      results.set(member.id, !isSame ? "different" : isIndependent ? "same" : "unable");
    }
    return results;
  }

  /**
   * Checks that this member may send its database to member `to`. It compares first, because a
   * member can be elected and asked for a snapshot before its first periodic comparison. Returns
   * "quorate" if the recipient took part in that comparison, which etcd cannot.
   *
   * @throws Error if this member may have diverged, or cannot record the copy
   */
  *checkSnapshotSource(to: bigint): Task<"quorate" | "unknown"> {
    const { clock, state, memberId, provenance, intervalMs } = this.#deps;
    if (intervalMs === 0) return "unknown";
    const round = yield* this.#compareChecksums(ON_DEMAND);
    const recipient = round.peers.find(({ member }) => member.id === to);
    // The recipient is too far behind to be compared, but it may have seen a mismatch earlier. The
    // snapshot would overwrite its data, so its objection counts unless a majority overrules it.
    if (recipient?.disputedBy.includes(memberId)) {
      const indexes = recipient.samples?.map(({ index }) => index) ?? [];
      provenance.noteDispute(to, maxOf(indexes, 0));
      this.#updateProvenance(round);
    }
    if (this.mayHaveDiverged) {
      this.onSnapshotWithheld(to);
      // Raft asks again after the next heartbeat, so slow it down.
      yield* sleep(clock, URGENT_INTERVAL_MS);
      throw new Error("this member's data may have diverged");
    }
    // A member that runs Quorate records the copy itself when it installs the snapshot.
    if (recipient?.samples !== undefined) return "quorate";
    if (!provenance.copies.includes(to)) provenance.recordCopy(to, state.appliedIndex);
    return "unknown";
  }

  /** Reports that member `to` gets no snapshot because this member may have diverged. */
  onSnapshotWithheld(to: bigint): void {
    if (this.#withheldFrom.has(to)) return;
    this.#withheldFrom.add(to);
    this.#deps.log.warn("withholding a snapshot because this member's data may have diverged", {
      to: idText(to),
      "disputed-by": this.disputedBy.map(idText),
      runbook: "etcdctl runbook corrupted-member",
    });
  }

  /**
   * Compares a restored member that has not yet joined its cluster with its peers, and returns once
   * a majority has the same data. Any two majorities overlap, so all members that join have the
   * same data.
   *
   * @throws Error with the reason why this member must not start
   */
  *compareIfRestored(): Task {
    const { restored, lastIndex, memberId, corruption, clock, log } = this.#deps;
    // Skip the comparison if the log has grown since the restore. The new entries came from a
    // leader, or from --force-new-cluster, which needs no peers.
    if (restored === undefined || lastIndex() > restored.index) return;
    for (let attempts = 0; ; attempts++) {
      const peers = yield* this.#probe(ON_DEMAND);
      const different = findConflictingPeer(peers, restored);
      if (different !== undefined) throw restoreMismatch(memberId, different.member);
      if (peers.length + 1 >= quorumOf(this.#peers().length + 1)) {
        // Compare HashKV with the peers that cannot report checksums.
        const others = peers.filter(lacksChecksums).map(({ member }) => member);
        if (others.length === 0) return;
        const mismatch = yield* attempt(corruption.checkAtStart(others));
        if (mismatch instanceof Error) throw restoreMismatch(memberId, others[0]!);
        return;
      }
      if (attempts === 0) log.info("waiting to compare the restored data with other members");
      yield* sleep(clock, RESTORE_PROBE_RETRY_MS);
    }
  }

  *#comparePeriodically(): Task {
    const { clock, intervalMs } = this.#deps;
    let isUnanimous = false;
    for (;;) {
      if (this.#isUrgent) yield* sleep(clock, Math.min(intervalMs, URGENT_INTERVAL_MS));
      else yield* isUnanimous ? this.#sleepWhileUnchanged() : sleep(clock, intervalMs);
      const round = yield* this.#compareChecksums({ timeoutMs: intervalMs, isPeriodic: true });
      this.#checksumDetector.observe(round);
      if (round.peers.some(lacksChecksums)) yield* this.#compareHashesIfDue(round);
      else this.#hashKvDetector.reset();
      if (this.#allHaveChecksums) this.#outvotedBy = [];
      isUnanimous = this.#isUnanimous(round);
    }
  }

  /**
   * True if every peer has the same data as this member at its current index, no peer is disputed,
   * and no member holds an unverified copy (see provenance.ts).
   */
  #isUnanimous({ peers, copies }: Round): boolean {
    const [own] = this.#localSamples([]);
    const agrees = ({ samples: [current] = [], disputedBy }: PeerChecksums): boolean =>
      disputedBy.length === 0 &&
      own !== undefined &&
      current?.index === own.index &&
      hasSameData(current, own);
    return peers.length === this.#peers().length && copies.size === 0 && peers.every(agrees);
  }

  /**
   * Sleeps while another comparison would repeat the last one. A peer's data can change without a
   * log entry, but then that peer either reconnects or notices the change itself.
   */
  *#sleepWhileUnchanged(): Task {
    const { clock, network, state, intervalMs } = this.#deps;
    const inputs = (): string => {
      const connections = this.#peers().map(({ id }) => network.activeSinceMs(id));
      return [
        state.appliedIndex,
        state.mvcc.currentRevision,
        state.checksum,
        ...connections,
      ].join();
    };
    const compared = inputs();
    for (let count = 1; ; count++) {
      yield* sleep(clock, intervalMs);
      if (count === IDLE_INTERVALS || this.#isUrgent || inputs() !== compared) return;
    }
  }

  get #isUrgent(): boolean {
    return this.#needsConfirmation || this.mayHaveDiverged;
  }

  get #needsConfirmation(): boolean {
    return this.#checksumDetector.needsConfirmation || this.#hashKvDetector.needsConfirmation;
  }

  *#compareChecksums(options: PeerCallOptions): Task<Round> {
    // On a busy cluster, the peers may respond before they have this member's later samples.
    const before = this.#localSamples([]);
    const peers = yield* this.#probe(options);
    const samplesByMember = new KeyedMap(
      peers.map(({ member, samples = [] }) => [member.id, samples]),
    );
    const indexes = [...samplesByMember.values()].flat().map(({ index }) => index);
    const local = [...before, ...this.#localSamples(indexes)];
    samplesByMember.set(this.#deps.memberId, local);
    const { index, samples } = selectComparable(samplesByMember);
    const digests = new KeyedMap<bigint, string>();
    for (const [id, { fingerprint, revision }] of samples) {
      digests.set(id, `${checksumText(fingerprint)} at revision ${revision}`);
    }
    const round = { index, digests, peers, local, samples, ...this.#standingOf(peers) };
    this.#updateProvenance(round);
    return round;
  }

  *#compareHashesIfDue(round: Round): Task {
    const { clock, corruption, state, memberId } = this.#deps;
    if (clock.monotonicMs() < this.#hashesDueAtMs && !this.#needsConfirmation) return;
    const hashes = yield* corruption.collectHashes();
    if (hashes === undefined) return;
    const pauseMs = HASH_PAUSE_MS + state.mvcc.spaceUsage.recordBytes * HASH_PAUSE_PER_BYTE_MS;
    this.#hashesDueAtMs = clock.monotonicMs() + pauseMs;
    this.#hashKvDetector.observe({ ...round, ...hashes });
    if (this.#hashKvDetector.confirmedFinding === undefined && this.#outvotedBy.length === 0)
      return;
    const { voters } = state.members.confState();
    const { digests } = hashes;
    // A member does not withdraw its objection by missing a comparison.
    const opponents = voters.filter((id) =>
      digests.has(id) ? digests.get(id) !== digests.get(memberId) : this.#outvotedBy.includes(id),
    );
    this.#outvotedBy = isMajority(opponents, round.copies, voters) ? opponents : [];
  }

  #standingOf(peers: readonly PeerChecksums[]): Standing {
    const { memberId, provenance } = this.#deps;
    const idsOf = (list: readonly PeerChecksums[]) =>
      new KeyedSet(list.map(({ member }) => member.id));
    const quarantined = peers.filter(({ isQuarantined }) => isQuarantined);
    return {
      copies: new KeyedSet([provenance, ...peers].flatMap(({ copies }) => copies)),
      quarantined: idsOf(quarantined),
      conceded: idsOf(quarantined.filter(({ disputedBy }) => !disputedBy.includes(memberId))),
    };
  }

  #updateProvenance(comparison: Comparison): void {
    const { log, provenance, quarantine, onDisputed } = this.#deps;
    if (quarantine.phase !== undefined) return;
    provenance.update(comparison);
    this.#updateLastingDispute();
    if (this.mayHaveDiverged) onDisputed();
    else if (this.#withheldFrom.size > 0) {
      this.#withheldFrom.clear();
      log.info("no longer withholding snapshots, because no member disputes this member's data");
    }
  }

  /** Returns this member's current checksum, its newest sample, and the samples at `indexes`. */
  #localSamples(indexes: readonly number[]): ChecksumSample[] {
    const { quarantine, state } = this.#deps;
    if (quarantine.phase !== undefined) return [];
    const { readableIndex: index, mvcc } = state;
    // There is no current checksum while an entry is partially applied.
    const current =
      index < 0
        ? undefined
        : { index, revision: mvcc.currentRevision, fingerprint: state.checksum };
    const samples = [current, this.history.newest, ...indexes.map((at) => this.history.at(at))];
    return samples.filter((sample) => sample !== undefined);
  }

  #peers(): MemberRecord[] {
    const { state, memberId } = this.#deps;
    return state.members.all().filter(({ id }) => id !== memberId);
  }

  /** Requests every peer's checksums, and returns those that arrive. */
  *#probe(options: PeerCallOptions): Task<PeerChecksums[]> {
    // Waiting for a standby that is cut off would delay every snapshot and backup of the voters.
    const peers = this.#peers().filter(
      ({ id, isLearner }) => !isLearner || this.#deps.network.activeSinceMs(id) !== undefined,
    );
    const results = yield* all(peers.map((peer) => this.#probePeer(peer, options)));
    const responses = results.filter((result) => result !== undefined);
    for (const peer of responses) this.#hasChecksums.set(peer.member.id, !lacksChecksums(peer));
    return responses;
  }

  *#probePeer(peer: MemberRecord, options: PeerCallOptions): Task<PeerChecksums | undefined> {
    const response = yield* callPeer(this.#deps, {
      peer,
      method: "Checksums",
      // Request a slightly older sample, so that peers with a little replication lag also have it.
      request: { index: this.history.laggingSample?.index ?? 0 },
      ...options,
      onFailure: (url, error) => this.#logForeignCluster(url, error),
    });
    if (!(response instanceof PeerError)) return peerChecksumsOf(peer, response);
    return response.kind === "runs-etcd" ? { ...ETCD_CHECKSUMS, member: peer } : undefined;
  }

  #logForeignCluster(url: string, error: PeerError): void {
    if (error.kind !== "wrong-cluster" || this.#foreignUrls.has(url)) return;
    this.#foreignUrls.add(url);
    this.#deps.log.warn("a member's address belongs to another cluster", { url });
  }
}

/** Returns undefined if the response is invalid. */
function peerChecksumsOf(
  member: MemberRecord,
  response: ChecksumsResponse,
): PeerChecksums | undefined {
  const { samples, restored, quarantined: isQuarantined, unverifiedCopies, disputedBy } = response;
  // Return these fields even if the peer has another checksum format. The members are then compared
  // by HashKV, and that comparison needs them too.
  const standing = { member, isQuarantined, copies: unverifiedCopies, disputedBy };
  if (response.format !== CHECKSUM_FORMAT) {
    return { ...standing, samples: undefined, restored: undefined };
  }
  const isValid = [...samples, ...(restored ? [restored] : [])].every(
    ({ index, revision, fingerprint }) =>
      [index, revision, fingerprint].every(Number.isSafeInteger),
  );
  return isValid ? { ...standing, samples, restored } : undefined;
}

/** Reports whether a peer runs etcd or uses a different checksum format. */
function lacksChecksums({ samples }: PeerChecksums): boolean {
  return samples === undefined;
}

/**
 * Returns a peer whose data conflicts with `own`, the state to which this member was restored.
 * Peers that were restored at the same log index conflict if they were restored to different data.
 * If there are no such peers, any peer that has advanced past that index conflicts, because it
 * shows that only this member was restored.
 */
function findConflictingPeer(
  peers: readonly PeerChecksums[],
  own: ChecksumSample,
): PeerChecksums | undefined {
  const restoredPeers = peers.filter(({ restored }) => restored?.index === own.index);
  if (restoredPeers.length > 0) {
    return restoredPeers.find(({ restored }) => !hasSameData(restored!, own));
  }
  return peers.find(({ samples }) => samples?.some(({ index }) => index > own.index));
}

function restoreMismatch(memberId: bigint, { id, name }: MemberRecord): Error {
  const error = new Error(
    `this member was restored from different data than member ${idText(id)} (${name}). ` +
      'Restore the same backup on every host, with the same flags ("etcdutl snapshot ' +
      'restore"). If the other members already serve clients, replace this one instead: ' +
      `"etcdctl member remove ${idText(memberId)}", "etcdctl member add", and start it without data`,
  );
  // A mismatch is not a bug, so the error has no stack trace.
  return Object.assign(error, { stack: undefined });
}
