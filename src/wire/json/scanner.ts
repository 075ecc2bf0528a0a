// Streaming (SAX-style) JSON scanner. It validates the syntax and reports tokens to `JsonEvents`.
// Each byte is read once, however the input is split into packets (the chunks passed to `push`), so
// a malicious body costs no more than a normal body. The scanner does not recurse:
// `#expectedBrackets` is an explicit bracket stack.
//
// The states between tokens (see `State`), and what each expects next:
//
//   Value       a scalar, "[" or "{"
//   ValueOrEnd  after "[": the first element, or "]"
//   KeyOrEnd    after "{": the first key, or "}"
//   Key         after a comma in an object: the next key
//   Colon       after a key: ":"
//   After       after a value in an array or object: "," or the closing bracket
//   Done        nothing, because the top-level value is complete

import { isUtf8 } from "node:buffer";
import { namedEscape } from "../../base/go-strings.ts";
import { latin1 } from "../../base/latin1.ts";

/**
 * A string with its quotes, a number or a literal; valid only during the `JsonEvents` callback that
 * receives it.
 */
export interface Token {
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
  /** The string contains a backslash. */
  readonly hasEscape: boolean;
  /** The string contains an escape like `\u00e9`. */
  readonly hasUnicodeEscape: boolean;
  /** The string contains a non-ASCII byte, so it may be invalid UTF-8. */
  readonly hasHighByte: boolean;
  /** 1-based position within the top-level value. Columns count characters, not bytes. */
  readonly line: number;
  readonly column: number;
  /** Returns up to `count` bytes after the token, limited to the current packet. */
  following(count: number): Uint8Array;
}

export interface JsonEvents {
  onKey(token: Token): void;
  onScalar(token: Token): void;
  onOpen(isObject: boolean, line: number, column: number): void;
  onClose(): void;
}

const State = {
  Value: 0,
  ValueOrEnd: 1,
  Key: 2,
  KeyOrEnd: 3,
  Colon: 4,
  After: 5,
  String: 6,
  Escape: 7,
  Hex: 8,
  Number: 9,
  Literal: 10,
  Done: 11,
} as const;

const Byte = {
  Tab: 9,
  LineFeed: 10,
  CarriageReturn: 13,
  Space: 32,
  Quote: 34,
  Comma: 44,
  Minus: 45,
  Zero: 48,
  Nine: 57,
  Colon: 58,
  OpenList: 91,
  Backslash: 92,
  CloseList: 93,
  OpenObject: 123,
  CloseObject: 125,
} as const;

/**
 * Limits the nesting, as in Go.
 * @atLeast 32 An ordinary nested transaction must fit.
 */
const MAX_DEPTH = 10_000;
const HEX_DIGITS = 4;
const ESCAPE_CHARACTERS = new Set(Buffer.from('bfnrt\\/"'));
const LITERALS: ReadonlyMap<number, string> = new Map(
  ["true", "false", "null"].map((word) => [word.charCodeAt(0), word]),
);
const EMPTY: Buffer = Buffer.alloc(0);

export class JsonScanner implements Token {
  readonly #events: JsonEvents;
  #state: number = State.Value;
  /** The closing brackets still expected, innermost last. */
  readonly #expectedBrackets: number[] = [];
  /** False while only whitespace has been read since the last `reset`. */
  #hasBegun = false;
  #isKey = false;
  #numberState = 0;
  /** The literal being read: "true", "false" or "null". */
  #literal = "";
  /** Characters of the literal, or hexadecimal digits, read so far. */
  #count = 0;

  // The current token, see `Token`.
  bytes: Uint8Array = EMPTY;
  start = 0;
  end = 0;
  hasEscape = false;
  hasUnicodeEscape = false;
  hasHighByte = false;
  line = 1;
  column = 1;
  /** The buffered beginning of a token that spans several input chunks (packets). */
  #partial: Buffer = EMPTY;
  #partialLength = 0;

  /** The offset just past the token, within the current packet. */
  #next = 0;
  #packet: Uint8Array = EMPTY;
  #packetEnd = 0;
  /** Add this to an offset in the packet to get the column. */
  #columnShift = 1;

  constructor(events: JsonEvents) {
    this.#events = events;
  }

  get isDone(): boolean {
    return this.#state === State.Done;
  }

  /** True if the next top-level value has not begun yet. */
  get isIdle(): boolean {
    return !this.#hasBegun;
  }

  /** Memory held for an incomplete token. */
  get heldBytes(): number {
    return this.#partial.length;
  }

  following(count: number): Uint8Array {
    return this.#packet.subarray(this.#next, Math.min(this.#next + count, this.#packetEnd));
  }

  /** Prepares for the next value. */
  reset(): void {
    this.#state = State.Value;
    this.#hasBegun = false;
  }

  /**
   * Consumes input. Returns the offset after the value if it is complete, otherwise `end`.
   *
   * @throws JsonError on a syntax error
   */
  push(bytes: Uint8Array, start: number, end: number): number {
    let at = start;
    this.bytes = bytes;
    this.start = start;
    this.#packet = bytes;
    this.#packetEnd = end;
    // Between calls, `#columnShift` holds the column of the next byte, which is now at `start`.
    this.#columnShift -= start;
    while (at < end && this.#state !== State.Done) {
      switch (this.#state) {
        case State.String:
          at = this.#inString(bytes, at, end);
          break;
        case State.Escape:
          this.#onEscaped(bytes[at++]!);
          break;
        case State.Hex:
          this.#onHexDigit(bytes[at++]!);
          break;
        case State.Number:
          at = this.#inNumber(bytes, at, end);
          break;
        case State.Literal:
          at = this.#inLiteral(bytes, at);
          break;
        default:
          at = this.#betweenTokens(bytes, at, end);
      }
    }
    this.#columnShift += at;
    // The states from String to Literal mean that the packet ended inside a token.
    if (this.#state >= State.String && this.#state < State.Done) this.#bufferPartial(bytes, at);
    this.bytes = EMPTY;
    this.#packet = EMPTY;
    return at;
  }

  /**
   * Signals the end of input. Returns false if no value was started.
   *
   * @throws JsonError if the value is incomplete
   */
  finish(): boolean {
    if (!this.#hasBegun) return false;
    // A number at the top level is complete only when the input ends.
    if (
      this.#state === State.Number &&
      this.#expectedBrackets.length === 0 &&
      isCompleteNumber(this.#numberState)
    ) {
      this.start = 0;
      this.#finishToken(EMPTY, 0);
    }
    if (this.#state !== State.Done) throw UNEXPECTED_EOF;
    return true;
  }

  /** Reads white space, brackets, commas and colons, and the first byte of every other token. */
  #betweenTokens(bytes: Uint8Array, from: number, end: number): number {
    let at = from;
    while (bytes[at]! <= Byte.Space) {
      const byte = bytes[at]!;
      if (byte === Byte.LineFeed) {
        this.line++;
        this.#columnShift = -at;
      } else if (byte !== Byte.Space && byte !== Byte.Tab && byte !== Byte.CarriageReturn) break;
      if (++at === end) return end;
    }
    const byte = bytes[at]!;
    switch (this.#state) {
      case State.Colon:
        if (byte !== Byte.Colon) throw unexpectedByte(byte, "after object key");
        this.#state = State.Value;
        return at + 1;
      case State.After:
        this.#onCommaOrClose(byte);
        return at + 1;
      case State.Key:
      case State.KeyOrEnd:
        if (byte === Byte.CloseObject && this.#state === State.KeyOrEnd) this.#close();
        else if (byte === Byte.Quote) this.#beginToken(State.String, at, /* isKey */ true);
        else throw unexpectedByte(byte, "looking for beginning of object key string");
        return at + 1;
      default:
        return this.#onValue(byte, at);
    }
  }

  #onValue(byte: number, at: number): number {
    if (!this.#hasBegun) {
      this.#hasBegun = true;
      this.line = 1;
      this.#columnShift = 1 - at;
    }
    if (byte === Byte.OpenObject || byte === Byte.OpenList) {
      const isObject = byte === Byte.OpenObject;
      if (this.#expectedBrackets.push(isObject ? Byte.CloseObject : Byte.CloseList) > MAX_DEPTH) {
        throw new JsonError("exceeded max depth");
      }
      this.#state = isObject ? State.KeyOrEnd : State.ValueOrEnd;
      this.#events.onOpen(isObject, this.line, at + this.#columnShift);
    } else if (byte === Byte.CloseList && this.#state === State.ValueOrEnd) {
      this.#close();
    } else if (byte === Byte.Quote) {
      this.#beginToken(State.String, at, /* isKey */ false);
    } else if (byte === Byte.Minus || (byte >= Byte.Zero && byte <= Byte.Nine)) {
      this.#beginToken(State.Number, at, /* isKey */ false);
      this.#numberState = numberStep(NumberState.Begin, byte);
    } else {
      this.#literal = LITERALS.get(byte) ?? "";
      if (this.#literal === "") throw unexpectedByte(byte, "looking for beginning of value");
      this.#beginToken(State.Literal, at, /* isKey */ false);
      this.#count = 1;
    }
    return at + 1;
  }

  #onCommaOrClose(byte: number): void {
    const closing = this.#expectedBrackets.at(-1);
    const isObject = closing === Byte.CloseObject;
    if (byte === closing) this.#close();
    else if (byte === Byte.Comma) this.#state = isObject ? State.Key : State.Value;
    else {
      throw unexpectedByte(byte, isObject ? "after object key:value pair" : "after array element");
    }
  }

  #close(): void {
    this.#expectedBrackets.pop();
    this.#state = this.#expectedBrackets.length === 0 ? State.Done : State.After;
    this.#events.onClose();
  }

  // ── tokens ──

  #beginToken(state: number, at: number, isKey: boolean): void {
    this.#state = state;
    this.#isKey = isKey;
    this.start = at;
    this.column = at + this.#columnShift;
    this.hasEscape = false;
    this.hasUnicodeEscape = false;
    this.hasHighByte = false;
  }

  #inString(bytes: Uint8Array, from: number, end: number): number {
    let bitsSeen = 0;
    let at = from;
    for (; at < end; at++) {
      const byte = bytes[at]!;
      if (byte === Byte.Quote || byte === Byte.Backslash || byte < Byte.Space) break;
      bitsSeen |= byte;
    }
    if (bitsSeen > 127) {
      this.hasHighByte = true;
      // A multi-byte character occupies only one column.
      this.#columnShift -= continuationBytes(bytes, from, at);
    }
    if (at === end) return end;
    const byte = bytes[at]!;
    if (byte === Byte.Quote) this.#finishToken(bytes, at + 1);
    else if (byte !== Byte.Backslash) throw unexpectedByte(byte, "in string literal");
    else {
      this.hasEscape = true;
      this.#state = State.Escape;
    }
    return at + 1;
  }

  #onEscaped(byte: number): void {
    this.#count = 0;
    if (byte === LETTER_U) {
      this.hasUnicodeEscape = true;
      this.#state = State.Hex;
    } else if (ESCAPE_CHARACTERS.has(byte)) this.#state = State.String;
    else throw unexpectedByte(byte, "in string escape code");
  }

  #onHexDigit(byte: number): void {
    // Setting bit 0x20 converts a letter to lower case. 0x61 to 0x66 are "a" to "f".
    const letter = byte | 0x20;
    const isDigit = (byte >= Byte.Zero && byte <= Byte.Nine) || (letter >= 0x61 && letter <= 0x66);
    if (!isDigit) throw unexpectedByte(byte, "in \\u hexadecimal character escape");
    if (++this.#count === HEX_DIGITS) this.#state = State.String;
  }

  #inNumber(bytes: Uint8Array, from: number, end: number): number {
    let state = this.#numberState;
    let at = from;
    for (; at < end; at++) {
      state = numberStep(state, bytes[at]!);
      if (state === NumberState.End) {
        this.#finishToken(bytes, at);
        break;
      }
    }
    this.#numberState = state;
    return at;
  }

  #inLiteral(bytes: Uint8Array, at: number): number {
    const word = this.#literal;
    const expected = word.charCodeAt(this.#count);
    if (bytes[at] !== expected) {
      const where = `in literal ${word} (expecting '${word[this.#count]}')`;
      throw unexpectedByte(bytes[at]!, where);
    }
    if (++this.#count === word.length) this.#finishToken(bytes, at + 1);
    return at + 1;
  }

  /** Reports the token that ends before `at`. */
  #finishToken(bytes: Uint8Array, at: number): void {
    this.#next = at;
    if (this.#partialLength > 0) {
      this.#bufferPartial(bytes, at);
      this.bytes = this.#partial;
      this.start = 0;
      this.end = this.#partialLength;
      this.#partialLength = 0;
    } else {
      this.end = at;
    }
    if (this.#isKey) {
      this.#state = State.Colon;
      this.#events.onKey(this);
    } else {
      this.#state = this.#expectedBrackets.length === 0 ? State.Done : State.After;
      this.#events.onScalar(this);
    }
    this.bytes = bytes;
    if (this.#partial.length > MAX_RETAINED_BYTES) this.#partial = EMPTY;
  }

  /** Appends the current packet's part of the token, up to `end`, to `#partial`. */
  #bufferPartial(bytes: Uint8Array, end: number): void {
    const length = this.#partialLength + end - this.start;
    if (length > this.#partial.length) {
      const larger = Buffer.allocUnsafeSlow(Math.max(length, 2 * this.#partial.length));
      larger.set(this.#partial.subarray(0, this.#partialLength));
      this.#partial = larger;
    }
    this.#partial.set(bytes.subarray(this.start, end), this.#partialLength);
    this.#partialLength = length;
  }
}

/** Buffers larger than this are not reused for the next token. */
const MAX_RETAINED_BYTES: number = 64 * 1024;

function continuationBytes(bytes: Uint8Array, start: number, end: number): number {
  let count = 0;
  for (let at = start; at < end; at++) if ((bytes[at]! & 0xc0) === 0x80) count++;
  return count;
}

// The grammar of a JSON number, byte by byte. Quoted characters and digits are input, and the other
// words are the states in `NumberState`:
//
//   begin ─┬─ "-" ─► minus ─┬─ "0" ──► zero ───┬─ "." ─► point ─► fraction ─┐
//          └────────────────┴─ 1…9 ──► whole ──┴────────────┬───────────────┘
//                                                           └─ "e" ─► e ─► sign ─► exponent

const NumberState = {
  Begin: 0,
  Minus: 1,
  Point: 2,
  E: 3,
  Sign: 4,
  /** States from here on are valid ends of a number. */
  Zero: 5,
  Whole: 6,
  Fraction: 7,
  Exponent: 8,
  End: 9,
} as const;

function isCompleteNumber(state: number): boolean {
  return state >= NumberState.Zero;
}

/**
 * Returns the state after `byte`, or `End` if the byte is not part of the number. The character
 * codes are 0x2b "+", 0x2d "-", 0x2e ".", 0x30 to 0x39 "0" to "9", and 0x65 "e".
 *
 * @throws JsonError if the number is malformed
 */
function numberStep(state: number, byte: number): number {
  const isDigit = byte >= 0x30 && byte <= 0x39;
  switch (state) {
    case NumberState.Begin:
      if (byte === 0x2d) return NumberState.Minus;
      return byte === 0x30 ? NumberState.Zero : NumberState.Whole;
    case NumberState.Minus:
      if (!isDigit) throw unexpectedByte(byte, "in numeric literal");
      return byte === 0x30 ? NumberState.Zero : NumberState.Whole;
    case NumberState.Point:
      if (!isDigit) throw unexpectedByte(byte, "after decimal point in numeric literal");
      return NumberState.Fraction;
    case NumberState.E:
      if (byte === 0x2b || byte === 0x2d) return NumberState.Sign;
      if (!isDigit) throw unexpectedByte(byte, "in exponent of numeric literal");
      return NumberState.Exponent;
    case NumberState.Sign:
      if (!isDigit) throw unexpectedByte(byte, "in exponent of numeric literal");
      return NumberState.Exponent;
    default:
      if (isDigit && state !== NumberState.Zero) return state;
      if (state === NumberState.Exponent) return NumberState.End;
      if (byte === 0x2e && state !== NumberState.Fraction) return NumberState.Point;
      return (byte | 0x20) === 0x65 ? NumberState.E : NumberState.End;
  }
}

// ── string decoding ──

/** A malformed string, with Go's message. If `hasPosition`, Go prefixes the line and column. */
export interface StringError {
  readonly text: string;
  readonly hasPosition: boolean;
}
const BACKSLASH = 92;
const LETTER_U = 0x75;
/**
 * Length of an escape like `\ud83d`.
 * @fixed JSON defines it.
 */
const ESCAPE_LENGTH = 6;
/** Maps the character after a backslash to the byte that it denotes. */
const UNESCAPED: Uint8Array = Uint8Array.from({ length: 128 }, (_, code) => code);
// Each string is a pair of characters: the letter, then the control character that it denotes.
for (const [letter, char] of ["b\b", "f\f", "n\n", "r\r", "t\t"]) {
  UNESCAPED[letter!.charCodeAt(0)] = char!.charCodeAt(0);
}

/** Returns the token as written in the input. */
export function rawText({ bytes, start, end, hasHighByte }: Token): string {
  return textOf(bytes, start, end, hasHighByte);
}

/** Returns the decoded string, or its error. */
export function decodeString(token: Token): string | StringError {
  const { bytes, start, end, hasEscape, hasHighByte, hasUnicodeEscape } = token;
  const unescaped = hasEscape ? Buffer.allocUnsafe(end - start) : EMPTY;
  const length = readString(token, unescaped);
  if (typeof length !== "number") return length;
  if (!hasEscape) return textOf(bytes, start + 1, end - 1, hasHighByte);
  return textOf(unescaped, 0, length, hasHighByte || hasUnicodeEscape);
}

/** Validates a string without decoding it. Returns its error, if any. */
export function validateString(token: Token): StringError | undefined {
  const { start, end, hasUnicodeEscape } = token;
  const result = readString(token, hasUnicodeEscape ? Buffer.allocUnsafe(end - start) : EMPTY);
  return typeof result === "number" ? undefined : result;
}

/**
 * Validates a string and, unless `unescaped` is empty, unescapes it into `unescaped`. Returns the
 * number of bytes written to `unescaped`, or the error.
 */
function readString(token: Token, unescaped: Buffer): number | StringError {
  const { bytes, start, end, hasHighByte } = token;
  if (hasHighByte && !isUtf8(bytes.subarray(start, end))) {
    return { text: "invalid UTF-8 in string", hasPosition: true };
  }
  const length = unescaped.length === 0 ? 0 : resolveEscapes(bytes, start + 1, end - 1, unescaped);
  if (length >= 0) return length;
  const rest = Buffer.concat([bytes.subarray(~length, end), token.following(ESCAPE_LENGTH)]);
  if (rest.length < ESCAPE_LENGTH) return { text: "unexpected EOF", hasPosition: false };
  const shown = JSON.stringify(rest.toString("utf8", 0, ESCAPE_LENGTH));
  return { text: `invalid escape code ${shown} in string`, hasPosition: true };
}

function textOf(bytes: Uint8Array, start: number, end: number, mayBeUtf8: boolean): string {
  if (!mayBeUtf8) return latin1(bytes, start, end);
  return Buffer.from(bytes.buffer, bytes.byteOffset + start, end - start).toString();
}

/**
 * Unescapes `bytes` into `target` and returns the length, which never exceeds the input length. For
 * an unpaired surrogate, returns `~offset`, where `offset` is where the low surrogate should be.
 */
function resolveEscapes(bytes: Uint8Array, start: number, end: number, target: Uint8Array): number {
  let to = 0;
  let at = start;
  while (at < end) {
    const byte = bytes[at]!;
    if (byte !== BACKSLASH) {
      target[to++] = byte;
      at++;
      continue;
    }
    const letter = bytes[at + 1]!;
    if (letter !== LETTER_U) {
      target[to++] = UNESCAPED[letter]!;
      at += 2;
      continue;
    }
    let point = parseHex4(bytes, at + 2);
    at += ESCAPE_LENGTH;
    if (point >= 0xd800 && point <= 0xdfff) {
      const hasNext = bytes[at] === BACKSLASH && bytes[at + 1] === LETTER_U;
      const next = hasNext ? parseHex4(bytes, at + 2) : 0;
      if (point >= 0xdc00 || next < 0xdc00 || next > 0xdfff) return ~at;
      point = 0x1_0000 + ((point - 0xd800) << 10) + (next - 0xdc00);
      at += ESCAPE_LENGTH;
    }
    to = writeCodePoint(target, to, point);
  }
  return to;
}

/** Returns the value of four hexadecimal digits. */
function parseHex4(bytes: Uint8Array, start: number): number {
  let value = 0;
  for (let at = start; at < start + 4; at++) {
    const byte = bytes[at]!;
    // The low four bits are a digit's value, or a letter's value minus 9.
    value = value * 16 + (byte & 15) + (byte > 0x39 ? 9 : 0);
  }
  return value;
}

function writeCodePoint(target: Uint8Array, start: number, point: number): number {
  let at = start;
  if (point < 0x80) {
    target[at++] = point;
    return at;
  }
  if (point < 0x800) {
    target[at++] = 0xc0 | (point >> 6);
  } else {
    if (point < 0x1_0000) {
      target[at++] = 0xe0 | (point >> 12);
    } else {
      target[at++] = 0xf0 | (point >> 18);
      target[at++] = 0x80 | ((point >> 12) & 63);
    }
    target[at++] = 0x80 | ((point >> 6) & 63);
  }
  target[at++] = 0x80 | (point & 63);
  return at;
}

/** Invalid JSON. Clients see the message, so it matches Go's. */
export class JsonError extends Error {
  override readonly name: string = "JsonError";
}

/** The input ends inside a value. */
const UNEXPECTED_EOF: JsonError = new JsonError("unexpected EOF");

const APOSTROPHE = 39;

/**
 * Returns the error for an unexpected byte. `where` completes the sentence, such as "after object
 * key".
 */
function unexpectedByte(byte: number, where: string): JsonError {
  return new JsonError(`invalid character ${quoteByte(byte)} ${where}`);
}

/**
 * Quotes a byte like Go's scanner, which shows the first byte of a non-ASCII character as Latin-1.
 */
function quoteByte(byte: number): string {
  if (byte === APOSTROPHE || byte === BACKSLASH) return `'\\${String.fromCharCode(byte)}'`;
  const named = namedEscape(byte);
  if (named !== undefined) return `'${named}'`;
  const hex = byte.toString(16).padStart(2, "0");
  if (byte < 0x20 || byte === 0x7f) return `'\\x${hex}'`;
  const isInvisible = (byte >= 0x80 && byte <= 0xa0) || byte === 0xad;
  return isInvisible ? `'\\u00${hex}'` : `'${String.fromCharCode(byte)}'`;
}
