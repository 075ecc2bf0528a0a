// Streaming JSON to protobuf transcoder for the gRPC gateway. It follows Go's protojson: field
// names as in the .proto file or in lowerCamelCase, 64-bit integers as strings or numbers, enums by
// name or number, any base64 variant, and unknown fields ignored. Fields are encoded in input
// order. The scanner turns JSON bytes into events, from which the reader writes protobuf:
//
//   bytes ─► JsonScanner ─ key, scalar, open, close ─► JsonMessageReader ─► NestedOutput
//
// Error messages reach clients, so we copy Go's wording, including the line and column. Go parses
// the whole value before it checks any field, so a later syntax error takes precedence over a field
// error.

import {
  type FieldDescriptor,
  isLengthDelimited,
  type MessageDescriptor,
} from "../protobuf/descriptor.ts";
import { NestedOutput, type Nesting } from "../protobuf/nested-output.ts";
import { copyBytes, utf8Length, writeBig, writeString, writeUint32 } from "../protobuf/writer.ts";
import { decodeBase64 } from "./base64.ts";
import {
  decodeString,
  JsonError,
  type JsonEvents,
  JsonScanner,
  rawText,
  type StringError,
  type Token,
  validateString,
} from "./scanner.ts";

/**
 * Limits the nesting of messages; protojson's own limit would overflow our stack.
 * @atLeast 16 An ordinary nested transaction must fit.
 */
const MAX_DEPTH = 1000;
const MAX_TAG_BYTES = 5;

/**
 * The version of etcd whose JSON a client expects. As input, "3.5" accepts all that "3.7" does, and
 * also `null` as an empty request, and padded base64 with any number of line breaks.
 */
export type JsonDialect = "3.5" | "3.7";

/** Parser state for one open message. */
interface Frame {
  readonly descriptor: MessageDescriptor;
  /** Arrays, because a body can have a million messages and a Set is slow to create. */
  readonly seen: FieldDescriptor[];
  readonly oneofs: string[];
  /** The field whose value comes next; undefined if it is unknown. */
  field: FieldDescriptor | undefined;
  /** True inside the brackets of a repeated field. */
  isInList: boolean;
  /** Set while a list of numbers is open. The list is written as one packed protobuf field. */
  packed: Nesting | undefined;
  /** Offset of the list in the output. */
  listOffset: number;
  /** Identifies this message in the output. Undefined for the top-level message. */
  readonly nesting: Nesting | undefined;
}

interface Position {
  readonly line: number;
  readonly column: number;
}

export class JsonMessageReader implements JsonEvents {
  readonly #root: MessageDescriptor;
  readonly #dialect: JsonDialect;
  readonly #scanner = new JsonScanner(this);
  readonly #output = new NestedOutput();
  readonly #frames: Frame[] = [];
  /** The number of open brackets inside the value of an unknown field, which is being skipped. */
  #skipDepth = 0;
  /** The first field error, deferred until `takeMessage`. Syntax errors are thrown immediately. */
  #error: JsonError | undefined;
  /** The last field name as written in the input, and its position. */
  #name = "";
  #namePosition: Position = { line: 1, column: 1 };

  constructor(descriptor: MessageDescriptor, dialect: JsonDialect = "3.7") {
    this.#root = descriptor;
    this.#dialect = dialect;
  }

  /** True when a top-level JSON value is complete, so that `takeMessage` can be called. */
  get isDone(): boolean {
    return this.#scanner.isDone;
  }

  /** True between two top-level JSON values. */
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
  takeMessage(): Uint8Array {
    const error = this.#error;
    this.#scanner.reset();
    this.#error = undefined;
    this.#frames.length = 0;
    this.#skipDepth = 0;
    if (error === undefined) return this.#output.finish();
    this.#output.clear();
    throw error;
  }

  // ── scanner events ──

  onKey(token: Token): void {
    if (this.#error !== undefined) return;
    if (this.#skipDepth > 0) {
      this.#validateSkipped(token);
      return;
    }
    const name = this.#decodeString(token);
    if (name === undefined) return;
    const frame = this.#frames.at(-1)!;
    const field = fieldsOf(frame.descriptor).get(name);
    frame.field = field;
    if (field === undefined) return;
    this.#name = token.hasEscape ? rawText(token) : `"${name}"`;
    this.#namePosition = { line: token.line, column: token.column };
    if (frame.seen.includes(field)) this.#fail(this.#namePosition, `duplicate field ${this.#name}`);
    frame.seen.push(field);
  }

  onScalar(token: Token): void {
    if (this.#error !== undefined) return;
    const frame = this.#frames.at(-1);
    const field = frame?.field;
    if (this.#skipDepth > 0 || (frame !== undefined && field === undefined)) {
      this.#validateSkipped(token);
      return;
    }
    const isString = token.bytes[token.start] === QUOTE;
    const text = isString ? this.#decodeString(token) : undefined;
    if (this.#error !== undefined) return;
    const isNull = token.bytes[token.start] === NULL_FIRST_BYTE;
    if (frame === undefined || field === undefined) {
      if (!isNull || this.#dialect === "3.7") this.#failToken(token, rawText(token));
    } else if (frame.isInList) this.#onElement(token, field, text);
    else if (isNull) return;
    else if (this.#claimOneof(frame, field)) {
      if (field.repeated) this.#failToken(token, rawText(token));
      else this.#onElement(token, field, text);
    }
  }

  onOpen(isObject: boolean, line: number, column: number): void {
    if (this.#error !== undefined) return;
    const at = { line, column };
    const bracket = isObject ? "{" : "[";
    const frame = this.#frames.at(-1);
    if (frame === undefined) {
      if (isObject) this.#enter(this.#root, undefined);
      else this.#failToken(at, bracket);
      return;
    }
    const { field } = frame;
    if (this.#skipDepth > 0 || field === undefined) {
      this.#skipDepth++;
      return;
    }
    if (!frame.isInList) {
      if (!this.#claimOneof(frame, field)) return;
      if (field.repeated) {
        if (isObject) this.#failToken(at, bracket);
        else this.#openList(frame, field);
        return;
      }
    }
    if (field.type !== "message") this.#failValue(at, field, bracket);
    else if (!isObject) this.#failToken(at, bracket);
    else if (this.#frames.length > MAX_DEPTH) {
      this.#error = new JsonError(`${ERROR_PREFIX}exceeded max recursion depth`);
    } else {
      this.#writeTag(field, /* wireType: length-delimited */ 2);
      this.#enter(field.message!(), this.#output.begin());
    }
  }

  onClose(): void {
    if (this.#error !== undefined) return;
    if (this.#skipDepth > 0) {
      this.#skipDepth--;
      return;
    }
    const frame = this.#frames.at(-1)!;
    if (frame.isInList) {
      this.#closeList(frame);
      return;
    }
    this.#frames.pop();
    if (frame.nesting !== undefined) this.#output.end(frame.nesting);
  }

  // ── messages and lists ──

  #enter(descriptor: MessageDescriptor, nesting: Nesting | undefined): void {
    this.#frames.push({
      descriptor,
      seen: [],
      oneofs: [],
      field: undefined,
      isInList: false,
      packed: undefined,
      listOffset: 0,
      nesting,
    });
  }

  #openList(frame: Frame, field: FieldDescriptor): void {
    frame.isInList = true;
    frame.listOffset = this.#output.length;
    if (isLengthDelimited(field) || frame.descriptor.syntax !== "proto3") return;
    this.#writeTag(field, /* wireType: length-delimited */ 2);
    frame.packed = this.#output.begin();
  }

  #closeList(frame: Frame): void {
    frame.isInList = false;
    const { packed } = frame;
    frame.packed = undefined;
    if (packed === undefined) return;
    if (this.#output.isEmpty(packed)) this.#output.undo(packed, frame.listOffset);
    else this.#output.end(packed);
  }

  /** Marks the field's oneof as set. If it is already set, records an error and returns false. */
  #claimOneof({ descriptor, oneofs }: Frame, { oneof }: FieldDescriptor): boolean {
    if (oneof === undefined) return true;
    if (oneofs.includes(oneof)) {
      const message = `error parsing ${this.#name}, oneof ${descriptor.name}.${oneof} is already set`;
      this.#fail(this.#namePosition, message);
      return false;
    }
    oneofs.push(oneof);
    return true;
  }

  // ── scalars ──

  /** Encodes a field's value or one list element. `text` is set if the token is a JSON string. */
  #onElement(token: Token, field: FieldDescriptor, text: string | undefined): void {
    const frame = this.#frames.at(-1)!;
    if (field.type === "message") {
      this.#failToken(token, rawText(token));
      return;
    }
    const output = this.#output;
    const before = output.length;
    if (frame.packed === undefined)
      this.#writeTag(field, /* wireType */ isLengthDelimited(field) ? 2 : 0);
    const written = writeScalar(output, field, text, token, this.#dialect);
    if (written === "invalid") {
      this.#failValue(token, field, rawText(token));
      return;
    }
    const hasPresence = frame.descriptor.syntax === "proto2" || field.oneof !== undefined;
    const isNeeded = frame.isInList || hasPresence || written !== "zero";
    if (written === "unknown" || !isNeeded) output.length = before;
  }

  /** Returns the decoded string; if it is malformed, records the error and returns undefined. */
  #decodeString(token: Token): string | undefined {
    const found = decodeString(token);
    if (typeof found === "string") return found;
    this.#failString(token, found);
    return undefined;
  }

  /** Validates a token whose value is ignored. */
  #validateSkipped(token: Token): void {
    if (!token.hasHighByte && !token.hasUnicodeEscape) return;
    const error = validateString(token);
    if (error !== undefined) this.#failString(token, error);
  }

  #writeTag(field: FieldDescriptor, wireType: number): void {
    const output = this.#output;
    output.ensure(MAX_TAG_BYTES);
    output.length = writeUint32(output.bytes, output.length, (field.number << 3) | wireType);
  }

  // ── errors ──

  #failString(at: Position, { text, hasPosition }: StringError): void {
    if (hasPosition) this.#fail(at, text, "syntax error ");
    else this.#error ??= new JsonError(`${ERROR_PREFIX}${text}`);
  }

  #failToken(at: Position, shown: string): void {
    this.#fail(at, `unexpected token ${shown}`, "syntax error ");
  }

  #failValue(at: Position, field: FieldDescriptor, shown: string): void {
    this.#fail(at, `invalid value for ${field.type} field ${field.jsonName}: ${shown}`);
  }

  #fail({ line, column }: Position, message: string, kind = ""): void {
    this.#error ??= new JsonError(`${ERROR_PREFIX}${kind}(line ${line}:${column}): ${message}`);
  }
}

const QUOTE = 34;
/** The first letter of `null`. */
const NULL_FIRST_BYTE = 0x6e;
/** Go puts either a no-break space or a regular space after "proto:", depending on the build. */
const ERROR_PREFIX = "proto:\u00a0";

const nameTables = new WeakMap<MessageDescriptor, ReadonlyMap<string, FieldDescriptor>>();

/** Returns the fields indexed by both their proto name and their JSON name. */
function fieldsOf(descriptor: MessageDescriptor): ReadonlyMap<string, FieldDescriptor> {
  const cached = nameTables.get(descriptor);
  if (cached !== undefined) return cached;
  const table = new Map<string, FieldDescriptor>();
  for (const field of descriptor.fields) table.set(field.name, field);
  for (const field of descriptor.fields) table.set(field.jsonName, field);
  nameTables.set(descriptor, table);
  return table;
}

// ── scalar encoding, following protojson ──

/** @fixed The size of a 32-bit varint. */
const MAX_LENGTH_BYTES = 5;
/** @fixed The size of a 64-bit varint. */
const MAX_NUMBER_BYTES = 10;

const INT32_MIN = -(2n ** 31n);
const INT32_MAX = 2n ** 31n - 1n;

/**
 * The result of writing a scalar. "set": a non-default value was written. "zero": the type's
 * default value was written. "unknown": the enum name does not exist, and nothing was written.
 * "invalid": the value does not fit the field's type.
 */
type WriteResult = "set" | "zero" | "unknown" | "invalid";

/** Writes the value without its tag; `text` is set for a JSON string. */
function writeScalar(
  output: NestedOutput,
  field: FieldDescriptor,
  text: string | undefined,
  token: Token,
  dialect: JsonDialect,
): WriteResult {
  switch (field.type) {
    case "bool": {
      const raw = text === undefined ? rawText(token) : "";
      if (raw !== "true" && raw !== "false") return "invalid";
      return writeInteger(output, raw === "true" ? 1n : 0n);
    }
    case "string":
      return text === undefined ? "invalid" : writeText(output, text);
    case "bytes": {
      const bytes = text === undefined ? undefined : decodeBase64(text, dialect === "3.5");
      return bytes === undefined ? "invalid" : writeBytes(output, bytes);
    }
    case "enum": {
      if (text === undefined) break;
      const number = field.enum?.numberOf.get(text);
      return number === undefined ? "unknown" : writeInteger(output, BigInt(number));
    }
    default:
      break;
  }
  const small = parseSmallInteger(token);
  if (small >= 0) {
    output.ensure(MAX_NUMBER_BYTES);
    output.length = writeUint32(output.bytes, output.length, small);
    return small === 0 ? "zero" : "set";
  }
  const [min, max] = RANGES[field.type as keyof typeof RANGES];
  return writeInteger(output, parseInteger(text ?? rawText(token), min, max));
}

/** @fixed A number with this many digits fits every integer type. */
const MAX_SMALL_DIGITS = 9;

/** A fast path for a token with only a few digits, quoted or not. Returns -1 for any other. */
function parseSmallInteger({ bytes, start, end }: Token): number {
  const quotes = bytes[start] === QUOTE ? 1 : 0;
  const digitCount = end - start - 2 * quotes;
  if (digitCount === 0 || digitCount > MAX_SMALL_DIGITS) return -1;
  let value = 0;
  for (let at = start + quotes; at < end - quotes; at++) {
    const digit = bytes[at]! - 0x30;
    // A leading zero is invalid.
    if (digit < 0 || digit > 9 || (value === 0 && at > start + quotes)) return -1;
    value = value * 10 + digit;
  }
  return value;
}

const RANGES = {
  enum: [INT32_MIN, INT32_MAX],
  int32: [INT32_MIN, INT32_MAX],
  uint32: [0n, 2n ** 32n - 1n],
  int64: [-(2n ** 63n), 2n ** 63n - 1n],
  uint64: [0n, 2n ** 64n - 1n],
} as const;

function writeInteger(output: NestedOutput, value: bigint | undefined): WriteResult {
  if (value === undefined) return "invalid";
  output.ensure(MAX_NUMBER_BYTES);
  output.length = writeBig(output.bytes, output.length, value);
  return value === 0n ? "zero" : "set";
}

function writeText(output: NestedOutput, text: string): WriteResult {
  output.ensure(MAX_LENGTH_BYTES + utf8Length(text));
  output.length = writeString(output.bytes, output.length, text);
  return text === "" ? "zero" : "set";
}

function writeBytes(output: NestedOutput, bytes: Uint8Array): WriteResult {
  output.ensure(MAX_LENGTH_BYTES + bytes.length);
  const at = writeUint32(output.bytes, output.length, bytes.length);
  output.length = copyBytes(output.bytes, at, bytes);
  return bytes.length === 0 ? "zero" : "set";
}

/**
 * The maximum number of digits in an integer after its exponent is applied, as in protojson. 2^64
 * has 20 digits.
 */
const MAX_INTEGER_DIGITS = 20;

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
  const fraction = trimTrailingZeros(decimals);
  if (whole === "" && fraction === "") return 0n;
  const exponent = Number(exponentText);
  // Check the length before converting, because the input may have millions of digits.
  const digitCount = whole.length + exponent;
  if (
    digitCount > MAX_INTEGER_DIGITS ||
    digitCount < 0 ||
    fraction.length > Math.max(exponent, 0)
  ) {
    return undefined;
  }
  if (exponent < 0 && trimTrailingZeros(whole).length > digitCount) return undefined;
  const digits = exponent < 0 ? whole.slice(0, digitCount) : whole + fraction.padEnd(exponent, "0");
  const value = sign === "-" ? -BigInt(digits) : BigInt(digits);
  return value < min || value > max ? undefined : value;
}

function trimTrailingZeros(digits: string): string {
  let end = digits.length;
  while (end > 0 && digits.charCodeAt(end - 1) === 0x30) end--;
  return digits.slice(0, end);
}
