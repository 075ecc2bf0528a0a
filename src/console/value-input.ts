// The formats in which a value can be typed. A textarea turns every CR into LF, so a line break
// stands for LF in "Text", and for CRLF in "CRLF text". The others can express all bytes.
//
// Values are strings with one character per byte.

import { bytesOf, decodeText, escapeValue, parseKey, utf8ByteString } from "./value-text.ts";

export const INPUT_FORMATS = ["Text", "CRLF text", "Escaped", "Hex", "Base64"] as const;
export type InputFormat = (typeof INPUT_FORMATS)[number];

/** The content of the editor's field. */
export interface ValueInput {
  readonly format: InputFormat;
  readonly text: string;
}

/** Returns undefined if `format` cannot express the value. */
export function toInput(value: string, format: InputFormat): ValueInput | undefined {
  const text = encode(value, format);
  return text === undefined ? undefined : { format, text };
}

/** Returns a value in the most readable format that can express it. */
export function bestInput(value: string): ValueInput {
  const isText = decodeText(bytesOf(value)) !== undefined;
  return (
    toInput(value, "Text") ??
    toInput(value, "CRLF text") ??
    toInput(value, isText ? "Escaped" : "Hex")!
  );
}

function encode(value: string, format: InputFormat): string | undefined {
  switch (format) {
    case "Text":
      return value.includes("\r") ? undefined : decodeText(bytesOf(value));
    case "CRLF text":
      return /(?<!\r)\n/.test(value) ? undefined : encode(value.replaceAll("\r\n", "\n"), "Text");
    case "Escaped":
      return escapeValue(value);
    case "Hex":
      return value
        .replace(/./gs, (byte) => `${byte.charCodeAt(0).toString(16).padStart(2, "0")} `)
        .replace(/(.{47}) /g, "$1\n")
        .trimEnd();
    case "Base64":
      return btoa(value);
  }
}

const ESCAPE = /\\(?:[\\rnt]|x[0-9a-fA-F]{2}|u\{[0-9a-fA-F]{1,5}\})/g;
const SHORT_ESCAPES: Readonly<Record<string, string>> = { "\\r": "\r", "\\n": "\n", "\\t": "\t" };

/** Returns the value, or an error that explains the format. */
export function parseInput({ format, text }: ValueInput): string | Error {
  switch (format) {
    case "Text":
      return utf8ByteString(text);
    case "CRLF text":
      return utf8ByteString(text).replaceAll("\n", "\r\n");
    case "Escaped":
      return text.replace(ESCAPE, "").includes("\\")
        ? new Error("A backslash must start \\\\, \\r, \\n, \\t, \\xff or \\u{200b}.")
        : parseKey(text.replace(ESCAPE, (sequence) => SHORT_ESCAPES[sequence] ?? sequence));
    case "Hex": {
      const digits = text.replace(/\s/g, "");
      return digits.length % 2 === 1 || /[^0-9a-f]/i.test(digits)
        ? new Error("Each byte needs two hexadecimal digits.")
        : digits.replace(/../g, (byte) => String.fromCharCode(Number.parseInt(byte, 16)));
    }
    case "Base64":
      try {
        return atob(text);
      } catch {
        return new Error("The text is not valid base64.");
      }
  }
}

/**
 * Replaces `[start, end)` of a "Text", "CRLF text" or "Escaped" input with text that has carriage
 * returns. The result has a format that keeps them. `cursor` is the position after the new text.
 */
export function insertExactly(
  { format, text }: ValueInput,
  { start, end }: { readonly start: number; readonly end: number },
  inserted: string,
): { readonly input: ValueInput; readonly cursor: number } {
  const [head, tail, middle] = [text.slice(0, start), text.slice(end), utf8ByteString(inserted)];
  if (format === "Escaped") {
    const before = head + escapeValue(middle);
    return { input: { format, text: before + tail }, cursor: before.length };
  }
  const bytesIn = (part: string): string => parseInput({ format, text: part }) as string;
  const input = bestInput(bytesIn(head) + middle + bytesIn(tail));
  const after = encode(bytesIn(tail), input.format) ?? tail;
  return { input, cursor: input.text.length - after.length };
}
