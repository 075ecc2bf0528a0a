import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import {
  decodeMessage,
  type Entry,
  encodeMessage,
  type Message,
  MessageType,
  newMessage,
} from "../../wire/generated/messages/raft.ts";
import { encodeRaftMessage, isLinkHeartbeat, linkHeartbeat } from "./raft-message.ts";
import {
  FrameError,
  type FrameOutput,
  MessageDecoder,
  MessageEncoder,
  MsgAppDecoder,
  MsgAppEncoder,
  type StreamDecoder,
  writeLength,
} from "./stream-codecs.ts";

const LOCAL = 0xfedcba9876543210n;
const REMOTE = 0x8000000000000001n;

class CollectingOutput implements FrameOutput {
  bytes: Uint8Array = new Uint8Array(16);
  length = 0;

  ensure(sizeBytes: number): void {
    if (this.length + sizeBytes <= this.bytes.length) return;
    const grown = new Uint8Array(2 * (this.length + sizeBytes));
    grown.set(this.bytes.subarray(0, this.length));
    this.bytes = grown;
  }

  appendZeroCopy(data: Uint8Array): void {
    const freeBytes = this.bytes.length - this.length;
    this.ensure(data.length + freeBytes);
    this.bytes.set(data, this.length);
    this.length += data.length;
  }

  get all(): Uint8Array {
    return this.bytes.subarray(0, this.length);
  }
}

const index = fc.oneof(fc.nat(5), fc.nat(), fc.integer({ min: 0, max: Number.MAX_SAFE_INTEGER }));
const id = fc.bigInt({ min: 0n, max: 2n ** 64n - 1n });
const data = fc.uint8Array({ maxLength: 200 });
const entry: fc.Arbitrary<Entry> = fc.record({
  type: fc.constantFrom(0, 1, 2),
  term: index,
  index,
  data,
}) as fc.Arbitrary<Entry>;
const message: fc.Arbitrary<Message> = fc.record({
  type: fc.constantFrom(...Object.values(MessageType)),
  to: id,
  from: id,
  term: index,
  logTerm: index,
  index,
  entries: fc.array(entry, { maxLength: 4 }),
  commit: index,
  vote: id,
  snapshot: fc.option(
    fc.record({
      data,
      metadata: fc.record({ confState: fc.constant(undefined), index, term: index }),
    }),
    { nil: undefined },
  ),
  reject: fc.boolean(),
  rejectHint: index,
  context: data,
  responses: fc.constant([]),
});

/** Messages from a leader to a follower that keeps up: most terms and indexes are predictable. */
const appends: fc.Arbitrary<Message[]> = fc
  .array(
    fc.record({
      term: fc.nat(3),
      jump: fc.boolean(),
      sizes: fc.array(fc.nat(50), { maxLength: 4 }),
      isHeartbeat: fc.boolean(),
    }),
    { maxLength: 20 },
  )
  .map((steps) => {
    let [term, last] = [1, 0];
    return steps.map(({ term: newTerm, jump, sizes, isHeartbeat }) => {
      if (isHeartbeat) return linkHeartbeat;
      const logTerm = term;
      if (jump) {
        term = Math.max(term, newTerm);
        last += 7;
      }
      const prev = last;
      const entries = sizes.map((size) => {
        last++;
        return { type: 0, term, index: last, data: new Uint8Array(size).fill(last) } as Entry;
      });
      const numbers = { term, logTerm, index: prev, commit: prev };
      const ids = { type: MessageType.MsgApp, to: LOCAL, from: REMOTE };
      return { ...newMessage(), ...ids, ...numbers, entries };
    });
  });

function split(bytes: Uint8Array, cuts: readonly number[]): Uint8Array[] {
  const found: Uint8Array[] = [];
  let at = 0;
  for (const cut of cuts) {
    const end = Math.min(bytes.length, at + cut);
    found.push(bytes.slice(at, end));
    at = end;
  }
  found.push(bytes.slice(at));
  return found;
}

/** Overwrites each chunk after use, as the next read from a socket does. */
function decodeAll(decoder: StreamDecoder, chunks: readonly Uint8Array[]): Message[] {
  const found: Message[] = [];
  for (const chunk of chunks) {
    const borrowed = Uint8Array.from(chunk);
    decoder.append(borrowed);
    for (let next = decoder.next(); next !== undefined; next = decoder.next()) found.push(next);
    borrowed.fill(0xff);
  }
  return found;
}

/** Turns views into copies, which deepEqual can compare. */
function plain(one: Message): Message {
  return decodeMessage(encodeMessage(one).slice());
}

const cuts = fc.array(fc.nat(40), { maxLength: 60 });

test("our encoding of a message decodes to the same message", () => {
  assertWithSmallLimits(
    fc.property(message, (one) => {
      assert.deepEqual(plain(decodeMessage(encodeRaftMessage(one))), plain(one));
    }),
  );
});

test("the message stream delivers the same messages, however it is split", () => {
  assertWithSmallLimits(
    fc.property(fc.array(message, { maxLength: 8 }), cuts, (messages, where) => {
      const output = new CollectingOutput();
      const encoder = new MessageEncoder();
      for (const one of messages) encoder.encode(one, output);
      const found = decodeAll(new MessageDecoder(), split(output.all, where));
      assert.deepEqual(found.map(plain), messages.map(plain));
    }),
  );
});

test("the msgapp stream delivers the same appends, however it is split", () => {
  assertWithSmallLimits(
    fc.property(appends, cuts, (messages, where) => {
      const output = new CollectingOutput();
      const encoder = new MsgAppEncoder();
      for (const one of messages) encoder.encode(one, output);
      const found = decodeAll(new MsgAppDecoder(LOCAL, REMOTE), split(output.all, where));
      assert.deepEqual(found.map(plain), messages.map(plain));
    }),
  );
});

test("predictable appends are sent without the term and member IDs", () => {
  const encoder = new MsgAppEncoder();
  const output = new CollectingOutput();
  const first = { ...newMessage(), type: MessageType.MsgApp, term: 2, logTerm: 1, index: 5 };
  const e6: Entry = { type: 0, term: 2, index: 6, data: Uint8Array.of(0x78) };
  encoder.encode({ ...first, entries: [e6] }, output);
  const start = output.length;
  const e7: Entry = { ...e6, index: 7 };
  encoder.encode({ ...first, logTerm: 2, index: 6, commit: 6, entries: [e7] }, output);
  assert.equal(
    Buffer.from(output.all.subarray(start)).toString("hex"),
    "01 0000000000000001 0000000000000007 10021807220178 0000000000000006".replaceAll(" ", ""),
  );
});

test("the streams produce the bytes that etcd writes, for heartbeats and entries without data", () => {
  const output = new CollectingOutput();
  new MessageEncoder().encode(linkHeartbeat, output);
  assert.equal(Buffer.from(output.all).toString("hex"), "00000000000000020808");
  const beat = new CollectingOutput();
  new MsgAppEncoder().encode(linkHeartbeat, beat);
  assert.deepEqual([...beat.all], [0]);
});

test("zero fields, which older members write, decode like missing ones", () => {
  const zeros = encodeMessage(linkHeartbeat);
  assert.ok(zeros.length > 2);
  const framed = new Uint8Array(8 + zeros.length);
  writeLength(framed, 0, zeros.length);
  framed.set(zeros, 8);
  const [found] = decodeAll(new MessageDecoder(), [framed]);
  assert.ok(found !== undefined && isLinkHeartbeat(found));
});

test("excessive lengths, unknown kinds and malformed messages are errors", () => {
  const huge = new Uint8Array(8);
  writeLength(huge, 0, 2 ** 40);
  const message = new MessageDecoder();
  message.append(huge);
  assert.throws(() => message.next(), FrameError);
  const kind = new MsgAppDecoder(LOCAL, REMOTE);
  kind.append(Uint8Array.of(3));
  assert.throws(() => kind.next(), /failed to parse type 3 in msgappv2 stream/);
  const entries = new MsgAppDecoder(LOCAL, REMOTE);
  entries.append(Uint8Array.of(1, ...huge));
  assert.throws(() => entries.next(), FrameError);
  const broken = new MessageDecoder();
  broken.append(Uint8Array.of(0, 0, 0, 0, 0, 0, 0, 2, 0xff, 0xff));
  assert.throws(() => broken.next(), /proto/);
});

test("a 1 MB frame arriving in small chunks is assembled without quadratic copying", () => {
  const encoder = new MessageEncoder();
  const output = new CollectingOutput();
  const big: Entry = { type: 0, term: 1, index: 1, data: new Uint8Array(1 << 20).fill(7) };
  encoder.encode({ ...newMessage(), type: MessageType.MsgApp, entries: [big] }, output);
  const decoder = new MessageDecoder();
  const buffers = new Set<Uint8Array>();
  let found: Message | undefined;
  for (let at = 0; at < output.length; at += 1000) {
    decoder.append(output.all.slice(at, at + 1000));
    found = decoder.next();
    buffers.add(decoder.input.bytes);
  }
  assert.deepEqual(found?.entries[0]?.data.length, 1 << 20);
  assert.ok(buffers.size <= 3);
});
