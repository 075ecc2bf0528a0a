// Members that agree on the log must agree on the data. The leader compares itself with the others
// all the time, whatever could have made them differ: restores from different backups, a copied
// data directory, a damaged page, a bug.
//
//   leader ─ GET /quorate/marks?index=n ─► member     n: the leader's newest mark
//          ◄─ its state now, at its newest mark, and at n
//
// One of these entries is nearly always known to both. If revision or fingerprint differ there, the
// leader raises the CORRUPT alarm. Members that are slow or down are compared later. A Go member
// answers 404; corruption-check.ts compares HashKV with it, as rarely as that is cheap.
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
import { askAll, askPeer, jsonResponse } from "../cluster/ask-peer.ts";
import type { CorruptionCheck } from "./corruption-check.ts";
import { FORMAT, isEqual, type Mark, Marks } from "./marks.ts";

/** What the operator does about the CORRUPT alarm. */
export const CORRUPT_ADVICE: string =
  'replace the member that differs from the others (compare "etcdctl endpoint hashkv --cluster"): ' +
  '"etcdctl member remove", "etcdctl member add", a start without data; then "etcdctl alarm disarm"';
export const MARKS_PATH = "/quorate/marks";
/**
 * HashKV reads the whole store, some ten milliseconds per megabyte. With these pauses it takes a
 * thousandth of a processor.
 */
const HASH_PAUSE_MS = 30_000;
const HASH_PAUSE_PER_BYTE_MS = 0.01;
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
  /** Returns the id of the leader, 0 if there is none. */
  readonly lead: () => bigint;
  /** Returns the index of the last entry in this member's log. */
  readonly lastIndex: () => number;
  /** The state to which a backup has restored this member, if one has. */
  readonly restored: Mark | undefined;
  /** Time between two comparisons; 0 disables them. */
  readonly everyMs: number;
  /** Compares HashKV, and raises the CORRUPT alarm. */
  readonly corruption: Pick<CorruptionCheck, "checkAtStart" | "checkSettled" | "raise">;
  /** Returns this member's encoded health report, which is opaque here (care/health.ts). */
  readonly healthReport: () => string;
}

/** The response of a member. */
interface Marked {
  /** The address of a member that is down may have passed to a member of another cluster. */
  readonly cluster: string;
  readonly restored?: Mark | undefined;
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
  #isStopped = false;

  constructor(parts: AgreementParts) {
    this.#parts = parts;
  }

  start(): void {
    const { clock, everyMs } = this.#parts;
    if (everyMs === 0 || this.#isStopped) return;
    this.#timer = clock.after(everyMs, () => this.#compare(() => this.start()));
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
      ...{ cluster: idText(clusterId), restored, marks: this.own([index]) },
      report: this.#parts.healthReport(),
    };
    return jsonResponse(200, JSON.stringify({ format: FORMAT, ...marked }));
  }

  /** Returns this member's present state, its newest mark, and those at the given indexes. */
  own(indexes: readonly number[]): Mark[] {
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
    const { currentRevision, fingerprint } = mvcc;
    return { index: readableIndex, revision: currentRevision, fingerprint: fingerprint.value };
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
      if (!this.#isJudge(all)) {
        done();
        return;
      }
      this.#judge(all, before);
      this.#compareHashes(unawareOf(all), done);
    });
  }

  /** The leader judges. If a Go member leads, the first of ours does it instead. */
  #isJudge(all: readonly Asked[]): boolean {
    const { lead, memberId } = this.#parts;
    if (lead() === memberId) return true;
    const leader = all.find(({ member }) => member.id === lead());
    const isAware = ({ response }: Asked): boolean => typeof response === "object";
    return (
      leader?.response === "unaware" &&
      !all.some((asked) => isAware(asked) && asked.member.id < memberId)
    );
  }

  /** Compares this leader with Go members, now and then. */
  #compareHashes(members: readonly MemberRecord[], done: () => void): void {
    const { clock, corruption, state } = this.#parts;
    const nowMs = clock.monotonicMs();
    // Members before 3.6 may compute other hashes after a compaction.
    const isComparable = compareMinor(state.members.clusterVersion ?? "3.0.0", "3.6") >= 0;
    if (members.length === 0 || !isComparable || nowMs < this.#hashesDueMs) {
      done();
      return;
    }
    const { space } = state.mvcc;
    const sizeBytes = space.recordBytes;
    this.#hashesDueMs = nowMs + HASH_PAUSE_MS + sizeBytes * HASH_PAUSE_PER_BYTE_MS;
    corruption.checkSettled(members, done);
  }

  /** Raises the alarm for members that differ. The majority is right, if there is one. */
  #judge(all: readonly Asked[], before: Mark | undefined): void {
    const { memberId, corruption, log, state } = this.#parts;
    const now = this.#now();
    const own = (index: number): Mark | undefined =>
      [before, now].find((mark) => mark?.index === index) ?? this.marks.at(index);
    const different: { id: bigint; text: string }[] = [];
    let equalCount = 1;
    for (const { member, response } of all) {
      if (typeof response === "string") continue;
      const theirs = response.marks.find(({ index }) => own(index) !== undefined);
      if (theirs === undefined) continue;
      const ours = own(theirs.index)!;
      if (isEqual(ours, theirs)) {
        equalCount++;
        continue;
      }
      different.push({ id: member.id, text: JSON.stringify(theirs) });
      log.error("members have different data at the same entry of the log", {
        "local-member-id": idText(memberId),
        "remote-peer-id": idText(member.id),
        "applied-index": ours.index,
        "local-member-revision": ours.revision,
        "remote-peer-revision": theirs.revision,
        "local-member-fingerprint": ours.fingerprint,
        "remote-peer-fingerprint": theirs.fingerprint,
        advice: CORRUPT_ADVICE,
      });
    }
    if (different.length === 0) return;
    const quorum = quorumOf(all.length + 1);
    const counts = new Map<string, number>();
    for (const { text } of different) counts.set(text, (counts.get(text) ?? 0) + 1);
    const isSelfWrong = [...counts.values()].some((count) => count >= quorum);
    const wrong = isSelfWrong ? [memberId] : different.map(({ id }) => id);
    for (const id of equalCount >= quorum || isSelfWrong ? wrong : [0n]) {
      const isKnown = state.alarms.list(AlarmType.CORRUPT).some(({ memberID }) => memberID === id);
      if (!isKnown) corruption.raise(id);
    }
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
