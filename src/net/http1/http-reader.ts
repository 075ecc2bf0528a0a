// An incremental HTTP/1.1 parser for client requests and peer responses. Body bytes are passed to
// `onBody` without copying.
//
//   first line, headers ─► onHead ─► body: chunked, fixed length, or to EOF ───► onBody … ─► onEnd
//        ▲─────────────────────────────────── next() ─────────────────────────────────────────┘
//
// The reader stops after each message until `next` is called, so pipelined requests stay unparsed
// and use no more memory than their raw bytes. Like Go, it accepts a bare LF in the head (the first
// line and the headers). Chunk framing must use CRLF, to prevent request smuggling through a proxy
// (CVE-2025-22871).

import { HEADER_OVERHEAD_BYTES, MAX_HEADER_NAME_LENGTH } from "../limits.ts";
import { UnreadBytes } from "../unread-bytes.ts";

/**
 * Limits the head (the first line and the headers). This leaves room for many tokens and cookies.
 * @atLeast 1024 An ordinary request must fit.
 */
const MAX_HEAD_BYTES = 64 * 1024;
/**
 * Limits the number of headers, because each has a fixed memory overhead.
 * @atLeast 16 An ordinary request must fit.
 */
const MAX_HEADERS = 256;
/** Limits a chunk-size line, including its extensions, and each trailer line. */
const MAX_LINE_BYTES = 4096;

/** Headers by lowercase name. The values of a repeated header are joined with commas. */
export type HttpHeaders = Readonly<Record<string, string | undefined>>;

/** A malformed or unsupported HTTP/1.1 message. */
export class HttpParseError extends Error {
  /** The HTTP status with which to reject it. */
  readonly status: number;

  constructor(status: number, message: string) {
    super(message);
    this.status = status;
  }
}

/**
 * What follows a head that declares no body length: no body, a body that lasts until EOF, or
 * another head (after a 1xx response).
 */
export type BodyFraming = "no-body" | "until-eof" | "another-head";

export interface HttpReaderHooks {
  /** Called before the body. @throws HttpParseError */
  onHead(firstLine: string, headers: HttpHeaders): BodyFraming;
  /** The bytes remain valid after the call, unless they came from `receiveBorrowed`. */
  onBody(bytes: Uint8Array): void;
  onEnd(): void;
}

/**
 * What the reader expects next. "size" is a chunk-size line, "data-end" is the line break after a
 * chunk, and "until-eof" is a body without a declared length. "done" means the message is complete.
 */
type ParserState = "head" | "size" | "data" | "data-end" | "trailers" | "until-eof" | "done";

const CR = 13;
const LF = 10;
const NAME = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]+$/;
const VALUE = /^[\t\x20-\x7e\x80-\xff]*$/;
const MAX_SIZE_DIGITS = 12;
/** The size of a chunk and its extensions. */
const CHUNK = /^([0-9a-fA-F]{1,12})[\t ]*(;[\t\x20-\x7e\x80-\xff]*)?$/;

export class HttpReader {
  readonly #hooks: HttpReaderHooks;
  readonly #input = new UnreadBytes();
  #state: ParserState = "head";
  /** Bytes of the current line already scanned for a line break. */
  #searchedBytes = 0;
  #firstLine = "";
  #headers: Record<string, string | undefined> = Object.create(null);
  #headerCount = 0;
  #headBytes = 0;
  /**
   * Total size of the lowercased header names. They use memory in addition to `#headBytes`, because
   * each header value is a substring that keeps its whole line in memory, including the original
   * name.
   */
  #nameBytes = 0;
  /** Bytes remaining in the body or in the current chunk. */
  #remainingBytes = 0;
  #isChunked = false;
  #isReading = false;
  #isPaused = false;

  constructor(hooks: HttpReaderHooks) {
    this.#hooks = hooks;
  }

  /** Bytes that were received but not parsed yet. */
  get unreadBytes(): number {
    return this.#input.available;
  }

  /** Memory pinned by the unread bytes, which may be a small part of their buffer. */
  get bufferBytes(): number {
    return this.#input.bytes.buffer.byteLength;
  }

  /** Heap held by the head of the current message. */
  get headMemoryBytes(): number {
    return this.#headBytes + this.#nameBytes + this.#headerCount * HEADER_OVERHEAD_BYTES;
  }

  get isPaused(): boolean {
    return this.#isPaused;
  }

  /** Reports whether a head has begun to arrive. */
  get isInHead(): boolean {
    return this.#state === "head" && this.#headBytes + this.#input.available > 0;
  }

  /**
   * Reports whether the whole request has arrived. Valid only after the head has been parsed, and
   * not for a response whose body lasts until EOF.
   */
  get isComplete(): boolean {
    return this.#state === "done" || (!this.#isChunked && this.#remainingBytes === 0);
  }

  /** Parses the received bytes. @throws HttpParseError */
  receive(bytes: Uint8Array): void {
    this.#input.append(bytes);
    this.#read();
  }

  /** Like `receive`, for bytes that the caller reuses afterward. @throws HttpParseError */
  receiveBorrowed(bytes: Uint8Array): void {
    this.receive(bytes);
    this.#input.detach();
  }

  /** Handles the end of the connection. @throws HttpParseError if the message is incomplete */
  receiveEnd(): void {
    if (this.#state === "done") return;
    if (this.#state !== "until-eof") throw new HttpParseError(400, "unexpected EOF");
    this.#end();
  }

  /** Reads the next message. @throws HttpParseError */
  next(): void {
    this.#state = "head";
    this.#headers = Object.create(null);
    this.#firstLine = "";
    this.#headBytes = this.#nameBytes = this.#headerCount = 0;
    this.#read();
  }

  /** Stops before the next chunk of the body. */
  pause(): void {
    this.#isPaused = true;
  }

  /** @throws HttpParseError */
  resume(): void {
    this.#isPaused = false;
    this.#read();
  }

  /** Returns the unparsed bytes, for another protocol that takes over the connection. */
  takeRest(): Buffer {
    const { bytes, at, end } = this.#input;
    this.#input.consumeTo(end);
    this.#input.releaseIfEmpty();
    this.#state = "done";
    return Buffer.from(bytes.subarray(at, end));
  }

  #read(): void {
    // A hook may reenter through `next` or `resume`. The outer loop then continues the work.
    if (this.#isReading) return;
    this.#isReading = true;
    try {
      while (this.#state !== "done" && !this.#isPaused && this.#step());
    } finally {
      this.#isReading = false;
      this.#input.releaseIfEmpty();
    }
  }

  /** Returns false if more input is needed. */
  #step(): boolean {
    if (this.#state === "data" || this.#state === "until-eof") return this.#readData();
    if (this.#state === "data-end") return this.#readDataEnd();
    if (this.#state === "size") {
      if (this.#input.available === 0) return false;
      if (this.#readPlainSize()) return true;
    }
    const isHead = this.#state === "head";
    const lineStart = this.#input.at;
    const line = this.#readLine(isHead ? MAX_HEAD_BYTES - this.#headBytes : MAX_LINE_BYTES);
    if (line === null) return false;
    if (!isHead) this.#onChunkLine(line);
    else {
      this.#headBytes += this.#input.at - lineStart;
      this.#onHeadLine(line);
    }
    return true;
  }

  /**
   * Reads a complete chunk-size line that has only digits. Returns false for any other input. Each
   * Raft message arrives in its own chunk, so this avoids creating strings.
   */
  #readPlainSize(): boolean {
    const { bytes, at: start, end } = this.#input;
    const digitsEnd = Math.min(end, start + MAX_SIZE_DIGITS);
    let at = start;
    let size = 0;
    for (; at < digitsEnd; at++) {
      const digit = hexDigitValue(bytes[at]!);
      if (digit < 0) break;
      size = size * 16 + digit;
    }
    if (at === start || at + 2 > end || bytes[at] !== CR || bytes[at + 1] !== LF) return false;
    this.#input.consumeTo(at + 2);
    this.#searchedBytes = 0;
    this.#beginChunk(size);
    return true;
  }

  #beginChunk(sizeBytes: number): void {
    this.#remainingBytes = sizeBytes;
    this.#state = sizeBytes === 0 ? "trailers" : "data";
  }

  /** Returns the next line without its terminator, or null if it is incomplete. */
  #readLine(maxBytes: number): string | null {
    const { bytes, at, end } = this.#input;
    const found = bytes.subarray(at + this.#searchedBytes, end).indexOf(LF);
    const length = found < 0 ? end - at : this.#searchedBytes + found;
    if (length >= maxBytes) throw this.#tooLongError();
    this.#searchedBytes = found < 0 ? length : 0;
    if (found < 0) return null;
    this.#input.consumeTo(at + length + 1);
    const hasCr = length > 0 && bytes[at + length - 1] === CR;
    if (!hasCr && this.#state !== "head") throw malformedChunk();
    return Buffer.from(bytes.buffer, bytes.byteOffset + at, hasCr ? length - 1 : length).toString(
      "latin1",
    );
  }

  #onHeadLine(line: string): void {
    if (this.#firstLine === "") {
      // An empty line leaves `#firstLine` empty and is thus skipped. Old clients send such a line
      // after the body of a POST.
      this.#firstLine = line;
      return;
    }
    if (line === "") {
      this.#beginBody();
      return;
    }
    const colon = line.indexOf(":");
    const name = line.slice(0, Math.max(colon, 0));
    const value = trimWhitespace(line.slice(colon + 1));
    if (!NAME.test(name)) throw new HttpParseError(400, "invalid header name");
    if (!VALUE.test(value)) throw new HttpParseError(400, "invalid header value");
    if (++this.#headerCount > MAX_HEADERS) throw this.#tooLongError();
    if (name.length > MAX_HEADER_NAME_LENGTH) return;
    const key = name.toLowerCase();
    this.#nameBytes += key.length;
    const earlierValues = this.#headers[key];
    this.#headers[key] = earlierValues === undefined ? value : `${earlierValues}, ${value}`;
  }

  #beginBody(): void {
    const headers = this.#headers;
    const encoding = headers["transfer-encoding"];
    const length = headers["content-length"];
    this.#isChunked = encoding !== undefined;
    if (this.#isChunked && encoding!.toLowerCase() !== "chunked") {
      throw new HttpParseError(501, "Unsupported transfer encoding");
    }
    // Reject ambiguous framing, which enables request smuggling through a proxy.
    if (length !== undefined && this.#isChunked)
      throw new HttpParseError(400, "both Content-Length and Transfer-Encoding are set");
    if (length !== undefined && !/^\d{1,15}$/.test(length)) {
      throw new HttpParseError(400, "bad Content-Length");
    }
    this.#remainingBytes = this.#isChunked ? 0 : Number(length ?? 0);
    this.#state = this.#isChunked ? "size" : this.#remainingBytes > 0 ? "data" : "done";
    const framing = this.#hooks.onHead(this.#firstLine, headers);
    if (framing === "another-head") this.next();
    else if (framing === "until-eof" && !this.#isChunked && length === undefined) {
      this.#state = "until-eof";
    } else if (this.#state === "done") this.#hooks.onEnd();
  }

  #readData(): boolean {
    const { bytes, at, end } = this.#input;
    const isUntilEof = this.#state === "until-eof";
    const dataEnd = isUntilEof ? end : Math.min(end, at + this.#remainingBytes);
    if (dataEnd === at) return false;
    this.#input.consumeTo(dataEnd);
    if (!isUntilEof) this.#remainingBytes -= dataEnd - at;
    const isEnd = !isUntilEof && this.#remainingBytes === 0;
    if (isEnd && this.#isChunked) this.#state = "data-end";
    this.#hooks.onBody(at === 0 && dataEnd === bytes.length ? bytes : bytes.subarray(at, dataEnd));
    if (isEnd && !this.#isChunked) this.#end();
    return true;
  }

  /** Reads the line break after a chunk. */
  #readDataEnd(): boolean {
    const { bytes, at, available } = this.#input;
    if (available > 0 && bytes[at] !== CR) throw malformedChunk();
    if (available < 2) return false;
    if (bytes[at + 1] !== LF) throw malformedChunk();
    this.#input.consumeTo(at + 2);
    this.#state = "size";
    return true;
  }

  #onChunkLine(line: string): void {
    if (this.#state === "trailers") {
      if (line === "") this.#end();
    } else {
      const [, digits] = CHUNK.exec(line) ?? [];
      if (digits === undefined) throw malformedChunk();
      this.#beginChunk(Number.parseInt(digits, 16));
    }
  }

  #end(): void {
    this.#state = "done";
    this.#hooks.onEnd();
  }

  #tooLongError(): HttpParseError {
    if (this.#state !== "head") return malformedChunk();
    return new HttpParseError(431, "Request Header Fields Too Large");
  }
}

/**
 * Strips spaces and tabs from both ends. `trim` would strip other characters too, and we could then
 * interpret the header differently than a proxy does. A regular expression would take quadratic
 * time.
 */
function trimWhitespace(text: string): string {
  let start = 0;
  let end = text.length;
  while (start < end && isWhitespace(text[start]!)) start++;
  while (start < end && isWhitespace(text[end - 1]!)) end--;
  return text.slice(start, end);
}

/** Returns -1 if the byte is not a hexadecimal digit. */
function hexDigitValue(byte: number): number {
  if (byte >= 0x30 && byte <= 0x39) return byte - 0x30;
  const lowercase = byte | 0x20;
  return lowercase >= 0x61 && lowercase <= 0x66 ? lowercase - 0x61 + 10 : -1;
}

function isWhitespace(character: string): boolean {
  return character === " " || character === "\t";
}

function malformedChunk(): HttpParseError {
  return new HttpParseError(400, "malformed chunked encoding");
}
