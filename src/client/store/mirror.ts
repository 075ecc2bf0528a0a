// A map that mirrors the keys below a prefix: it reads them once and then follows a watch. If the
// watch resumes too late, because the history was compacted, the mirror reads everything again and
// reports the differences as changes.
//
//   read all ─► follow ─┬─ compacted, or an error ─► read all (again and again) ─► follow
//
// A mirror never fails for good. It keeps its content through every outage, and knows for how long
// it may have missed changes. Any program may write a value that the codec cannot read: the mirror
// keeps the last valid one.
//
// The content always corresponds to one revision of the store: all changes of a transaction, or of
// a reload, are applied before the first listener is called.

import { EventType, type KeyValue } from "../../wire/generated/messages/kv.ts";
import { Watcher } from "../rpc/watcher.ts";
import { Emitter } from "./emitter.ts";
import { type EtcdError, isEtcdError } from "./etcd-error.ts";
import { explainCancel } from "./explain.ts";
import { pagesOf } from "./listing.ts";
import { anySignal, type ManyOptions, type OnInvalid, type Scope, show } from "./scope.ts";
import type { Change } from "./watching.ts";

export interface MirrorOptions extends ManyOptions {
  /** Closes the mirror. */
  readonly signal?: AbortSignal | undefined;
  /**
   * What to do with an entry that cannot be read. With "throw", `mirror` fails if there is one at
   * the beginning. Default: keep the last valid value, and emit `invalid`.
   */
  readonly onInvalid?: OnInvalid | undefined;
}

/** The events of a mirror: see `Mirror.on`. */
export interface MirrorEvents<Value> {
  /** A key was put or deleted. */
  readonly change: Change<Value>;
  /** The codec cannot read the new value of a key, so the mirror keeps the value before. */
  readonly invalid: EtcdError;
  /**
   * The mirror cannot follow the changes at present, for instance because the user lost read
   * permission. It tries again until it is closed.
   */
  readonly error: unknown;
}

/** Pause before everything is read again after an error. */
const RETRY_MS = 1_000;

/** A put or delete as the server reports it. */
interface RawChange {
  readonly type: EventType;
  readonly kv: Pick<KeyValue, "key" | "value" | "modRevision"> | undefined;
}

interface Known<Value> {
  readonly value: Value;
  readonly revision: number;
}

/** A `ReadonlyMap` of all keys below a prefix, which follows their changes. */
export class Mirror<Value = string>
  extends Emitter<MirrorEvents<Value>>
  implements ReadonlyMap<string, Value>
{
  readonly #scope: Scope<Value, never>;
  readonly #prefix: string;
  readonly #closing = new AbortController();
  readonly #signal: AbortSignal;
  readonly #onInvalid: OnInvalid | undefined;
  readonly #known = new Map<string, Known<Value>>();
  #revision = 0;
  #isOpen = false;
  #watcher: Watcher | undefined;
  /** Since when the mirror has followed no watch. */
  #lostMs: number;

  private constructor(scope: Scope<Value, never>, prefix: string, options: MirrorOptions) {
    super();
    this.#scope = scope;
    this.#prefix = prefix;
    this.#onInvalid = options.onInvalid ?? scope.options.defaults.onInvalid;
    this.#lostMs = scope.options.caller.clock.monotonicMs();
    const given = anySignal(options.signal, scope.options.defaults.signal);
    this.#signal = anySignal(this.#closing.signal, given)!;
  }

  static async open<Value>(
    scope: Scope<Value, never>,
    prefix: string,
    options: MirrorOptions = {},
  ): Promise<Mirror<Value>> {
    const mirror = new Mirror(scope, prefix, options);
    await mirror.#load();
    mirror.#isOpen = true;
    void mirror.#follow();
    return mirror;
  }

  /** The revision of the last change that the mirror has seen. */
  get revision(): number {
    return this.#revision;
  }

  /**
   * For how long the mirror may have missed changes, in milliseconds; 0 while it follows them. A
   * member that is cut off is noticed after some seconds.
   */
  get staleMs(): number {
    if (this.#watcher !== undefined) return this.#watcher.lostMs;
    return this.#scope.options.caller.clock.monotonicMs() - this.#lostMs;
  }

  /** The number of keys. */
  get size(): number {
    return this.#known.size;
  }

  /** Returns the value of a key. */
  get(key: string): Value | undefined {
    return this.#known.get(key)?.value;
  }

  /** Reports whether there is such a key. */
  has(key: string): boolean {
    return this.#known.has(key);
  }

  /** Yields the keys. */
  *keys(): Generator<string, undefined, undefined> {
    yield* this.#known.keys();
  }

  /** Yields the values. */
  *values(): Generator<Value, undefined, undefined> {
    for (const { value } of this.#known.values()) yield value;
  }

  /** Yields keys with their values. */
  *entries(): Generator<[string, Value], undefined, undefined> {
    for (const [key, { value }] of this.#known) yield [key, value];
  }

  [Symbol.iterator](): Generator<[string, Value], undefined, undefined> {
    return this.entries();
  }

  /** Calls the function for each key. */
  forEach(run: (value: Value, key: string, map: ReadonlyMap<string, Value>) => void): void {
    for (const [key, value] of this) run(value, key, this);
  }

  /** Stops following the changes. */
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

  async #follow(): Promise<void> {
    const { caller } = this.#scope.options;
    const isOver = (): boolean => this.#signal.aborted || caller.closed.aborted;
    /** The last error reported; the same one is not reported again. */
    let reported = "";
    for (let mustLoad = false; !isOver(); mustLoad = true) {
      try {
        if (mustLoad) await this.#load();
        await this.#watch(() => {
          reported = "";
        });
      } catch (error) {
        if (isOver()) return;
        if (isEtcdError(error, "Compacted")) continue;
        if (String(error) !== reported) this.emit("error", error);
        reported = String(error);
        await this.#scope.pause(RETRY_MS);
      } finally {
        this.#lostMs = caller.clock.monotonicMs() - this.staleMs;
        this.#watcher = undefined;
      }
    }
  }

  /** Unlike `Watching`, this never skips a compaction: a restored backup may have reset values. */
  async #watch(onStart: () => void): Promise<void> {
    const create = { ...this.#scope.range(this.#prefix), startRevision: this.#revision + 1 };
    const options = { signal: this.#signal, isShared: true };
    this.#watcher = new Watcher(this.#scope.options.caller, create, options);
    void this.#watcher.created.then(onStart);
    for await (const response of this.#watcher) {
      if (response.canceled) throw explainCancel(response, `watch ${show(this.#prefix)}`);
      // A response contains whole revisions.
      const { events } = response;
      for (let from = 0, to = 1; from < events.length; to++) {
        const revision = events[from]!.kv!.modRevision;
        if (events[to]?.kv?.modRevision === revision) continue;
        this.#apply(events.slice(from, to), revision);
        from = to;
      }
    }
  }

  /** Moves the content to a revision, and then notifies the listeners. @throws EtcdError */
  #apply(rawChanges: readonly RawChange[], storeRevision: number): void {
    const changes: Change<Value>[] = [];
    const invalid: [EtcdError, Uint8Array][] = [];
    for (const { type, kv } of rawChanges) {
      const { modRevision: revision } = kv!;
      try {
        const key = this.#scope.name(kv!.key, revision);
        const previous = this.#known.get(key)?.value;
        if (type === EventType.DELETE) {
          this.#known.delete(key);
          changes.push({ type: "delete", key, value: undefined, previous, revision });
        } else {
          const value = this.#scope.decode(kv!.key, kv!.value, revision);
          this.#known.set(key, { value, revision });
          changes.push({ type: "put", key, value, previous, revision });
        }
      } catch (error) {
        invalid.push([error as EtcdError, kv!.value]);
      }
    }
    this.#revision = storeRevision;
    for (const change of changes) this.emit("change", change);
    for (const [error, value] of invalid) this.#reject(error, value);
  }

  /** Handles an entry that cannot be read. @throws EtcdError */
  #reject(error: EtcdError, value: Uint8Array): void {
    const handle = this.#onInvalid;
    if (handle === "throw" && !this.#isOpen) throw error;
    if (typeof handle === "function") {
      const { key = "", revision = 0 } = error;
      handle({ key, value: new Uint8Array(value), revision }, error);
    }
    // The program adds its listeners when the mirror is open.
    if (this.#isOpen) this.emit("invalid", error);
    else this.#scope.options.caller.clock.after(0, () => this.emit("invalid", error));
  }

  /** Reads all keys and reports how they differ from the map's present content. */
  async #load(): Promise<void> {
    const puts: RawChange[] = [];
    const missing = new Set(this.#known.keys());
    let revision = 0;
    for await (const page of pagesOf(this.#scope, this.#prefix, { signal: this.#signal })) {
      revision = page.revision;
      for (const kv of page.kvs) {
        const key = this.#nameOf(kv);
        if (key !== undefined) missing.delete(key);
        const known = key === undefined ? undefined : this.#known.get(key);
        if (known?.revision !== kv.modRevision) puts.push({ type: EventType.PUT, kv });
      }
    }
    const deletes = [...missing].map((name) => ({
      type: EventType.DELETE,
      kv: { key: this.#scope.key(name), value: new Uint8Array(), modRevision: revision },
    }));
    this.#apply([...deletes, ...puts], revision);
  }

  /** Returns undefined for a key that is not UTF-8, which `#apply` reports. */
  #nameOf({ key }: KeyValue): string | undefined {
    try {
      return this.#scope.name(key);
    } catch {
      return undefined;
    }
  }
}
