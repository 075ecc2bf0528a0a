// Closes the open streams that a member can no longer serve, so that their clients fail over.
// Admission control sees only the start of a stream.
//
// - A watcher that receives no events cannot distinguish an idle cluster from a partitioned member.
//   If its client requires a leader (metadata `hasleader: true`), the stream is therefore closed
//   after three election timeouts without a leader.
// - A stream that returns keys is closed while the member's data is disputed, or once its
//   files have been deleted.

import type { Steps } from "../base/job.ts";
import type { Clock } from "../io/io.ts";
import { runJob, sleep, type Task, type TaskScope } from "../io/task.ts";
import type { MemberStatus } from "../server/member/status.ts";
import type { MemberOptions } from "../server/options.ts";
import { DISPUTED_ERROR, FILES_DELETED_ERROR } from "../server/replication/internal-error.ts";
import { Errors } from "../wire/errors.ts";
import type { MethodPolicy } from "../wire/method-policy.ts";
import type { StreamCall } from "../wire/rpc.ts";
import type { RpcError } from "../wire/status.ts";

/**
 * Streams that require a leader are closed after this number of consecutive checks that find no
 * leader. One check runs per election timeout.
 */
const MAX_LEADERLESS_CHECKS = 3;
/** The cost of checking one stream and closing it. */
const STREAM_COST_US = 2.5;

export interface StreamMonitorDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly options: Pick<MemberOptions, "electionMs">;
  readonly status: Pick<MemberStatus, "hasLeader" | "isDisputed" | "areFilesDeleted">;
}

export interface Cancelable {
  onCancel(): void;
}

interface MonitoredStream {
  readonly call: StreamCall;
  readonly handler: Cancelable;
  readonly needsLeader: boolean;
  readonly needsUndisputedKeys: boolean;
}

export class StreamMonitor {
  readonly #deps: StreamMonitorDeps;
  readonly #streams = new Set<MonitoredStream>();
  #isRunning = false;

  constructor(deps: StreamMonitorDeps) {
    this.#deps = deps;
  }

  /** Monitors a stream until it ends. The caller must cancel it through the returned object. */
  monitor(
    { needsUndisputedKeys }: MethodPolicy,
    call: StreamCall,
    handler: Cancelable,
  ): Cancelable {
    const needsLeader = call.metadata("hasleader") === "true";
    if (!needsLeader && !needsUndisputedKeys) return handler;
    const stream = { call, handler, needsLeader, needsUndisputedKeys };
    this.#streams.add(stream);
    if (!this.#isRunning) this.#deps.tasks.spawn("stream checks", this.#checkPeriodically());
    return {
      onCancel: () => {
        this.#streams.delete(stream);
        handler.onCancel();
      },
    };
  }

  *#checkPeriodically(): Task {
    const { clock, options, status } = this.#deps;
    const purpose = { operation: "check of open streams", peer: null };
    this.#isRunning = true;
    for (let leaderlessChecks = 0; this.#streams.size > 0; ) {
      yield* sleep(clock, options.electionMs);
      leaderlessChecks = status.hasLeader ? 0 : leaderlessChecks + 1;
      const isLeaderLost = leaderlessChecks >= MAX_LEADERLESS_CHECKS;
      if (isLeaderLost) leaderlessChecks = 0;
      yield* runJob(clock.jobs.clients, this.#checkStreams(isLeaderLost), purpose);
    }
    this.#isRunning = false;
  }

  *#checkStreams(isLeaderLost: boolean): Steps {
    for (const stream of this.#streams) {
      const { call, handler } = stream;
      const error = this.#errorFor(stream, isLeaderLost);
      // Prune streams that ended normally. They get no `onCancel` call, but `isCanceled` is true.
      if (error !== null || call.isCanceled) this.#streams.delete(stream);
      if (error !== null && !call.isCanceled) {
        handler.onCancel();
        call.fail(error);
      }
      yield STREAM_COST_US;
    }
  }

  #errorFor(stream: MonitoredStream, isLeaderLost: boolean): RpcError | null {
    const { status } = this.#deps;
    if (stream.needsUndisputedKeys && status.isDisputed) return DISPUTED_ERROR;
    if (stream.needsUndisputedKeys && status.areFilesDeleted) return FILES_DELETED_ERROR;
    return stream.needsLeader && isLeaderLost ? Errors.NoLeader : null;
  }
}
