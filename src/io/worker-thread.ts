// Requests and replies between the main thread and a worker thread. The worker starts with the
// first request. If it crashes, its pending requests fail and the next request starts a new worker.

import { readFileSync } from "node:fs";
import { getPriority, setPriority } from "node:os";
import { parentPort, Worker, type WorkerOptions } from "node:worker_threads";
import { mappableBytes } from "./host-limits.ts";

/**
 * The address range for a worker's compiled code. V8 maps all of it, by default 512 MiB, and aborts
 * the process if strict memory accounting (vm.overcommit_memory=2) denies that.
 */
const CODE_RANGE_MB = 16;
/** @fixed A worker maps up to this much while it starts: the code range, a stack and a heap. */
const STARTUP_BYTES = 64 << 20;

interface Envelope<Body> {
  readonly id: number;
  readonly body: Body;
}

interface RunningWorker<Reply> {
  readonly worker: Worker;
  readonly pending: Map<number, (reply: Reply | Error) => void>;
}

/** The main thread's end. Requests and replies are copied with the structured clone algorithm. */
export class WorkerThread<Request, Reply> {
  readonly #name: string;
  readonly #source: string | URL;
  readonly #options: WorkerOptions;
  #running: RunningWorker<Reply> | undefined;
  #nextId = 1;

  /** `name` appears in errors. `source` is the result of `workerSource`. */
  constructor(name: string, source: string | URL, options: WorkerOptions = {}) {
    this.#name = name;
    this.#source = source;
    const resourceLimits = { ...options.resourceLimits, codeRangeSizeMb: CODE_RANGE_MB };
    this.#options = { ...options, resourceLimits, eval: typeof source === "string" };
  }

  /**
   * Calls `done` exactly once, and never synchronously. An Error means that the worker could not
   * start or has exited, so in either case it is no longer working on the request.
   */
  request(body: Request, done: (reply: Reply | Error) => void): void {
    try {
      this.#running ??= this.#start();
    } catch (error) {
      // For example, the process has reached its thread limit.
      setImmediate(done, error as Error);
      return;
    }
    const { worker, pending } = this.#running;
    const id = this.#nextId++;
    worker.postMessage({ id, body } satisfies Envelope<Request>);
    pending.set(id, done);
    worker.ref();
  }

  /** Terminates the worker, which frees its memory. Pending requests fail once it has exited. */
  stop(): void {
    void this.#running?.worker.terminate();
    this.#running = undefined;
  }

  #start(): RunningWorker<Reply> {
    if (mappableBytes() < STARTUP_BYTES) {
      throw new Error(`not enough memory to start the ${this.#name} worker`);
    }
    const worker = new Worker(this.#source, this.#options);
    const running: RunningWorker<Reply> = { worker, pending: new Map() };
    const { pending } = running;
    worker.on("message", ({ id, body }: Envelope<Reply>) => {
      const done = pending.get(id);
      pending.delete(id);
      // An idle worker must not keep the process alive.
      if (pending.size === 0) worker.unref();
      done?.(body);
    });
    let failure = new Error(`the ${this.#name} worker exited`);
    worker.on("error", (cause: Error) => {
      failure = new Error(`the ${this.#name} worker failed: ${cause.message}`, { cause });
    });
    worker.on("exit", () => {
      if (this.#running === running) this.#running = undefined;
      const waiting = [...pending.values()];
      pending.clear();
      for (const done of waiting) done(failure);
    });
    return running;
  }
}

/** The worker's end. If `handle` throws or rejects, the worker exits. */
export function serveRequests<Request, Reply>(
  handle: (request: Request) => Reply | Promise<Reply>,
): void {
  const respond = async ({ id, body }: Envelope<Request>): Promise<void> => {
    parentPort!.postMessage({ id, body: await handle(body) } satisfies Envelope<Reply>);
  };
  // An unhandled rejection ends the worker, which fails its requests.
  parentPort!.on("message", (request: Envelope<Request>) => void respond(request));
}

/** Slightly favors the main thread. With 5, a worker starved beside 12 busy threads. */
const NICE_INCREMENT = 2;

/** Lowers the priority of the calling thread, where that is safe. Only Linux has one per thread. */
export function lowerThreadPriority(): void {
  try {
    // A filter such as systemd's `SystemCallFilter=~@resources` would kill the process.
    if (/^Seccomp:\s+0$/m.test(readFileSync("/proc/thread-self/status", "latin1")))
      setPriority(getPriority() + NICE_INCREMENT);
  } catch {
    // The thread keeps the process's priority.
  }
}
