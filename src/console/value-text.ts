// Converts keys and values to and from text. Both can hold arbitrary bytes. Keys are passed as
// strings with one character per byte.

import { parseDocument, type ScalarTag, stringify, visit } from "yaml";
import { decodeUtf8 } from "../wire/protobuf/reader.ts";
import { prefixEnd } from "./key-tree.ts";
import { decodeKubernetesObject } from "./kubernetes-object.ts";

export type ValueFormat = "YAML" | "JSON" | "Text" | "Escaped" | "Hex";

/** Converting a larger object to YAML would block the page for a second or more. */
const MAX_YAML_BYTES = 300_000;

/** Returns the formats in which a value can be displayed, most readable first. */
export function availableFormats(value: Uint8Array): ValueFormat[] {
  const text = decodeText(value);
  if (text === undefined) {
    return decodeKubernetesObject(value) === undefined
      ? ["Hex"]
      : omitYamlIfLarge(value, "YAML", "JSON", "Hex");
  }
  // Plain text would hide these characters.
  const hasHidden = /(?![\n\t])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u.test(text);
  const asText: ValueFormat[] = hasHidden ? ["Escaped", "Text", "Hex"] : ["Text", "Escaped", "Hex"];
  if (!/^\s*[[{]/.test(text) || parseJson(text) === undefined) return asText;
  return omitYamlIfLarge(value, "JSON", "YAML", ...asText);
}

/** Reports whether a value is a Kubernetes Secret, stored as protobuf or as JSON. */
export function isKubernetesSecret(value: Uint8Array): boolean {
  const text = decodeText(value);
  const object = text === undefined ? decodeKubernetesObject(value) : parseJson(text);
  const { apiVersion, kind } = (object ?? {}) as Record<string, unknown>;
  return apiVersion === "v1" && kind === "Secret";
}

function omitYamlIfLarge(value: Uint8Array, ...formats: ValueFormat[]): ValueFormat[] {
  return value.length <= MAX_YAML_BYTES ? formats : formats.filter((format) => format !== "YAML");
}

/** Renders a value in one of its `availableFormats`. */
export function formatValue(value: Uint8Array, format: ValueFormat): string {
  const text = format === "Hex" ? undefined : decodeText(value);
  switch (format) {
    case "Hex":
      return hexDump(value);
    case "Text":
      return text ?? "";
    case "Escaped":
      return escapeValue(byteString(value));
    case "JSON":
      return text === undefined
        ? JSON.stringify(decodeKubernetesObject(value), null, 2)
        : indentJson(text);
    case "YAML":
      return text === undefined
        ? stringify(decodeKubernetesObject(value), { lineWidth: 0, aliasDuplicateObjects: false })
        : jsonToYaml(text);
  }
}

/** A JSON number as it was written, because a double cannot hold every number. */
class NumberText {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }
}

const NUMBER_TEXT_TAG: ScalarTag = {
  tag: "number-text",
  default: true,
  identify: (value) => value instanceof NumberText,
  resolve: (text) => new NumberText(text),
  stringify: ({ value }) => (value as NumberText).text,
};

/** JSON is valid YAML. Unlike `JSON.parse`, this parser keeps numbers, order and duplicate keys. */
function jsonToYaml(json: string): string {
  const options = { uniqueKeys: false, customTags: [NUMBER_TEXT_TAG] };
  const document = parseDocument(indentJson(json), options);
  // The parser has a limit on nesting. The JSON is still a correct YAML rendering.
  if (document.errors.length > 0) return json;
  visit(document, {
    Collection(_, node) {
      node.flow = false;
    },
    Scalar(_, node) {
      if (typeof node.value === "number") node.value = new NumberText(node.source!);
      // Quote a string only if it needs quotes.
      delete node.type;
    },
  });
  return document.toString({ lineWidth: 0 });
}

/**
 * Decodes a value as UTF-8. Returns undefined for binary data: invalid UTF-8, or anything with a
 * NUL byte.
 */
export function decodeText(value: Uint8Array): string | undefined {
  try {
    const text = decodeUtf8(value, 0, value.length);
    return text.includes("\0") ? undefined : text;
  } catch {
    return undefined;
  }
}

/** Returns undefined for invalid JSON. */
function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** Pretty-prints JSON without parsing it, which preserves numbers, escapes and duplicate keys. */
export function indentJson(text: string): string {
  let depth = 0;
  const newline = (): string => `\n${"  ".repeat(depth)}`;
  const tokens = text.matchAll(/"(?:[^"\\]|\\.)*"|[{[]\s*[\]}]|[{}[\],:]|[^\s{}[\],:"]+/g);
  let out = "";
  for (const [token] of tokens) {
    if (token === "{" || token === "[") {
      depth++;
      out += token + newline();
    } else if (token === "}" || token === "]") {
      depth--;
      out += newline() + token;
    } else if (token === ",") out += `,${newline()}`;
    else if (token === ":") out += ": ";
    else out += /^[{[]/.test(token) ? token.replace(/\s+/g, "") : token;
  }
  return out;
}

const ROW_BYTES = 16;

function hexDump(value: Uint8Array): string {
  const rows: string[] = [];
  for (let start = 0; start < value.length; start += ROW_BYTES) {
    const row = [...value.subarray(start, start + ROW_BYTES)];
    const hex = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const text = row.map((byte) => (byte > 32 && byte < 127 ? String.fromCharCode(byte) : "."));
    const offset = start.toString(16).padStart(6, "0");
    rows.push(`${offset}  ${hex.padEnd(ROW_BYTES * 3)} ${text.join("")}`);
  }
  return rows.join("\n");
}

/**
 * Formats a key for display, so that different keys look different. Bytes that are not printable
 * UTF-8 are escaped, as in \xff, and so is a space unless it stands alone between other characters.
 */
export function formatKey(key: string): string {
  return escapeInvisible(key).replace(/^ +| +$| {2,}/g, (spaces) => "\\x20".repeat(spaces.length));
}

/** These characters are invisible, look like a space, or change the direction of the text. */
const INVISIBLE = /(?! )[\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}\\]/gu;

function escapeInvisible(byteText: string): string {
  const bytes = bytesOf(byteText);
  try {
    return decodeUtf8(bytes, 0, bytes.length).replace(INVISIBLE, (character) =>
      character === "\\"
        ? "\\\\"
        : character < "\x80"
          ? hexEscape(character)
          : `\\u{${character.codePointAt(0)!.toString(16)}}`,
    );
  } catch {
    return byteText.replace(/[^\x20-\x5b\x5d-\x7e]/g, hexEscape);
  }
}

const SHORT_ESCAPES: Readonly<Record<string, string>> = { "\\x0d": "\\r", "\\x09": "\\t" };

/**
 * Formats a value, given with one character per byte, so that every byte is visible. It is escaped
 * like a key, but keeps its lines and their indentation.
 */
export function escapeValue(value: string): string {
  const escapeLine = (line: string): string =>
    escapeInvisible(line)
      .replace(/\\\\|\\x0[9d]/g, (sequence) => SHORT_ESCAPES[sequence] ?? sequence)
      .replace(/ $/, "\\x20");
  return value.split("\n").map(escapeLine).join("\n");
}

/** Formats the bounds of a range request: "a", "a/*" for a prefix, or "[a, b)". */
export function formatRange(key: string, rangeEnd: string): string {
  if (rangeEnd === "") return formatKey(key);
  if (rangeEnd === "\0" && key === "\0") return "all keys";
  if (rangeEnd === prefixEnd(key)) return `${formatKey(key)}*`;
  return `[${formatKey(key)}, ${rangeEnd === "\0" ? "end" : formatKey(rangeEnd)})`;
}

function hexEscape(character: string): string {
  return `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`;
}

/** The inverse of `formatKey`. */
export function parseKey(text: string): string {
  const escaped = /\\(?:x([0-9a-f]{2})|u\{([0-9a-f]{1,5})\}|\\)/gi;
  let key = "";
  let from = 0;
  for (const { 0: sequence, 1: byte, 2: codePoint, index } of text.matchAll(escaped)) {
    key += utf8ByteString(text.slice(from, index));
    if (byte !== undefined) key += String.fromCharCode(Number.parseInt(byte, 16));
    else key += codePoint === undefined ? "\\" : utf8ByteString(fromHexCodePoint(codePoint));
    from = index + sequence.length;
  }
  return key + utf8ByteString(text.slice(from));
}

function fromHexCodePoint(hex: string): string {
  return String.fromCodePoint(Number.parseInt(hex, 16));
}

/** Encodes text as UTF-8 and returns a string with one character per byte. */
export function utf8ByteString(text: string): string {
  return byteString(new TextEncoder().encode(text));
}

/** @fixed Well below the number of arguments that a call can have. */
const CONVERSION_CHUNK_BYTES = 8192;

/** Returns a string with one character per byte. */
export function byteString(bytes: Uint8Array): string {
  let text = "";
  for (let at = 0; at < bytes.length; at += CONVERSION_CHUNK_BYTES) {
    text += Reflect.apply(
      String.fromCharCode,
      null,
      bytes.subarray(at, at + CONVERSION_CHUNK_BYTES),
    );
  }
  return text;
}

/** The inverse of `byteString`. */
export function bytesOf(text: string): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(text.length);
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at);
  return bytes;
}

/** Encodes each byte of a key for a URL, as a browser encodes the UTF-8 of a name that is typed. */
export function encodeUrlKey(key: string): string {
  return key.replace(/[^\w.~-]/g, (byte) => `%${hexEscape(byte).slice(2).toUpperCase()}`);
}

/** The inverse of `encodeUrlKey`. Anything but an escape stands for itself. */
export function decodeUrlKey(text: string): string {
  return utf8ByteString(text).replace(/%([0-9a-f]{2})/gi, (_, hex: string) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
}
