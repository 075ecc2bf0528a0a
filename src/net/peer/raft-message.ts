// Encodes raftpb.Message as etcd-io/raft 3.7 does, which omits fields whose value is zero. (The
// generated codec writes every field of a decoded message, like etcd up to 3.6. Every member can
// read both forms.)

import {
  type Entry,
  type Message,
  MessageType,
  newMessage,
  sizeSnapshot,
  writeSnapshot,
} from "../../wire/generated/messages/raft.ts";
import {
  copyBytes,
  sizeBig,
  sizeDelimited,
  sizeNumber,
  writeBig,
  writeBytes,
  writeNumber,
  writeUint32,
} from "../../wire/protobuf/writer.ts";

/**
 * Keeps an idle stream alive. The receiver recognizes it because `from` and `to` are both 0, and
 * does not pass it to Raft.
 */
export const linkHeartbeat: Message = { ...newMessage(), type: MessageType.MsgHeartbeat };

export function isLinkHeartbeat(message: Message): boolean {
  return message.type === MessageType.MsgHeartbeat && message.from === 0n && message.to === 0n;
}

/** Returns the name of a message's type, such as "MsgApp", or its number if it is unknown. */
export function messageTypeName(type: number): string {
  return Object.entries(MessageType).find(([, value]) => value === type)?.[0] ?? String(type);
}

/** In the size functions, each `1 +` is a field's one-byte tag. */
function sizeRaftEntry(entry: Entry): number {
  const dataBytes = entry.data.length;
  return (
    (entry.type === 0 ? 0 : 1 + sizeNumber(entry.type)) +
    (1 + sizeNumber(entry.term)) +
    (1 + sizeNumber(entry.index)) +
    (dataBytes === 0 ? 0 : 1 + sizeDelimited(dataBytes))
  );
}

export function writeRaftEntry(entry: Entry, target: Uint8Array, at: number): number {
  const { data } = entry;
  const offset = writeEntryHead(entry, target, at);
  return data.length === 0 ? offset : copyBytes(target, offset, data);
}

/**
 * Writes an entry up to, but not including, the bytes of its data, which is the last field. Here
 * and below, literals such as 8 and 34 are protobuf tags: (field number << 3) | wire type.
 */
export function writeEntryHead(entry: Entry, target: Uint8Array, at: number): number {
  let offset = at;
  if (entry.type !== 0) {
    target[offset++] = 8;
    offset = writeNumber(target, offset, entry.type);
  }
  target[offset++] = 16;
  offset = writeNumber(target, offset, entry.term);
  target[offset++] = 24;
  offset = writeNumber(target, offset, entry.index);
  if (entry.data.length === 0) return offset;
  target[offset++] = 34;
  return writeUint32(target, offset, entry.data.length);
}

export function sizeRaftMessage(message: Message): number {
  const { to, from, vote, snapshot, context } = message;
  let size = 1 + sizeNumber(message.type);
  if (to !== 0n) size += 1 + sizeBig(to);
  if (from !== 0n) size += 1 + sizeBig(from);
  size += sizeField(message.term) + sizeField(message.logTerm) + sizeField(message.index);
  for (const entry of message.entries) size += 1 + sizeDelimited(sizeRaftEntry(entry));
  size += sizeField(message.commit) + sizeField(message.rejectHint);
  if (snapshot !== undefined) size += 1 + sizeDelimited(sizeSnapshot(snapshot));
  if (message.reject) size += 2;
  if (context.length > 0) size += 1 + sizeDelimited(context.length);
  if (vote !== 0n) size += 1 + sizeBig(vote);
  for (const response of message.responses) size += 1 + sizeDelimited(sizeRaftMessage(response));
  return size;
}

export function writeRaftMessage(message: Message, target: Uint8Array, at: number): number {
  const { to, from, vote, snapshot, context } = message;
  let offset = at;
  target[offset++] = 8;
  offset = writeNumber(target, offset, message.type);
  if (to !== 0n) {
    target[offset++] = 16;
    offset = writeBig(target, offset, to);
  }
  if (from !== 0n) {
    target[offset++] = 24;
    offset = writeBig(target, offset, from);
  }
  offset = writeField(target, offset, 32, message.term);
  offset = writeField(target, offset, 40, message.logTerm);
  offset = writeField(target, offset, 48, message.index);
  for (const entry of message.entries) {
    target[offset++] = 58;
    offset = writeUint32(target, offset, sizeRaftEntry(entry));
    offset = writeRaftEntry(entry, target, offset);
  }
  offset = writeField(target, offset, 64, message.commit);
  if (snapshot !== undefined) {
    target[offset++] = 74;
    offset = writeUint32(target, offset, sizeSnapshot(snapshot));
    offset = writeSnapshot(snapshot, target, offset);
  }
  offset = writeField(target, offset, 80, message.reject ? 1 : 0);
  offset = writeField(target, offset, 88, message.rejectHint);
  if (context.length > 0) {
    target[offset++] = 98;
    offset = writeBytes(target, offset, context);
  }
  if (vote !== 0n) {
    target[offset++] = 104;
    offset = writeBig(target, offset, vote);
  }
  for (const response of message.responses) {
    target[offset++] = 114;
    offset = writeUint32(target, offset, sizeRaftMessage(response));
    offset = writeRaftMessage(response, target, offset);
  }
  return offset;
}

export function encodeRaftMessage(message: Message): Uint8Array {
  const target = Buffer.allocUnsafeSlow(sizeRaftMessage(message));
  writeRaftMessage(message, target, 0);
  return target;
}

function sizeField(value: number): number {
  return value === 0 ? 0 : 1 + sizeNumber(value);
}

/**
 * Writes a varint field unless its value is 0. The tag must fit in one byte (field numbers up to
 * 15).
 */
function writeField(target: Uint8Array, at: number, tag: number, value: number): number {
  if (value === 0) return at;
  target[at] = tag;
  return writeNumber(target, at + 1, value);
}
