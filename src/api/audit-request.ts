// Formats requests as JSON for the audit log, showing the keys, users, roles, leases and members
// that they refer to. For example:
//
//   Put   {"key":"a"}          Txn   {"success":[{"request_put":{"key":"a"}}]}
//
// This module prints the decoded message and has no protobuf parser of its own. Protobuf allows a
// field to occur more than once. If a second parser disagreed with the server about which
// occurrence counts, a client could delete one key while the log shows another. Only allowlisted
// fields are printed, so values, passwords and tokens stay out of the log even if etcd adds fields.

import { isUtf8 } from "node:buffer";
import { hasTooManyTxnElements, parseWatchRequest } from "../wire/element-limits.ts";
import { decodeTxnRequest } from "../wire/generated/messages/rpc-txn.ts";
import { METHODS, Paths } from "../wire/generated/services.ts";
import type { FieldDescriptor, MessageDescriptor } from "../wire/protobuf/descriptor.ts";
import { decodeMessage } from "../wire/protobuf/message-codec.ts";
import { ProtoError } from "../wire/protobuf/reader.ts";

/** The scalar fields that are logged. Nested messages are always traversed. */
const LOGGED_FIELDS: ReadonlySet<string> = new Set([
  // Keys and leases
  "key",
  "range_end",
  "prefix",
  "revision",
  "lease",
  "ID",
  // Users and roles
  "name",
  "user",
  "role",
  "permType",
  "no_password",
  // Membership and maintenance
  "memberID",
  "targetID",
  "peerURLs",
  "isLearner",
  "action",
  "alarm",
  "version",
  // Watches and health checks
  "watch_id",
  "start_revision",
  "service",
  // Throttles
  "certificate_name",
  "address",
  "agent",
  "writes_per_second",
  "block",
  "reads_per_second",
  "block_reads",
  "duration_ms",
]);

export interface FormatLimits {
  /** Longer keys and strings are truncated, and their size is logged as `<name>_bytes`. */
  readonly textBytes: number;
  /**
   * If a request's JSON is longer than this limit, it is split into several JSON objects (parts),
   * each with some of the elements of its lists.
   */
  readonly partCharacters: number;
  /** A transaction is not decoded if its number of compares and operations exceeds this limit. */
  readonly txnElements: number;
}

type Json = Record<string, unknown>;

/**
 * Returns the request of the method at `path` as one or more JSON objects. Returns `{}` for a
 * malformed request, and undefined for a transaction above `limits.txnElements`.
 */
export function formatRequest(
  path: string,
  bytes: Uint8Array,
  limits: FormatLimits,
): readonly string[] | undefined {
  const descriptor = METHODS.get(path)!.request;
  let message: unknown;
  try {
    if (path === Paths.Watch.Watch) message = parseWatchRequest(bytes);
    else if (path !== Paths.KV.Txn) message = decodeMessage(descriptor, bytes);
    else if (hasTooManyTxnElements(bytes, 0, bytes.length, limits.txnElements)) return undefined;
    else message = decodeTxnRequest(bytes);
  } catch (error) {
    if (!(error instanceof ProtoError)) throw error;
    return ["{}"];
  }
  const json = toJson(descriptor, message as Json, limits.textBytes);
  const text = JSON.stringify(json);
  return text.length <= limits.partCharacters ? [text] : split(json, limits.partCharacters);
}

function toJson({ declaredFields }: MessageDescriptor, message: Json, textBytes: number): Json {
  const json: Json = {};
  for (const field of declaredFields) {
    const { name, type } = field;
    const value = message[field.property];
    if (value === undefined || (type !== "message" && !LOGGED_FIELDS.has(name))) continue;
    if (field.repeated) {
      const list = value as unknown[];
      if (list.length > 0)
        json[name] = list.map((element) => valueToJson(field, element, textBytes));
    } else if (type === "bytes" || type === "string") {
      addText(json, name, value as Uint8Array | string, textBytes);
    } else if (value || type === "enum") {
      json[name] = valueToJson(field, value, textBytes);
    }
  }
  return json;
}

function valueToJson(field: FieldDescriptor, value: unknown, textBytes: number): unknown {
  switch (field.type) {
    case "message":
      return toJson(field.message!(), value as Json, textBytes);
    case "enum":
      return field.enum!.nameOf.get(value as number) ?? value;
    case "string":
      return (value as string).slice(0, textBytes);
    case "int64":
    case "uint64":
      return String(value);
    default:
      return value;
  }
}

/**
 * Adds a key or string. Binary data is logged as `<name>_base64`, so that no two keys look alike.
 * Control characters count as binary data, because JSON would expand each to six characters.
 */
function addText(json: Json, name: string, value: Uint8Array | string, textBytes: number): void {
  if (value.length === 0) return;
  const whole =
    typeof value === "string"
      ? Buffer.from(value)
      : Buffer.from(value.buffer, value.byteOffset, value.length);
  const bytes = whole.subarray(0, textBytes);
  if (whole.length > textBytes) json[`${name}_bytes`] = whole.length;
  // A single byte counts as text even if it is a control character, because NUL is the usual
  // range_end for "all keys from here on".
  const isText = isUtf8(bytes) && (bytes.length === 1 || bytes.every((byte) => byte >= 0x20));
  if (isText) json[name] = bytes.toString();
  else json[`${name}_base64`] = bytes.toString("base64");
}

/** Distributes the elements of a request's lists over parts that each repeat its other fields. */
function split(json: Json, partCharacters: number): string[] {
  const scalars = Object.entries(json).filter(([, value]) => !Array.isArray(value));
  const elements: [list: string, element: unknown][] = [];
  flatten(json, undefined, elements);
  const parts: string[] = [];
  let part: Json = Object.fromEntries(scalars);
  let characters = 0;
  for (const [list, element] of elements) {
    const { length } = JSON.stringify(element);
    if (characters > 0 && characters + length > partCharacters) {
      parts.push(JSON.stringify(part));
      part = Object.fromEntries(scalars);
      characters = 0;
    }
    part[list] ??= [];
    (part[list] as unknown[]).push(element);
    characters += length + 1;
  }
  return [...parts, JSON.stringify(part)];
}

/**
 * Appends the elements of all lists to `elements`, each with the name of its list. A nested
 * transaction might be too large for one part, so it is flattened: its compares go to the "compare"
 * list, and its operations go to the top-level `branch` ("success" or "failure") that contains it.
 */
function flatten(json: Json, branch: string | undefined, elements: [string, unknown][]): void {
  for (const [name, list] of Object.entries(json)) {
    if (!Array.isArray(list)) continue;
    const target = name === "compare" ? name : (branch ?? name);
    for (const element of list) {
      const nested = (element as Json)["request_txn"] as Json | undefined;
      if (nested === undefined) elements.push([target, element]);
      else flatten(nested, target, elements);
    }
  }
}
