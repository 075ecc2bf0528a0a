// A Map and a Set for keys that a client or a peer chooses.
//
// Go seeds the hash of every map. V8 does not seed the hash of a number, a bigint, a string that
// looks like an array index, or a string of 16,384 characters or more. An attacker can therefore
// send keys that all collide, which makes every operation O(n) and stalls the only thread.
//
// These classes store each such key under a substitute whose hash the attacker cannot predict:
//
//   bigint                   the key times a secret odd number
//   long string              "#h" and its SHA-256 digest
//   number                   "#n" and its decimal form
//   digit or "#" first       "#s" and the string
//   any other string         the string itself
//
// The classes wrap a table instead of extending it, because native code that is given a subclass,
// such as `structuredClone` or `Set.prototype.union`, would read the substitutes as keys.
//
// Iteration is in insertion order, as in a Map, so the secret affects nothing but the timing. That
// is why deterministic code may use these classes. A lint rule requires them (tools/lint/typed.js).

export type TableKey = string | number | bigint;

/**
 * V8 hashes a longer string by its length. This leaves space for the prefix.
 * @fixed It follows from V8's `String::kMaxHashCalcLength`.
 */
const MAX_HASHED_LENGTH = 16_000;
const ESCAPE = "#".charCodeAt(0);
const ZERO = "0".charCodeAt(0);
const NINE = "9".charCodeAt(0);

/** Loaded on first use, because it slows down the startup of short-lived commands. */
const nodeCrypto = () => process.getBuiltinModule("node:crypto");

let secretFactor: bigint | undefined;

function factor(): bigint {
  secretFactor ??= nodeCrypto().randomBytes(8).readBigUInt64LE() | 1n;
  return secretFactor;
}

function isLong(key: TableKey): key is string {
  return typeof key === "string" && key.length > MAX_HASHED_LENGTH;
}

/** Different keys have different substitutes. */
function substituteOf(key: TableKey): string | bigint {
  if (typeof key === "bigint") return key * factor();
  if (typeof key === "number") return `#n${key}`;
  if (key.length > MAX_HASHED_LENGTH) {
    // UTF-8 would give all unpaired surrogates the same encoding.
    return `#h${nodeCrypto().createHash("sha256").update(key, "utf16le").digest("base64")}`;
  }
  const first = key.length === 0 ? 0 : key.charCodeAt(0);
  return first === ESCAPE || (first >= ZERO && first <= NINE) ? `#s${key}` : key;
}

/** The original of each long key in a table, by its substitute. */
type LongKeys = Map<TableKey, string>;

function keyOf(substitute: TableKey, longKeys: LongKeys | undefined): TableKey {
  if (typeof substitute === "bigint") return substitute / factor();
  const text = substitute as string;
  if (!text.startsWith("#")) return text;
  if (text[1] === "h") return longKeys!.get(text)!;
  return text[1] === "n" ? Number(text.slice(2)) : text.slice(2);
}

/** A Map whose operations take the same time whichever keys are chosen. */
export class KeyedMap<Key extends TableKey, Value> implements Map<Key, Value> {
  /** Not a `#` field, so that `assert.deepEqual` and `util.inspect` see the contents. */
  private readonly table = new Map<TableKey, Value>();
  /** Undefined while there are none, so that looking up a long key needs no digest. */
  #longKeys: LongKeys | undefined;

  constructor(entries?: Iterable<readonly [Key, Value]>) {
    if (entries !== undefined) for (const [key, value] of entries) this.set(key, value);
  }

  get size(): number {
    return this.table.size;
  }

  get [Symbol.toStringTag](): string {
    return "KeyedMap";
  }

  get(key: Key): Value | undefined {
    if (this.#longKeys === undefined && isLong(key)) return undefined;
    return this.table.get(substituteOf(key));
  }

  has(key: Key): boolean {
    if (this.#longKeys === undefined && isLong(key)) return false;
    return this.table.has(substituteOf(key));
  }

  set(key: Key, value: Value): this {
    const substitute = substituteOf(key);
    if (isLong(key)) (this.#longKeys ??= new Map()).set(substitute, key);
    this.table.set(substitute, value);
    return this;
  }

  delete(key: Key): boolean {
    const substitute = substituteOf(key);
    if (this.#longKeys?.delete(substitute) && this.#longKeys.size === 0) this.#longKeys = undefined;
    return this.table.delete(substitute);
  }

  clear(): void {
    this.#longKeys = undefined;
    this.table.clear();
  }

  keys(): MapIterator<Key> {
    return mapped(this.table.keys(), (substitute) => keyOf(substitute, this.#longKeys) as Key);
  }

  values(): MapIterator<Value> {
    return this.table.values();
  }

  entries(): MapIterator<[Key, Value]> {
    return mapped(this.table.entries(), (entry) => {
      entry[0] = keyOf(entry[0], this.#longKeys);
      return entry as [Key, Value];
    });
  }

  [Symbol.iterator](): MapIterator<[Key, Value]> {
    return this.entries();
  }

  forEach(visit: (value: Value, key: Key, map: Map<Key, Value>) => void): void {
    for (const [key, value] of this) visit(value, key, this);
  }
}

/** A Set whose operations take the same time whichever keys are chosen. */
export class KeyedSet<Key extends TableKey> implements Set<Key> {
  private readonly table = new Set<TableKey>();
  #longKeys: LongKeys | undefined;

  constructor(keys?: Iterable<Key>) {
    if (keys !== undefined) for (const key of keys) this.add(key);
  }

  get size(): number {
    return this.table.size;
  }

  get [Symbol.toStringTag](): string {
    return "KeyedSet";
  }

  has(key: Key): boolean {
    return this.table.has(substituteOf(key));
  }

  add(key: Key): this {
    const substitute = substituteOf(key);
    if (isLong(key)) (this.#longKeys ??= new Map()).set(substitute, key);
    this.table.add(substitute);
    return this;
  }

  delete(key: Key): boolean {
    const substitute = substituteOf(key);
    this.#longKeys?.delete(substitute);
    return this.table.delete(substitute);
  }

  clear(): void {
    this.#longKeys = undefined;
    this.table.clear();
  }

  values(): SetIterator<Key> {
    return mapped(this.table.values(), (substitute) => keyOf(substitute, this.#longKeys) as Key);
  }

  keys(): SetIterator<Key> {
    return this.values();
  }

  entries(): SetIterator<[Key, Key]> {
    return mapped(this.values(), (key): [Key, Key] => [key, key]);
  }

  [Symbol.iterator](): SetIterator<Key> {
    return this.values();
  }

  forEach(visit: (key: Key, sameKey: Key, set: Set<Key>) => void): void {
    for (const key of this) visit(key, key, this);
  }
}

/** Node.js 20 lacks `Iterator.prototype.map`. */
function* mapped<From, To>(
  items: Iterable<From>,
  convert: (item: From) => To,
): Generator<To, undefined> {
  for (const item of items) yield convert(item);
}
