// An in-memory log of the events that explain a change in the web console's charts: restarts,
// elections, membership changes, compactions and backups.
//
// Each kind of event has its own limit on the number of events kept, because Kubernetes compacts
// every five minutes and would otherwise push out the one election that an operator is looking for.
// Events contain no key names, except possibly in the error of a failed backup.

import type { Clock } from "../../io/io.ts";
import { decodeMember, type Members } from "../../state/members.ts";
import type { ConfChangeOutcome } from "../../state/state.ts";
import type { ClusterEvent } from "../../wire/generated/messages/quorate.ts";
import { ConfChangeType } from "../../wire/generated/messages/raft.ts";
import { displayName } from "../../wire/health-report.ts";

export const MAX_EVENTS_PER_KIND = 50;

type EventKind = "startup" | "election" | "membership" | "compaction" | "backup";

type EventOptions = Partial<Pick<ClusterEvent, "sequence" | "failed">>;

export class EventLog {
  readonly #clock: Pick<Clock, "wallMs">;
  readonly #members: Pick<Members, "find">;
  readonly #byKind = new Map<EventKind, ClusterEvent[]>();

  constructor(clock: Pick<Clock, "wallMs">, members: Pick<Members, "find">) {
    this.#clock = clock;
    this.#members = members;
  }

  /** Returns the retained events, grouped by kind. */
  list(): ClusterEvent[] {
    return [...this.#byKind.values()].flat();
  }

  /**
   * Records an event. `options.sequence` is the term, Raft index or revision that identifies the
   * same event on all members, or 0 for a local event (see `ClusterEvent` in proto/quorate.proto).
   */
  record(kind: EventKind, text: string, options: EventOptions = {}): void {
    const { sequence = 0, failed = false } = options;
    const events = this.#byKind.get(kind) ?? [];
    this.#byKind.set(kind, events);
    events.push({ unixMs: Math.round(this.#clock.wallMs()), kind, text, sequence, failed });
    if (events.length > MAX_EVENTS_PER_KIND) events.shift();
  }

  leaderChanged(leaderId: bigint, term: number): void {
    const text = `${this.#nameOf(leaderId)} became the leader in term ${term}`;
    this.record("election", text, { sequence: term });
  }

  compacted(revision: number): void {
    this.record("compaction", `Compacted to revision ${revision}`, { sequence: revision });
  }

  membershipChanged({ change, error, isReplay, index }: ConfChangeOutcome): void {
    if (isReplay || error !== null) return;
    const text = `${this.#nameOf(change.nodeId)} ${this.#describe(change)}`;
    this.record("membership", text, { sequence: index });
  }

  #describe({ type, nodeId, context }: ConfChangeOutcome["change"]): string {
    if (type === ConfChangeType.ConfChangeRemoveNode) return "was removed";
    if (type === ConfChangeType.ConfChangeUpdateNode) return "changed its peer URLs";
    const member = this.#members.find(nodeId);
    if (member === undefined) return "was added";
    if (member.isLearner) return "was added as a learner";
    return `was ${decodeMember(context).isPromote ? "promoted to" : "added as"} a voting member`;
  }

  #nameOf(id: bigint): string {
    return displayName(this.#members.find(id) ?? { id, name: "" });
  }
}
