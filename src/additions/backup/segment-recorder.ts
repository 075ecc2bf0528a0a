// Collects a member's applied entries into segments, the files of continuous backup (segment.ts),
// and decides during which periods the entries' timestamps can be trusted.
//
// A member timestamps an entry when it applies the entry. That is usually milliseconds after the
// commit, but much later on a member that was down or partitioned. An absence of entries is
// ambiguous too: the cluster may be idle, or this member may be cut off. So the member regularly
// confirms with a ReadIndex request that it is up to date. Each segment records the time window in
// which those confirmations were at most `MAX_CONFIRMATION_AGE_MS` apart. On an idle cluster, the
// member writes an empty segment just to record the window.

import { STEP_US, type Steps } from "../../base/job.ts";
import type { Clock } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { type Entry, EntryType } from "../../raft/ready.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { Backend } from "../../storage/backend.ts";
import { Proposal, RequestField, readProposal } from "../../wire/internal-raft-request.ts";
import { type SegmentInfo, SegmentWriter } from "./segment.ts";

/**
 * Bounds how far a point-in-time restore can be from the requested time. It is long enough to span
 * a leader election.
 */
export const MAX_CONFIRMATION_AGE_MS = 10_000;
/** Handing a segment of this size to the worker thread takes about 2 ms. */
const MAX_SEGMENT_BYTES = 4 << 20;
/** Copying and hashing this amount takes less than 1 ms. */
const RECOVERY_STEP_BYTES = 256 << 10;

/**
 * A sequence of entries that this member recorded without a gap. It can span many segments. `start`
 * is the index before its first entry.
 */
export interface Chain {
  start: number;
}

/** A finished segment, to which no more entries are added. */
export interface SealedSegment {
  readonly chain: Chain;
  readonly info: Omit<SegmentInfo, "timeline" | "chainStart">;
  /** `info.toMs` on the monotonic clock, or undefined if the segment has no time window. */
  readonly windowEndMs: number | undefined;
  readonly sizeBytes: number;
  readonly buildContent: (info: SegmentInfo) => Uint8Array[];
}

/** A period in which the member is known to be up to date, in Unix milliseconds. */
interface Window {
  fromMs: number;
  toMs: number;
  /** `toMs` on the monotonic clock. A later conversion would be wrong after a clock step. */
  endMs: number;
  /** The time of the latest confirmation. */
  confirmedMs: number;
  /** The value of `toMs` when a segment was last sealed. */
  sealedMs: number;
}

export interface RecorderDeps {
  readonly clock: Clock;
  readonly raft: Pick<Raft, "entryAt">;
  readonly backend: Pick<Backend, "appliedIndex" | "term">;
  readonly mvcc: Mvcc;
}

export class SegmentRecorder {
  chain: Chain = { start: 0 };
  readonly #deps: RecorderDeps;
  readonly #onSealed: (segment: SealedSegment) => void;
  #writer = new SegmentWriter();
  #fromIndex = 0;
  /**
   * The index and term of the last recorded entry, and the revision after it. They are kept here
   * because the state machine may already be partway through applying a later entry.
   */
  #index = 0;
  #term = 0;
  #revision = 0;
  #window: Window | undefined;

  constructor(deps: RecorderDeps, onSealed: (segment: SealedSegment) => void) {
    this.#deps = deps;
    this.#onSealed = onSealed;
    this.startNewChain();
  }

  /** Records the entry that has just been applied. */
  onApplied(): void {
    const { clock, raft, backend, mvcc } = this.#deps;
    const index = backend.appliedIndex;
    if (index === this.#index) return;
    // Raft discards its log as soon as it accepts a snapshot, even if entries are not applied yet.
    const entry = index === this.#index + 1 ? raft.entryAt(index) : undefined;
    if (entry === undefined) {
      this.startNewChain();
      return;
    }
    const nowMs = Math.floor(clock.wallMs());
    this.#closeWindowIfStale(nowMs);
    if (this.#window !== undefined) this.#extend(this.#window, nowMs, nowMs);
    const revision = mvcc.currentRevision;
    // The token in an Authenticate entry must not be archived. Such an entry never changes the
    // revision, so there is no need to parse an entry that did change it.
    const archived = revision === this.#revision ? withoutToken(entry) : entry;
    this.#writer.append(archived, nowMs, mvcc.checksums.sum);
    this.#index = index;
    this.#term = entry.term;
    this.#revision = revision;
    if (this.#writer.sizeBytes >= MAX_SEGMENT_BYTES) this.seal();
  }

  /** Records that the member has applied everything that was committed at `unixMs`. */
  confirmCaughtUp(unixMs: number): void {
    const nowMs = Math.floor(this.#deps.clock.wallMs());
    this.#closeWindowIfStale(nowMs);
    const window = this.#window;
    const confirmedAtMs = Math.floor(unixMs);
    if (window !== undefined) {
      window.confirmedMs = confirmedAtMs;
      if (confirmedAtMs > window.toMs) this.#extend(window, confirmedAtMs, nowMs);
    } else if (confirmedAtMs <= nowMs && nowMs - confirmedAtMs <= MAX_CONFIRMATION_AGE_MS) {
      // Only a recent confirmation opens a window. If the member took longer than the maximum age
      // to catch up, it may have fallen behind again.
      const endMs = this.#deps.clock.monotonicMs();
      this.#window = { fromMs: nowMs, toMs: nowMs, endMs, confirmedMs: confirmedAtMs, sealedMs: 0 };
    }
  }

  /**
   * Ends the current segment and passes it to `onSealed`. Does nothing if there are no new entries
   * and the window has not grown since the previous segment.
   */
  seal(): void {
    const window = this.#window;
    const hasEntries = this.#index > this.#fromIndex;
    if (!hasEntries && (window === undefined || window.toMs === window.sealedMs)) return;
    const writer = this.#writer;
    const info = {
      fromIndex: this.#fromIndex,
      toIndex: this.#index,
      term: this.#term,
      revision: this.#revision,
      fromMs: window?.fromMs ?? 0,
      toMs: window?.toMs ?? 0,
    };
    this.#writer = new SegmentWriter();
    this.#fromIndex = this.#index;
    if (window !== undefined) window.fromMs = window.sealedMs = window.toMs;
    const { sizeBytes } = writer;
    const windowEndMs = window?.endMs;
    const buildContent = writer.finish();
    this.#onSealed({ chain: this.chain, info, windowEndMs, sizeBytes, buildContent });
  }

  /** Starts a new chain at the current state, because entries were skipped. */
  startNewChain(): void {
    const { backend, mvcc } = this.#deps;
    this.seal();
    this.#index = this.#fromIndex = backend.appliedIndex;
    this.#term = backend.term;
    this.#revision = mvcc.currentRevision;
    this.#window = undefined;
    this.chain = { start: this.#index };
  }

  /** Starts a new chain after the last recorded entry. */
  endChain(): void {
    this.seal();
    this.chain = { start: this.#index };
  }

  #extend(window: Window, toMs: number, nowMs: number): void {
    window.toMs = toMs;
    window.endMs = this.#deps.clock.monotonicMs() - Math.max(0, nowMs - toMs);
  }

  #closeWindowIfStale(nowMs: number): void {
    const window = this.#window;
    if (window === undefined) return;
    const hasClockJumpedBack = nowMs < window.toMs;
    if (!hasClockJumpedBack && nowMs - window.confirmedMs <= MAX_CONFIRMATION_AGE_MS) return;
    this.seal();
    this.#window = undefined;
  }
}

/**
 * Returns a segment of entries that were applied before the last shutdown, whose times are not
 * known. `end` describes the state after the last entry. The entries can amount to tens of
 * megabytes, so the generator yields after every `RECOVERY_STEP_BYTES`.
 */
export function* recoverSegmentSteps(
  chain: Chain,
  entries: readonly Entry[],
  end: { readonly revision: number; readonly checksum: number },
): Steps<SealedSegment> {
  const writer = new SegmentWriter();
  const last = entries.at(-1)!;
  let stepEndBytes = RECOVERY_STEP_BYTES;
  for (const entry of entries) {
    writer.append(withoutToken(entry), /* unixMs */ 0, entry === last ? end.checksum : 0);
    if (writer.sizeBytes < stepEndBytes) continue;
    stepEndBytes = writer.sizeBytes + RECOVERY_STEP_BYTES;
    yield STEP_US;
  }
  const info = {
    fromIndex: last.index - entries.length,
    toIndex: last.index,
    term: last.term,
    revision: end.revision,
    fromMs: 0,
    toMs: 0,
  };
  const { sizeBytes } = writer;
  return { chain, info, windowEndMs: undefined, sizeBytes, buildContent: writer.finish() };
}

const proposal = new Proposal();

/**
 * Returns an Authenticate entry without its data, and any other entry unchanged. The data contains
 * a token that is still valid. A restore does not need the data, because an Authenticate entry
 * changes no stored state.
 */
function withoutToken(entry: Entry): Entry {
  if (entry.type !== EntryType.Normal) return entry;
  try {
    readProposal(entry.data, proposal);
  } catch {
    // Keep a malformed entry unchanged. A restore skips it, as the member did when applying it.
    return entry;
  }
  if (proposal.field !== RequestField.Authenticate) return entry;
  return { index: entry.index, term: entry.term, type: entry.type, data: new Uint8Array(0) };
}
