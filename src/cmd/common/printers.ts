// Output formats for `--write-out`.
//
// A command's result is a `View`, which has one render function per supported format. As in etcd,
// an unsupported format is reported only after the command has taken effect.

import { byteText } from "../../base/byte-text.ts";
import { goJson } from "../../base/go-strings.ts";
import { maxOf } from "../../base/lists.ts";
import { printable } from "../../base/printable.ts";
import { quote } from "../../cli/go-text.ts";
import { isUnbounded, prefixEnd } from "../../client/rpc/key-range.ts";
import {
  type Permission,
  PermissionType,
  PermissionType_DESCRIPTOR,
} from "../../wire/generated/messages/auth.ts";
import type { KeyValue } from "../../wire/generated/messages/kv.ts";
import type { ResponseHeader } from "../../wire/generated/messages/rpc.ts";
import {
  type AuthRoleGetResponse,
  AuthRoleGetResponse_DESCRIPTOR,
} from "../../wire/generated/messages/rpc-auth.ts";
import type { MessageDescriptor } from "../../wire/protobuf/descriptor.ts";
import { encodeMessage } from "../../wire/protobuf/message-codec.ts";
import type { Formatter, OutputChunk } from "./console.ts";
import { Exit, ExitCode } from "./exit.ts";
import { OutputWriter } from "./output-writer.ts";

type Format = "simple" | "json" | "table" | "fields" | "protobuf";

const formats: readonly string[] = ["simple", "json", "table", "fields", "protobuf"];

export interface Style {
  readonly format: Format;
  /** Print bytes and IDs in hexadecimal. */
  readonly hex: boolean;
  /**
   * Print the 64-bit IDs in JSON as hexadecimal strings, because JSON.parse and jq round numbers
   * above 2^53. `--hex` does that for all of Quorate's commands, but for few of etcd's.
   */
  readonly hasHexJsonIds?: boolean;
}

/** @throws Exit if the format is unknown */
export function parseFormat(text: string): Format {
  if (!formats.includes(text)) throw new Exit(ExitCode.BadFeature, "unsupported output format");
  return text as Format;
}

export type View = { readonly [F in Format]?: (style: Style) => readonly OutputChunk[] };

/**
 * Returns the render functions that can be derived from the message type alone: JSON and protobuf.
 */
export function messageView<M>(
  message: M,
  descriptor: MessageDescriptor<M>,
): Required<Pick<View, "json" | "protobuf">> {
  return {
    json: jsonView(message, descriptor),
    protobuf: () => [encodeMessage(descriptor, message)],
  };
}

/** Returns the render function for JSON. A repeated field of `message` may be any `List`. */
export function jsonView(message: unknown, descriptor: MessageDescriptor): Required<View>["json"] {
  return (style) => [(out) => writeJson(out, descriptor, message, style.hasHexJsonIds), "\n"];
}

/**
 * Returns the view of a result that has no tabular form: `data` with `-w json`, and otherwise
 * `text`. It supports every format, so that a command cannot fail after it has taken effect.
 */
export function textView(text: string, data: object): View {
  const prose = (): string[] => [text];
  const json = (): string[] => [`${JSON.stringify(data)}\n`];
  return { simple: prose, table: prose, fields: prose, protobuf: prose, json };
}

/** Renders a result. @throws Exit if the view does not support the format */
export function render(view: View, style: Style): readonly OutputChunk[] {
  const show = view[style.format];
  if (show === undefined) {
    throw new Exit(ExitCode.BadFeature, `${style.format} not supported as output format`);
  }
  return show(style);
}

/** An array, or a list that produces its items on demand. */
export interface List<Item> {
  readonly length: number;
  at(index: number): Item | undefined;
}

/** Formats each item only when it is written. */
export function lazily<Item>(
  items: List<Item>,
  format: (out: OutputWriter, item: Item) => void,
): Formatter {
  return function* (out) {
    for (let index = 0; index < items.length; index++) {
      format(out, items.at(index)!);
      if (out.isFull) yield;
    }
  };
}

// The "simple" format: plain lines for people and shell scripts.

/** Writes a line of raw bytes. With --hex, writes escape sequences such as `\x66\x6f` instead. */
export function writeLine(out: OutputWriter, bytes: Uint8Array, style: Style): void {
  if (style.hex) out.hexEscapes(bytes);
  else out.raw(bytes);
  out.ascii("\n");
}

export function writeKeyValueLines(out: OutputWriter, kv: KeyValue, style: Style): void {
  writeLine(out, kv.key, style);
  writeLine(out, kv.value, style);
}

export function keyValueLines(kvs: List<KeyValue>, style: Style): Formatter {
  return lazily(kvs, (out, kv) => writeKeyValueLines(out, kv, style));
}

// The "fields" format: one `"Name" : value` per line, with strings quoted as in Go.

export function leaseIdText(id: bigint): string {
  return BigInt.asUintN(64, id).toString(16).padStart(16, "0");
}

export function field(name: string, value: unknown): string {
  return `"${name}" : ${String(value)}\n`;
}

export function quotedField(name: string, value: string | Uint8Array): string {
  return `"${name}" : ${quote(value)}\n`;
}

export function idField(name: string, id: bigint, style: Style): string {
  return field(name, style.hex ? id.toString(16) : id);
}

export function leaseField(name: string, id: bigint, style: Style): string {
  return field(name, style.hex ? leaseIdText(id) : id);
}

export function headerFields(header: ResponseHeader | undefined, style: Style): string {
  const { clusterId = 0n, memberId = 0n, revision = 0, raftTerm = 0 } = header ?? {};
  return (
    idField("ClusterID", clusterId, style) +
    idField("MemberID", memberId, style) +
    // Responses about members or alarms have no revision.
    (revision > 0 ? field("Revision", revision) : "") +
    field("RaftTerm", raftTerm)
  );
}

/** `prefix` precedes each field's name. */
export function writeKeyValueFields(
  out: OutputWriter,
  kv: KeyValue,
  style: Style,
  prefix: "" | "Prev" = "",
): void {
  out.ascii(`"${prefix}Key" : `);
  out.quoted(kv.key);
  out.ascii(
    `\n"${prefix}CreateRevision" : ${kv.createRevision}\n"${prefix}ModRevision" : ` +
      `${kv.modRevision}\n"${prefix}Version" : ${kv.version}\n"${prefix}Value" : `,
  );
  out.quoted(kv.value);
  out.ascii(`\n${leaseField(`${prefix}Lease`, kv.lease, style)}`);
}

export function keyValueFields(kvs: List<KeyValue>, style: Style, prefix?: "Prev"): Formatter {
  return lazily(kvs, (out, kv) => writeKeyValueFields(out, kv, style, prefix));
}

// The "json" format. It matches Go's encoding/json on protoc-generated structs: .proto field names,
// zero values omitted, 64-bit integers and enums as numbers, and bytes as base64. This differs from
// the gateway's proto3 JSON mapping.

function writeScalarJson(out: OutputWriter, value: unknown, hasHexIds: boolean): void {
  if (value instanceof Uint8Array) {
    out.ascii('"');
    out.base64(value);
    out.ascii('"');
  } else if (typeof value === "string") out.text(goJson(value));
  else out.ascii(typeof value === "bigint" && hasHexIds ? `"${value.toString(16)}"` : `${value}`);
}

/** Reports whether a value is absent, zero, false, or an empty string, list or byte string. */
function isZero(value: unknown): boolean {
  return !value || (value as Partial<List<unknown>>).length === 0;
}

/** Formats a message whose size does not grow with the number of keys. */
export function messageJson(
  descriptor: MessageDescriptor,
  message: unknown,
  hasHexIds = false,
): string {
  const out = new OutputWriter();
  for (const _ of writeJson(out, descriptor, message, hasHexIds));
  return byteText(out.take());
}

/** Yields when `out` is full, like a `Formatter`. */
function* writeJson(
  out: OutputWriter,
  descriptor: MessageDescriptor,
  message: unknown,
  hasHexIds = false,
): Generator<void> {
  const values = message as Readonly<Record<string, unknown>>;
  const fields = descriptor.declaredFields;
  let separator = "{";
  // An iterator would be allocated for each message, because this is a generator.
  for (let index = 0; index < fields.length; index++) {
    const field = fields[index]!;
    const value = values[field.property];
    if (isZero(value)) continue;
    const { oneof } = field;
    out.ascii(separator);
    separator = ",";
    // Go represents a oneof as a wrapper field that contains the selected member.
    if (oneof !== undefined) out.ascii(`"${oneof[0]!.toUpperCase()}${oneof.slice(1)}":{`);
    out.ascii('"');
    out.ascii(field.name);
    out.ascii('":');
    if (field.repeated)
      yield* writeJsonList(out, field.message?.(), value as List<unknown>, hasHexIds);
    else if (field.message === undefined) writeScalarJson(out, value, hasHexIds);
    else yield* writeJson(out, field.message(), value, hasHexIds);
    if (oneof !== undefined) out.ascii("}");
  }
  out.ascii(separator === "{" ? "{}" : "}");
}

/** Writes an array of messages, or of scalars if `descriptor` is undefined. */
export function* writeJsonList(
  out: OutputWriter,
  descriptor: MessageDescriptor | undefined,
  items: List<unknown>,
  hasHexIds = false,
): Generator<void> {
  out.ascii("[");
  for (let index = 0; index < items.length; index++) {
    if (index > 0) out.ascii(",");
    if (descriptor === undefined) writeScalarJson(out, items.at(index), hasHexIds);
    else yield* writeJson(out, descriptor, items.at(index), hasHexIds);
    if (out.isFull) yield;
  }
  out.ascii("]");
}

// The "table" format: box-drawing characters, centered headers and right-aligned cells.
//
//   ┌──────────┬───────┐
//   │   NAME   │ VALUE │
//   ├──────────┼───────┤
//   │ endpoint │     1 │
//   └──────────┴───────┘

/** East Asian wide and fullwidth characters and emoji, which take two columns. */
const wide =
  /[\u1100-\u115f\u2e80-\u303e\u3041-\ua4cf\uac00-\ud7a3\uf900-\ufaff\ufe30-\ufe6f\uff00-\uff60\uffe0-\uffe6\u{1f300}-\u{1f64f}\u{1f900}-\u{1f9ff}\u{20000}-\u{3fffd}]/u;
const invisible = /[\p{Mn}\p{Me}\p{Cf}]/u;

export function displayWidth(text: string): number {
  let width = 0;
  for (const character of text) {
    if (!invisible.test(character)) width += wide.test(character) ? 2 : 1;
  }
  return width;
}

function alignRight(text: string, width: number): string {
  return " ".repeat(width - displayWidth(text)) + text;
}

function center(text: string, width: number): string {
  const space = width - displayWidth(text);
  const left = Math.floor(space / 2);
  return " ".repeat(left) + text + " ".repeat(space - left);
}

export function boxTable(headers: readonly string[], rows: readonly (readonly string[])[]): string {
  const titles = headers.map((header) => header.toUpperCase());
  const cells = rows.map((row) => row.map((cell) => cell.trim()));
  const widths = titles.map((title, i) =>
    maxOf(
      cells.map((row) => displayWidth(row[i]!)),
      displayWidth(title),
    ),
  );
  const rule = (left: string, middle: string, right: string): string =>
    `${left}${widths.map((width) => "─".repeat(width + 2)).join(middle)}${right}\n`;
  const line = (row: readonly string[], place: (text: string, width: number) => string): string =>
    `│${row.map((cell, i) => ` ${place(cell, widths[i]!)} `).join("│")}│\n`;
  let text = rule("┌", "┬", "┐") + line(titles, center);
  if (cells.length > 0) text += rule("├", "┼", "┤");
  for (const row of cells) text += line(row, alignRight);
  return text + rule("└", "┴", "┘");
}

/**
 * Formats left-aligned columns under an uppercase header row, like `kubectl get`. This is the
 * default output of the commands that etcd does not have.
 */
export function alignedTable(
  headers: readonly string[],
  rows: readonly (readonly string[])[],
): string {
  // A line break in a cell could forge a row.
  const lines = [
    headers.map((header) => header.toUpperCase()),
    ...rows.map((row) => row.map(printable)),
  ];
  const widths = headers.map((_, i) => maxOf(lines.map((line) => displayWidth(line[i]!))));
  const pad = (cell: string, i: number): string =>
    cell + " ".repeat(widths[i]! - displayWidth(cell));
  return lines.map((line) => `${line.map(pad).join("  ").trimEnd()}\n`).join("");
}

/** Returns a view for tabular output: aligned columns by default, or boxes with `-w table`. */
export function tableView(
  output: (table: typeof boxTable) => readonly OutputChunk[],
): Required<Pick<View, "simple" | "table">> {
  return { simple: () => output(alignedTable), table: () => output(boxTable) };
}

/**
 * Returns the `View` for a command that changes something. The simple format prints `sentence`, and
 * the other formats print the response.
 */
export function confirmationView<M extends { header: ResponseHeader | undefined }>(
  message: M,
  descriptor: MessageDescriptor<M>,
  sentence: string,
): View {
  return {
    ...messageView(message, descriptor),
    simple: () => [`${sentence}\n`],
    fields: (style) => [headerFields(message.header, style)],
  };
}

export interface PermissionRange {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
}

/** Formats a range as `key`, `[key, end)` or `[key, <open ended>`. */
export function rangeChunks({ key, rangeEnd }: PermissionRange): OutputChunk[] {
  if (rangeEnd.length === 0) return [key];
  if (isUnbounded(rangeEnd)) return ["[", key, ", <open ended>"];
  return ["[", key, ", ", rangeEnd, ")"];
}

function permissionLine(permission: Permission): OutputChunk[] {
  const { key, rangeEnd } = permission;
  const isPrefix =
    rangeEnd.length > 0 && !isUnbounded(rangeEnd) && Buffer.compare(prefixEnd(key), rangeEnd) === 0;
  return ["\t", ...rangeChunks(permission), ...(isPrefix ? [" (prefix ", key, ")"] : []), "\n"];
}

export function roleView(role: string, response: AuthRoleGetResponse): View {
  const { header, perm } = response;
  const linesOf = (type: PermissionType): OutputChunk[] =>
    perm
      .filter(({ permType }) => permType === type || permType === PermissionType.READWRITE)
      .flatMap(permissionLine);
  return {
    ...messageView(response, AuthRoleGetResponse_DESCRIPTOR),
    simple: () => [
      `Role ${role}\nKV Read:\n`,
      ...linesOf(PermissionType.READ),
      "KV Write:\n",
      ...linesOf(PermissionType.WRITE),
    ],
    fields: (style) => [
      headerFields(header, style),
      ...perm.map(
        ({ permType, key, rangeEnd }) =>
          // The extra space matches the output of etcd's etcdctl.
          field("PermType", ` ${PermissionType_DESCRIPTOR.nameOf.get(permType)}`) +
          quotedField("Key", key) +
          quotedField("RangeEnd", rangeEnd),
      ),
    ],
  };
}
