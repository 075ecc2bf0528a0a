// The consistency check, which is on by default, compares checksums of the members' data. Members
// that have applied the same log must have the same data, but Raft cannot detect a restore from a
// different backup, a copied data directory or a bug in apply. The scrubber (the background check
// of the database file) cannot either, because such a database is internally consistent. Each
// member therefore keeps samples: its revision and checksum at every 64th log index
// (checksum-history.ts).
//
//   every member ─ GET /quorate/checksums?index=n ─► every peer      n: a recently sampled index
//                ◄─ revision and checksum now, at its newest sample, and at n
//
// Almost always, one of the returned log indexes is common to all members, and divergence.ts
// evaluates the checksums at that index. Members that are slow or down are compared later. A peer
// that runs etcd responds with 404, so a mixed cluster also compares HashKV, at a low rate to bound
// its cost.
//
// A member that was just restored from a backup compares itself with its peers before it joins Raft
// (`compareIfRestored`). Every member remembers the state it was restored to, so that members that
// start later can still be compared with it.

import type { Logger } from "../../base/log.ts";
import type { Clock, Network, PeerRequest, PeerResponse, Timer } from "../../io/io.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { compareMajorMinor, idText, type MemberRecord } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { jsonResponse, requestAll, requestPeer } from "../peer-http.ts";
import {
  CHECKSUM_FORMAT,
  ChecksumHistory,
  type ChecksumSample,
  compareChecksums,
  hasSameData,
} from "./checksum-history.ts";
import type { CorruptionCheck } from "./corruption-check.ts";
import { type Digests, DivergenceDetector } from "./divergence.ts";
import type { Quarantine } from "./quarantine.ts";

export const CHECKSUMS_PATH = "/quorate/checksums";
/**
 * HashKV reads the whole store, which takes about 10 ms per megabyte. The pause between two HashKV
 * comparisons is a fixed time plus a time per byte of data, which limits HashKV to 0.1% of one
 * core.
 */
const HASH_PAUSE_MS = 30_000;
const HASH_PAUSE_PER_BYTE_MS = 0.01;
/** Delay before the comparison that confirms a mismatch. */
const CONFIRMATION_DELAY_MS = 1000;
/** Timeout of a restored member's requests to its peers. */
const RESTORE_PROBE_TIMEOUT_MS = 1000;
const RESTORE_PROBE_RETRY_MS = 200;

interface ConsistencyCheckDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly state: State;
  readonly network: Pick<Network, "request">;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly quarantine: Pick<Quarantine, "enter" | "phase">;
  /** Returns the index of the last entry in this member's log. */
  readonly lastIndex: () => number;
  /** The state that this member was restored to; undefined if it was not restored from a backup. */
  readonly restored: ChecksumSample | undefined;
  /** Time between two comparisons; 0 disables them. */
  readonly intervalMs: number;
  /** Compares HashKV, and raises the CORRUPT alarm. */
  readonly corruption: Pick<CorruptionCheck, "checkAtStart" | "collectHashes" | "raiseAlarm">;
  /** Returns this member's encoded health report, which is opaque here (health/health.ts). */
  readonly healthReport: () => string;
}

/**
 * The JSON body of a response to `CHECKSUMS_PATH`. The field names are part of the peer protocol.
 */
interface ChecksumResponse {
  /** The cluster ID, because a failed member's address may have been reused by another cluster. */
  readonly cluster: string;
  readonly restored?: ChecksumSample | undefined;
  readonly isQuarantined: boolean;
  /** The peer's checksum samples. */
  readonly marks: readonly ChecksumSample[];
  /** The peer's encoded health report. */
  readonly report?: string;
}

/** The latest response from a peer. */
export interface PeerChecksumReport {
  readonly atMs: number;
  readonly response: ChecksumResponse | "unsupported";
}

interface ProbeResult {
  readonly member: MemberRecord;
  /** "unsupported" means that the peer runs etcd or uses a different checksum format. */
  readonly response: ChecksumResponse | "unsupported" | "unreachable";
}

export class ConsistencyCheck {
  readonly history: ChecksumHistory = new ChecksumHistory();
  /** The latest response from each peer, by member ID. */
  readonly lastResponses: Map<bigint, PeerChecksumReport> = new Map();
  /**
   * Why the last request to each member failed. Only meaningful while the member is unreachable.
   */
  readonly probeErrors: Map<bigint, string> = new Map();
  readonly #deps: ConsistencyCheckDeps;
  #timer: Timer | undefined;
  /** The earliest time for the next HashKV comparison with etcd members. */
  #hashesDueAtMs = 0;
  #hasLoggedWait = false;
  /** Addresses at which a member of another cluster has responded. */
  readonly #foreignUrls = new Set<string>();
  readonly #checksumDetector: DivergenceDetector;
  readonly #hashKvDetector: DivergenceDetector;
  #isStopped = false;

  constructor(deps: ConsistencyCheckDeps) {
    this.#deps = deps;
    const { log, memberId, state, quarantine, corruption } = deps;
    const detectorDeps = {
      log,
      memberId,
      members: state.members,
      quarantine: quarantine.enter.bind(quarantine),
      raiseAlarm: () => {
        // Member ID 0 means that the corrupted member is unknown.
        if (!state.alarms.isActive(AlarmType.CORRUPT)) corruption.raiseAlarm(0n);
      },
    };
    this.#checksumDetector = new DivergenceDetector(detectorDeps, "checksum");
    this.#hashKvDetector = new DivergenceDetector(detectorDeps, "HashKV");
  }

  /** True while the latest comparison suggests that this member may have diverged. */
  get mayHaveDiverged(): boolean {
    const { memberId } = this.#deps;
    return this.#checksumDetector.isSuspect(memberId) || this.#hashKvDetector.isSuspect(memberId);
  }

  /**
   * Reports whether two consecutive comparisons have found that a member's data differs from the
   * majority's.
   */
  hasDiverged(id: bigint): boolean {
    return this.#checksumDetector.hasDiverged(id) || this.#hashKvDetector.hasDiverged(id);
  }

  /**
   * Reports whether a peer was quarantined (out of service because its data is corrupted) according
   * to its latest response.
   */
  isQuarantined(id: bigint): boolean {
    const response = this.lastResponses.get(id)?.response;
    return typeof response === "object" && response.isQuarantined;
  }

  /** Schedules the next comparison. Each comparison calls this method again when it finishes. */
  start(): void {
    const { clock, intervalMs } = this.#deps;
    if (intervalMs === 0 || this.#isStopped) return;
    const isUrgent =
      this.#checksumDetector.needsConfirmation || this.#hashKvDetector.needsConfirmation;
    const delayMs = isUrgent ? Math.min(intervalMs, CONFIRMATION_DELAY_MS) : intervalMs;
    this.#timer = clock.after(delayMs, () => this.#compare(() => this.start()));
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  /** Called after each applied entry. */
  onApplied(): void {
    const { appliedIndex, mvcc } = this.#deps.state;
    this.history.record(appliedIndex, mvcc);
  }

  handleRequest({ path }: PeerRequest): PeerResponse {
    const index = Number(new URLSearchParams(path.split("?", 2)[1]).get("index") ?? 0);
    const { restored, clusterId } = this.#deps;
    const body: ChecksumResponse = {
      cluster: idText(clusterId),
      restored,
      isQuarantined: this.#deps.quarantine.phase !== undefined,
      marks: this.localSamples([index]),
      report: this.#deps.healthReport(),
    };
    return jsonResponse(200, JSON.stringify({ format: CHECKSUM_FORMAT, ...body }));
  }

  /** Returns this member's current checksum, its newest sample, and the samples at `indexes`. */
  localSamples(indexes: readonly number[]): ChecksumSample[] {
    if (this.#deps.quarantine.phase !== undefined) return [];
    const samples = [
      this.#currentChecksum(),
      this.history.newest,
      ...indexes.map((index) => this.history.at(index)),
    ];
    return samples.filter((candidate) => candidate !== undefined);
  }

  /** Probes all peers now. When `done` is called, `lastResponses` contains the results. */
  probePeers(timeoutMs: number, done: () => void): void {
    this.#probe(this.#peers(), timeoutMs, done);
  }

  /**
   * Compares a restored member that has not yet joined its cluster with its peers. Calls `done`
   * with null once a majority has the same data, or with the reason why this member must not start.
   * Any two majorities overlap, so all members that join have the same data.
   */
  compareIfRestored(done: (reason: string | null) => void): void {
    const { restored, lastIndex, memberId, corruption, clock, log } = this.#deps;
    // Skip the comparison if the log has grown since the restore. The new entries came from a
    // leader, or from --force-new-cluster, which needs no peers.
    if (restored === undefined || lastIndex() > restored.index) {
      done(null);
      return;
    }
    this.#probe(this.#peers(), RESTORE_PROBE_TIMEOUT_MS, (results) => {
      const different = findConflictingPeer(results, restored);
      if (different !== undefined) {
        done(restoreMismatchMessage(memberId, different.member));
        return;
      }
      const reached = results.filter(({ response }) => response !== "unreachable");
      if (reached.length + 1 < quorumOf(results.length + 1)) {
        if (!this.#hasLoggedWait)
          log.info("waiting to compare the restored data with other members");
        this.#hasLoggedWait = true;
        this.#timer = clock.after(RESTORE_PROBE_RETRY_MS, () => this.compareIfRestored(done));
        return;
      }
      const unsupported = unsupportedPeers(results);
      if (unsupported.length === 0) done(null);
      else {
        // These peers cannot report checksums, so compare HashKV with them instead.
        const compared = (error: Error | null): void =>
          done(error === null ? null : restoreMismatchMessage(memberId, unsupported[0]!));
        corruption.checkAtStart(compared, unsupported);
      }
    });
  }

  /** Returns the current checksum, or undefined while an entry is partially applied. */
  #currentChecksum(): ChecksumSample | undefined {
    const { readableIndex, mvcc } = this.#deps.state;
    if (readableIndex < 0) return undefined;
    const { currentRevision, checksums } = mvcc;
    // `fingerprint` is the peer protocol's name for the checksum.
    return { index: readableIndex, revision: currentRevision, fingerprint: checksums.sum };
  }

  #peers(): MemberRecord[] {
    const { state, memberId } = this.#deps;
    return state.members.all().filter(({ id }) => id !== memberId);
  }

  #probe(
    members: readonly MemberRecord[],
    timeoutMs: number,
    done: (results: ProbeResult[]) => void,
  ): void {
    const { network, clock, clusterId } = this.#deps;
    const read = (response: PeerResponse): { body?: ChecksumResponse } =>
      parseChecksumResponse(response, clusterId);
    const onFailure = (url: string, error: Error): void => this.#logForeignCluster(url, error);
    // Request a slightly older sample, so that peers with a little replication lag also have it.
    const path = `${CHECKSUMS_PATH}?index=${this.history.laggingSample?.index ?? 0}`;
    const request = { method: "GET", path, timeoutMs } as const;
    const probeOne = (member: MemberRecord, onResponse: (result: ProbeResult) => void): void =>
      requestPeer({ network, urls: member.peerUrls, request, read, onFailure }, (result) => {
        const response = result instanceof Error ? "unreachable" : (result.body ?? "unsupported");
        if (result instanceof Error) this.probeErrors.set(member.id, result.message);
        if (response !== "unreachable") {
          this.lastResponses.set(member.id, { atMs: clock.monotonicMs(), response });
        }
        onResponse({ member, response });
      });
    requestAll(members, probeOne, (results) => {
      if (!this.#isStopped) done(results);
    });
  }

  #logForeignCluster(url: string, error: Error): void {
    if (error.message !== CLUSTER_ID_MISMATCH || this.#foreignUrls.has(url)) return;
    this.#foreignUrls.add(url);
    this.#deps.log.warn("a member's address belongs to another cluster", { url });
  }

  #compare(done: () => void): void {
    const before = this.#currentChecksum();
    this.#probe(this.#peers(), this.#deps.intervalMs, (results) => {
      const quarantined = results
        .filter(({ response }) => typeof response === "object" && response.isQuarantined)
        .map(({ member }) => member.id);
      this.#checksumDetector.observe(this.#checksumsOf(results, before), quarantined);
      if (unsupportedPeers(results).length > 0) this.#compareHashes(quarantined, done);
      else {
        // HashKV is no longer compared, so clear any earlier mismatch.
        this.#hashKvDetector.observe(new Map(), quarantined);
        done();
      }
    });
  }

  /**
   * Returns the revisions and checksums at the log index for which most members have a sample.
   * `before` is this member's checksum from just before it sent the probes.
   */
  #checksumsOf(results: readonly ProbeResult[], before: ChecksumSample | undefined): Digests {
    const samplesByMember = new Map<bigint, readonly ChecksumSample[]>();
    for (const { member, response } of results) {
      if (typeof response === "object") samplesByMember.set(member.id, response.marks);
    }
    const localSamples = this.localSamples(
      [...samplesByMember.values()].flat().map(({ index }) => index),
    );
    samplesByMember.set(
      this.#deps.memberId,
      before === undefined ? localSamples : [before, ...localSamples],
    );
    const compared = [...compareChecksums(samplesByMember)];
    return new Map(
      compared.map(([id, sample]) => [id, `${sample.checksum} at revision ${sample.revision}`]),
    );
  }

  #compareHashes(quarantined: readonly bigint[], done: () => void): void {
    const { clock, corruption, state } = this.#deps;
    // etcd before 3.6 can compute different hashes after a compaction.
    const isComparable = compareMajorMinor(state.members.clusterVersion ?? "3.0.0", "3.6") >= 0;
    const isDue =
      clock.monotonicMs() >= this.#hashesDueAtMs ||
      this.#hashKvDetector.needsConfirmation ||
      this.#checksumDetector.needsConfirmation;
    if (!isComparable || !isDue) {
      done();
      return;
    }
    corruption.collectHashes((digests) => {
      if (digests !== undefined) {
        const pauseMs = HASH_PAUSE_MS + state.mvcc.spaceUsage.recordBytes * HASH_PAUSE_PER_BYTE_MS;
        this.#hashesDueAtMs = clock.monotonicMs() + pauseMs;
        this.#hashKvDetector.observe(digests, quarantined);
      }
      done();
    });
  }
}

/**
 * Returns a peer whose data conflicts with `restored`, the state to which this member was restored.
 * Peers that were restored at the same log index conflict if they were restored to different data.
 * If there are no such peers, any peer that has advanced past that index conflicts, because it
 * shows that only this member was restored.
 */
function findConflictingPeer(
  results: readonly ProbeResult[],
  restored: ChecksumSample,
): ProbeResult | undefined {
  const wasRestoredAtSameIndex = ({ response }: ProbeResult): boolean =>
    typeof response === "object" && response.restored?.index === restored.index;
  const matchesRestored = ({ response }: ProbeResult): boolean =>
    typeof response === "object" && hasSameData(response.restored!, restored);
  const restoredPeers = results.filter(wasRestoredAtSameIndex);
  if (restoredPeers.length > 0) return restoredPeers.find((result) => !matchesRestored(result));
  const hasAdvanced = ({ response }: ProbeResult): boolean =>
    typeof response === "object" && response.marks.some(({ index }) => index > restored.index);
  return results.find(hasAdvanced);
}

function unsupportedPeers(results: readonly ProbeResult[]): MemberRecord[] {
  return results.filter(({ response }) => response === "unsupported").map(({ member }) => member);
}

function restoreMismatchMessage(memberId: bigint, { id, name }: MemberRecord): string {
  return (
    `this member was restored from different data than member ${idText(id)} (${name}). ` +
    'Restore the same backup on every host, with the same flags ("etcdutl snapshot ' +
    'restore"). If the other members already serve clients, replace this one instead: ' +
    `"etcdctl member remove ${idText(memberId)}", "etcdctl member add", and start it without data`
  );
}

const CLUSTER_ID_MISMATCH = "cluster ID mismatch";

/**
 * Returns an empty object if the peer does not support the request.
 *
 * @throws Error if the response is invalid or comes from another cluster
 */
function parseChecksumResponse(
  { status, body }: PeerResponse,
  clusterId: bigint,
): { readonly body?: ChecksumResponse } {
  if (status === 404) return {};
  if (status !== 200) throw new Error(`unexpected status ${status}`);
  const parsed = JSON.parse(Buffer.from(body).toString()) as ChecksumResponse & {
    readonly format: number;
  };
  if (parsed.format !== CHECKSUM_FORMAT) return {};
  if (parsed.cluster !== idText(clusterId)) throw new Error(CLUSTER_ID_MISMATCH);
  if (!Array.isArray(parsed.marks)) throw new Error("the response contains no checksums");
  return { body: parsed };
}
