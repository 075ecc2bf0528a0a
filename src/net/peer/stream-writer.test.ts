import assert from "node:assert/strict";
import { test } from "node:test";
import { type Entry, MessageType, newMessage } from "../../wire/generated/messages/raft.ts";
import { MsgAppDecoder, MsgAppEncoder } from "./stream-codecs.ts";
import { ChunkedOutput } from "./stream-writer.ts";

/** Removes the sizes of the chunks from an HTTP/1.1 body. */
function unchunked(body: Buffer): Buffer {
  const chunks: Buffer[] = [];
  for (let at = 0; at < body.length; ) {
    const start = body.indexOf("\r\n", at) + 2;
    const end = start + Number.parseInt(body.toString("latin1", at, start - 2), 16);
    assert.equal(body.toString("latin1", end, end + 2), "\r\n");
    chunks.push(body.subarray(start, end));
    at = end + 2;
  }
  return Buffer.concat(chunks);
}

/** Returns a socket that completes no write until the test lowers its `writableLength`. */
function backloggedSink(writes: Uint8Array[] = []) {
  return {
    writableLength: 0,
    write(bytes: Uint8Array): boolean {
      this.writableLength += bytes.length;
      return writes.push(bytes) > 0;
    },
  };
}

test("large entries are sent without a copy and arrive in order", () => {
  const writes: Uint8Array[] = [];
  const sink = backloggedSink(writes);
  const output = new ChunkedOutput(sink);
  const [encoder, decoder] = [new MsgAppEncoder(), new MsgAppDecoder(2n, 1n)];
  const entries = [10, 1_400_000, 0, 200_000, 300_000, 70_000].map((size, at): Entry => {
    return { type: 0, term: 0, index: at + 1, data: new Uint8Array(size).fill(at) };
  });
  const append = { ...newMessage(), type: MessageType.MsgApp, from: 1n, to: 2n };
  let sizeBytes = 0;
  for (const group of [entries.slice(0, 4), entries.slice(4)]) {
    const index = group[0]!.index - 1;
    sizeBytes += encoder.encode({ ...append, index, entries: group, commit: index }, output);
    output.endFrame();
  }
  output.flush();
  assert.equal(output.unwrittenFrames, 2);
  for (const { data } of entries) assert.equal(writes.includes(data), data.length > 100_000);
  const body = unchunked(Buffer.concat(writes));
  assert.equal(body.length, sizeBytes);
  decoder.append(body);
  const received = [decoder.next(), decoder.next()].flatMap((message) => message!.entries);
  assert.ok(received.every(({ data }, at) => Buffer.compare(data, entries[at]!.data) === 0));
  assert.equal(received.length, entries.length);
  assert.equal(decoder.next(), undefined);
});

test("a buffer is reused once its write has completed, and not before", () => {
  const sink = backloggedSink();
  const output = new ChunkedOutput(sink);
  const send = (): Uint8Array => {
    output.ensure(1);
    const { bytes } = output;
    output.length++;
    output.flush();
    return bytes;
  };
  const first = send();
  const firstBytes = sink.writableLength;
  assert.notEqual(send(), first);
  sink.writableLength -= firstBytes - 1;
  assert.notEqual(send(), first);
  sink.writableLength--;
  assert.equal(send(), first);
});
