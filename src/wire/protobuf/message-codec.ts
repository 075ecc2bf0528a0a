// Generic, descriptor-driven protobuf codec. High-volume messages have generated codecs, which are
// several times faster. All other messages use this codec, which keeps the generated code small.
//
// A field's tag is its number times 8, plus its wire type: 0 for a varint, and 2 for
// length-delimited data.
//
// A descriptor lists its fields twice: `fields` is in encoding order, and `declaredFields` is in
// the order of the .proto file.

import { type FieldDescriptor, isLengthDelimited, type MessageDescriptor } from "./descriptor.ts";
import { EMPTY_BYTES, Reader } from "./reader.ts";
import {
  sizeBig,
  sizeDelimited,
  sizeNumber,
  sizeUint32,
  utf8Length,
  writeBig,
  writeBytes,
  writeNumber,
  writeString,
  writeUint32,
} from "./writer.ts";

type Fields = Record<string, unknown>;

export function encodeMessage<Init>(
  descriptor: MessageDescriptor<unknown, Init>,
  message: Init,
): Uint8Array {
  const target = new Uint8Array(sizeMessage(descriptor, message));
  writeMessage(descriptor, message, target, 0);
  return target;
}

export function decodeMessage<Message>(
  descriptor: MessageDescriptor<Message>,
  bytes: Uint8Array,
  start = 0,
  end: number = bytes.length,
): Message {
  return readMessage(new Reader(bytes, start, end), descriptor, newMessage(descriptor));
}

/** Returns a message with every field set to its default. */
export function newMessage<Message>({ declaredFields }: MessageDescriptor<Message>): Message {
  const message: Fields = {};
  for (const field of declaredFields) message[field.property] = defaultOf(field);
  return message as Message;
}

/** Returns the values to encode for a field, or undefined if the field is omitted. */
function valuesOf(
  { syntax }: MessageDescriptor,
  field: FieldDescriptor,
  message: Fields,
): readonly unknown[] | undefined {
  const value = message[field.property];
  if (value === undefined) return undefined;
  if (field.repeated) return (value as unknown[]).length === 0 ? undefined : (value as unknown[]);
  const hasPresence = syntax === "proto2" || field.oneof !== undefined || field.type === "message";
  const isZero = field.type === "bytes" ? (value as Uint8Array).length === 0 : !value;
  return isZero && !hasPresence ? undefined : [value];
}

function isPacked({ syntax }: MessageDescriptor, field: FieldDescriptor): boolean {
  return field.repeated && syntax === "proto3" && !isLengthDelimited(field);
}

export function sizeMessage<Init>(
  descriptor: MessageDescriptor<unknown, Init>,
  message: Init,
): number {
  let size = 0;
  for (const field of descriptor.fields) {
    const values = valuesOf(descriptor, field, message as Fields);
    if (values === undefined) continue;
    const tagBytes = sizeUint32(field.number * 8);
    let valueBytes = 0;
    for (const value of values) valueBytes += sizeValue(field, value);
    size += isPacked(descriptor, field)
      ? tagBytes + sizeDelimited(valueBytes)
      : tagBytes * values.length + valueBytes;
  }
  return size;
}

function sizeValue(field: FieldDescriptor, value: unknown): number {
  if (typeof value === "bigint") return sizeBig(value);
  if (typeof value === "string" && field.type === "string") return sizeDelimited(utf8Length(value));
  if (value instanceof Uint8Array) return sizeDelimited(value.length);
  if (field.type === "message") {
    return sizeDelimited(sizeMessage(field.message!(), value as Fields));
  }
  return sizeNumber(Number(value));
}

/** Writes the message to `target` at offset `at`. Returns the offset after it. */
export function writeMessage<Init>(
  descriptor: MessageDescriptor<unknown, Init>,
  message: Init,
  target: Uint8Array,
  at: number,
): number {
  let offset = at;
  for (const field of descriptor.fields) {
    const values = valuesOf(descriptor, field, message as Fields);
    if (values === undefined) continue;
    const tag = field.number * 8;
    if (isPacked(descriptor, field)) {
      offset = writeUint32(target, offset, tag + 2);
      const bytes = values.reduce<number>((sum, value) => sum + sizeValue(field, value), 0);
      offset = writeUint32(target, offset, bytes);
      for (const value of values) offset = writeValue(field, value, target, offset);
    } else {
      for (const value of values) {
        offset = writeUint32(target, offset, isLengthDelimited(field) ? tag + 2 : tag);
        offset = writeValue(field, value, target, offset);
      }
    }
  }
  return offset;
}

function writeValue(
  field: FieldDescriptor,
  value: unknown,
  target: Uint8Array,
  at: number,
): number {
  if (typeof value === "bigint") return writeBig(target, at, value);
  if (typeof value === "string" && field.type === "string") return writeString(target, at, value);
  // writeBytes throws if a caller passed a string for a bytes field.
  if (value instanceof Uint8Array || field.type === "bytes") {
    return writeBytes(target, at, value as Uint8Array);
  }
  if (field.type === "message") {
    const message = field.message!();
    const offset = writeUint32(target, at, sizeMessage(message, value as Fields));
    return writeMessage(message, value as Fields, target, offset);
  }
  return writeNumber(target, at, Number(value));
}

/** Decodes the rest of the reader's range into `message`, whose fields must be initialized. */
export function readMessage<Message>(
  reader: Reader,
  { declaredFields }: MessageDescriptor<Message>,
  message: Message,
): Message {
  while (reader.at < reader.end) {
    const tag = reader.tag();
    const field = declaredFields.find(({ number }) => number === tag >>> 3);
    const wireType = tag & 7;
    // Skip unknown fields, and fields whose wire type does not match their declared type.
    if (field === undefined || (wireType !== 2 && (wireType !== 0 || isLengthDelimited(field)))) {
      reader.skip(tag);
    } else if (wireType === 0 || isLengthDelimited(field)) {
      readField(reader, declaredFields, field, message as Fields);
    } else if (field.repeated) {
      // A packed list of varints.
      const outer = reader.enter();
      while (reader.at < reader.end) readField(reader, declaredFields, field, message as Fields);
      reader.leave(outer);
    } else reader.skip(tag);
  }
  return message;
}

function readField(
  reader: Reader,
  declaredFields: readonly FieldDescriptor[],
  field: FieldDescriptor,
  message: Fields,
): void {
  const { property, oneof } = field;
  if (oneof !== undefined) {
    for (const other of declaredFields) {
      if (other.oneof === oneof && other !== field) message[other.property] = undefined;
    }
  }
  if (field.repeated) (message[property] as unknown[]).push(readValue(reader, field, undefined));
  else message[property] = readValue(reader, field, message[property]);
}

/**
 * If a message field occurs twice, protobuf merges the second value into the first. `existing` is
 * the first value, if any.
 */
function readValue(reader: Reader, field: FieldDescriptor, existing: unknown): unknown {
  switch (field.type) {
    case "message": {
      const outer = reader.enter();
      const type = field.message!();
      const value = readMessage(reader, type, existing ?? newMessage(type));
      reader.leave(outer);
      return value;
    }
    case "bytes":
      return reader.view();
    case "enum":
      return reader.int32();
    case "int64":
      return field.isBigInt ? reader.bigInt64() : reader.int64();
    case "uint64":
      return field.isBigInt ? reader.bigUint64() : reader.uint64();
    default:
      return reader[field.type]();
  }
}

function defaultOf(field: FieldDescriptor): unknown {
  if (field.repeated) return [];
  if (field.oneof !== undefined || field.type === "message") return undefined;
  if (field.type === "string") return "";
  if (field.type === "bytes") return EMPTY_BYTES;
  if (field.type === "bool") return false;
  return field.isBigInt ? 0n : 0;
}
