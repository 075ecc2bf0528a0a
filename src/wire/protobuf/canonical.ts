// The canonical encoding of a message is the one that our encoders produce: known fields only, each
// once and in order, without default values, and with the shortest varints.
//
// Protobuf allows many others, and etcd's releases disagree about them. etcd 3.6.17 takes an empty
// `range_end` that is spelled out for "no upper bound", and cannot parse a field with the wrong
// wire type, which 3.7 skips. etcd encodes every request again before it passes it on. Most clients
// already send the canonical encoding, so we check for that, and convert only the other requests.

import { type FieldDescriptor, isLengthDelimited, type MessageDescriptor } from "./descriptor.ts";
import { decodeMessage, encodeMessage } from "./message-codec.ts";
import { EMPTY_BYTES, Reader } from "./reader.ts";

interface FieldRule {
  readonly type: FieldDescriptor["type"];
  /** The position in encoding order. The members of a oneof share one. */
  readonly position: number;
  /** The lowest position of a field that may follow. */
  readonly nextPosition: number;
  readonly mayBeZero: boolean;
  readonly message: CanonicalForm | undefined;
}

const reader = new Reader(EMPTY_BYTES, 0, 0);
const forms = new Map<MessageDescriptor, CanonicalForm>();

/** Recognizes and produces the canonical encoding of one proto3 message type. */
export class CanonicalForm {
  readonly #descriptor: MessageDescriptor;
  readonly #rulesByTag: (FieldRule | undefined)[] = [];

  static of(descriptor: MessageDescriptor): CanonicalForm {
    return forms.get(descriptor) ?? new CanonicalForm(descriptor);
  }

  private constructor(descriptor: MessageDescriptor) {
    this.#descriptor = descriptor;
    // Register first, because a message can contain itself.
    forms.set(descriptor, this);
    const { fields } = descriptor;
    for (const [at, field] of fields.entries()) {
      const { type, oneof, repeated, message } = field;
      // A message with a list of numbers is always converted. No write request has one.
      if (repeated && !isLengthDelimited(field)) continue;
      const position = oneof === undefined ? at : fields.findIndex((f) => f.oneof === oneof);
      this.#rulesByTag[field.number * 8 + (isLengthDelimited(field) ? 2 : 0)] = {
        type,
        position,
        nextPosition: repeated ? position : position + 1,
        mayBeZero: repeated || oneof !== undefined || message !== undefined,
        message: message && CanonicalForm.of(message()),
      };
    }
  }

  /**
   * Reports whether `bytes[start, end)` is canonical. Allocates nothing, and does not read the
   * contents of bytes and string fields.
   *
   * @throws ProtoError for some malformed messages
   */
  matches(bytes: Uint8Array, start: number, end: number): boolean {
    reader.reset(bytes, start, end);
    return this.#matches(reader);
  }

  /** Returns the canonical encoding of `bytes[start, end)`. @throws ProtoError if malformed */
  convert(bytes: Uint8Array, start: number, end: number): Uint8Array {
    return encodeMessage(this.#descriptor, decodeMessage(this.#descriptor, bytes, start, end));
  }

  #matches(r: Reader): boolean {
    const { bytes, end } = r;
    let minPosition = 0;
    while (r.at < end) {
      const tag = r.tag();
      const rule = this.#rulesByTag[tag];
      const valueStart = r.at;
      // A varint that ends in a zero byte is either zero or longer than necessary.
      if (rule === undefined || rule.position < minPosition || bytes[r.at - 1] === 0) return false;
      minPosition = rule.nextPosition;
      let length = 0;
      if (rule.message !== undefined) r.enter();
      else if ((tag & 7) === 2) length = r.length();
      else if (!readVarintInRange(r, rule.type)) return false;
      if (bytes[r.at - 1] === 0 && (!rule.mayBeZero || r.at > valueStart + 1)) return false;
      r.at += length;
      if (rule.message === undefined) continue;
      if (!rule.message.#matches(r)) return false;
      r.leave(end);
    }
    return true;
  }
}

/** Reads a varint, and reports whether a field of this type holds it without truncation. */
function readVarintInRange(r: Reader, type: FieldDescriptor["type"]): boolean {
  r.varint();
  if (type === "bool") return r.high === 0 && r.low >>> 1 === 0;
  if (type === "enum" || type === "int32") return r.high === r.low >> 31;
  return type !== "uint32" || r.high === 0;
}
