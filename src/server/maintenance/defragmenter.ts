// Runs defragmentations, both requested and automatic. Shrinking the file
// (storage/defragmentation.ts) reclaims only pages that are already free, but a compaction is
// acknowledged before it has deleted anything. etcd's procedure for NOSPACE runs `defrag` directly
// after `compact`, often on another member, so a defragmentation has these steps:
//
//   catch up with the leader ─► pause the scrub ─► finish the compactions ─► shrink the file
//
// No step waits indefinitely for a peer or a client, because defragmenting must also work without
// a quorum.

import type { Clock } from "../../io/io.ts";
import type { Pacer } from "../../io/pacer.ts";
import { attempt, race, sleep, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { Backend } from "../../storage/backend.ts";
import { Errors } from "../../wire/errors.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { awaitReadBarrier, type ReadBarrier } from "../replication/reads.ts";
import type { Compactor } from "./compactor.ts";
import { FILE_WATERMARK } from "./policy.ts";

/** How long to wait for the leader's commit index. etcdctl's default timeout is 5 s. */
const LEADER_TIMEOUT_MS = 2000;
/** How often to check whether the committed entries have been applied. */
const APPLY_POLL_MS = 10;

interface DefragmenterDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly pacer: Pacer;
  readonly raft: Pick<Raft, "commit">;
  readonly reads: Pick<ReadBarrier, "mayBeStale" | "readyOrWait">;
  readonly mvcc: Pick<Mvcc, "compactRevision" | "spaceUsage">;
  readonly compaction: { readonly deletedBytes: number };
  readonly backend: Pick<
    Backend,
    | "appliedIndex"
    | "replacementCount"
    | "sizeInUseBytes"
    | "uncommittedBytes"
    | "canRepack"
    | "defragment"
  >;
  readonly quota: { readonly quotaBytes: number };
  readonly compactor: Pick<Compactor, "expedite">;
  readonly scrubber: { pauseDuring(work: Task): Task };
}

/** A client, whose request is urgent, or a rule of auto-maintenance. */
type Requester = "client" | "shrink" | "repack";

export class Defragmenter {
  readonly #deps: DefragmenterDeps;
  /** The counters at the start of the last repack. */
  #lastRepack: { readonly replacementCount: number; readonly deletedBytes: number } | undefined;

  constructor(deps: DefragmenterDeps) {
    this.#deps = deps;
  }

  /**
   * An upper bound on what a repack can reclaim. Some sizes of values never fill their pages, so
   * after a repack, only what has been deleted since counts, with its share of a half-empty page.
   */
  get fragmentedBytes(): number {
    const { mvcc, backend, compaction } = this.#deps;
    const unusedBytes = Math.max(0, backend.sizeInUseBytes - mvcc.spaceUsage.recordBytes);
    if (this.#lastRepack?.replacementCount !== backend.replacementCount) return unusedBytes;
    return Math.min(unusedBytes, 2 * (compaction.deletedBytes - this.#lastRepack.deletedBytes));
  }

  /** Defragments for a client. `done` receives an error only if the member stops first. */
  request(done: (error: RpcError | null) => void): void {
    const { tasks } = this.#deps;
    if (tasks.isCanceled) done(Errors.Stopped);
    else tasks.spawn("defragmentation", this.#runAndReport(done));
  }

  *#runAndReport(done: (error: RpcError | null) => void): Task {
    let result: RpcError | null = Errors.Stopped;
    try {
      const error = yield* attempt(this.run("client"));
      result = error instanceof Error ? new RpcError(Code.Unknown, error.message) : null;
    } finally {
      done(result);
    }
  }

  /** Finishes the compactions acknowledged before this call, and reclaims the free space. */
  *run(requester: Requester): Task {
    yield* this.#catchUp();
    yield* this.#deps.scrubber.pauseDuring(this.#compactAndShrink(requester));
  }

  /** Waits for the compactions that other members have acknowledged to be applied here. */
  *#catchUp(): Task {
    const { clock, raft, backend } = this.#deps;
    yield* race([this.#passReadBarrier(), sleep(clock, LEADER_TIMEOUT_MS)]);
    // The read barrier may have timed out only because this member is far behind. Wait for the
    // entries that are known to be committed in any case, because applying them needs no leader.
    const { commit } = raft;
    while (backend.appliedIndex < commit) yield* sleep(clock, APPLY_POLL_MS);
  }

  /** Retries after a leader change, and gives up if there is no leader. */
  *#passReadBarrier(): Task {
    const { reads } = this.#deps;
    while (reads.mayBeStale) {
      const error = yield* attempt(awaitReadBarrier((waiter) => reads.readyOrWait(waiter)));
      if (error === undefined) return;
    }
  }

  *#compactAndShrink(requester: Requester): Task {
    const { mvcc, compaction, compactor, backend, pacer, quota } = this.#deps;
    const revision = mvcc.compactRevision;
    for (;;) {
      yield* compactor.expedite(revision);
      const { replacementCount } = backend;
      const pace = pacer.begin(/* isUrgent */ () => requester === "client");
      const usedBytes = backend.sizeInUseBytes + backend.uncommittedBytes;
      const isNearQuota = usedBytes >= FILE_WATERMARK * quota.quotaBytes;
      // etcd's defragmentation always repacks, and its users rely on that to end a NOSPACE alarm.
      const repacks = requester === "repack" || (requester === "client" && isNearQuota);
      const { deletedBytes } = compaction;
      const options = { pace, repacks, keepsReserve: requester !== "client" };
      yield* waitFor<null>((resume) => backend.defragment(resume, options));
      if (repacks && backend.canRepack) this.#lastRepack = { replacementCount, deletedBytes };
      // Start over if a snapshot has replaced the database meanwhile. If the leader had not
      // finished its compaction, the new database contains the compacted revisions again.
      if (backend.replacementCount === replacementCount) return;
    }
  }
}
