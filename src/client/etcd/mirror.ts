// A map that mirrors the keys below a prefix: it reads them once and then follows a watch. If the
// watch resumes too late, because the history was compacted, the mirror reads everything again and
// reports the differences as changes.
//
//   read all ─► follow ─┬─ compacted, or an error ─► read all (again and again) ─► follow
//
// A mirror never fails for good. It keeps its content through every outage, and knows for how long
// it may have missed changes. Any program may write a value that the codec cannot read: the mirror
// keeps the last valid one.

import type { Codec } from "./codec.ts";
import { Emitter } from "./emitter.ts";
import { type EtcdError, isEtcdError } from "./etcd-error.ts";
import { type ListOptions, pagesOf } from "./listing.ts";
import {
  anySignal,
  type InvalidEntry,
  type ManyOptions,
  type OnInvalid,
  Scope,
  show,
} from "./scope.ts";
import { type Change, Watching } from "./watching.ts";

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

/** Leaves the values as they are, so that the mirror can decode each by itself. */
const undecoded: Codec<Uint8Array> = { encode: (value) => value, decode: (bytes) => bytes };

/** Pause before everything is read again after an error. */
const RETRY_MS = 1_000;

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
  readonly #undecoded: Scope<Uint8Array, never>;
  readonly #prefix: string;
  readonly #closing = new AbortController();
  readonly #signal: AbortSignal;
  readonly #onInvalid: OnInvalid | undefined;
  readonly #known = new Map<string, Known<Value>>();
  #revision = 0;
  #isOpen = false;
  #watching: Watching<Uint8Array> | undefined;
  /** Since when the mirror has followed no watch. */
  #lostMs: number;

  private constructor(scope: Scope<Value, never>, prefix: string, options: MirrorOptions) {
    super();
    this.#scope = scope;
    this.#undecoded = new Scope({ ...scope.options, codec: undecoded });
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
    if (this.#watching !== undefined) return this.#watching.lostMs;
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
        this.#watching = undefined;
      }
    }
  }

  async #watch(onStart: () => void): Promise<void> {
    const options = {
      from: this.#revision + 1,
      signal: this.#signal,
      onInvalid: (entry: InvalidEntry, error: EtcdError) => this.#reject(error, entry),
    };
    const range = this.#scope.range(this.#prefix);
    // Only reading everything again finds all values that a restored backup has set back.
    this.#watching = new Watching(this.#undecoded, range, show(this.#prefix), options, true);
    void this.#watching.started.then(onStart, () => {});
    for await (const change of this.#watching) {
      this.#revision = change.revision;
      this.#apply(change);
    }
  }

  #apply(change: Change<Uint8Array>): void {
    const { type, key, revision } = change;
    const previous = this.#known.get(key)?.value;
    if (type === "delete") {
      this.#known.delete(key);
      this.emit("change", { ...change, previous });
      return;
    }
    let value: Value;
    try {
      value = this.#scope.decode(this.#scope.key(key), change.value, revision);
    } catch (error) {
      this.#reject(error as EtcdError, change);
      return;
    }
    this.#known.set(key, { value, revision });
    this.emit("change", { type, key, value, previous, revision });
  }

  /** Handles an entry that cannot be read. @throws EtcdError */
  #reject(error: EtcdError, { value }: { value?: Uint8Array | undefined } = {}): void {
    const handle = this.#onInvalid;
    if (handle === "throw" && !this.#isOpen) throw error;
    if (typeof handle === "function") {
      const { key = "", revision = 0 } = error;
      handle({ key, value: new Uint8Array(value ?? []), revision }, error);
    }
    // The program adds its listeners when the mirror is open.
    if (this.#isOpen) this.emit("invalid", error);
    else this.#scope.options.caller.clock.after(0, () => this.emit("invalid", error));
  }

  /** Reads all keys and reports how they differ from the map's present content. */
  async #load(): Promise<void> {
    const options: ListOptions = {
      signal: this.#signal,
      onInvalid: (entry, error) => this.#reject(error, entry),
    };
    const now = new Map<string, Known<Uint8Array>>();
    let nowRevision = 0;
    for await (const page of pagesOf(this.#undecoded, this.#prefix, options)) {
      nowRevision = page.revision;
      for (const { key, value, revision } of this.#undecoded.entries(page.kvs, options)) {
        now.set(key, { value, revision });
      }
    }
    this.#revision = nowRevision;
    for (const key of [...this.#known.keys()]) {
      if (now.has(key)) continue;
      this.#apply({
        type: "delete",
        key,
        value: undefined,
        previous: undefined,
        revision: this.#revision,
      });
    }
    for (const [key, { value, revision }] of now) {
      if (this.#known.get(key)?.revision === revision) continue;
      this.#apply({ type: "put", key, value, previous: undefined, revision });
    }
  }
}
