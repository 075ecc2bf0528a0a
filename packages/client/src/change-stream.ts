// The high-level watch. It survives member failures by resuming after the last delivered change,
// and ends only on a permanent error or when the application closes the watch or the client.
//
// A watch on rarely changing keys resumes from an old revision, which may have been compacted even
// though no watched key changed. To avoid a spurious `Compacted` error, the watch tracks the
// expected key count. After a compaction, it reads the watched keys at the compact revision. If the
// count matches and no key was modified, it resumes after that revision. For example:
//
//   12 keys at revision 100 ─► 1 created at 105 ─► outage, history compacted up to 900
//     ─► 13 keys at 900, none modified after 105 ─► resume from 901
//
// A cluster restored from a backup may have the same count but older values, so the last delivered
// change must also still be present.

import {
  type Event,
  EventType,
  type KeyValue,
  type RangeRequestInit,
  type RangeResponse,
  Watcher,
  type WatchResponse,
} from "../../../src/client/index.ts";
import { watchCancelError } from "./error-mapping.ts";
import { EtcdError } from "./etcd-error.ts";
import { anySignal, type DecodeOptions, type Scope } from "./scope.ts";

const END: IteratorReturnResult<void> = { done: true, value: undefined };

/** Maximum delay before the watch restarts if a read in `#resumeAfterCompaction` fails. */
const RETRY_MS = 200;

/** Options for `Store.watch` and `Store.watchKey`. */
export interface WatchOptions extends DecodeOptions {
  /** The first revision to deliver. Default: the revision after the current one. */
  readonly from?: number | undefined;
  /** Includes the previous value in each change. */
  readonly previous?: boolean | undefined;
  /** Ends the watch. A `for await` loop over the watch then throws the signal's reason. */
  readonly signal?: AbortSignal | undefined;
}

interface KeyRange {
  readonly key: Uint8Array;
  readonly rangeEnd?: Uint8Array;
}

/** A change to one key. Changes made by the same transaction have the same revision. */
export type Change<Value = string> =
  | {
      readonly type: "put";
      readonly key: string;
      readonly value: Value;
      /**
       * The value before this change. Undefined if the key is new, if the old value cannot be
       * decoded, or if the `previous` option is not set.
       */
      readonly previous: Value | undefined;
      readonly revision: number;
    }
  | {
      readonly type: "delete";
      readonly key: string;
      readonly value: undefined;
      readonly previous: Value | undefined;
      readonly revision: number;
    };

/**
 * Used instead of `AsyncIterableIterator`, which has only one type parameter before TypeScript 5.6.
 */
type ChangeIterator<Value> = AsyncIterator<Change<Value>, void, undefined> &
  AsyncIterable<Change<Value>>;

/**
 * An async iterable of changes: `for await (const change of store.watch("jobs/")) …`. The watch
 * starts when it is created and buffers changes until iteration begins. Leaving the loop closes it.
 */
export class ChangeStream<Value = string> implements AsyncIterable<Change<Value>> {
  /** Resolves when a member has registered the watch. No change after that point is missed. */
  readonly started: Promise<void>;
  readonly #scope: Scope<Value, never>;
  readonly #range: KeyRange;
  /** The quoted key or prefix, for error messages. */
  readonly #label: string;
  #watcher: Watcher;
  readonly #signal: AbortSignal | undefined;
  readonly #options: WatchOptions;
  #nextResponse: Promise<WatchResponse | undefined>;
  /** The key count when the watch started, and the net change since. See the module comment. */
  readonly #initialKeyCount: Promise<number | undefined>;
  #keyCountDelta = 0;
  #lastChange: KeyValue | undefined;
  #isClosed = false;
  /** The events in the last response. The first `#deliveredCount` have been delivered. */
  #events: readonly Event[] = [];
  #deliveredCount = 0;
  #receiving: Promise<unknown> | undefined;

  constructor(
    scope: Scope<Value, never>,
    range: KeyRange,
    label: string,
    options: WatchOptions = {},
  ) {
    this.#scope = scope;
    this.#range = range;
    this.#label = label;
    this.#options = options;
    this.#signal = anySignal(options.signal, scope.options.defaults.signal);
    this.#signal?.throwIfAborted();
    const { engine } = scope.options;
    if (engine.closing.aborted)
      throw new EtcdError("Closed", `watch ${label}: the client is closed`);
    // A start revision of 0 means the revision after the current one.
    this.#watcher = this.#watchFrom(options.from ?? 0);
    this.#nextResponse = this.#prefetch();
    const { created } = this.#watcher;
    this.started = Promise.race([created, this.#nextResponse]).then(() => {});
    this.started.catch(() => {});
    this.#initialKeyCount = created
      .then(async ({ header }) => {
        const revision = options.from ? options.from - 1 : (header?.revision ?? 0);
        return (await this.#read({ revision: Math.max(1, revision), countOnly: true })).count;
      })
      .catch(() => undefined);
  }

  #watchFrom(startRevision: number): Watcher {
    const create = { ...this.#range, startRevision, prevKv: this.#options.previous ?? false };
    return new Watcher(this.#scope.options.engine, create, {
      signal: this.#signal,
      usesSharedStream: true,
    });
  }

  #prefetch(): Promise<WatchResponse | undefined> {
    const next = this.#watcher.next();
    next.catch(() => {});
    return next;
  }

  #read(request: RangeRequestInit): Promise<RangeResponse> {
    const { kv } = this.#scope;
    return this.#scope.call("watch", this.#label, "read", { signal: this.#signal }, (call) =>
      kv.range({ ...this.#range, ...request }, call),
    );
  }

  /**
   * Returns an iterator over the changes. It is hand-written because an async generator passes
   * through the microtask queue three times per change, which costs a third of a busy watch's CPU
   * time.
   * @throws EtcdError `Compacted` when the next changes were compacted
   */
  [Symbol.asyncIterator](): ChangeIterator<Value> {
    return {
      next: () => this.#nextChange(),
      return: () => {
        this.#events = [];
        this.close();
        return Promise.resolve(END);
      },
      [Symbol.asyncIterator]() {
        return this;
      },
    };
  }

  #nextChange(): Promise<IteratorResult<Change<Value>, void>> {
    for (;;) {
      const event = this.#events[this.#deliveredCount];
      if (event === undefined) return this.#receive();
      this.#deliveredCount++;
      try {
        return Promise.resolve({ done: false, value: this.#decodeChange(event) });
      } catch (thrown) {
        try {
          // Rethrows, unless the `onInvalid` option says to skip changes that cannot be decoded.
          this.#scope.handleInvalid(thrown, event.kv!, this.#options);
        } catch (error) {
          this.close();
          return Promise.reject(error);
        }
      }
    }
  }

  /** Waits for the next response. Concurrent calls are served in order. */
  #receive(): Promise<IteratorResult<Change<Value>, void>> {
    const before = this.#receiving ?? Promise.resolve();
    const received = before.then(() => this.#refill());
    this.#receiving = received.catch(() => {});
    return received.then((isOpen) => (isOpen ? this.#nextChange() : END));
  }

  /** Refills `#events` once it is drained. Returns false when the watch has ended. */
  async #refill(): Promise<boolean> {
    while (this.#deliveredCount === this.#events.length) {
      const response = await this.#nextResponse;
      if (response === undefined) return false;
      if (response.canceled && !(await this.#resumeAfterCompaction(response))) {
        this.close();
        this.#signal?.throwIfAborted();
        throw watchCancelError(response, `watch ${this.#label}`);
      }
      this.#nextResponse = this.#prefetch();
      for (const { type, kv } of response.events) {
        if (type === EventType.DELETE) this.#keyCountDelta--;
        else if (kv!.version === 1) this.#keyCountDelta++;
        this.#lastChange = kv;
      }
      this.#events = response.events;
      this.#deliveredCount = 0;
    }
    return true;
  }

  /**
   * Restarts a watch that the server canceled because of a compaction. Returns false if the server
   * had another reason, or if a change may have been missed.
   */
  async #resumeAfterCompaction({ compactRevision }: WatchResponse): Promise<boolean> {
    if (compactRevision === 0) return false;
    let { nextRevision } = this.#watcher;
    const initialKeyCount = await this.#initialKeyCount;
    if (initialKeyCount === undefined) return false;
    try {
      // `minModRevision` and `limit` restrict only `kvs`. `count` covers the whole range.
      const changed = { minModRevision: nextRevision, keysOnly: true, limit: 1 };
      const { kvs, count } = await this.#read({ ...changed, revision: compactRevision });
      if (kvs.length > 0 || count !== initialKeyCount + this.#keyCountDelta) return false;
      if (this.#lastChange !== undefined) {
        const { key, version, modRevision } = this.#lastChange;
        const { kvs } = await this.#read({ key, rangeEnd: undefined, revision: compactRevision });
        // A delete event has version 0.
        if (kvs[0]?.modRevision !== (version === 0 ? undefined : modRevision)) return false;
      }
      nextRevision = compactRevision + 1;
    } catch {
      // The check failed because of another outage or a newer compaction. Restart the watch, which
      // then reports the latest compact revision.
      await this.#scope.sleepWithJitter(RETRY_MS);
    }
    this.#watcher = this.#watchFrom(nextRevision);
    // If the stream was closed during the reads above, close the new watcher too.
    if (this.#isClosed) this.close();
    return true;
  }

  /** How long the watch may have been missing changes, in milliseconds, or 0 while it is live. */
  get staleMs(): number {
    return this.#watcher.staleMs;
  }

  /** Stops the watch. A loop over it ends without an error. */
  close(): void {
    this.#isClosed = true;
    this.#watcher.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  #decodeChange({ type, kv, prevKv }: Event): Change<Value> {
    const { key, value, modRevision: revision } = kv!;
    const name = this.#scope.decodeKey(key, revision);
    const previous = this.#decodePrevious(prevKv);
    const isDelete = type === EventType.DELETE;
    return {
      type: isDelete ? "delete" : "put",
      key: name,
      value: isDelete ? undefined : this.#scope.decodeValue(key, value, revision),
      previous,
      revision,
    } as Change<Value>;
  }

  /**
   * Decodes the previous value. A decoding error is ignored, because it was already reported for
   * the change that wrote the value.
   */
  #decodePrevious(prevKv: KeyValue | undefined): Value | undefined {
    try {
      return prevKv && this.#scope.decodeValue(prevKv.key, prevKv.value);
    } catch {
      return undefined;
    }
  }
}
