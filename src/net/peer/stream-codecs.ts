// Wire formats of rafthttp's two streams. "msgapp" carries log replication and "message" carries
// everything else, which keeps heartbeats from being blocked by large appends.

import { readUint32, writeUint32 } from "../../base/big-endian.ts";
import { TWO_TO_32 } from "../../base/uint64.ts";
import {
  decodeMessage,
  type Entry,
  type Message,
  MessageType,
  newEntry,
  newMessage,
  readEntry,
} from "../../wire/generated/messages/raft.ts";
import { Reader } from "../../wire/protobuf/reader.ts";
import { UnreadBytes } from "../unread-bytes.ts";
import {
  isLinkHeartbeat,
  linkHeartbeat,
  sizeRaftMessage,
  writeEntryHead,
  writeRaftEntry,
  writeRaftMessage,
} from "./raft-message.ts";

export type StreamKind = "msgapp" | "message";

/** The names in etcd's log lines. */
export const streamNames: Readonly<Record<StreamKind, string>> = {
  msgapp: "stream MsgApp v2",
  message: "stream Message",
};

export function newEncoder(kind: StreamKind): StreamEncoder {
  return kind === "msgapp" ? new MsgAppEncoder() : new MessageEncoder();
}

export function newDecoder(kind: StreamKind, localId: bigint, remoteId: bigint): StreamDecoder {
  return kind === "msgapp" ? new MsgAppDecoder(localId, remoteId) : new MessageDecoder();
}

// A stream has one sender and one receiver. The codecs are stateful, so both ends must process
// every frame, starting with the first.

/**
 * An output buffer that encoders write into directly: call `ensure(n)`, write n bytes into `bytes`
 * at offset `length`, and advance `length`.
 */
export interface FrameOutput {
  readonly bytes: Uint8Array;
  length: number;
  ensure(sizeBytes: number): void;
  /**
   * Appends `data` without copying it, so it must not change afterward. The remaining reserved
   * space moves to a new buffer, so callers must reload `bytes` and `length`.
   */
  appendZeroCopy(data: Uint8Array): void;
}

export interface StreamEncoder {
  /** Appends the frame of `message` and returns its size. */
  encode(message: Message, output: FrameOutput): number;
}

export interface StreamDecoder {
  /** The caller may reuse `chunk` once `next` has returned undefined. */
  append(chunk: Uint8Array): void;
  /**
   * Returns the next whole message, or undefined when more bytes are needed. The message does not
   * refer to any chunk.
   * @throws FrameError, ProtoError if the bytes are not a stream of this kind
   */
  next(): Message | undefined;
}

/**
 * etcd's readBytesLimit. A message must fit in memory.
 * @fixed Peers rely on it when they size their messages.
 */
export const MAX_FRAME_BYTES: number = 512 * 1024 * 1024;

// The stream "message": any message, preceded by its length.
//
//   | 8 bytes length, big-endian | raftpb.Message |

const LENGTH_BYTES = 8;

export class MessageEncoder implements StreamEncoder {
  encode(message: Message, output: FrameOutput): number {
    const size = sizeRaftMessage(message);
    output.ensure(LENGTH_BYTES + size);
    const at = writeLength(output.bytes, output.length, size);
    output.length = writeRaftMessage(message, output.bytes, at);
    return LENGTH_BYTES + size;
  }
}

export class MessageDecoder implements StreamDecoder {
  readonly input: FrameInput = new FrameInput();
  readonly #maxBytes: number;

  constructor(maxBytes: number = MAX_FRAME_BYTES) {
    this.#maxBytes = maxBytes;
  }

  append(chunk: Uint8Array): void {
    this.input.append(chunk);
  }

  next(): Message | undefined {
    const message = this.input.readMessage(/* lengthOffset */ 0, this.#maxBytes);
    if (message === undefined) this.input.detach();
    return message;
  }
}

// The stream "msgapp" (msgappv2). While a follower keeps up, the MsgApp messages to it omit the
// term, index, sender and receiver, because both ends can predict them.
//
// There are three kinds of frame. Each starts with one byte for its kind (00, 01 or 02). Below, "8"
// marks an 8-byte big-endian integer.
//
//   0   link heartbeat      | 00 |
//   1   entries             | 01 | 8 count | per entry: 8 length, raftpb.Entry | 8 commit |
//   2   any MsgApp          | 02 | 8 length | raftpb.Message |
//
// Both ends track a term and an index. Kind 2 sets them to the message's term and last entry index.
// Kind 1 is a MsgApp that continues from there: its term and log term are the tracked term, and its
// index is the tracked index, which then advances by the number of entries.

const Kind = { LinkHeartbeat: 0, Entries: 1, Message: 2 } as const;

const KIND_BYTES = 1;
/** An entry is never larger than its data plus three numbers with tags. */
const ENTRY_OVERHEAD_BYTES = 48;

/**
 * Entry data of at least this size is sent without copying. Copying a batch of 1 MB values once per
 * follower would take 10 ms.
 */
const MIN_ZERO_COPY_BYTES = 128 << 10;

export class MsgAppEncoder implements StreamEncoder {
  #term = 0;
  #index = 0;

  encode(message: Message, output: FrameOutput): number {
    if (isLinkHeartbeat(message)) {
      output.ensure(KIND_BYTES);
      output.bytes[output.length++] = Kind.LinkHeartbeat;
      return KIND_BYTES;
    }
    const { term, logTerm, index } = message;
    if (index === this.#index && logTerm === this.#term && logTerm === term) {
      return this.#encodeEntries(message, output);
    }
    return this.#encodeMessage(message, output);
  }

  #encodeEntries(message: Message, output: FrameOutput): number {
    const { entries } = message;
    let maxSize = KIND_BYTES + 2 * LENGTH_BYTES;
    for (const { data } of entries) {
      maxSize += LENGTH_BYTES + ENTRY_OVERHEAD_BYTES + (isLarge(data) ? 0 : data.length);
    }
    output.ensure(maxSize);
    let { bytes, length: start } = output;
    let at = start;
    let earlierBytes = 0;
    bytes[at++] = Kind.Entries;
    at = writeLength(bytes, at, entries.length);
    for (const entry of entries) {
      const { data } = entry;
      const entryAt = at + LENGTH_BYTES;
      if (!isLarge(data)) {
        const next = writeRaftEntry(entry, bytes, entryAt);
        writeLength(bytes, at, next - entryAt);
        at = next;
        continue;
      }
      // Write the entry without its data, which follows as a separate buffer.
      output.length = writeEntryHead(entry, bytes, entryAt);
      writeLength(bytes, at, output.length - entryAt + data.length);
      earlierBytes += output.length - start + data.length;
      output.appendZeroCopy(data);
      ({ bytes, length: start } = output);
      at = start;
    }
    at = writeLength(bytes, at, message.commit);
    output.length = at;
    this.#index += entries.length;
    return earlierBytes + at - start;
  }

  #encodeMessage(message: Message, output: FrameOutput): number {
    const size = sizeRaftMessage(message);
    output.ensure(KIND_BYTES + LENGTH_BYTES + size);
    const { bytes } = output;
    bytes[output.length] = Kind.Message;
    const at = writeLength(bytes, output.length + KIND_BYTES, size);
    output.length = writeRaftMessage(message, bytes, at);
    this.#term = message.term;
    this.#index = lastIndexOf(message);
    return KIND_BYTES + LENGTH_BYTES + size;
  }
}

export class MsgAppDecoder implements StreamDecoder {
  readonly #localId: bigint;
  readonly #remoteId: bigint;
  readonly #input = new FrameInput();
  readonly #reader = new Reader(new Uint8Array(0), 0, 0);
  #term = 0;
  #index = 0;
  /**
   * Scan state of an incomplete frame: the number of entries left (-1 before the scan starts), and
   * the offset of the next entry within the frame.
   */
  #entriesLeft = -1;
  #scannedBytes = 0;

  constructor(localId: bigint, remoteId: bigint) {
    this.#localId = localId;
    this.#remoteId = remoteId;
  }

  append(chunk: Uint8Array): void {
    this.#input.append(chunk);
  }

  next(): Message | undefined {
    const message = this.#decodeFrame();
    if (message === undefined) this.#input.detach();
    return message;
  }

  #decodeFrame(): Message | undefined {
    const input = this.#input;
    if (input.available === 0) return undefined;
    const kind = input.bytes[input.at]!;
    switch (kind) {
      case Kind.LinkHeartbeat:
        input.consumeTo(input.at + KIND_BYTES);
        return linkHeartbeat;
      case Kind.Entries:
        return this.#hasAllEntries() ? this.#decodeEntries() : undefined;
      case Kind.Message:
        return this.#decodeMessage();
      default:
        throw new FrameError(`failed to parse type ${kind} in msgappv2 stream`);
    }
  }

  /**
   * Reports whether the whole frame of entries has arrived. Each call resumes where the previous
   * call stopped scanning, so that a large frame arriving in small chunks takes linear time.
   */
  #hasAllEntries(): boolean {
    const input = this.#input;
    const { end } = input;
    const start = input.at;
    if (this.#entriesLeft < 0) {
      if (input.available < KIND_BYTES + LENGTH_BYTES) return false;
      this.#entriesLeft = input.readLength(start + KIND_BYTES, MAX_FRAME_BYTES);
      this.#scannedBytes = KIND_BYTES + LENGTH_BYTES;
    }
    let at = start + this.#scannedBytes;
    while (this.#entriesLeft > 0) {
      if (end - at < LENGTH_BYTES) break;
      const next = at + LENGTH_BYTES + input.readLength(at, MAX_FRAME_BYTES);
      if (next - start > MAX_FRAME_BYTES) throw new FrameError("rafthttp: error limit exceeded");
      if (next > end) {
        input.wantedBytes = next - start;
        break;
      }
      at = next;
      this.#entriesLeft--;
    }
    this.#scannedBytes = at - start;
    return this.#entriesLeft === 0 && end - at >= LENGTH_BYTES;
  }

  #decodeEntries(): Message {
    const input = this.#input;
    const hasEntries = this.#scannedBytes > KIND_BYTES + LENGTH_BYTES;
    if (hasEntries) input.detach();
    const message = newMessage();
    message.type = MessageType.MsgApp;
    message.from = this.#remoteId;
    message.to = this.#localId;
    message.term = this.#term;
    message.logTerm = this.#term;
    message.index = this.#index;
    const end = input.at + this.#scannedBytes;
    let at = input.at + KIND_BYTES + LENGTH_BYTES;
    while (at < end) {
      const start = at + LENGTH_BYTES;
      at = start + input.readLength(at, MAX_FRAME_BYTES);
      message.entries.push(this.#readEntry(start, at));
    }
    // The commit index is encoded like a length.
    message.commit = input.readLength(end, Number.MAX_SAFE_INTEGER);
    this.#index += message.entries.length;
    this.#entriesLeft = -1;
    input.consumeTo(end + LENGTH_BYTES);
    return message;
  }

  #readEntry(start: number, end: number): Entry {
    this.#reader.reset(this.#input.bytes, start, end);
    return readEntry(this.#reader, newEntry());
  }

  #decodeMessage(): Message | undefined {
    const message = this.#input.readMessage(KIND_BYTES, MAX_FRAME_BYTES);
    if (message === undefined) return undefined;
    this.#term = message.term;
    this.#index = lastIndexOf(message);
    return message;
  }
}

/** Reports whether a decoded message refers to the bytes that it was decoded from. */
function hasViews({ entries, context, snapshot, responses }: Message): boolean {
  return entries.length > 0 || context.length > 0 || snapshot !== undefined || responses.length > 0;
}

function isLarge(data: Uint8Array): boolean {
  return data.length >= MIN_ZERO_COPY_BYTES;
}

function lastIndexOf(message: Message): number {
  const last = message.entries.at(-1);
  return last === undefined ? message.index : last.index;
}

// Received bytes that do not form a whole frame yet.

/** A protocol violation in the input. The connection must be closed. */
export class FrameError extends Error {}

class FrameInput extends UnreadBytes {
  /**
   * Consumes a frame that has a length at `lengthOffset`, followed by a message. Returns undefined
   * if the frame is incomplete. Most messages hold only numbers, and need no copy of their chunk.
   * @throws FrameError, ProtoError
   */
  readMessage(lengthOffset: number, maxBytes: number): Message | undefined {
    const headBytes = lengthOffset + LENGTH_BYTES;
    if (this.available < headBytes) return undefined;
    const frameBytes = headBytes + this.readLength(this.at + lengthOffset, maxBytes);
    if (this.available < frameBytes) {
      this.wantedBytes = frameBytes;
      return undefined;
    }
    let message = decodeMessage(this.bytes, this.at + headBytes, this.at + frameBytes);
    if (this.isBorrowed && hasViews(message)) {
      this.detach();
      message = decodeMessage(this.bytes, this.at + headBytes, this.at + frameBytes);
    }
    this.consumeTo(this.at + frameBytes);
    return message;
  }

  /** Reads a big-endian 8-byte length. @throws FrameError if it exceeds `max` */
  readLength(at: number, max: number): number {
    const bytes = this.bytes;
    const high = readUint32(bytes, at);
    const value = high * TWO_TO_32 + readUint32(bytes, at + 4);
    if (value > max) throw new FrameError("rafthttp: error limit exceeded");
    return value;
  }
}

/** Writes a big-endian 8-byte length and returns the offset after it. */
export function writeLength(target: Uint8Array, at: number, value: number): number {
  writeUint32(target, at, Math.floor(value / TWO_TO_32));
  writeUint32(target, at + 4, value >>> 0);
  return at + 8;
}
