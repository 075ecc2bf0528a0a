// Kubernetes stores most objects as protobuf behind the four bytes "k8s\0". Its envelope names the
// version and kind. The fields of the usual kinds have their names here, and so have the metadata
// of all others. What a later release adds is shown by its number.
//
//   k8s\0 { 1: { 1: apiVersion, 2: kind }, 2: { 1: metadata, 2: spec, 3: status, … } }

import { KUBERNETES_FIELDS } from "../wire/generated/kubernetes-fields.ts";
import { decodeUtf8, Reader } from "../wire/protobuf/reader.ts";

const MAGIC = [0x6b, 0x38, 0x73, 0];

const ANY_OBJECT = "1metadata:meta.ObjectMeta";

type Plain = string | number | boolean | Plain[] | { [name: string]: Plain };

/** Returns the object in a value that Kubernetes has stored, or undefined. */
export function kubernetesObject(value: Uint8Array): Plain | undefined {
  if (MAGIC.some((byte, at) => value[at] !== byte)) return undefined;
  try {
    const { type, raw } = envelopeOf(new Reader(value, MAGIC.length, value.length));
    const fields = KUBERNETES_FIELDS.get(`${type["apiVersion"]} ${type["kind"]}`) ?? ANY_OBJECT;
    return { ...type, ...messageOf(raw, fields) };
  } catch {
    return undefined;
  }
}

function envelopeOf(reader: Reader): { type: Record<string, Plain>; raw: Uint8Array } {
  let type: Record<string, Plain> = {};
  let raw = new Uint8Array(0);
  while (reader.at < reader.end) {
    const tag = reader.tag();
    if (tag === TYPE_TAG) type = messageOf(reader.view(), "1apiVersion: 2kind:");
    else if (tag === RAW_TAG) raw = reader.view() as Uint8Array<ArrayBuffer>;
    else reader.skip(tag);
  }
  return { type, raw };
}

const TYPE_TAG = (1 << 3) | 2;
const RAW_TAG = (2 << 3) | 2;

/** `fields` is like a row of KUBERNETES_FIELDS. @throws ProtoError if the bytes are no message */
function messageOf(bytes: Uint8Array, fields: string): Record<string, Plain> {
  const reader = new Reader(bytes, 0, bytes.length);
  const known = [...fields.matchAll(/(\d+)(\w+)([:*=])(\S*)/g)];
  const object: Record<string, Plain> = {};
  while (reader.at < reader.end) {
    const tag = reader.tag();
    const number = String(tag >>> 3);
    const [, , name = number, shape, type] = known.find((field) => field[1] === number) ?? [];
    const before = object[name];
    if (shape === "=") {
      const { key = "", value = "" } = messageOf(reader.view(), `1key: 2value:${type}`);
      object[name] = { ...(before as object), [String(key)]: value };
      continue;
    }
    const value = fieldOf(reader, tag, type);
    // Kubernetes stores the texts that are not set as well.
    if (shape === ":" && value === "") continue;
    if (type === "count")
      object[name] = `${Number.parseInt(String(before ?? 0), 10) + 1} not shown`;
    else if (before === undefined) object[name] = shape === "*" ? [value] : value;
    else if (Array.isArray(before)) before.push(value);
    else object[name] = [before, value];
  }
  return object;
}

function fieldOf(reader: Reader, tag: number, type: string | undefined): Plain {
  switch (tag & 7) {
    case 0: {
      const value = reader.bigInt64();
      if (type === "bool") return value !== 0n;
      return Number.isSafeInteger(Number(value)) ? Number(value) : String(value);
    }
    case 2:
      return contentOf(reader.view(), type);
    default: {
      const from = reader.at;
      reader.skip(tag);
      return hexOf(reader.bytes.subarray(from, reader.at));
    }
  }
}

function contentOf(bytes: Uint8Array, type: string | undefined): Plain {
  switch (type) {
    case undefined:
      return guess(bytes);
    case "":
      return textOf(bytes) ?? hexOf(bytes);
    case "count":
      return "";
    case "time": {
      const { seconds } = messageOf(bytes, "1seconds:");
      if (seconds === undefined) return "";
      return new Date(Number(seconds) * 1000).toISOString().replace(".000Z", "Z");
    }
    case "quantity":
      return messageOf(bytes, "1text:")["text"] ?? "";
    case "either": {
      const { number = 0, text = number } = messageOf(bytes, "2number: 3text:");
      return text;
    }
    default:
      return messageOf(bytes, KUBERNETES_FIELDS.get(type) ?? "");
  }
}

/**
 * A field without a name may be a text, a message or bytes. Printable characters are a text, unless
 * they begin like a message whose first field is another one, and are one.
 */
function guess(bytes: Uint8Array): Plain {
  const text = textOf(bytes);
  const mayBeMessage = bytes.length > 1 && (text === undefined || bytes[0] === TYPE_TAG);
  if (mayBeMessage) {
    try {
      return messageOf(bytes, "");
    } catch {
      // It is no message.
    }
  }
  return text ?? hexOf(bytes);
}

/** Returns undefined for bytes that are not UTF-8, or that contain control characters. */
function textOf(bytes: Uint8Array): string | undefined {
  if (bytes.some((byte) => byte < 32 && byte !== 9 && byte !== 10 && byte !== 13)) return undefined;
  try {
    return decodeUtf8(bytes, 0, bytes.length);
  } catch {
    return undefined;
  }
}

function hexOf(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}
