// A local cache of the keys under a prefix, maintained by list-then-watch like a Kubernetes
// informer. If the watch cannot resume because the history was compacted, the mirror reloads all
// keys and emits the differences as changes.
//
//   load ─► watch ─► compacted or failed ─► reload (with retries) ─► watch
//
// A mirror never fails permanently. It keeps serving its contents during an outage and reports how
// stale they may be. If another client writes a value that the codec cannot decode, the mirror
// keeps the last valid value.
//
// Invariant: the contents always correspond to a single revision. All changes from one transaction
// or reload are applied before any listener is called.

import { EventType, type KeyValue, Watcher } from "../../../src/client/index.ts";
import type { Change } from "./change-stream.ts";
import { Emitter } from "./emitter.ts";
import { watchCancelError } from "./error-mapping.ts";
import { type EtcdError, isEtcdError } from "./etcd-error.ts";
import { listPages } from "./listing.ts";
import { anySignal, type DecodeOptions, type OnInvalid, quote, type Scope } from "./scope.ts";

/** Options for `Store.mirror`. */
export interface MirrorOptions extends DecodeOptions {
  /** Aborting this signal closes the mirror. */
  readonly signal?: AbortSignal | undefined;
  /**
   * How to handle an entry that cannot be decoded. With "throw", `mirror` rejects if the initial
   * load contains an undecodable entry. Default: keep the last valid value and emit `invalid`.
   */
  readonly onInvalid?: OnInvalid | undefined;
}

/** The events that a mirror emits. See `Mirror.on`. */
export interface MirrorEvents<Value> {
  /** A key was put or deleted. */
  readonly change: Change<Value>;
  /** A key's new value cannot be decoded. The mirror keeps the previous value. */
  readonly invalid: EtcdError;
  /**
   * The mirror is not receiving changes, for example because the user lost read permission. It
   * keeps retrying until it is closed.
   */
  readonly error: unknown;
}

/** Maximum backoff before reloading after an error. */
const MAX_BACKOFF_MS = 1_000;

/** A put or delete as the server reports it. */
interface RawChange {
  readonly type: EventType;
  readonly kv: Pick<KeyValue, "key" | "value" | "modRevision"> | undefined;
}

interface CachedValue<Value> {
  readonly value: Value;
  readonly revision: number;
}

/** A `ReadonlyMap` of the keys under a prefix that stays up to date. See `Store.mirror`. */
export class Mirror<Value = string>
  extends Emitter<MirrorEvents<Value>>
  implements ReadonlyMap<string, Value>
{
  readonly #scope: Scope<Value, never>;
  readonly #prefix: string;
  readonly #closing = new AbortController();
  readonly #signal: AbortSignal;
  readonly #onInvalid: OnInvalid | undefined;
  readonly #cache = new Map<string, CachedValue<Value>>();
  #revision = 0;
  #hasLoaded = false;
  #watcher: Watcher | undefined;
  /** When the mirror last had a working watch. */
  #staleSinceMs: number;

  private constructor(scope: Scope<Value, never>, prefix: string, options: MirrorOptions) {
    super();
    this.#scope = scope;
    this.#prefix = prefix;
    this.#onInvalid = options.onInvalid ?? scope.options.defaults.onInvalid;
    this.#staleSinceMs = scope.options.engine.clock.monotonicMs();
    const external = anySignal(options.signal, scope.options.defaults.signal);
    this.#signal = anySignal(this.#closing.signal, external)!;
  }

  static async open<Value>(
    scope: Scope<Value, never>,
    prefix: string,
    options: MirrorOptions = {},
  ): Promise<Mirror<Value>> {
    const mirror = new Mirror(scope, prefix, options);
    await mirror.#load();
    mirror.#hasLoaded = true;
    void mirror.#sync();
    return mirror;
  }

  /** The revision of the last change that the mirror has seen. */
  get revision(): number {
    return this.#revision;
  }

  /**
   * How long the mirror may have been missing changes, in milliseconds, or 0 while it is up to
   * date. If the member that serves the watch is partitioned, this stays 0 for the few seconds that
   * it takes to detect the partition.
   */
  get staleMs(): number {
    if (this.#watcher !== undefined) return this.#watcher.staleMs;
    return this.#scope.options.engine.clock.monotonicMs() - this.#staleSinceMs;
  }

  /** The number of keys. */
  get size(): number {
    return this.#cache.size;
  }

  /** Returns the value of a key. */
  get(key: string): Value | undefined {
    return this.#cache.get(key)?.value;
  }

  /** Reports whether the key exists. */
  has(key: string): boolean {
    return this.#cache.has(key);
  }

  /** Yields the keys. */
  *keys(): Generator<string, undefined, undefined> {
    yield* this.#cache.keys();
  }

  /** Yields the values. */
  *values(): Generator<Value, undefined, undefined> {
    for (const { value } of this.#cache.values()) yield value;
  }

  /** Yields `[key, value]` pairs. */
  *entries(): Generator<[string, Value], undefined, undefined> {
    for (const [key, { value }] of this.#cache) yield [key, value];
  }

  [Symbol.iterator](): Generator<[string, Value], undefined, undefined> {
    return this.entries();
  }

  /** Calls `run` for each entry. */
  forEach(run: (value: Value, key: string, map: ReadonlyMap<string, Value>) => void): void {
    for (const [key, value] of this) run(value, key, this);
  }

  /** Stops updating the mirror. */
  close(): void {
    this.#closing.abort();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  /** Returns an object with all keys and values. */
  toJSON(): Record<string, Value> {
    return Object.fromEntries(this);
  }

  async #sync(): Promise<void> {
    const { engine } = this.#scope.options;
    const isClosed = (): boolean => this.#signal.aborted || engine.closing.aborted;
    // Used to suppress repeats of the same error.
    let lastReportedError = "";
    for (let mustLoad = false; !isClosed(); mustLoad = true) {
      try {
        if (mustLoad) await this.#load();
        await this.#watch(() => {
          lastReportedError = "";
        });
      } catch (error) {
        if (isClosed()) return;
        if (isEtcdError(error, "Compacted")) continue;
        if (String(error) !== lastReportedError) this.emit("error", error);
        lastReportedError = String(error);
        await this.#scope.sleepWithJitter(MAX_BACKOFF_MS);
      } finally {
        this.#staleSinceMs = engine.clock.monotonicMs() - this.staleMs;
        this.#watcher = undefined;
      }
    }
  }

  /** Applies changes until the watch ends. */
  async #watch(onStart: () => void): Promise<void> {
    const request = { ...this.#scope.range(this.#prefix), startRevision: this.#revision + 1 };
    const options = { signal: this.#signal, usesSharedStream: true };
    this.#watcher = new Watcher(this.#scope.options.engine, request, options);
    void this.#watcher.created.then(onStart);
    for await (const response of this.#watcher) {
      if (response.canceled) throw watchCancelError(response, `watch ${quote(this.#prefix)}`);
      // Apply the events one revision at a time. The events of a revision are never split across
      // two responses.
      const { events } = response;
      for (let from = 0, to = 1; from < events.length; to++) {
        const revision = events[from]!.kv!.modRevision;
        if (events[to]?.kv?.modRevision === revision) continue;
        this.#apply(events.slice(from, to), revision);
        from = to;
      }
    }
  }

  /** Advances the contents to `storeRevision`, then notifies the listeners. @throws EtcdError */
  #apply(rawChanges: readonly RawChange[], storeRevision: number): void {
    const changes: Change<Value>[] = [];
    const invalid: [EtcdError, Uint8Array][] = [];
    for (const { type, kv } of rawChanges) {
      const { modRevision: revision } = kv!;
      try {
        const key = this.#scope.decodeKey(kv!.key, revision);
        const previous = this.#cache.get(key)?.value;
        if (type === EventType.DELETE) {
          this.#cache.delete(key);
          changes.push({ type: "delete", key, value: undefined, previous, revision });
        } else {
          const value = this.#scope.decodeValue(kv!.key, kv!.value, revision);
          this.#cache.set(key, { value, revision });
          changes.push({ type: "put", key, value, previous, revision });
        }
      } catch (error) {
        invalid.push([error as EtcdError, kv!.value]);
      }
    }
    this.#revision = storeRevision;
    for (const change of changes) this.emit("change", change);
    for (const [error, value] of invalid) this.#handleInvalid(error, value);
  }

  /** Handles an entry that cannot be decoded. @throws EtcdError */
  #handleInvalid(error: EtcdError, value: Uint8Array): void {
    const handle = this.#onInvalid;
    if (handle === "throw" && !this.#hasLoaded) throw error;
    if (typeof handle === "function") {
      const { key = "", revision = 0 } = error;
      handle({ key, value: new Uint8Array(value), revision }, error);
    }
    // Defer events from the initial load, because the application cannot add listeners until the
    // load has finished.
    if (this.#hasLoaded) this.emit("invalid", error);
    else this.#scope.options.engine.clock.after(0, () => this.emit("invalid", error));
  }

  /** Reads all keys and applies the differences from the current contents. */
  async #load(): Promise<void> {
    const puts: RawChange[] = [];
    const missing = new Set(this.#cache.keys());
    let revision = 0;
    for await (const page of listPages(this.#scope, this.#prefix, { signal: this.#signal })) {
      revision = page.revision;
      for (const kv of page.kvs) {
        const key = this.#tryDecodeKey(kv);
        if (key !== undefined) missing.delete(key);
        const cached = key === undefined ? undefined : this.#cache.get(key);
        if (cached?.revision !== kv.modRevision) puts.push({ type: EventType.PUT, kv });
      }
    }
    const deletes = [...missing].map((name) => ({
      type: EventType.DELETE,
      kv: { key: this.#scope.encodeKey(name), value: new Uint8Array(), modRevision: revision },
    }));
    this.#apply([...deletes, ...puts], revision);
  }

  /**
   * Decodes a key. Returns undefined if the key is not valid UTF-8; `#apply` reports that error.
   */
  #tryDecodeKey({ key }: KeyValue): string | undefined {
    try {
      return this.#scope.decodeKey(key);
    } catch {
      return undefined;
    }
  }
}
