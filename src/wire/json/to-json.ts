// Protobuf to JSON transcoder for the gRPC gateway. It follows Go's protojson: field names as in
// the .proto file, bytes in base64, 64-bit integers as strings, enums by name, and zero values
// omitted. It works directly on the encoded message and prints fields in wire order. For every API
// response, that equals declaration order, which is the order that Go prints.
//
// A field's tag holds its number (`tag >>> 3`) and its wire type (`tag & 7`). Wire type 0 is a
// varint, and wire type 2 is a length-delimited value.
//
// Go's protojson puts a space after commas in some builds of etcd but not in others. In unary
// responses we print the space, like the builds that the compatibility tests run against.

import { copyOf } from "../../base/copy-bytes.ts";
import { goJson } from "../../base/go-strings.ts";
import {
  type FieldDescriptor,
  isLengthDelimited,
  type MessageDescriptor,
} from "../protobuf/descriptor.ts";
import { Reader } from "../protobuf/reader.ts";
import { concatBytes } from "../protobuf/writer.ts";
import { encodeBase64 } from "./base64.ts";

/** "spaced" for a unary response, "compact" for a message in a streamed response. */
export type JsonStyle = "spaced" | "compact";

/** The precomputed parts of a field's JSON. */
interface PrintedField {
  readonly field: FieldDescriptor;
  /** The text before the value: `"name":`, followed by `[` for a repeated field. */
  readonly label: string;
  /** The JSON of the field's zero value, which is omitted. Undefined if every value is printed. */
  readonly zero: string | undefined;
}

/** Returns the message as JSON. @throws ProtoError on malformed bytes */
export function toJson(
  descriptor: MessageDescriptor,
  bytes: Uint8Array,
  start = 0,
  end: number = bytes.length,
  style: JsonStyle = "spaced",
): string {
  return messageText(descriptor, new Reader(bytes, start, end), style);
}

function separatorOf(style: JsonStyle): string {
  return style === "spaced" ? ", " : ",";
}

/** Looks up the field for a tag. Returns undefined if the field must be skipped. */
function printedField(descriptor: MessageDescriptor, tag: number): PrintedField | undefined {
  const printed = fieldsOf(descriptor)[tag >>> 3];
  return printed !== undefined && isWireTypeOf(printed.field, tag & 7) ? printed : undefined;
}

function messageText(descriptor: MessageDescriptor, r: Reader, style: JsonStyle): string {
  const separator = separatorOf(style);
  let text = "{";
  let openList: PrintedField | undefined;
  while (r.at < r.end) {
    const tag = r.tag();
    const printed = printedField(descriptor, tag);
    if (printed === undefined) {
      r.skip(tag);
      continue;
    }
    const value = valueText(printed.field, tag & 7, r, style);
    if (value === printed.zero) continue;
    if (openList === printed) {
      text += separator + value;
      continue;
    }
    if (openList !== undefined) text += "]";
    if (text.length > 1) text += separator;
    openList = printed.field.repeated ? printed : undefined;
    text += printed.label + value;
  }
  return openList === undefined ? `${text}}` : `${text}]}`;
}

/** Returns a value as JSON. A packed list yields its comma-separated elements. */
function valueText(field: FieldDescriptor, wireType: number, r: Reader, style: JsonStyle): string {
  if (field.type === "message") {
    const outerEnd = r.enter();
    const text = messageText(field.message!(), r, style);
    r.leave(outerEnd);
    return text;
  }
  if (wireType !== 2 || isLengthDelimited(field)) return scalarText(field, r, style);
  const outerEnd = r.enter();
  const values: string[] = [];
  while (r.at < r.end) values.push(scalarText(field, r, style));
  r.leave(outerEnd);
  return values.join(separatorOf(style));
}

function scalarText(field: FieldDescriptor, r: Reader, style: JsonStyle): string {
  switch (field.type) {
    case "int64":
      r.varint();
      return r.high === 0 ? `"${r.low >>> 0}"` : `"${BigInt.asIntN(64, lastVarint(r))}"`;
    case "uint64":
      r.varint();
      return r.high === 0 ? `"${r.low >>> 0}"` : `"${lastVarint(r)}"`;
    case "int32":
      return String(r.int32());
    case "uint32":
      return String(r.uint32());
    case "bool":
      return String(r.bool());
    case "string":
      return quoteJson(r.string(), style);
    case "bytes": {
      const length = r.length();
      const start = r.at;
      r.at += length;
      return `"${encodeBase64(r.bytes, start, r.at)}"`;
    }
    default: {
      const number = r.int32();
      const name = field.enum?.nameOf.get(number);
      return name === undefined ? String(number) : `"${name}"`;
    }
  }
}

/** Returns the varint that the reader read last, as an unsigned 64-bit integer. */
function lastVarint({ low, high }: Reader): bigint {
  return (BigInt(high >>> 0) << 32n) | BigInt(low >>> 0);
}

/** Returns a string as JSON. */
export function quoteJson(text: string, style: JsonStyle): string {
  // For streamed responses, etcd's gateway passes each message through Go's encoding/json again,
  // which escapes HTML characters.
  return style === "spaced" ? JSON.stringify(text) : goJson(text);
}

// ── fields ──

const tables = new WeakMap<MessageDescriptor, readonly (PrintedField | undefined)[]>();

/** Returns the fields by number. */
function fieldsOf(descriptor: MessageDescriptor): readonly (PrintedField | undefined)[] {
  const cached = tables.get(descriptor);
  if (cached !== undefined) return cached;
  const table: (PrintedField | undefined)[] = [];
  for (const field of descriptor.fields) {
    const isAlwaysShown =
      field.repeated || field.oneof !== undefined || descriptor.syntax === "proto2";
    table[field.number] = {
      field,
      label: `"${field.name}":${field.repeated ? "[" : ""}`,
      zero: isAlwaysShown ? undefined : zeroOf(field),
    };
  }
  tables.set(descriptor, table);
  return table;
}

function zeroOf(field: FieldDescriptor): string | undefined {
  switch (field.type) {
    case "message":
      return undefined;
    case "bool":
      return "false";
    case "string":
    case "bytes":
      return '""';
    case "enum":
      return `"${field.enum?.nameOf.get(0)}"`;
    default:
      return field.type.endsWith("64") ? '"0"' : "0";
  }
}

function isWireTypeOf(field: FieldDescriptor, wireType: number): boolean {
  const isDelimited = isLengthDelimited(field);
  if (wireType === 0) return !isDelimited;
  return wireType === 2 && (isDelimited || field.repeated);
}

// `JsonMessagePrinter` is the streaming variant of `toJson`. Large messages need it, because V8
// limits a string to about 512 MB. Call `push` with chunks, split at any offset, until `isDone`.
// The concatenated results equal the output of `toJson`.

/**
 * The maximum size of an embedded message that is buffered whole. Larger messages are streamed
 * field by field.
 */
const MAX_BUFFERED_MESSAGE_BYTES: number = 32 * 1024;
/** Upper bound on a tag plus a varint value or length. */
const MAX_FIELD_HEADER_BYTES = 20;

/** Printer state for one open message. */
interface Frame {
  readonly descriptor: MessageDescriptor;
  /** The offset of this message's end within the outermost message. */
  readonly end: number;
  isEmpty: boolean;
  /** The repeated field whose JSON list is open. */
  openList: PrintedField | undefined;
}

export class JsonMessagePrinter {
  readonly #style: JsonStyle;
  readonly #separator: string;
  readonly #frames: Frame[] = [];
  readonly #reader = new Reader(new Uint8Array(0), 0, 0);
  /** The offset of the reader's first byte within the outermost message. */
  #offset = 0;
  /** The input that is not printed yet. */
  #rest: Uint8Array[] = [];
  #restBytes = 0;
  /** The size that the unprinted input must reach before printing can continue. */
  #neededBytes = 0;
  #text = "";

  constructor(descriptor: MessageDescriptor, sizeBytes: number, style: JsonStyle) {
    this.#style = style;
    this.#separator = separatorOf(style);
    this.#enter(descriptor, sizeBytes);
  }

  get isDone(): boolean {
    return this.#frames.length === 0;
  }

  /** Consumes the next chunk and returns the JSON text that it completes. */
  push(chunk: Uint8Array): string {
    this.#restBytes += chunk.length;
    if (this.#restBytes < this.#neededBytes) {
      // Copy, because the caller may reuse the chunk's memory.
      this.#rest.push(copyOf(chunk));
      return "";
    }
    this.#rest.push(chunk);
    const r = this.#reader;
    const bytes = this.#rest.length === 1 ? chunk : concatBytes(this.#rest);
    r.reset(bytes, 0, bytes.length);
    this.#neededBytes = 0;
    while (this.#frames.length > 0 && this.#neededBytes === 0) this.#step(r);
    this.#offset += r.at;
    const rest = copyOf(bytes, r.at);
    this.#rest = [rest];
    this.#restBytes = rest.length;
    // Let go of the chunk, because thousands of printers may each have had a large value.
    r.reset(rest, 0, 0);
    const text = this.#text;
    this.#text = "";
    return text;
  }

  /** Prints the next field or the end of a message; if input is missing, sets `#neededBytes`. */
  #step(r: Reader): void {
    const frame = this.#frames.at(-1)!;
    const remainingBytes = frame.end - this.#offset - r.at;
    if (remainingBytes === 0) {
      this.#text += frame.openList === undefined ? "}" : "]}";
      this.#frames.pop();
      return;
    }
    if (!this.#requireInput(r, r.at, Math.min(remainingBytes, MAX_FIELD_HEADER_BYTES))) return;
    const start = r.at;
    const tag = r.tag();
    const printed = printedField(frame.descriptor, tag);
    const valueAt = r.at;
    let length = 0;
    if ((tag & 7) === 2) {
      r.varint();
      length = r.low >>> 0;
    }
    if (printed?.field.type === "message" && length > MAX_BUFFERED_MESSAGE_BYTES) {
      this.#print(frame, printed, "");
      this.#enter(printed.field.message!(), this.#offset + r.at + length);
      return;
    }
    if (!this.#requireInput(r, start, r.at - start + length)) return;
    r.at = valueAt;
    if (printed === undefined) r.skip(tag);
    else {
      const value = valueText(printed.field, tag & 7, r, this.#style);
      if (value !== printed.zero) this.#print(frame, printed, value);
    }
  }

  #enter(descriptor: MessageDescriptor, end: number): void {
    this.#frames.push({ descriptor, end, isEmpty: true, openList: undefined });
    this.#text += "{";
  }

  /** Prints a value, preceded by the comma, name or bracket that it needs. */
  #print(frame: Frame, printed: PrintedField, value: string): void {
    if (frame.openList === printed) {
      this.#text += this.#separator + value;
      return;
    }
    if (frame.openList !== undefined) this.#text += "]";
    if (!frame.isEmpty) this.#text += this.#separator;
    frame.isEmpty = false;
    frame.openList = printed.field.repeated ? printed : undefined;
    this.#text += printed.label + value;
  }

  /**
   * Reports whether `sizeBytes` of input are buffered after `from`. If not, rewinds the reader to
   * `from` and sets `#neededBytes`.
   */
  #requireInput(r: Reader, from: number, sizeBytes: number): boolean {
    if (r.end - from >= sizeBytes) return true;
    r.at = from;
    this.#neededBytes = sizeBytes;
    return false;
  }
}
