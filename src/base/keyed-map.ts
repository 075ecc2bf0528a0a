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
export class KeyedMap<Key extends TableKey, Value> extends Map<Key, Value> {
  /** Undefined while there are none, so that looking up a long key needs no digest. */
  #longKeys: LongKeys | undefined;

  constructor(entries?: Iterable<readonly [Key, Value]>) {
    super();
    if (entries !== undefined) for (const [key, value] of entries) this.set(key, value);
  }

  override get(key: Key): Value | undefined {
    if (this.#longKeys === undefined && isLong(key)) return undefined;
    return super.get(substituteOf(key) as Key);
  }

  override has(key: Key): boolean {
    if (this.#longKeys === undefined && isLong(key)) return false;
    return super.has(substituteOf(key) as Key);
  }

  override set(key: Key, value: Value): this {
    const substitute = substituteOf(key);
    if (isLong(key)) (this.#longKeys ??= new Map()).set(substitute, key);
    return super.set(substitute as Key, value);
  }

  override delete(key: Key): boolean {
    const substitute = substituteOf(key);
    if (this.#longKeys?.delete(substitute) && this.#longKeys.size === 0) this.#longKeys = undefined;
    return super.delete(substitute as Key);
  }

  override clear(): void {
    this.#longKeys = undefined;
    super.clear();
  }

  override keys(): MapIterator<Key> {
    return mapped(super.keys(), (substitute) => keyOf(substitute, this.#longKeys) as Key);
  }

  override entries(): MapIterator<[Key, Value]> {
    return mapped(super.entries(), (entry) => {
      entry[0] = keyOf(entry[0], this.#longKeys) as Key;
      return entry;
    });
  }

  override [Symbol.iterator](): MapIterator<[Key, Value]> {
    return this.entries();
  }

  override forEach(visit: (value: Value, key: Key, map: Map<Key, Value>) => void): void {
    for (const [key, value] of this) visit(value, key, this);
  }
}

/** A Set whose operations take the same time whichever keys are chosen. */
export class KeyedSet<Key extends TableKey> extends Set<Key> {
  #longKeys: LongKeys | undefined;

  constructor(keys?: Iterable<Key>) {
    super();
    if (keys !== undefined) for (const key of keys) this.add(key);
  }

  override has(key: Key): boolean {
    return super.has(substituteOf(key) as Key);
  }

  override add(key: Key): this {
    const substitute = substituteOf(key);
    if (isLong(key)) (this.#longKeys ??= new Map()).set(substitute, key);
    return super.add(substitute as Key);
  }

  override delete(key: Key): boolean {
    const substitute = substituteOf(key);
    this.#longKeys?.delete(substitute);
    return super.delete(substitute as Key);
  }

  override clear(): void {
    this.#longKeys = undefined;
    super.clear();
  }

  override values(): SetIterator<Key> {
    return mapped(super.values(), (substitute) => keyOf(substitute, this.#longKeys) as Key);
  }

  override keys(): SetIterator<Key> {
    return this.values();
  }

  override entries(): SetIterator<[Key, Key]> {
    return mapped(this.values(), (key): [Key, Key] => [key, key]);
  }

  override [Symbol.iterator](): SetIterator<Key> {
    return this.values();
  }

  override forEach(visit: (key: Key, sameKey: Key, set: Set<Key>) => void): void {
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
