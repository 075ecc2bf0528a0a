// How the console shows keys and values.

import { stringify } from "yaml";
import { decodeUtf8 } from "../wire/protobuf/reader.ts";
import { kubernetesObject } from "./kubernetes-object.ts";

export type Form = "YAML" | "JSON" | "Text" | "Hex";

/** Limits what is shown as YAML at once: larger objects would hold up the page for a second. */
const YAML_BYTES_MAX = 300_000;

/** Returns the forms in which a value can be shown, the most readable first. */
export function formsOf(value: Uint8Array): Form[] {
  const text = textOf(value);
  if (text === undefined) {
    return kubernetesObject(value) === undefined ? ["Hex"] : withYaml(value, "YAML", "JSON", "Hex");
  }
  if (!/^\s*[[{]/.test(text) || jsonOf(text) === undefined) return ["Text", "Hex"];
  return withYaml(value, "JSON", "YAML", "Text", "Hex");
}

/** Reports whether a value is a Kubernetes Secret, stored as protobuf or as JSON. */
export function isKubernetesSecret(value: Uint8Array): boolean {
  const text = textOf(value);
  const object = text === undefined ? kubernetesObject(value) : jsonOf(text);
  const { apiVersion, kind } = (object ?? {}) as Record<string, unknown>;
  return apiVersion === "v1" && kind === "Secret";
}

function withYaml(value: Uint8Array, ...forms: Form[]): Form[] {
  return value.length <= YAML_BYTES_MAX ? forms : forms.filter((form) => form !== "YAML");
}

/** Returns a value in one of its forms. */
export function showValue(value: Uint8Array, form: Form): string {
  const text = form === "Hex" ? undefined : textOf(value);
  switch (form) {
    case "Hex":
      return hexDump(value);
    case "Text":
      return text ?? "";
    case "JSON":
      return text === undefined
        ? JSON.stringify(kubernetesObject(value), null, 2)
        : indentJson(text);
    case "YAML":
      return stringify(text === undefined ? kubernetesObject(value) : jsonOf(text), {
        lineWidth: 0,
        aliasDuplicateObjects: false,
      });
  }
}

/** Returns undefined for bytes that are not UTF-8. */
function textOf(value: Uint8Array): string | undefined {
  try {
    const text = decodeUtf8(value, 0, value.length);
    return text.includes("\0") ? undefined : text;
  } catch {
    return undefined;
  }
}

/** Parses JSON. Integers stay exact where the engine tells their digits. */
function jsonOf(text: string): unknown {
  const exact = (_: string, value: unknown, context?: { readonly source?: string }): unknown => {
    const source = context?.source ?? "";
    const isInexact = typeof value === "number" && !Number.isSafeInteger(value);
    return isInexact && /^-?\d+$/.test(source) ? BigInt(source) : value;
  };
  try {
    return JSON.parse(text, exact);
  } catch {
    return undefined;
  }
}

/** Breaks JSON into lines. Everything else stays as it is: digits, escapes, names that repeat. */
export function indentJson(text: string): string {
  let depth = 0;
  const line = (): string => `\n${"  ".repeat(depth)}`;
  const tokens = text.matchAll(/"(?:[^"\\]|\\.)*"|[{[]\s*[\]}]|[{}[\],:]|[^\s{}[\],:"]+/g);
  let out = "";
  for (const [token] of tokens) {
    if (token === "{" || token === "[") {
      depth++;
      out += token + line();
    } else if (token === "}" || token === "]") {
      depth--;
      out += line() + token;
    } else if (token === ",") out += `,${line()}`;
    else if (token === ":") out += ": ";
    else out += /^[{[]/.test(token) ? token.replace(/\s+/g, "") : token;
  }
  return out;
}

const ROW_BYTES = 16;

function hexDump(value: Uint8Array): string {
  const rows: string[] = [];
  for (let at = 0; at < value.length; at += ROW_BYTES) {
    const row = [...value.subarray(at, at + ROW_BYTES)];
    const hex = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const text = row.map((byte) => (byte > 32 && byte < 127 ? String.fromCharCode(byte) : "."));
    const offset = at.toString(16).padStart(6, "0");
    rows.push(`${offset}  ${hex.padEnd(ROW_BYTES * 3)} ${text.join("")}`);
  }
  return rows.join("\n");
}

/** Returns a key as people read it. Bytes that are no text are written as \xff. */
export function keyText(key: string): string {
  const bytes = Uint8Array.from(key, (character) => character.charCodeAt(0));
  const readable = (text: string): string =>
    // Characters that are not seen, or change the direction of others, could hide what a key is.
    text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\\]/gu, (one) =>
      one === "\\"
        ? "\\\\"
        : one < "\x80"
          ? hexEscape(one)
          : `\\u{${one.codePointAt(0)!.toString(16)}}`,
    );
  try {
    return readable(decodeUtf8(bytes, 0, bytes.length));
  } catch {
    return key.replace(/[^\x20-\x5b\x5d-\x7e]/g, hexEscape);
  }
}

function hexEscape(character: string): string {
  return `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`;
}

/** Returns the key that somebody has typed, in the form of `keyText`. */
export function typedKey(text: string): string {
  const escaped = /\\(?:x([0-9a-f]{2})|u\{([0-9a-f]{1,5})\}|\\)/gi;
  let key = "";
  let from = 0;
  for (const { 0: whole, 1: byte, 2: point, index } of text.matchAll(escaped)) {
    key += utf8Characters(text.slice(from, index));
    if (byte !== undefined) key += String.fromCharCode(Number.parseInt(byte, 16));
    else key += point === undefined ? "\\" : utf8Characters(characterOf(point));
    from = index + whole.length;
  }
  return key + utf8Characters(text.slice(from));
}

function characterOf(hex: string): string {
  return String.fromCodePoint(Number.parseInt(hex, 16));
}

/** Returns one character for each byte of a text in UTF-8. */
function utf8Characters(text: string): string {
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}
