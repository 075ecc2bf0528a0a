// Applies committed entries to the state machine and triggers their side effects: responding to the
// client, starting lease expiry on a new leader, waking the compactor and updating the peers.
//
// Each type of entry takes its own path:
//
//   entry ─┬ normal, empty   the first of a term, or a conf change that the leader rejected
//          ├ normal          apply ─► outcome ─► proposals.settle
//          └ conf change     validate ─► Raft ─► members ─► peers

import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import type { Raft } from "../../raft/raft.ts";
import { type Entry, EntryType } from "../../raft/ready.ts";
import { apply, applyNextPart, UnsupportedEntry } from "../../state/apply.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import type { ConfChangeOutcome, State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { confChangeOf } from "../conf-change.ts";
import { requestTypeName, type ServerMetrics } from "../server-metrics.ts";
import type { LogSnapshots } from "../snapshots/log-snapshots.ts";
import type { Proposals } from "./proposals.ts";
import type { Reads } from "./reads.ts";

/** The latest reading of the monotonic clock, for hot paths that cannot afford to read it again. */
export interface CachedTime {
  nowMs: number;
}

/** Side effects of applied entries outside the state machine. */
export interface ApplyListener {
  /** The first entry of a term was applied. May be called more than once per term. */
  termStarted(): void;
  /** This member is the leader and has applied all entries of earlier terms. */
  becameLeader(): void;
  clusterVersionSet(): void;
  compactionScheduled(): void;
  /** An entry exceeded the backend quota. `isAwaited` is true if this member has proposed it. */
  quotaExceeded(isAwaited: boolean): void;
  membershipChanged(outcome: ConfChangeOutcome): void;
}

export interface ApplierDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly warningApplyMs: number;
  readonly state: State;
  readonly raft: Raft;
  readonly proposals: Proposals;
  readonly reads: Reads;
  readonly snapshots: LogSnapshots;
  readonly listener: ApplyListener;
  /** Updated with every applied entry. */
  readonly time: CachedTime;
  readonly fatal: (error: Error) => void;
}

export class Applier {
  readonly #deps: ApplierDeps;
  /**
   * The term in which this member last became the primary lessor: the leader that tracks lease
   * expiry (leases/clock.ts).
   */
  #promotedTerm = 0;
  /** The entry that is partly applied, if any. */
  #partial:
    | { readonly entry: Entry; readonly outcome: ApplyOutcome; readonly beganMs: number }
    | undefined;

  constructor(deps: ApplierDeps) {
    this.#deps = deps;
  }

  /**
   * Applies an entry. A large entry is applied in several short parts. Returns false if only the
   * first part is done. The caller must then call `applyNextPart` until it returns true.
   */
  apply(entry: Entry): boolean {
    if (entry.type === EntryType.Normal) return this.#applyNormal(entry);
    if (entry.type === EntryType.ConfChange) this.#applyConfChange(entry);
    else {
      const what = "several membership changes at once";
      this.#deps.fatal(new UnsupportedEntry(entry.index, what));
    }
    return true;
  }

  /**
   * Applies an entry on a quarantined member, whose data is corrupted and awaits replacement. Such
   * a member has a placeholder state that tracks only the membership and the applied index.
   */
  applyWhileQuarantined(entry: Entry): void {
    const { state } = this.#deps;
    if (entry.type !== EntryType.Normal) this.apply(entry);
    else if (entry.index > state.appliedIndex) state.records.setApplied(entry.index, entry.term);
  }

  /** Applies the next part of a large entry. Returns true when the entry is completely applied. */
  applyNextPart(): boolean {
    const partial = this.#partial;
    assert(partial !== undefined, "the apply queue continues an entry, but none is partly applied");
    const { entry, outcome, beganMs } = partial;
    stallMeter.label(`apply ${requestTypeName(outcome.field)}`);
    try {
      if (!applyNextPart(this.#deps.state, outcome)) return false;
    } catch (error) {
      this.#failIfUnsupported(error);
      return true;
    }
    this.#partial = undefined;
    this.#afterApply(entry, outcome, beganMs);
    return true;
  }

  #applyNormal(entry: Entry): boolean {
    const { clock, state } = this.#deps;
    const beganMs = clock.monotonicMs();
    let outcome: ApplyOutcome;
    try {
      outcome = apply(state, entry.index, entry.term, entry.data);
    } catch (error) {
      this.#failIfUnsupported(error);
      return true;
    }
    if (outcome.continuation === null) {
      this.#afterApply(entry, outcome, beganMs);
      return true;
    }
    this.#partial = { entry, outcome, beganMs };
    return false;
  }

  #afterApply(entry: Entry, outcome: ApplyOutcome, beganMs: number): void {
    const { clock, state } = this.#deps;
    const nowMs = clock.monotonicMs();
    this.#deps.time.nowMs = nowMs;
    // A replayed entry was already applied before a restart, so it has no side effects.
    if (outcome.isReplay) return;
    this.#recordMetricsAndLog(outcome, entry, nowMs - beganMs);
    if (entry.data.length === 0) {
      this.#applyEmpty(entry);
      return;
    }
    if (outcome.field === RequestField.ClusterVersionSet) this.#deps.listener.clusterVersionSet();
    // During a downgrade, save a snapshot at this entry, so that a member of the older version
    // finds its own version in the snapshot it starts from.
    if (outcome.field === RequestField.ClusterVersionSet && state.members.downgrade.enabled) {
      this.#deps.snapshots.saveNow(entry.index, entry.term);
    }
    if (outcome.compaction !== null) this.#deps.listener.compactionScheduled();
    const { listener, proposals } = this.#deps;
    if (outcome.shouldRaiseNoSpace)
      listener.quotaExceeded(proposals.isAwaited(outcome.idHigh, outcome.idLow48));
    proposals.settle(outcome, nowMs);
  }

  /** Stops the member at an entry that this version cannot apply. Rethrows any other error. */
  #failIfUnsupported(error: unknown): void {
    if (!(error instanceof UnsupportedEntry)) throw error;
    this.#deps.fatal(error);
  }

  /**
   * Handles an empty entry. The first empty entry of a term marks the start of that term. Any later
   * one is the replacement for a conf change that the leader rejected.
   */
  #applyEmpty({ term }: Entry): void {
    const { raft, proposals, reads, listener } = this.#deps;
    if (raft.isLeader && term === raft.term && term !== this.#promotedTerm) {
      this.#promotedTerm = term;
      listener.becameLeader();
    }
    // These are idempotent within a term.
    proposals.onFirstCommitInTerm(term);
    reads.onFirstCommitInTerm();
    listener.termStarted();
  }

  #recordMetricsAndLog(outcome: ApplyOutcome, entry: Entry, tookMs: number): void {
    const { metrics, log, warningApplyMs } = this.#deps;
    const isOk = outcome.error === null;
    if (outcome.skipReason !== null) {
      log.warn("skipped an entry that no member can apply", {
        index: entry.index,
        kind: requestTypeName(outcome.field),
        error: outcome.skipReason,
      });
    }
    metrics.applySeconds.observe(outcome.field, isOk, tookMs / 1000);
    if (!isOk && outcome.error === Errors.NoSpace) {
      log.error("failed to apply request", {
        took: `${tookMs.toFixed(3)}ms`,
        request:
          `header:<ID:${outcome.idLow48} > ` +
          `${requestTypeName(outcome.field)}:<${entry.data.length} bytes>`,
        error: outcome.error.message,
      });
    }
    if (tookMs < warningApplyMs) return;
    metrics.slowApply.add();
    log.warn("apply request took too long", {
      took: `${tookMs.toFixed(3)}ms`,
      "expected-duration": `${warningApplyMs}ms`,
      prefix: "",
      request: `${requestTypeName(outcome.field)}:<${entry.data.length} bytes>`,
    });
  }

  #applyConfChange(entry: Entry): void {
    const { state, raft, listener } = this.#deps;
    const change = confChangeOf(entry);
    listener.membershipChanged(
      state.applyConfChange(entry.index, entry.term, change, (validated) =>
        raft.applyConfChange(validated),
      ),
    );
  }
}
