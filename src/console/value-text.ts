// Converts keys and values to and from text. Both can hold arbitrary bytes. Keys are passed as
// strings with one character per byte.

import { stringify } from "yaml";
import { decodeUtf8 } from "../wire/protobuf/reader.ts";
import { prefixEnd } from "./key-tree.ts";
import { decodeKubernetesObject } from "./kubernetes-object.ts";

export type ValueFormat = "YAML" | "JSON" | "Text" | "Hex";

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
  if (!/^\s*[[{]/.test(text) || parseJson(text) === undefined) return ["Text", "Hex"];
  return omitYamlIfLarge(value, "JSON", "YAML", "Text", "Hex");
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
    case "JSON":
      return text === undefined
        ? JSON.stringify(decodeKubernetesObject(value), null, 2)
        : indentJson(text);
    case "YAML":
      return stringify(text === undefined ? decodeKubernetesObject(value) : parseJson(text), {
        lineWidth: 0,
        aliasDuplicateObjects: false,
      });
  }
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

/**
 * Returns a value as text if a textarea can hold it without changing a byte. Browsers normalize
 * line endings, so text with a carriage return is not editable.
 */
export function editableText(value: Uint8Array): string | undefined {
  const text = decodeText(value);
  if (text === undefined || text.includes("\r")) return undefined;
  return new TextEncoder().encode(text).length === value.length ? text : undefined;
}

/** Returns undefined for invalid JSON. Large integers stay exact if the browser supports it. */
function parseJson(text: string): unknown {
  const reviver = (_: string, value: unknown, context?: { readonly source?: string }): unknown => {
    const source = context?.source ?? "";
    const isInexact = typeof value === "number" && !Number.isSafeInteger(value);
    return isInexact && /^-?\d+$/.test(source) ? BigInt(source) : value;
  };
  try {
    return JSON.parse(text, reviver);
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

/** Formats a key for display. Bytes that are not printable UTF-8 are escaped, as in \xff. */
export function formatKey(key: string): string {
  const bytes = Uint8Array.from(key, (character) => character.charCodeAt(0));
  const escapeControls = (text: string): string =>
    // Invisible and bidirectional control characters could make one key look like another.
    text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\\]/gu, (character) =>
      character === "\\"
        ? "\\\\"
        : character < "\x80"
          ? hexEscape(character)
          : `\\u{${character.codePointAt(0)!.toString(16)}}`,
    );
  try {
    return escapeControls(decodeUtf8(bytes, 0, bytes.length));
  } catch {
    return key.replace(/[^\x20-\x5b\x5d-\x7e]/g, hexEscape);
  }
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
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}
