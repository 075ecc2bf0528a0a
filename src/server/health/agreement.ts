// The default consistency check. Members that have applied the same log must have the same data,
// but the log says nothing about a restore from another backup, a copied data directory or a bug.
// The scrubber cannot see these either, because such a database is valid in itself.
//
//   every member ─ GET /quorate/checksums?index=n ─► every peer      n: a recent checkpoint
//                ◄─ revision and checksum now, at its newest checkpoint, and at n
//
// Nearly always, one of these log indexes is known to all members, and divergence.ts evaluates
// their checksums at it. Members that are slow or down are compared later. A peer that runs etcd
// responds with 404, so a mixed cluster also compares HashKV, at a rate that keeps that cheap.
//
// A member that was just restored from a backup compares itself with the others before it takes
// part in the cluster (`compareRestored`). Every member remembers the state that it was restored
// to, so it can be compared with later ones too.

import type { Logger } from "../../base/log.ts";
import type { Clock, Network, PeerRequest, PeerResponse, Timer } from "../../io/io.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { compareMinor, idText, type MemberRecord } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { askAll, askPeer, jsonResponse } from "../ask-peer.ts";
import type { CorruptionCheck } from "./corruption-check.ts";
import { type Digests, DivergenceDetector } from "./divergence.ts";
import { compareMarks, FORMAT, isEqual, type Mark, Marks } from "./marks.ts";
import type { Quarantine } from "./quarantine.ts";

export const MARKS_PATH = "/quorate/checksums";
/**
 * HashKV reads the whole store, some ten milliseconds per megabyte. With these pauses it takes a
 * thousandth of a processor.
 */
const HASH_PAUSE_MS = 30_000;
const HASH_PAUSE_PER_BYTE_MS = 0.01;
/** Delay of the comparison that confirms a mismatch. */
const CONFIRM_MS = 1000;
/** How long a restored member waits for a response before it asks all others again. */
const FIRST_CONTACT_MS = 1000;
const FIRST_CONTACT_RETRY_MS = 200;

interface AgreementParts {
  readonly clock: Clock;
  readonly log: Logger;
  readonly state: State;
  readonly network: Pick<Network, "ask">;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly quarantine: Pick<Quarantine, "enter" | "phase">;
  /** Returns the index of the last entry in this member's log. */
  readonly lastIndex: () => number;
  /** The state to which a backup has restored this member, if one has. */
  readonly restored: Mark | undefined;
  /** Time between two comparisons; 0 disables them. */
  readonly everyMs: number;
  /** Compares HashKV, and raises the CORRUPT alarm. */
  readonly corruption: Pick<CorruptionCheck, "checkAtStart" | "collectHashes" | "raise">;
  /** Returns this member's encoded health report, which is opaque here (health/health.ts). */
  readonly healthReport: () => string;
}

/** The response of a member. */
interface Marked {
  /** The address of a member that is down may have passed to a member of another cluster. */
  readonly cluster: string;
  readonly restored?: Mark | undefined;
  readonly isQuarantined: boolean;
  readonly marks: readonly Mark[];
  readonly report?: string;
}

/** The last response of a member. */
export interface Heard {
  readonly atMs: number;
  readonly response: Marked | "unaware";
}

interface Asked {
  readonly member: MemberRecord;
  /** "unaware" is a Go member, or one whose fingerprints are computed in another way. */
  readonly response: Marked | "unaware" | "unreachable";
}

export class Agreement {
  readonly marks: Marks = new Marks();
  /** What the other members said last, by their ids. */
  readonly heard: Map<bigint, Heard> = new Map();
  /**
   * Why the last request to each member failed. Only meaningful while the member is unreachable.
   */
  readonly probeErrors: Map<bigint, string> = new Map();
  readonly #parts: AgreementParts;
  #timer: Timer | undefined;
  /** When HashKV is compared with Go members again. */
  #hashesDueMs = 0;
  #isWaiting = false;
  /** Addresses at which a member of another cluster has responded. */
  readonly #strangers = new Set<string>();
  readonly #checksums: DivergenceDetector;
  readonly #hashes: DivergenceDetector;
  #isStopped = false;

  constructor(parts: AgreementParts) {
    this.#parts = parts;
    const { log, memberId, state, quarantine, corruption } = parts;
    const deps = {
      log,
      memberId,
      members: state.members,
      quarantine: quarantine.enter.bind(quarantine),
      raiseAlarm: () => {
        if (!state.alarms.isActive(AlarmType.CORRUPT)) corruption.raise(0n);
      },
    };
    this.#checksums = new DivergenceDetector(deps, "checksum");
    this.#hashes = new DivergenceDetector(deps, "HashKV");
  }

  /** True while the last comparison casts doubt on this member's data. */
  get isSuspect(): boolean {
    const { memberId } = this.#parts;
    return this.#checksums.suspects(memberId) || this.#hashes.suspects(memberId);
  }

  /** Reports whether two comparisons in a row have found a member outside the majority. */
  hasDiverged(id: bigint): boolean {
    return this.#checksums.hasDiverged(id) || this.#hashes.hasDiverged(id);
  }

  /** Reports whether a peer said in its last response that it is quarantined. */
  isQuarantined(id: bigint): boolean {
    const response = this.heard.get(id)?.response;
    return typeof response === "object" && response.isQuarantined;
  }

  start(): void {
    const { clock, everyMs } = this.#parts;
    if (everyMs === 0 || this.#isStopped) return;
    const isUrgent = this.#checksums.needsConfirmation || this.#hashes.needsConfirmation;
    const delayMs = isUrgent ? Math.min(everyMs, CONFIRM_MS) : everyMs;
    this.#timer = clock.after(delayMs, () => this.#compare(() => this.start()));
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  /** Called after each entry. */
  applied(): void {
    const { appliedIndex, mvcc } = this.#parts.state;
    this.marks.passed(appliedIndex, mvcc);
  }

  answer({ path }: PeerRequest): PeerResponse {
    const index = Number(new URLSearchParams(path.split("?", 2)[1]).get("index") ?? 0);
    const { restored, clusterId } = this.#parts;
    const marked: Marked = {
      cluster: idText(clusterId),
      restored,
      isQuarantined: this.#parts.quarantine.phase !== undefined,
      marks: this.own([index]),
      report: this.#parts.healthReport(),
    };
    return jsonResponse(200, JSON.stringify({ format: FORMAT, ...marked }));
  }

  /** Returns this member's present state, its newest mark, and those at the given indexes. */
  own(indexes: readonly number[]): Mark[] {
    if (this.#parts.quarantine.phase !== undefined) return [];
    const marks = [this.#now(), this.marks.newest, ...indexes.map((index) => this.marks.at(index))];
    return marks.filter((mark) => mark !== undefined);
  }

  /** Asks all other members now. `heard` has their responses when `done` is called. */
  askOthers(timeoutMs: number, done: () => void): void {
    this.#ask(this.#others(), timeoutMs, done);
  }

  /**
   * Compares a member that was restored, and has not been in its cluster yet, with the others.
   * Calls `done` with the reason if it must not start, otherwise with null, once it is equal to so
   * many that they are a majority. Two majorities have a member in common, so all members that take
   * part are equal.
   */
  compareRestored(done: (refusal: string | null) => void): void {
    const { restored, lastIndex, memberId, corruption, clock, log } = this.#parts;
    // Later entries came from a leader, or from --force-new-cluster, which needs no others.
    if (restored === undefined || lastIndex() > restored.index) {
      done(null);
      return;
    }
    this.#ask(this.#others(), FIRST_CONTACT_MS, (all) => {
      const different = findDifferent(all, restored);
      if (different !== undefined) {
        done(refusalText(memberId, different.member));
        return;
      }
      const reached = all.filter(({ response }) => response !== "unreachable");
      if (reached.length + 1 < quorumOf(all.length + 1)) {
        if (!this.#isWaiting) log.info("waiting for other members, to compare the restored data");
        this.#isWaiting = true;
        this.#timer = clock.after(FIRST_CONTACT_RETRY_MS, () => this.compareRestored(done));
        return;
      }
      const unaware = unawareOf(all);
      if (unaware.length === 0) done(null);
      else {
        const compared = (error: Error | null): void =>
          done(error === null ? null : refusalText(memberId, unaware[0]!));
        corruption.checkAtStart(compared, unaware);
      }
    });
  }

  // ---

  /** Returns the present state, unless an entry is half applied. */
  #now(): Mark | undefined {
    const { readableIndex, mvcc } = this.#parts.state;
    if (readableIndex < 0) return undefined;
    const { currentRevision, checksums } = mvcc;
    return { index: readableIndex, revision: currentRevision, fingerprint: checksums.sum };
  }

  #others(): MemberRecord[] {
    const { state, memberId } = this.#parts;
    return state.members.all().filter(({ id }) => id !== memberId);
  }

  #ask(members: readonly MemberRecord[], timeoutMs: number, done: (all: Asked[]) => void): void {
    const { network, clock, clusterId } = this.#parts;
    const read = (response: PeerResponse): { marked?: Marked } => readMarks(response, clusterId);
    const onFailure = (url: string, error: Error): void => this.#noteStranger(url, error);
    const path = `${MARKS_PATH}?index=${this.marks.settled?.index ?? 0}`;
    const request = { method: "GET", path, timeoutMs } as const;
    const askOne = (member: MemberRecord, onResponse: (asked: Asked) => void): void =>
      askPeer({ network, urls: member.peerUrls, request, read, onFailure }, (result) => {
        const response = result instanceof Error ? "unreachable" : (result.marked ?? "unaware");
        if (result instanceof Error) this.probeErrors.set(member.id, result.message);
        if (response !== "unreachable") {
          this.heard.set(member.id, { atMs: clock.monotonicMs(), response });
        }
        onResponse({ member, response });
      });
    askAll(members, askOne, (all) => {
      if (!this.#isStopped) done(all);
    });
  }

  #noteStranger(url: string, error: Error): void {
    if (error.message !== OTHER_CLUSTER || this.#strangers.has(url)) return;
    this.#strangers.add(url);
    this.#parts.log.warn("a member's address belongs to another cluster", { url });
  }

  #compare(done: () => void): void {
    const before = this.#now();
    this.#ask(this.#others(), this.#parts.everyMs, (all) => {
      const quarantined = all
        .filter(({ response }) => typeof response === "object" && response.isQuarantined)
        .map(({ member }) => member.id);
      this.#checksums.observe(this.#checksumsOf(all, before), quarantined);
      if (unawareOf(all).length > 0) this.#compareHashes(quarantined, done);
      else {
        // No hashes are compared any more, so an earlier mismatch must not linger.
        this.#hashes.observe(new Map(), quarantined);
        done();
      }
    });
  }

  /** Returns the revisions and checksums at the log index that most members know. */
  #checksumsOf(all: readonly Asked[], before: Mark | undefined): Digests {
    const marks = new Map<bigint, readonly Mark[]>();
    for (const { member, response } of all) {
      if (typeof response === "object") marks.set(member.id, response.marks);
    }
    const own = this.own([...marks.values()].flat().map(({ index }) => index));
    marks.set(this.#parts.memberId, before === undefined ? own : [before, ...own]);
    const compared = [...compareMarks(marks)];
    return new Map(
      compared.map(([id, one]) => [id, `${one.fingerprint} at revision ${one.revision}`]),
    );
  }

  #compareHashes(quarantined: readonly bigint[], done: () => void): void {
    const { clock, corruption, state } = this.#parts;
    // Members before 3.6 may compute other hashes after a compaction.
    const isComparable = compareMinor(state.members.clusterVersion ?? "3.0.0", "3.6") >= 0;
    const isDue =
      clock.monotonicMs() >= this.#hashesDueMs ||
      this.#hashes.needsConfirmation ||
      this.#checksums.needsConfirmation;
    if (!isComparable || !isDue) {
      done();
      return;
    }
    corruption.collectHashes((digests) => {
      if (digests !== undefined) {
        const pauseMs = HASH_PAUSE_MS + state.mvcc.space.recordBytes * HASH_PAUSE_PER_BYTE_MS;
        this.#hashesDueMs = clock.monotonicMs() + pauseMs;
        this.#hashes.observe(digests, quarantined);
      }
      done();
    });
  }
}

/**
 * Returns a member that was restored to other data than `restored`. If no member knows of a
 * restore, the cluster must not have gone on: only this member was restored then.
 */
function findDifferent(all: readonly Asked[], restored: Mark): Asked | undefined {
  const isKnown = ({ response }: Asked): boolean =>
    typeof response === "object" && response.restored?.index === restored.index;
  const isEqualTo = ({ response }: Asked): boolean =>
    typeof response === "object" && isEqual(response.restored!, restored);
  const known = all.filter(isKnown);
  if (known.length > 0) return known.find((asked) => !isEqualTo(asked));
  const hasGoneOn = ({ response }: Asked): boolean =>
    typeof response === "object" && response.marks.some(({ index }) => index > restored.index);
  return all.find(hasGoneOn);
}

function unawareOf(all: readonly Asked[]): MemberRecord[] {
  return all.filter(({ response }) => response === "unaware").map(({ member }) => member);
}

function refusalText(memberId: bigint, { id, name }: MemberRecord): string {
  return (
    `this member was restored from other data than member ${idText(id)} (${name}). ` +
    'Restore one and the same backup on every host, with the same flags ("etcdutl snapshot ' +
    'restore"). If the other members already serve clients, replace this one instead: ' +
    `"etcdctl member remove ${idText(memberId)}", "etcdctl member add", and start it without data`
  );
}

const OTHER_CLUSTER = "cluster ID mismatch";

/** @throws Error for a response that says nothing about the member */
function readMarks(
  { status, body }: PeerResponse,
  clusterId: bigint,
): { readonly marked?: Marked } {
  if (status === 404) return {};
  if (status !== 200) throw new Error(`status ${status} instead of marks`);
  const parsed = JSON.parse(Buffer.from(body).toString()) as Marked & { readonly format: number };
  if (parsed.format !== FORMAT) return {};
  if (parsed.cluster !== idText(clusterId)) throw new Error(OTHER_CLUSTER);
  if (!Array.isArray(parsed.marks)) throw new Error("no marks");
  return { marked: parsed };
}
