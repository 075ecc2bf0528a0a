// Parses and formats strings, numbers, booleans and durations exactly as Go's `strconv` and `time`
// packages do. These formats appear in etcd's flags, error messages and output, which must stay
// byte-compatible.

import { bytesOf, byteText, utf8SequenceLength } from "../base/byte-text.ts";
import { codeOfEscapeLetter, namedEscape } from "../base/go-strings.ts";

/** Thrown by the parsers below. `message` matches the corresponding Go error. */
export class ParseError extends Error {
  override name = "ParseError";
}

const BACKSLASH = 92;
const DOUBLE_QUOTE = 34;
const LETTER_X = 120;
const HEX_DIGITS = "0123456789abcdef";

let printablePattern: RegExp | undefined;

/**
 * Implements Go's `unicode.IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII
 * space. The regular expression is built lazily because V8 takes milliseconds to compile it.
 */
function isPrintable(character: string): boolean {
  printablePattern ??= /^[\p{L}\p{M}\p{N}\p{P}\p{S} ]$/u;
  return printablePattern.test(character);
}

/** Returns Go's escape sequence for a character, or undefined if the character is printable. */
function runeEscape(rune: number): string | undefined {
  const named = namedEscape(rune);
  if (named !== undefined) return named;
  if (rune < 0x20 || rune === 0x7f) return `\\x${rune.toString(16).padStart(2, "0")}`;
  if (rune < 0x7f || isPrintable(String.fromCodePoint(rune))) return undefined;
  if (rune < 0x10000) return `\\u${rune.toString(16).padStart(4, "0")}`;
  return `\\U${rune.toString(16).padStart(8, "0")}`;
}

function decodeRune(bytes: Uint8Array, at: number, length: number): number {
  if (length === 1) return bytes[at]!;
  let rune = bytes[at]! & (0xff >> (length + 1));
  for (let i = 1; i < length; i++) rune = (rune << 6) | (bytes[at + i]! & 0x3f);
  return rune;
}

/** Quotes a string like Go's `%q`. Bytes that are not valid UTF-8 are escaped, as in `\xff`. */
export function quote(value: string | Uint8Array): string {
  const bytes = typeof value === "string" ? bytesOf(value) : value;
  const quoted = new Uint8Array(maxQuotedBytes(bytes));
  return byteText(quoted.subarray(0, writeQuoted(bytes, quoted, 0)));
}

/** Returns the space that `writeQuoted` needs. No escape is longer per byte than `\xff`. */
export function maxQuotedBytes(bytes: Uint8Array): number {
  return 4 * bytes.length + 2;
}

/** Writes the result of `quote` as UTF-8. Returns the offset after it. */
export function writeQuoted(bytes: Uint8Array, target: Uint8Array, start: number): number {
  let end = start;
  target[end++] = DOUBLE_QUOTE;
  for (let at = 0; at < bytes.length; ) {
    const byte = bytes[at]!;
    if (byte >= 0x20 && byte < 0x7f) {
      if (byte === DOUBLE_QUOTE || byte === BACKSLASH) target[end++] = BACKSLASH;
      target[end++] = byte;
      at++;
      continue;
    }
    const length = utf8SequenceLength(bytes, at);
    const sequenceEnd = at + Math.max(length, 1);
    const escaped = length === 0 ? undefined : runeEscape(decodeRune(bytes, at, length));
    if (length === 0) end = writeHexEscape(byte, target, end);
    else if (escaped === undefined) while (at < sequenceEnd) target[end++] = bytes[at++]!;
    else for (let i = 0; i < escaped.length; i++) target[end++] = escaped.charCodeAt(i);
    at = sequenceEnd;
  }
  target[end++] = DOUBLE_QUOTE;
  return end;
}

/** Writes a byte as in `\xff`. Returns the offset after it. */
export function writeHexEscape(byte: number, target: Uint8Array, at: number): number {
  target[at] = BACKSLASH;
  target[at + 1] = LETTER_X;
  target[at + 2] = HEX_DIGITS.charCodeAt(byte >>> 4);
  target[at + 3] = HEX_DIGITS.charCodeAt(byte & 15);
  return at + 4;
}

/** Puts one character in single quotes, as Go's `%q` does for a rune: `'v'`. */
export function quoteCharacter(character: string): string {
  const rune = character.codePointAt(0) ?? 0xfffd;
  return `'${runeEscape(rune) ?? String.fromCodePoint(rune).replace(/['\\]/, "\\$&")}'`;
}

/** Decodes a double-quoted or back-quoted Go string. Returns undefined if it is malformed. */
export function unquote(text: string): Uint8Array | undefined {
  const delimiter = text[0];
  if (text.length < 2 || text[text.length - 1] !== delimiter) return undefined;
  const body = text.slice(1, -1);
  if (delimiter === "`") {
    return body.includes("`") ? undefined : bytesOf(body.replaceAll("\r", ""));
  }
  if (delimiter !== '"' || body.includes("\n")) return undefined;
  const out: number[] = [];
  let at = 0;
  for (const match of body.matchAll(TOKEN_PATTERN)) {
    if (match.index !== at) return undefined;
    at += match[0].length;
    if (!appendToken(out, match)) return undefined;
  }
  return at === body.length ? Uint8Array.from(out) : undefined;
}

const TOKEN_PATTERN =
  /\\x(?<hex>[0-9a-fA-F]{2})|\\(?<octal>[0-3][0-7]{2})|\\u(?<short>[0-9a-fA-F]{4})|\\U(?<long>[0-9a-fA-F]{8})|\\(?<simple>[abtnvfr"\\])|(?<plain>[^\\"]+)/g;

/**
 * Appends the bytes of `text` one by one, because `push(...bytes)` could exceed the limit on the
 * number of function arguments.
 */
function append(out: number[], text: string): void {
  for (const byte of bytesOf(text)) out.push(byte);
}

function appendToken(out: number[], match: RegExpExecArray): boolean {
  const { hex, octal, simple, short, long, plain } = match.groups ?? {};
  const byte = hex ?? octal;
  const codePoint = short ?? long;
  if (byte !== undefined) {
    out.push(Number.parseInt(byte, hex === undefined ? 8 : 16));
  } else if (simple !== undefined) {
    out.push(/\w/.test(simple) ? codeOfEscapeLetter(simple) : simple.charCodeAt(0));
  } else if (codePoint !== undefined) {
    const rune = Number.parseInt(codePoint, 16);
    if (rune > 0x10ffff || (rune >= 0xd800 && rune < 0xe000)) return false;
    append(out, String.fromCodePoint(rune));
  } else append(out, plain ?? "");
  return true;
}

// Numbers.

const digitPatternByBase: Readonly<Record<number, RegExp>> = {
  2: /^[01]+$/,
  8: /^[0-7]+$/,
  10: /^[0-9]+$/,
  16: /^[0-9a-fA-F]+$/,
};
const prefixByBase: Readonly<Record<number, string>> = { 2: "0b", 8: "0o", 10: "", 16: "0x" };

/**
 * Parses an unsigned number. With base 0, as in Go, the prefix selects the base and underscores may
 * separate digits.
 */
function parseMagnitude(text: string, base: number): bigint | undefined {
  let digits = text;
  let radix = base;
  if (base === 0) {
    const lower = text.toLowerCase();
    if (lower.startsWith("0x")) radix = 16;
    else if (lower.startsWith("0b")) radix = 2;
    else if (lower.startsWith("0o") || /^0./.test(lower)) radix = 8;
    else radix = 10;
    digits = radix === 10 ? text : text.slice(/^0[xbo]/i.test(text) ? 2 : 1);
    if (digits.includes("_")) {
      const allowed = radix === 10 ? /^[0-9]+(_[0-9]+)*$/ : /^_?[0-9a-fA-F]+(_[0-9a-fA-F]+)*$/;
      if (!allowed.test(digits)) return undefined;
      digits = digits.replaceAll("_", "");
    }
  }
  if (!digitPatternByBase[radix]!.test(digits)) return undefined;
  // BigInt() reads digits without a prefix as decimal, even if they have leading zeros, so other
  // bases need their prefix.
  return BigInt(prefixByBase[radix]! + digits);
}

function numberError(func: string, text: string, reason: string): ParseError {
  return new ParseError(`strconv.${func}: parsing ${quote(text)}: ${reason}`);
}

/** @throws ParseError `strconv.ParseInt: parsing "x": invalid syntax` */
export function parseInt64(text: string, base = 10): bigint {
  const sign = text[0] === "-" || text[0] === "+" ? text[0] : "";
  const value = parseMagnitude(text.slice(sign.length), base);
  if (value === undefined) throw numberError("ParseInt", text, "invalid syntax");
  const signed = sign === "-" ? -value : value;
  if (BigInt.asIntN(64, signed) !== signed) {
    throw numberError("ParseInt", text, "value out of range");
  }
  return signed;
}

/** @throws ParseError `strconv.ParseUint: parsing "x": invalid syntax` */
export function parseUint64(text: string, base = 10): bigint {
  const value = parseMagnitude(text, base);
  if (value === undefined) throw numberError("ParseUint", text, "invalid syntax");
  if (BigInt.asUintN(64, value) !== value) {
    throw numberError("ParseUint", text, "value out of range");
  }
  return value;
}

/** @throws ParseError */
export function parseBool(text: string): boolean {
  if (["1", "t", "T", "true", "TRUE", "True"].includes(text)) return true;
  if (["0", "f", "F", "false", "FALSE", "False"].includes(text)) return false;
  throw numberError("ParseBool", text, "invalid syntax");
}

// Durations.

const unitNs: Readonly<Record<string, number>> = {
  ns: 1,
  us: 1e3,
  "\u00b5s": 1e3,
  "\u03bcs": 1e3,
  ms: 1e6,
  s: 1e9,
  m: 60e9,
  h: 3600e9,
};

/** Go's durations are int64 nanoseconds. Anything larger is an "invalid duration". */
const MAX_DURATION_NS = 2 ** 63;

/** Returns nanoseconds. @throws ParseError `time: invalid duration "abc"` */
export function parseDuration(text: string): number {
  const negative = text[0] === "-";
  let rest = negative || text[0] === "+" ? text.slice(1) : text;
  if (rest === "0") return 0;
  if (rest === "") throw new ParseError(`time: invalid duration ${quote(text)}`);
  let total = 0;
  while (rest !== "") {
    const number = /^(\d+\.?\d*|\.\d+)/.exec(rest)?.[0];
    if (number === undefined) throw new ParseError(`time: invalid duration ${quote(text)}`);
    rest = rest.slice(number.length);
    const unit = /^[^\d.]+/.exec(rest)?.[0];
    if (unit === undefined) {
      throw new ParseError(`time: missing unit in duration ${quote(text)}`);
    }
    const scale = unitNs[unit];
    if (scale === undefined) {
      throw new ParseError(`time: unknown unit ${quote(unit)} in duration ${quote(text)}`);
    }
    rest = rest.slice(unit.length);
    total += Number(number) * scale;
    if (total >= MAX_DURATION_NS) throw new ParseError(`time: invalid duration ${quote(text)}`);
  }
  total = Math.trunc(total);
  return negative ? -total : total;
}
