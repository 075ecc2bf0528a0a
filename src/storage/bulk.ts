// Runs jobs that read a whole file, such as verification and hashing, on a worker thread. The pages
// of a pinned state never change, so the worker needs no lock, only the state's meta page.
//
//   main thread                        worker
//   runBulkJob ── start, or reply ──►  BulkRun: steps the job's generator
//              ◄─────── batch ───────  bytes read, and a message or the result
//   reply, pace, request the next batch …
//
// The worker reads only while the main thread waits for a batch, and a canceled task waits for that
// batch too. A caller that pins the state in a `try` block is therefore safe on every path. The
// jobs on one file take turns batch by batch, so a short job does not wait for a long one.
//
// The same generator runs inline, in time slices, if the file is small or has no worker. The latter
// is the case in the simulator, embedded members and offline tools, and if the worker cannot start.

import { assert } from "../base/assert.ts";
import { CorruptionError } from "../base/corruption-error.ts";
import type { BulkSteps, Job } from "../base/job.ts";
import type { File, WorkerSession } from "../io/io.ts";
import type { JobQueue } from "../io/job-queue.ts";
import { attempt, finish, type Task } from "../io/task.ts";
import type { PageSource } from "./bolt/page.ts";
import type { Prefetcher } from "./prefetcher.ts";

/**
 * The size of a batch, which takes the worker 4 to 20 ms. Each batch also waits for an iteration of
 * the main thread's event loop, so smaller batches would starve jobs on a saturated member.
 */
const MAX_BATCH_BYTES = 8 << 20;
/** A small file is read in smaller batches, so that its jobs can be paced and canceled too. */
const MIN_BATCHES_PER_FILE = 8;
/** The bytes to read in one step. That takes about 0.5 ms if the values are 256 bytes each. */
export const BULK_STEP_BYTES: number = 256 << 10;

/**
 * A job, which must be listed in daemon/bulk/worker.ts. Its arguments, result, messages and replies
 * must be plain data, because they may be copied between threads.
 */
export interface BulkJob<Args, Result, Message extends object = never, Reply = void> {
  readonly name: string;
  /** Set for short jobs that clients wait for. They have a worker of their own. */
  readonly isUrgent?: boolean;
  run(source: PageSource, args: Args): BulkSteps<Result, Message, Reply>;
}

/** Runs `read`, which must be safe to repeat, as soon as it does not have to wait for the disk. */
export function* whenCached(source: PageSource, read: () => void): Generator<0, void, unknown> {
  if (source.tryNonBlocking === undefined) read();
  else while (!source.tryNonBlocking(read)) yield 0;
}

export interface BulkOptions<Message = never, Reply = void> {
  /** Runs between two batches, to slow the job down. The argument is the size of the last batch. */
  readonly pace?: (bytes: number) => Task;
  /** Handles a message and returns the reply. */
  readonly reply?: (message: Message) => Reply;
  /**
   * Like `reply`, for a handler that has to wait. A job that sends messages needs one of the two.
   */
  readonly onMessage?: (message: Message) => Task<Reply>;
}

/** The file to read, which the caller keeps open, and the queue to use if the job runs inline. */
interface BulkTarget {
  readonly file: File;
  readonly prefetcher: Prefetcher;
  readonly queue: JobQueue;
}

/**
 * Runs a job to completion.
 * @throws whatever the job throws, or a plain Error if the worker has crashed
 */
export function* runBulkJob<Args, Result, Message extends object = never, Reply = void>(
  target: BulkTarget,
  job: BulkJob<Args, Result, Message, Reply>,
  args: Args,
  options: BulkOptions<Message, Reply> = {},
): Task<Result> {
  const { pace } = options;
  const batchBytes = Math.min(MAX_BATCH_BYTES, 1 + target.file.sizeBytes() / MIN_BATCHES_PER_FILE);
  const session = target.file.openWorkerSession?.(job.isUrgent);
  try {
    let next = (request: BatchRequest): Task<Batch> => requestBatch(session!, request);
    const first = { start: { name: job.name, args }, batchBytes };
    let batch = session && (yield* attempt(next(first)));
    if (batch === undefined || batch instanceof Error) {
      const run = new BulkRun(job.run(target.prefetcher, args));
      next = (request) => runBatchInline(target, job.name, run, request);
      batch = yield* next(first);
    }
    for (let unpacedBytes = 0; ; ) {
      const bytes: number = batch.bytes;
      const end: Batch["end"] = batch.end;
      if (end.kind === "returned") return end.result as Result;
      if (end.kind === "threw")
        throw end.isCorruption ? asCorruption(end.error) : Object.assign(end.error, end.errno);
      const reply: unknown =
        end.kind === "message" ? yield* replyTo(end.message as Message, options) : null;
      // Messages and cache misses end a batch early.
      unpacedBytes += bytes;
      if (unpacedBytes >= batchBytes) {
        if (pace !== undefined) yield* pace(unpacedBytes);
        unpacedBytes = 0;
      }
      batch = yield* next({ reply, batchBytes });
    }
  } finally {
    session?.close();
  }
}

function* replyTo<Message, Reply>(
  message: Message,
  { reply, onMessage }: BulkOptions<Message, Reply>,
): Task<Reply> {
  if (reply !== undefined) return reply(message);
  assert(onMessage !== undefined, "a bulk job's messages have no handler");
  return yield* onMessage(message);
}

/** An error loses its class when it is copied between threads. */
function asCorruption(error: Error): CorruptionError {
  return error instanceof CorruptionError ? error : new CorruptionError(error.message);
}

function requestBatch(session: WorkerSession, request: BatchRequest): Task<Batch> {
  return finish((resume) => session.request(request, (batch) => resume(batch as Batch | Error)));
}

function* runBatchInline(
  { prefetcher, queue }: BulkTarget,
  operation: string,
  run: BulkRun,
  request: BatchRequest,
): Task<Batch> {
  run.beginBatch(request);
  yield* finish<void>((resume) => {
    const done = (): void =>
      run.batch.end.kind === "missed" ? prefetcher.afterPrefetch(resume) : resume();
    queue.add(run, { operation, peer: null }, done);
  });
  return run.batch;
}

export interface BatchRequest {
  /** Set in a job's first request. */
  readonly start?: { readonly name: string; readonly args: unknown };
  /** The reply to the message that ended the last batch. */
  readonly reply?: unknown;
  readonly batchBytes: number;
}

export interface Batch {
  readonly bytes: number;
  /** Why the batch has ended. */
  readonly end:
    | { readonly kind: "full" | "missed" }
    | { readonly kind: "message"; readonly message: object }
    | { readonly kind: "returned"; readonly result: unknown }
    | {
        readonly kind: "threw";
        readonly error: Error;
        readonly isCorruption: boolean;
        /** The fields of a system error, which a copy between threads drops. */
        readonly errno?: object;
      };
}

/** Steps a job's generator, on either thread. As a `Job`, it is done at the end of each batch. */
export class BulkRun implements Job {
  /** Valid once `step` has returned true. */
  batch!: Batch;
  readonly #steps: BulkSteps<unknown, object, unknown>;
  #reply: unknown;
  #batchBytes = 0;
  #bytes = 0;

  constructor(steps: BulkSteps<unknown, object, unknown>) {
    this.#steps = steps;
  }

  beginBatch({ reply, batchBytes }: BatchRequest): void {
    assert(batchBytes > 0, "a batch must not be empty", batchBytes);
    this.#reply = reply;
    this.#batchBytes = batchBytes;
    this.#bytes = 0;
  }

  step(): boolean {
    const end = this.#advance(this.#bytes + BULK_STEP_BYTES);
    if (end !== undefined) this.batch = { bytes: this.#bytes, end };
    return end !== undefined;
  }

  #advance(untilBytes: number): Batch["end"] | undefined {
    try {
      while (this.#bytes < untilBytes) {
        const { done, value } = this.#steps.next(this.#reply);
        this.#reply = undefined;
        if (done === true) return { kind: "returned", result: value };
        if (typeof value !== "number") return { kind: "message", message: value };
        if (value === 0) return { kind: "missed" };
        this.#bytes += value;
        if (this.#bytes >= this.#batchBytes) return { kind: "full" };
      }
      return undefined;
    } catch (error) {
      const isCorruption = error instanceof CorruptionError;
      const { code, syscall } = error as NodeJS.ErrnoException;
      return {
        kind: "threw",
        error: error as Error,
        isCorruption,
        errno: syscall ? { code, syscall } : {},
      };
    }
  }
}
