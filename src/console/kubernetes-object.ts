// Decodes the protobuf objects that kube-apiserver stores, without the Kubernetes schemas.
//
// A value is the magic bytes "k8s\0" followed by an envelope with the version and kind. A generated
// table has the field names of common kinds and of every object's metadata. Fields that are not in
// the table, such as those from a newer release, are shown by their field number. The layout of a
// value, with protobuf field numbers, is:
//
//   k8s\0 { 1: { 1: apiVersion, 2: kind }, 2: { 1: metadata, 2: spec, 3: status, … } }

import { KUBERNETES_FIELDS } from "../wire/generated/kubernetes-fields.ts";
import { decodeUtf8, Reader } from "../wire/protobuf/reader.ts";

const MAGIC = [0x6b, 0x38, 0x73, 0];

/** The fields of a kind that is not in the table. `decodeMessage` explains the format. */
const METADATA_ONLY_FIELDS = "1metadata:meta.ObjectMeta";

type JsonValue = string | number | boolean | JsonValue[] | { [name: string]: JsonValue };

/** Returns undefined if the value is not a well-formed Kubernetes protobuf object. */
export function decodeKubernetesObject(value: Uint8Array): JsonValue | undefined {
  if (MAGIC.some((byte, at) => value[at] !== byte)) return undefined;
  try {
    const { type, raw } = decodeEnvelope(new Reader(value, MAGIC.length, value.length));
    const fields =
      KUBERNETES_FIELDS.get(`${type["apiVersion"]} ${type["kind"]}`) ?? METADATA_ONLY_FIELDS;
    return { ...type, ...decodeMessage(raw, fields) };
  } catch {
    return undefined;
  }
}

function decodeEnvelope(reader: Reader): { type: Record<string, JsonValue>; raw: Uint8Array } {
  let type: Record<string, JsonValue> = {};
  let raw = new Uint8Array(0);
  while (reader.at < reader.end) {
    const tag = reader.tag();
    if (tag === TYPE_TAG) type = decodeMessage(reader.view(), "1apiVersion: 2kind:");
    else if (tag === RAW_TAG) raw = reader.view() as Uint8Array<ArrayBuffer>;
    else reader.skip(tag);
  }
  return { type, raw };
}

const TYPE_TAG = (1 << 3) | 2;
const RAW_TAG = (2 << 3) | 2;

/**
 * Decodes a message. `fields` describes its fields in the format of a KUBERNETES_FIELDS entry. Each
 * field is written as its number, its name, a separator (":" for a single value, "*" for a list,
 * "=" for a map) and an optional type, as in "1name: 8creationTimestamp:time".
 * @throws ProtoError for malformed input
 */
function decodeMessage(bytes: Uint8Array, fields: string): Record<string, JsonValue> {
  const reader = new Reader(bytes, 0, bytes.length);
  const known = [...fields.matchAll(/(\d+)(\w+)([:*=])(\S*)/g)];
  const object: Record<string, JsonValue> = {};
  while (reader.at < reader.end) {
    const tag = reader.tag();
    const number = String(tag >>> 3);
    const [, , name = number, separator, type] = known.find((field) => field[1] === number) ?? [];
    const existing = object[name];
    if (separator === "=") {
      const { key = "", value = "" } = decodeMessage(reader.view(), `1key: 2value:${type}`);
      object[name] = { ...(existing as object), [String(key)]: value };
      continue;
    }
    const value = decodeField(reader, tag, type);
    // Kubernetes also encodes unset strings. Omit them, as kubectl does.
    if (separator === ":" && value === "") continue;
    // For a field of type "count", show only the number of occurrences, as in "3 not shown".
    if (type === "count")
      object[name] = `${Number.parseInt(String(existing ?? 0), 10) + 1} not shown`;
    else if (existing === undefined) object[name] = separator === "*" ? [value] : value;
    else if (Array.isArray(existing)) existing.push(value);
    else object[name] = [existing, value];
  }
  return object;
}

function decodeField(reader: Reader, tag: number, type: string | undefined): JsonValue {
  switch (tag & 7) {
    // Wire type 0 is a varint, and 2 is length-delimited.
    case 0: {
      const value = reader.bigInt64();
      if (type === "bool") return value !== 0n;
      return Number.isSafeInteger(Number(value)) ? Number(value) : String(value);
    }
    case 2:
      return decodeLengthDelimited(reader.view(), type);
    default: {
      const from = reader.at;
      reader.skip(tag);
      return toHex(reader.bytes.subarray(from, reader.at));
    }
  }
}

function decodeLengthDelimited(bytes: Uint8Array, type: string | undefined): JsonValue {
  switch (type) {
    case undefined:
      return decodeUnknown(bytes);
    case "":
      return printableText(bytes) ?? toHex(bytes);
    // A ManagedFieldsEntry. `decodeMessage` shows only how many there are.
    case "count":
      return "";
    case "time": {
      const { seconds } = decodeMessage(bytes, "1seconds:");
      if (seconds === undefined) return "";
      return new Date(Number(seconds) * 1000).toISOString().replace(".000Z", "Z");
    }
    case "quantity":
      return decodeMessage(bytes, "1text:")["text"] ?? "";
    // An IntOrString.
    case "either": {
      const { number = 0, text = number } = decodeMessage(bytes, "2number: 3text:");
      return text;
    }
    default:
      return decodeMessage(bytes, KUBERNETES_FIELDS.get(type) ?? "");
  }
}

/**
 * Decodes an unknown length-delimited field, which may be a string, a message or bytes. Printable
 * data is treated as a string, unless it starts with the tag of a length-delimited field 1 and is a
 * valid message.
 */
function decodeUnknown(bytes: Uint8Array): JsonValue {
  const text = printableText(bytes);
  // TYPE_TAG serves here as the tag of any length-delimited field 1.
  const mayBeMessage = bytes.length > 1 && (text === undefined || bytes[0] === TYPE_TAG);
  if (mayBeMessage) {
    try {
      return decodeMessage(bytes, "");
    } catch {
      // Not a message, so fall back to text or hex.
    }
  }
  return text ?? toHex(bytes);
}

/** Returns undefined for bytes that are not UTF-8, or that contain control characters. */
function printableText(bytes: Uint8Array): string | undefined {
  // Tab (9), line feed (10) and carriage return (13) count as printable.
  if (bytes.some((byte) => byte < 32 && byte !== 9 && byte !== 10 && byte !== 13)) return undefined;
  try {
    return decodeUtf8(bytes, 0, bytes.length);
  } catch {
    return undefined;
  }
}

function toHex(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}
