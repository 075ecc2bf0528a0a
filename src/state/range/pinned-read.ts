// The one way to read a response while it is being sent: a `ResponseBody`, and the pin that keeps
// its records readable. The senders in api/kv/ add only their framing.
//
//   prepare ─► next ─► next ─► … ─► close
//      ▲        │ the pin is revoked, or released for a client that is not reading
//      └────────┘
//
// A read without a pin reads nothing. `prepare` pins it again if the rest of the response can still
// be read: at its own revision, or at a later one if its keys have been quiet (quiet-range.ts).

import { assert } from "../../base/assert.ts";
import { GeneratorJob, STEP_US, type Steps } from "../../base/job.ts";
import { RpcError, RpcFailure } from "../../wire/status.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import type { Pin, StallableReader } from "../mvcc/pins.ts";
import { OutputChunk, type ResponseBody } from "./response-body.ts";

/** The sender of a response whose progress depends on its client. */
interface Sender {
  /** Called when the pin of `revision` has been revoked. */
  onRevoked?(revision: number): void;
  /** True if the bytes that have been read will be needed again, after `ResponseBody.rewind`. */
  readonly willRewind?: boolean;
}

/** All reads share it, because a chunk is valid only until the next one is requested. */
const output = new OutputChunk();

export class PinnedRead {
  readonly #mvcc: Mvcc;
  readonly #body: ResponseBody;
  #pin: Pin | undefined;
  #resuming: GeneratorJob | undefined;
  #sender: Sender | undefined;
  #isClosed = false;

  /**
   * The body's records must all exist, unless `isCompacted` is set. `prepare` then checks that they
   * are the same at a later revision.
   */
  constructor(mvcc: Mvcc, body: ResponseBody, isCompacted = false) {
    this.#mvcc = mvcc;
    this.#body = body;
    if (!isCompacted) this.#acquire(body.oldestRevision);
  }

  get isPrepared(): boolean {
    return this.#pin !== undefined && this.#body.isMeasured;
  }

  /**
   * Does a step of pinning, measuring and sorting. Returns `isPrepared`.
   * @throws RpcFailure if the rest of the response can no longer be read
   */
  prepare(): boolean {
    assert(!this.#isClosed, "a closed read was continued");
    if (this.#pin === undefined) {
      this.#resuming ??= new GeneratorJob(this.#resume());
      if (!this.#resuming.step()) return false;
      this.#resuming = undefined;
    }
    return this.#body.measure();
  }

  /** Makes the pin revocable. Call it before the read begins to wait for a client. */
  beginStreaming(sender: Sender): void {
    assert(this.#pin !== undefined, "a read was streamed before it was prepared");
    this.#sender = sender;
    this.#pin.reader = this.#asReader();
  }

  /**
   * Returns about `maxBytes` of the body, which are valid until `next` is called on any read. If it
   * returns none, the caller must `prepare` the read, or else wait for the body's `whenReady`.
   */
  next(maxBytes: number): Uint8Array {
    output.reset(maxBytes);
    if (this.#pin !== undefined && !this.#body.isDone) this.#body.writeNext(output);
    return output.contents;
  }

  /** Releases the pin, and the buffers that were read ahead, until the next `prepare`. */
  unpin(): void {
    this.#pin?.release();
    this.#pin = undefined;
    // A file that a snapshot has replaced is kept only for its pins.
    this.#body.moveTo?.(this.#mvcc);
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#pin?.release();
    this.#pin = undefined;
    this.#resuming?.close();
    this.#body.close();
  }

  #acquire(revision: number): void {
    const { pins, currentRevision } = this.#mvcc;
    // A body that reads no record has the revision Infinity, which could never be revoked.
    this.#pin = pins.acquire(Math.min(revision, currentRevision), this.#sender && this.#asReader());
  }

  #asReader(): StallableReader {
    return {
      onRevoked: () => {
        const { revision } = this.#pin!;
        this.unpin();
        this.#sender!.onRevoked?.(revision);
      },
      moveTo: (source) => this.#body.moveTo?.(source) ?? false,
    };
  }

  *#resume(): Steps {
    const mvcc = this.#mvcc;
    for (;;) {
      const { index } = mvcc;
      const revision = yield* this.#body.resume(this.#sender?.willRewind ?? false);
      if (revision instanceof RpcError) throw new RpcFailure(revision);
      if (mvcc.index === index && revision >= mvcc.compactRevision) {
        this.#acquire(revision);
        return;
      }
      // A snapshot or another compaction has overtaken the check.
      yield STEP_US;
    }
  }
}
