// The file that `etcdctl export` writes and `etcdctl import` reads, in JSON Lines:
//
//   {"format":"quorate-export","version":1,"encoding":"✓ UTF-8","prefix":"/shop/","revision":4711}
//   {"key":"/shop/name","value":"Corner Shop"}
//   {"key":"/shop/logo","valueBase64":"iVBORw0KGgo=","lease":"694d77aa9e38260f"}
//   {"end":true,"keys":2}
//
// The last line shows that the file is complete. There is no checksum, and the count is not
// binding, because people edit the file. For the same reason, the reader rejects whatever it would
// have to guess about, such as an unknown field.

import { bytesOf, validText } from "../../../../base/byte-text.ts";
import { latin1 } from "../../../../base/latin1.ts";
import { fileLines } from "../../../../cli/file-text.ts";
import { quote } from "../../../../cli/go-text.ts";
import { encodeBase64 } from "../../../../wire/json/base64.ts";
import type { Formatter } from "../../../common/console.ts";
import type { OutputWriter } from "../../../common/output-writer.ts";
import { lazily, leaseIdText } from "../../../common/printers.ts";
import { foreignFileProblem } from "./foreign-file.ts";

const FORMAT = "quorate-export";
const VERSION = 1;

/**
 * Reveals that a file has passed through another encoding, as it does when PowerShell 5.1 redirects
 * output. Such a file is valid Unicode again, but "ü" has become "├╝" or "?". No legacy code page
 * has the check mark, and the letters after it keep a two-byte code page from swallowing the quote.
 * The field is optional, because older exports and files from scripts lack it.
 */
const ENCODING_MARKER = "✓ UTF-8";

const GARBLED =
  "the file has been converted to another encoding, which garbles all text outside ASCII, as " +
  `PowerShell's ">" and "|" do; run "etcdctl export PREFIX FILE" again, and copy that file`;

/** @fixed How much of a rejected file is examined. It must include the magic numbers. */
const HEAD_BYTES = 4096;

/**
 * Text with these characters is written in base64. Controls mean binary data. U+FFFD is what a
 * decoder makes of invalid bytes, so the reader takes it as a sign of the wrong encoding.
 */
const NOT_TEXT = /[^\P{Cc}\t\n\r]|\ufffd/u;
/** Characters that are invisible, and that an editor may drop or treat as a line break. */
const INVISIBLE = /[\p{Bidi_Control}\u2028\u2029\ufeff]/gu;

export interface ExportHeader {
  readonly prefix: Uint8Array;
  readonly revision: number | undefined;
}

export interface ExportedKey {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  /** 0 for no lease. */
  readonly lease: bigint;
}

export type ExportLine =
  | ({ readonly kind: "header" } & ExportHeader)
  | ({ readonly kind: "key"; readonly lineNumber: number } & ExportedKey)
  | { readonly kind: "end"; readonly keyCount: number | undefined };

export function headerLine({ prefix, revision }: ExportHeader): Formatter {
  return (out) => {
    out.text(`{"format":"${FORMAT}","version":${VERSION},"encoding":"${ENCODING_MARKER}",`);
    writeBytesField(out, "prefix", prefix);
    out.ascii(revision === undefined ? "}\n" : `,"revision":${revision}}\n`);
    return [];
  };
}

export function keyLines(keys: readonly ExportedKey[]): Formatter {
  return lazily(keys, (out, { key, value, lease }) => {
    out.ascii("{");
    writeBytesField(out, "key", key);
    out.ascii(",");
    writeBytesField(out, "value", value);
    out.ascii(lease === 0n ? "}\n" : `,"lease":"${leaseIdText(lease)}"}\n`);
  });
}

export function endLine(keyCount: number): string {
  return `{"end":true,"keys":${keyCount}}\n`;
}

function writeBytesField(out: OutputWriter, name: string, bytes: Uint8Array): void {
  out.ascii('"');
  out.ascii(name);
  if (isAsciiText(bytes)) {
    // Go and JSON quote such text in the same way, and it needs no decoding.
    out.ascii('":');
    out.quoted(bytes);
    return;
  }
  const text = validText(bytes);
  if (text === undefined || NOT_TEXT.test(text)) {
    out.ascii('Base64":"');
    out.base64(bytes);
    out.ascii('"');
  } else out.text(`":${JSON.stringify(text).replace(INVISIBLE, unicodeEscape)}`);
}

/** Reports whether each byte is printable ASCII, a tab, a line feed or a carriage return. */
function isAsciiText(bytes: Uint8Array): boolean {
  for (let at = 0; at < bytes.length; at++) {
    const byte = bytes[at]!;
    if (byte >= 0x7f || (byte < 0x20 && byte !== 9 && byte !== 10 && byte !== 13)) return false;
  }
  return true;
}

function unicodeEscape(character: string): string {
  return `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
}

/** A file that cannot be imported, because of one of its lines. */
export class LineError extends Error {
  override name = "LineError";

  constructor(lineNumber: number, problem: string) {
    super(`line ${lineNumber}: ${problem}`);
  }
}

/** Becomes a `LineError`. */
class FieldError extends Error {}

type Fields = Readonly<Record<string, unknown>>;

/**
 * Yields one header, the keys, and one end. Every key is under the header's prefix.
 * @throws LineError, or Error if the file is not an export
 */
export async function* parseExport(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<ExportLine> {
  let head = Buffer.alloc(0);
  /** Holds the first chunks back, because a pipe may deliver them a few bytes at a time. */
  async function* afterHead(): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      if (head.length >= HEAD_BYTES) yield chunk;
      else {
        head = Buffer.concat([head, chunk]);
        if (head.length >= HEAD_BYTES) yield head;
      }
    }
    if (head.length < HEAD_BYTES) yield head;
  }
  let lineNumber = 0;
  let prefix: Uint8Array | undefined;
  let isEnded = false;
  for await (const line of fileLines(afterHead())) {
    lineNumber++;
    if (line.trim() === "") continue;
    let parsed: ExportLine;
    try {
      if (isEnded)
        throw new FieldError('text follows the line with "end"; move it above that line');
      const fields = parseObject(line);
      if (prefix === undefined) parsed = { kind: "header", ...parseHeader(fields) };
      else if ("end" in fields) parsed = { kind: "end", keyCount: parseEnd(fields) };
      else parsed = { kind: "key", lineNumber, ...parseKey(fields, prefix) };
    } catch (error) {
      if (!(error instanceof FieldError)) throw error;
      const problem = prefix === undefined && foreignFileProblem(head.subarray(0, HEAD_BYTES));
      throw problem ? new Error(problem) : new LineError(lineNumber, error.message);
    }
    if (parsed.kind === "header") prefix = parsed.prefix;
    isEnded = parsed.kind === "end";
    yield parsed;
  }
  if (prefix === undefined) throw new LineError(1, "the file is empty");
  if (!isEnded) {
    const problem = 'the file is truncated, because it ends here without the line {"end":true}';
    throw new LineError(lineNumber, problem);
  }
}

function parseObject(line: string): Fields {
  if (line.includes("\ufffd")) {
    if (/"encoding":"[^"]*\ufffd[^"]*UTF-8"/.test(line)) throw new FieldError(GARBLED);
    throw new FieldError("invalid UTF-8; save the file as UTF-8, and write U+FFFD as \\ufffd");
  }
  let parsed: unknown;
  try {
    parsed = JSON.parse(line);
  } catch {
    // V8's message is left out, because it quotes the line, which may hold a secret.
  }
  if (typeof parsed === "object" && parsed !== null && !Array.isArray(parsed))
    return parsed as Fields;
  throw new FieldError("not a complete JSON object; the line is truncated or has a syntax error");
}

function parseHeader(fields: Fields): ExportHeader {
  if (fields["format"] !== FORMAT) {
    throw new FieldError(`expected the first line of "etcdctl export", with "format":"${FORMAT}"`);
  }
  if (fields["version"] !== VERSION) {
    throw new FieldError(`this etcdctl reads only files with "version":${VERSION}`);
  }
  if ((fields["encoding"] ?? ENCODING_MARKER) !== ENCODING_MARKER) throw new FieldError(GARBLED);
  checkNames(fields, ["format", "version", "encoding", "prefix", "prefixBase64", "revision"]);
  return { prefix: readBytes(fields, "prefix"), revision: readCount(fields, "revision") };
}

function parseKey(fields: Fields, prefix: Uint8Array): ExportedKey {
  checkNames(fields, ["key", "keyBase64", "value", "valueBase64", "lease"]);
  const key = readBytes(fields, "key");
  if (!latin1(key).startsWith(latin1(prefix))) {
    throw new FieldError(`the key ${quote(key)} is not under the file's prefix ${quote(prefix)}`);
  }
  const { lease = "0" } = fields;
  if (typeof lease !== "string" || !/^[0-9a-f]{1,16}$/i.test(lease)) {
    throw new FieldError('"lease" must be a hexadecimal ID in quotes');
  }
  return { key, value: readBytes(fields, "value"), lease: BigInt.asIntN(64, BigInt(`0x${lease}`)) };
}

function parseEnd(fields: Fields): number | undefined {
  checkNames(fields, ["end", "keys"]);
  if (fields["end"] !== true) throw new FieldError('"end" must be true');
  return readCount(fields, "keys");
}

function checkNames(fields: Fields, known: readonly string[]): void {
  const unknown = Object.keys(fields).find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw new FieldError(`unknown field ${quote(unknown)}; expected ${known.join(", ")}`);
  }
}

function readCount(fields: Fields, name: string): number | undefined {
  const count = fields[name];
  if (count === undefined || (Number.isSafeInteger(count) && Number(count) >= 0))
    return count as number | undefined;
  throw new FieldError(`"${name}" must be a whole number`);
}

function readBytes(fields: Fields, name: string): Uint8Array {
  const encodedName = `${name}Base64`;
  const isEncoded = encodedName in fields;
  if (isEncoded === name in fields) {
    throw new FieldError(`expected exactly one of "${name}" and "${encodedName}"`);
  }
  const givenName = isEncoded ? encodedName : name;
  const text = fields[givenName];
  if (typeof text !== "string") throw new FieldError(`"${givenName}" must be a string in quotes`);
  if (isEncoded) {
    const bytes = Buffer.from(text, "base64");
    // Node.js skips invalid characters.
    if (encodeBase64(bytes) !== text) throw new FieldError(`"${encodedName}" is not valid base64`);
    return bytes;
  }
  if (/\p{Surrogate}/u.test(text)) {
    throw new FieldError(`"${name}" has an unpaired surrogate; use "${encodedName}" for bytes`);
  }
  return bytesOf(text);
}
