// Watches changes as they happen. A watch survives the loss of its member: it resumes after the
// last change that it has delivered. It ends only by an error, which the loop throws, or when the
// program closes the watch or its client.
//
// A watch of keys that rarely change resumes far in the past, where the history may be compacted
// although nothing of interest has happened. So it knows how many keys there should be. If there
// are as many, and none has changed since, it goes on:
//
//   12 keys at revision 100 ─► one is new at 105 ─► no member … history until 900 is compacted
//     ─► at 900 there are 13 keys, none changed after 105 ─► go on from 901
//
// A cluster that was restored from a backup may have as many keys, but with older values. So the
// last change that the watch has reported must still be there, too.

import type { Event, KeyValue } from "../../wire/generated/codecs/kv.ts";
import { EventType } from "../../wire/generated/enums/kv.ts";
import type { RangeRequestInit, RangeResponse } from "../../wire/generated/messages/rpc-kv.ts";
import type { WatchResponse } from "../../wire/generated/messages/rpc-watch.ts";
import { Watcher } from "../rpc/watcher.ts";
import { EtcdError } from "./etcd-error.ts";
import { explainCancel } from "./explain.ts";
import { anySignal, type ManyOptions, type Scope } from "./scope.ts";

const END: IteratorReturnResult<void> = { done: true, value: undefined };

/** Longest pause after a failed look at what a compaction has left. */
const RETRY_MS = 200;

export interface WatchOptions extends ManyOptions {
  /** The first revision to deliver. Default: the next one. */
  readonly from?: number | undefined;
  /** Include the previous value in each change. */
  readonly previous?: boolean | undefined;
  /** Ends the watch; the loop then throws the signal's reason. */
  readonly signal?: AbortSignal | undefined;
}

interface KeyRange {
  readonly key: Uint8Array;
  readonly rangeEnd?: Uint8Array;
}

/** One change of one key. Changes made by one transaction have the same revision. */
export type Change<Value = string> =
  | {
      readonly type: "put";
      readonly key: string;
      readonly value: Value;
      /** Undefined for a new key, for an invalid value, and if `previous` was not requested. */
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

/** Before TypeScript 5.6, `AsyncIterableIterator` has only one parameter. */
type ChangeIterator<Value> = AsyncIterator<Change<Value>, void, undefined> &
  AsyncIterable<Change<Value>>;

/**
 * `for await (const change of store.watch("jobs/")) …`. The watch begins with the call that creates
 * it, not with the loop: earlier changes are buffered. Leaving the loop ends the watch.
 */
export class Watching<Value = string> implements AsyncIterable<Change<Value>> {
  /** Resolves when a member has registered the watch: no later change is missed. */
  readonly started: Promise<void>;
  readonly #scope: Scope<Value, never>;
  readonly #range: KeyRange;
  readonly #what: string;
  #watcher: Watcher;
  readonly #signal: AbortSignal | undefined;
  readonly #options: WatchOptions;
  #next: Promise<WatchResponse | undefined>;
  /** The number of keys when the watch began, and how many more there are since; see above. */
  readonly #keysBefore: Promise<number | undefined>;
  #keysSince = 0;
  #last: KeyValue | undefined;
  #isClosed = false;
  /** The changes of the last response; the loop has taken the first `#taken` of them. */
  #events: readonly Event[] = [];
  #taken = 0;
  #receiving: Promise<unknown> | undefined;

  constructor(
    scope: Scope<Value, never>,
    range: KeyRange,
    what: string,
    options: WatchOptions = {},
  ) {
    this.#scope = scope;
    this.#range = range;
    this.#what = what;
    this.#options = options;
    this.#signal = anySignal(options.signal, scope.options.defaults.signal);
    this.#signal?.throwIfAborted();
    const { caller } = scope.options;
    if (caller.closed.aborted) throw new EtcdError("Closed", `watch ${what}: the client is closed`);
    this.#watcher = this.#watchFrom(options.from ?? 0);
    this.#next = this.#ask();
    const { created } = this.#watcher;
    this.started = Promise.race([created, this.#next]).then(() => {});
    this.started.catch(() => {});
    this.#keysBefore = created
      .then(async ({ header }) => {
        const revision = options.from ? options.from - 1 : (header?.revision ?? 0);
        return (await this.#read({ revision: Math.max(1, revision), countOnly: true })).count;
      })
      .catch(() => undefined);
  }

  #watchFrom(startRevision: number): Watcher {
    const create = { ...this.#range, startRevision, prevKv: this.#options.previous ?? false };
    return new Watcher(this.#scope.options.caller, create, {
      signal: this.#signal,
      isShared: true,
    });
  }

  #ask(): Promise<WatchResponse | undefined> {
    const next = this.#watcher.next();
    next.catch(() => {});
    return next;
  }

  #read(request: RangeRequestInit): Promise<RangeResponse> {
    const { kv } = this.#scope;
    return this.#scope.call("watch", this.#what, "read", { signal: this.#signal }, (call) =>
      kv.range({ ...this.#range, ...request }, call),
    );
  }

  /**
   * Returns the loop over the changes. An async generator would pass through the microtask queue
   * three times per change, and a third of the CPU of a busy watch.
   * @throws EtcdError `Compacted` when the next changes were compacted
   */
  [Symbol.asyncIterator](): ChangeIterator<Value> {
    return {
      next: () => this.#take(),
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

  #take(): Promise<IteratorResult<Change<Value>, void>> {
    for (;;) {
      const event = this.#events[this.#taken];
      if (event === undefined) return this.#receive();
      this.#taken++;
      try {
        return Promise.resolve({ done: false, value: this.#change(event) });
      } catch (thrown) {
        try {
          this.#scope.tolerate(thrown, event.kv!, this.#options);
        } catch (error) {
          this.close();
          return Promise.reject(error);
        }
      }
    }
  }

  /** Waits for the next changes. Calls that come meanwhile wait for their turn. */
  #receive(): Promise<IteratorResult<Change<Value>, void>> {
    const before = this.#receiving ?? Promise.resolve();
    const received = before.then(() => this.#replace());
    this.#receiving = received.catch(() => {});
    return received.then((isOpen) => (isOpen ? this.#take() : END));
  }

  /** Replaces the changes that are used up; returns false at the end. */
  async #replace(): Promise<boolean> {
    while (this.#taken === this.#events.length) {
      const response = await this.#next;
      if (response === undefined) return false;
      if (response.canceled && !(await this.#goesOn(response))) {
        this.close();
        this.#signal?.throwIfAborted();
        throw explainCancel(response, `watch ${this.#what}`);
      }
      this.#next = this.#ask();
      for (const { type, kv } of response.events) {
        if (type === EventType.DELETE) this.#keysSince--;
        else if (kv!.version === 1) this.#keysSince++;
        this.#last = kv;
      }
      this.#events = response.events;
      this.#taken = 0;
    }
    return true;
  }

  /** Watches on after a compaction if no change is missing; returns false if one is. */
  async #goesOn({ compactRevision }: WatchResponse): Promise<boolean> {
    if (compactRevision === 0) return false;
    let { nextRevision } = this.#watcher;
    const before = await this.#keysBefore;
    if (before === undefined) return false;
    try {
      const changed = { minModRevision: nextRevision, keysOnly: true, limit: 1 };
      const { kvs, count } = await this.#read({ ...changed, revision: compactRevision });
      if (kvs.length > 0 || count !== before + this.#keysSince) return false;
      if (this.#last !== undefined) {
        const { key, version, modRevision } = this.#last;
        const { kvs } = await this.#read({ key, rangeEnd: undefined, revision: compactRevision });
        // A deletion has the version 0.
        if (kvs[0]?.modRevision !== (version === 0 ? undefined : modRevision)) return false;
      }
      nextRevision = compactRevision + 1;
    } catch {
      // There is no member again, or the next compaction was faster: ask for its revision.
      await this.#scope.pause(RETRY_MS);
    }
    this.#watcher = this.#watchFrom(nextRevision);
    if (this.#isClosed) this.close();
    return true;
  }

  /** How long the watch has had no member that could report changes; 0 while it has one. */
  get lostMs(): number {
    return this.#watcher.lostMs;
  }

  /** Ends the watch and the loop over it. */
  close(): void {
    this.#isClosed = true;
    this.#watcher.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  #change({ type, kv, prevKv }: Event): Change<Value> {
    const { key, value, modRevision: revision } = kv!;
    const name = this.#scope.name(key, revision);
    const previous = this.#previous(prevKv);
    const isDelete = type === EventType.DELETE;
    return {
      type: isDelete ? "delete" : "put",
      key: name,
      value: isDelete ? undefined : this.#scope.decode(key, value, revision),
      previous,
      revision,
    } as Change<Value>;
  }

  /** An invalid value was reported when it was written: what replaces it is no fault. */
  #previous(prevKv: KeyValue | undefined): Value | undefined {
    try {
      return prevKv && this.#scope.decode(prevKv.key, prevKv.value);
    } catch {
      return undefined;
    }
  }
}
