// A log of the events that explain a change in the web console's charts: restarts, repairs,
// outages, elections, membership changes, compactions, maintenance and backups. It survives a
// restart (event-file.ts), so it also tells the health report about repairs, restarts and crashes.
//
// Each kind of event has its own limit on the number of events kept, because Kubernetes compacts
// every five minutes and would otherwise push out the one election that an operator is looking for.
// Events contain no key names, except possibly in the error of a failed backup or an exit.

import type { Logger } from "../../base/log.ts";
import type { Clock, Disk } from "../../io/io.ts";
import type { TaskScope } from "../../io/task.ts";
import type { EventRecorder } from "../../server/recorders.ts";
import { decodeMember, type Members } from "../../state/members.ts";
import type { ConfChangeOutcome } from "../../state/state.ts";
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";
import type { ClusterEvent } from "../../wire/generated/messages/quorate.ts";
import { ConfChangeType } from "../../wire/generated/messages/raft.ts";
import { displayName } from "../../wire/health-report.ts";
import { EventFile, MAX_TEXT_BYTES, type StoredEvent } from "./event-file.ts";

const MAX_EVENTS_PER_KIND = 50;

type EventKind =
  | ("startup" | "shutdown" | "quarantine" | "repair" | "disk-hang" | "peer" | "quorum")
  | ("election" | "membership" | "compaction" | "maintenance" | "backup" | "exit");

const LIFECYCLE_KINDS: readonly string[] = ["startup", "shutdown", "exit", "quarantine", "repair"];
const EXIT_PREFIX = "Exited on an error: ";

type EventOptions = Partial<Pick<ClusterEvent, "sequence" | "failed">>;

interface EventLogDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly disk: Disk;
  readonly log: Logger;
  readonly options: DataDirOptions;
  readonly members: Pick<Members, "find">;
}

export class EventLog implements EventRecorder {
  /** The error that ended the previous process, or "" if it recorded none. */
  exitReason = "";
  readonly #deps: EventLogDeps;
  readonly #file: EventFile;
  /** Oldest first. */
  readonly #stored: StoredEvent[];

  constructor(deps: EventLogDeps) {
    this.#deps = deps;
    this.#file = new EventFile(deps.disk, deps.log, memberPaths(deps.options).member);
    this.#stored = this.#file.load();
  }

  /**
   * Records why the member has started. A member enters and leaves quarantine by restarting, so
   * comparing this startup with the log finds both, even if the previous process crashed.
   */
  start({
    isQuarantined,
    repairs = [],
  }: {
    readonly isQuarantined: boolean;
    readonly repairs?: readonly string[];
  }): void {
    this.#deps.tasks.spawn("event log", this.#file.run(this.#deps));
    const last = this.list().findLast(({ kind }) => kind === "quarantine" || kind === "repair");
    const wasQuarantined = last?.kind === "quarantine";
    if (isQuarantined === wasQuarantined) this.#recordStartup();
    if (isQuarantined) {
      // Mention the repairs in the quarantine event. A separate "repair" event would be taken to
      // mean that the quarantine has ended.
      const text = ["Quarantined: the database is corrupted", ...repairs].join("; ");
      if (!wasQuarantined) this.record("quarantine", text, { failed: true });
    } else if (wasQuarantined || repairs.length > 0) {
      this.record("repair", `Repaired: ${repairs.join("; ") || "the database was replaced"}`);
    }
  }

  #recordStartup(): void {
    const last = this.list().findLast(({ kind }) => LIFECYCLE_KINDS.includes(kind));
    if (last?.kind === "exit") this.exitReason = last.text.slice(EXIT_PREFIX.length);
    const hasCrashed = last?.kind === "exit" || last?.kind === "startup" || last?.kind === "repair";
    const text = hasCrashed
      ? "Member started after it had crashed or was killed"
      : "Member started";
    this.record("startup", text, { failed: hasCrashed });
  }

  /** Called when a graceful shutdown begins, while events are still being written. */
  stop(): void {
    this.record("shutdown", "Member is shutting down");
  }

  /** Called when the shutdown is complete. If its event were lost, it would count as a crash. */
  flush(): void {
    this.#file.flush();
  }

  /** Records why the process is about to exit. Blocks on the disk, and never throws. */
  recordExit(error: Error): void {
    this.record("exit", EXIT_PREFIX + error.message, { failed: true });
    const stored = this.#stored.at(-1)!;
    // The file cannot grow on a full disk, but the oldest event can be overwritten.
    if (this.#file.saveBlocking(stored)) return;
    this.#file.saveBlocking({ ...stored, slot: this.#stored[0]!.slot });
  }

  /** Returns the retained events, oldest first. */
  list(): ClusterEvent[] {
    return this.#stored.map(({ event }) => event);
  }

  /** Returns the Unix times in milliseconds of the retained events of one kind, oldest first. */
  timesOf(kind: EventKind): number[] {
    return this.#ofKind(kind).map(({ event }) => event.unixMs);
  }

  /**
   * Records an event. `options.sequence` is the term, Raft index or revision that identifies the
   * same event on all members, or 0 for a local event (see `ClusterEvent` in proto/quorate.proto).
   */
  record(kind: EventKind, fullText: string, options: EventOptions = {}): void {
    const { sequence = 0, failed = false } = options;
    const sameKind = this.#ofKind(kind);
    // After a restart, the member replays entries and learns of the current leader again.
    if (sequence !== 0 && sameKind.some(({ event }) => event.sequence === sequence)) return;
    if (sameKind.length >= MAX_EVENTS_PER_KIND) {
      this.#stored.splice(this.#stored.indexOf(sameKind[0]!), 1);
    }
    const text = Buffer.from(fullText).toString("utf8", 0, MAX_TEXT_BYTES);
    const event = { unixMs: Math.round(this.#deps.clock.wallMs()), kind, text, sequence, failed };
    const serial = (this.#stored.at(-1)?.serial ?? 0) + 1;
    const stored = { slot: this.#firstFreeSlot(), serial, event };
    this.#stored.push(stored);
    this.#file.save(stored);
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

  #ofKind(kind: EventKind): StoredEvent[] {
    return this.#stored.filter(({ event }) => event.kind === kind);
  }

  #firstFreeSlot(): number {
    const used = new Set(this.#stored.map(({ slot }) => slot));
    let slot = 0;
    while (used.has(slot)) slot++;
    return slot;
  }

  #describe({ type, nodeId, context }: ConfChangeOutcome["change"]): string {
    if (type === ConfChangeType.ConfChangeRemoveNode) return "was removed";
    if (type === ConfChangeType.ConfChangeUpdateNode) return "changed its peer URLs";
    const member = this.#deps.members.find(nodeId);
    if (member === undefined) return "was added";
    if (member.isLearner) return "was added as a learner";
    return `was ${decodeMember(context).isPromote ? "promoted to" : "added as"} a voting member`;
  }

  #nameOf(id: bigint): string {
    return displayName(this.#deps.members.find(id) ?? { id, name: "" });
  }
}
