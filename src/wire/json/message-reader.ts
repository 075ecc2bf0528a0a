// Streaming JSON to protobuf transcoder for the gRPC gateway. It follows Go's protojson: field
// names as in the .proto file or in lowerCamelCase, 64-bit integers as strings or numbers, enums by
// name or number, any base64 variant, and unknown fields ignored. Fields are encoded in input
// order.
//
//   bytes ─► JsonScanner ─ key, scalar, open, close ─► JsonMessageReader ─► NestedOutput
//
// Clients see the error messages, so they match Go's, including line and column. The space after
// "proto:" is a no-break space in some Go builds and a regular space in others. Go parses the whole
// value before it checks any field, so a later syntax error takes precedence over a field error.

import {
  type FieldDescriptor,
  isLengthDelimited,
  type MessageDescriptor,
} from "../protobuf/descriptor.ts";
import {
  copyBytes,
  sizeUint32,
  utf8Length,
  writeBig,
  writeString,
  writeUint32,
} from "../protobuf/writer.ts";
import { decodeBase64 } from "./base64.ts";
import {
  faultOf,
  JsonError,
  type JsonEvents,
  JsonScanner,
  rawText,
  type StringFault,
  stringOf,
  type Token,
} from "./scanner.ts";

/** Limits the nesting of messages; protojson's own limit would overflow our stack. */
const DEPTH_MAX = 1000;
const TAG_BYTES_MAX = 5;

/** Parser state for one open message. */
interface Level {
  readonly descriptor: MessageDescriptor;
  readonly seen: Set<FieldDescriptor>;
  readonly oneofs: Set<string>;
  /** The field whose value comes next; undefined if it is unknown. */
  field: FieldDescriptor | undefined;
  /** True inside the brackets of a repeated field. */
  isInList: boolean;
  /** Set for a list of numbers, which is written as one packed value. */
  packed: Nesting | undefined;
  /** Offset of the list in the output. */
  listAt: number;
  readonly nesting: Nesting | undefined;
}

interface Place {
  readonly line: number;
  readonly column: number;
}

export class JsonMessageReader implements JsonEvents {
  readonly #root: MessageDescriptor;
  readonly #scanner = new JsonScanner(this);
  readonly #output = new NestedOutput();
  readonly #levels: Level[] = [];
  /** Open brackets inside a value that is being skipped. */
  #skipping = 0;
  /** The first field error, deferred until `take`. Syntax errors are thrown immediately. */
  #error: JsonError | undefined;
  /** The last field name as written in the text, and its position. */
  #name = "";
  #nameAt: Place = { line: 1, column: 1 };

  constructor(descriptor: MessageDescriptor) {
    this.#root = descriptor;
  }

  /** True when a value is complete and `take` returns it. */
  get isDone(): boolean {
    return this.#scanner.isDone;
  }

  /** True between two values. */
  get isIdle(): boolean {
    return this.#scanner.isIdle;
  }

  /** Memory held for the incomplete value. */
  get heldBytes(): number {
    return this.#scanner.heldBytes + this.#output.bytes.length;
  }

  /**
   * Consumes input. Returns the offset after the value if it is complete, otherwise `end`.
   *
   * @throws JsonError on a syntax error
   */
  push(bytes: Uint8Array, start: number, end: number): number {
    return this.#scanner.push(bytes, start, end);
  }

  /**
   * Signals the end of input. Returns false if no value was started.
   *
   * @throws JsonError if the value is incomplete
   */
  finish(): boolean {
    return this.#scanner.finish();
  }

  /**
   * Returns the encoded message, which is valid until the next value is read.
   *
   * @throws JsonError if the value does not match the message type
   */
  take(): Uint8Array {
    const error = this.#error;
    this.#scanner.reset();
    this.#error = undefined;
    this.#levels.length = 0;
    this.#skipping = 0;
    if (error === undefined) return this.#output.finish();
    this.#output.clear();
    throw error;
  }

  // ── scanner events ──

  onKey(token: Token): void {
    if (this.#error !== undefined) return;
    if (this.#skipping > 0) {
      this.#skip(token);
      return;
    }
    const name = this.#string(token);
    if (name === undefined) return;
    const level = this.#levels.at(-1)!;
    const field = fieldsOf(level.descriptor).get(name);
    level.field = field;
    if (field === undefined) return;
    this.#name = token.hasEscape ? rawText(token) : `"${name}"`;
    this.#nameAt = { line: token.line, column: token.column };
    if (level.seen.has(field)) this.#fail(this.#nameAt, `duplicate field ${this.#name}`);
    level.seen.add(field);
  }

  onScalar(token: Token): void {
    if (this.#error !== undefined) return;
    const level = this.#levels.at(-1);
    const field = level?.field;
    if (this.#skipping > 0 || (level !== undefined && field === undefined)) {
      this.#skip(token);
      return;
    }
    const isString = token.bytes[token.start] === QUOTE;
    const text = isString ? this.#string(token) : undefined;
    if (this.#error !== undefined) return;
    if (level === undefined || field === undefined) this.#failToken(token, rawText(token));
    else if (level.isInList) this.#onElement(token, field, text);
    else if (token.bytes[token.start] === NULL && !isString) return;
    else if (this.#entersOneof(level, field)) {
      if (field.repeated) this.#failToken(token, rawText(token));
      else this.#onElement(token, field, text);
    }
  }

  onOpen(isObject: boolean, line: number, column: number): void {
    if (this.#error !== undefined) return;
    const at = { line, column };
    const bracket = isObject ? "{" : "[";
    const level = this.#levels.at(-1);
    if (level === undefined) {
      if (isObject) this.#enter(this.#root, undefined);
      else this.#failToken(at, bracket);
      return;
    }
    const { field } = level;
    if (this.#skipping > 0 || field === undefined) {
      this.#skipping++;
      return;
    }
    if (!level.isInList) {
      if (!this.#entersOneof(level, field)) return;
      if (field.repeated) {
        if (isObject) this.#failToken(at, bracket);
        else this.#openList(level, field);
        return;
      }
    }
    if (field.type !== "message") this.#failValue(at, field, bracket);
    else if (!isObject) this.#failToken(at, bracket);
    else if (this.#levels.length > DEPTH_MAX) {
      this.#error = new JsonError(`${PROTO}exceeded max recursion depth`);
    } else {
      this.#writeTag(field, 2);
      this.#enter(field.message!(), this.#output.begin());
    }
  }

  onClose(): void {
    if (this.#error !== undefined) return;
    if (this.#skipping > 0) {
      this.#skipping--;
      return;
    }
    const level = this.#levels.at(-1)!;
    if (level.isInList) {
      this.#closeList(level);
      return;
    }
    this.#levels.pop();
    if (level.nesting !== undefined) this.#output.end(level.nesting);
  }

  // ── messages and lists ──

  #enter(descriptor: MessageDescriptor, nesting: Nesting | undefined): void {
    this.#levels.push({
      descriptor,
      seen: new Set(),
      oneofs: new Set(),
      field: undefined,
      isInList: false,
      packed: undefined,
      listAt: 0,
      nesting,
    });
  }

  #openList(level: Level, field: FieldDescriptor): void {
    level.isInList = true;
    level.listAt = this.#output.length;
    if (isLengthDelimited(field) || level.descriptor.syntax !== "proto3") return;
    this.#writeTag(field, 2);
    level.packed = this.#output.begin();
  }

  #closeList(level: Level): void {
    level.isInList = false;
    const { packed } = level;
    level.packed = undefined;
    if (packed === undefined) return;
    if (this.#output.isEmpty(packed)) this.#output.undo(packed, level.listAt);
    else this.#output.end(packed);
  }

  /** Rejects a second value for the same oneof. */
  #entersOneof({ descriptor, oneofs }: Level, { oneof }: FieldDescriptor): boolean {
    if (oneof === undefined) return true;
    if (oneofs.has(oneof)) {
      const what = `error parsing ${this.#name}, oneof ${descriptor.name}.${oneof} is already set`;
      this.#fail(this.#nameAt, what);
      return false;
    }
    oneofs.add(oneof);
    return true;
  }

  // ── scalars ──

  /** Reads a scalar: the value of a field, or an element of its list. */
  #onElement(token: Token, field: FieldDescriptor, text: string | undefined): void {
    const level = this.#levels.at(-1)!;
    if (field.type === "message") {
      this.#failToken(token, rawText(token));
      return;
    }
    const output = this.#output;
    const before = output.length;
    if (level.packed === undefined) this.#writeTag(field, isLengthDelimited(field) ? 2 : 0);
    const written = writeScalar(output, field, text, token);
    if (written === "invalid") {
      this.#failValue(token, field, rawText(token));
      return;
    }
    const hasPresence = level.descriptor.syntax === "proto2" || field.oneof !== undefined;
    const isNeeded = level.isInList || hasPresence || written !== "zero";
    if (written === "unknown" || !isNeeded) output.length = before;
  }

  /** Returns the decoded string; if it is malformed, records the error and returns undefined. */
  #string(token: Token): string | undefined {
    const found = stringOf(token);
    if (typeof found === "string") return found;
    this.#failString(token, found);
    return undefined;
  }

  /** Validates a token whose value is ignored. */
  #skip(token: Token): void {
    if (!token.hasHighByte && !token.hasUnicodeEscape) return;
    const fault = faultOf(token);
    if (fault !== undefined) this.#failString(token, fault);
  }

  #writeTag(field: FieldDescriptor, wireType: number): void {
    const output = this.#output;
    output.ensure(TAG_BYTES_MAX);
    output.length = writeUint32(output.bytes, output.length, (field.number << 3) | wireType);
  }

  // ── errors ──

  #failString(at: Place, { text, hasPlace }: StringFault): void {
    if (hasPlace) this.#fail(at, text, "syntax error ");
    else this.#error ??= new JsonError(`${PROTO}${text}`);
  }

  #failToken(at: Place, shown: string): void {
    this.#fail(at, `unexpected token ${shown}`, "syntax error ");
  }

  #failValue(at: Place, field: FieldDescriptor, shown: string): void {
    this.#fail(at, `invalid value for ${field.type} field ${field.jsonName}: ${shown}`);
  }

  #fail({ line, column }: Place, what: string, kind = ""): void {
    this.#error ??= new JsonError(`${PROTO}${kind}(line ${line}:${column}): ${what}`);
  }
}

const QUOTE = 34;
/** The first letter of `null`. */
const NULL = 0x6e;
const PROTO = "proto:\u00a0";

const nameTables = new WeakMap<MessageDescriptor, ReadonlyMap<string, FieldDescriptor>>();

/** Returns the fields indexed by both their proto name and their JSON name. */
function fieldsOf(descriptor: MessageDescriptor): ReadonlyMap<string, FieldDescriptor> {
  const known = nameTables.get(descriptor);
  if (known !== undefined) return known;
  const table = new Map<string, FieldDescriptor>();
  for (const field of descriptor.fields) table.set(field.name, field);
  for (const field of descriptor.fields) table.set(field.jsonName, field);
  nameTables.set(descriptor, table);
  return table;
}

// ── scalar encoding, following protojson ──

const LENGTH_BYTES_MAX = 5;
const NUMBER_BYTES_MAX = 10;

const INT32_MIN = -(2n ** 31n);
const INT32_MAX = 2n ** 31n - 1n;

/** "unknown": an enum name that does not exist; nothing is written. */
type Written = "set" | "zero" | "unknown" | "invalid";

/** Writes the value without its tag; `text` is set for a JSON string. */
function writeScalar(
  output: NestedOutput,
  field: FieldDescriptor,
  text: string | undefined,
  token: Token,
): Written {
  switch (field.type) {
    case "bool": {
      const raw = text === undefined ? rawText(token) : "";
      if (raw !== "true" && raw !== "false") return "invalid";
      return writeInteger(output, raw === "true" ? 1n : 0n);
    }
    case "string":
      return text === undefined ? "invalid" : writeText(output, text);
    case "bytes": {
      const bytes = text === undefined ? undefined : decodeBase64(text);
      return bytes === undefined ? "invalid" : writeBytes(output, bytes);
    }
    case "enum": {
      if (text === undefined) break;
      const number = field.enum?.numberOf.get(text);
      return number === undefined ? "unknown" : writeInteger(output, BigInt(number));
    }
  }
  const [min, max] = RANGES[field.type as keyof typeof RANGES];
  return writeInteger(output, parseInteger(text ?? rawText(token), min, max));
}

const RANGES = {
  enum: [INT32_MIN, INT32_MAX],
  int32: [INT32_MIN, INT32_MAX],
  uint32: [0n, 2n ** 32n - 1n],
  int64: [-(2n ** 63n), 2n ** 63n - 1n],
  uint64: [0n, 2n ** 64n - 1n],
} as const;

function writeInteger(output: NestedOutput, value: bigint | undefined): Written {
  if (value === undefined) return "invalid";
  output.ensure(NUMBER_BYTES_MAX);
  output.length = writeBig(output.bytes, output.length, value);
  return value === 0n ? "zero" : "set";
}

function writeText(output: NestedOutput, text: string): Written {
  output.ensure(LENGTH_BYTES_MAX + utf8Length(text));
  output.length = writeString(output.bytes, output.length, text);
  return text === "" ? "zero" : "set";
}

function writeBytes(output: NestedOutput, bytes: Uint8Array): Written {
  output.ensure(LENGTH_BYTES_MAX + bytes.length);
  const at = writeUint32(output.bytes, output.length, bytes.length);
  output.length = copyBytes(output.bytes, at, bytes);
  return bytes.length === 0 ? "zero" : "set";
}

/** The most digits that protojson expands a mantissa and exponent to. 2^64 has 20 digits. */
const INTEGER_DIGITS_MAX = 20;

/** A JSON number up to a delimiter. Trailing text can occur only in a quoted number. */
const NUMBER = /^(-?)(0|[1-9][0-9]*)(?:\.([0-9]+))?(?:[eE]([+-]?[0-9]+))?(?![-+._a-zA-Z0-9])/;

/**
 * Parses a JSON number with an integral value in [min, max], including forms such as 1.0 and 1e3.
 * Like protojson, it reads only the first token of a quoted number and rejects trailing whitespace.
 */
function parseInteger(text: string, min: bigint, max: bigint): bigint | undefined {
  const match = NUMBER.exec(text);
  if (match === null || text.trimEnd() !== text) return undefined;
  const [, sign, integer = "", decimals = "", exponentText = "0"] = match;
  const whole = integer === "0" ? "" : integer;
  const fraction = withoutLastZeros(decimals);
  if (whole === "" && fraction === "") return 0n;
  const exponent = Number(exponentText);
  // Check the length before converting, because the input may have millions of digits.
  const count = whole.length + exponent;
  if (count > INTEGER_DIGITS_MAX || count < 0 || fraction.length > Math.max(exponent, 0)) {
    return undefined;
  }
  if (exponent < 0 && withoutLastZeros(whole).length > count) return undefined;
  const digits = exponent < 0 ? whole.slice(0, count) : whole + fraction.padEnd(exponent, "0");
  const value = sign === "-" ? -BigInt(digits) : BigInt(digits);
  return value < min || value > max ? undefined : value;
}

function withoutLastZeros(digits: string): string {
  let end = digits.length;
  while (end > 0 && digits.charCodeAt(end - 1) === 0x30) end--;
  return digits.slice(0, end);
}

// Streaming protobuf output. A message's length prefix is known only when the message ends, so we
// reserve one byte and shift the message if the prefix turns out longer. Shifting a large message
// once per nesting level would cost O(depth × size), so the prefixes of large messages are instead
// inserted in one final pass.

/** Messages up to this size are shifted immediately, which takes about a microsecond. */
const MOVED_BYTES_MAX: number = 16 * 1024;
const FIRST_BYTES = 256;
const FREE_BYTES = 1;
/** Buffers larger than this are not reused for the next message. */
const KEPT_BYTES_MAX: number = 64 * 1024;

class NestedOutput {
  bytes: Uint8Array = Buffer.allocUnsafeSlow(FIRST_BYTES);
  length = 0;
  /** Ascending offsets of the unwritten length prefixes, for open and for large messages. */
  readonly #places: number[] = [];
  /** The lengths of large messages, parallel to `#prefixOffsets`. */
  readonly #lengths: number[] = [];
  /** Bytes that those prefixes need in addition to their reserved byte. */
  #extraBytes = 0;

  /** Grows the buffer so that `bytes` more fit. */
  ensure(bytes: number): void {
    const needed = this.length + bytes;
    if (needed <= this.bytes.length) return;
    const larger = Buffer.allocUnsafeSlow(Math.max(needed, 2 * this.bytes.length));
    larger.set(this.bytes.subarray(0, this.length));
    this.bytes = larger;
  }

  /** Begins a message; pass the result to `end`. */
  begin(): Nesting {
    this.ensure(FREE_BYTES);
    const nesting = { place: this.#places.length, extraBytes: this.#extraBytes };
    this.#places.push(this.length);
    this.length += FREE_BYTES;
    return nesting;
  }

  end({ place, extraBytes }: Nesting): void {
    const at = this.#places[place]!;
    const heldBytes = this.length - at - FREE_BYTES;
    const length = heldBytes + this.#extraBytes - extraBytes;
    const moreBytes = sizeUint32(length) - FREE_BYTES;
    if (heldBytes > MOVED_BYTES_MAX) {
      this.#lengths[place] = length;
      this.#extraBytes += moreBytes;
      return;
    }
    // A small message cannot contain a large message, so its prefix is last in the list.
    this.#places.pop();
    if (moreBytes > 0) {
      this.ensure(moreBytes);
      const start = at + FREE_BYTES;
      this.bytes.copyWithin(start + moreBytes, start, this.length);
      this.length += moreBytes;
    }
    writeUint32(this.bytes, at, length);
  }

  /** Reports whether the message is still empty. */
  isEmpty({ place }: Nesting): boolean {
    return this.length === this.#places[place]! + FREE_BYTES;
  }

  /** Discards an empty message and truncates the output to `length`. */
  undo({ place }: Nesting, length: number): void {
    this.#places.length = place;
    this.length = length;
  }

  /** Returns the whole output, valid until the next use. */
  finish(): Uint8Array {
    const size = this.length + this.#extraBytes;
    const whole = this.#places.length === 0 ? this.bytes : this.#withLengths(size);
    this.clear();
    return whole.subarray(0, size);
  }

  clear(): void {
    this.length = 0;
    this.#places.length = 0;
    this.#extraBytes = 0;
    if (this.bytes.length > KEPT_BYTES_MAX) this.bytes = Buffer.allocUnsafeSlow(FIRST_BYTES);
  }

  #withLengths(size: number): Uint8Array {
    const whole = Buffer.allocUnsafeSlow(size);
    let from = 0;
    let at = 0;
    this.#places.forEach((place, index) => {
      whole.set(this.bytes.subarray(from, place), at);
      at = writeUint32(whole, at + place - from, this.#lengths[index]!);
      from = place + FREE_BYTES;
    });
    whole.set(this.bytes.subarray(from, this.length), at);
    return whole;
  }
}

interface Nesting {
  readonly place: number;
  readonly extraBytes: number;
}
