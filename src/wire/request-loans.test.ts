import assert from "node:assert/strict";
import { test } from "node:test";
import { FakeStream, FakeUnary } from "../../test/support/fake-call.ts";
import { BufferPool } from "../base/buffer-pool.ts";
import { copyOf } from "../base/copy-bytes.ts";
import { decodePutRequest, encodePutRequest } from "./generated/messages/rpc-kv.ts";
import { ProtoError } from "./protobuf/reader.ts";
import { withRequestLoans } from "./request-loans.ts";
import type { Method } from "./rpc.ts";

type Keep = (bytes: Uint8Array, start: number, end: number) => Uint8Array;

const REQUEST = encodePutRequest({ key: Buffer.from("key"), value: Buffer.from("value") });

/** Calls a method whose handler keeps its request, and returns what it has kept. */
function keptBy(kind: Method["kind"], keep: Keep): Uint8Array {
  let kept: Uint8Array = new Uint8Array(0);
  const onMessage = (...request: Parameters<Keep>): void => {
    kept = keep(...request);
  };
  const handler = { onMessage, onEnd() {}, onCancel() {} };
  const handle = (_call: unknown, ...request: Parameters<Keep>) => {
    onMessage(...request);
    return handler;
  };
  const method = withRequestLoans(
    kind === "bidi-stream" ? { kind, open: () => handler } : { kind, handle },
  );
  const stream = new FakeStream(() => {});
  if (method.kind === "unary") method.handle(new FakeUnary(), REQUEST, 0, REQUEST.length);
  else if (method.kind === "server-stream") method.handle(stream, REQUEST, 0, REQUEST.length);
  else method.open(stream).onMessage(REQUEST, 0, REQUEST.length);
  return kept;
}

for (const kind of ["unary", "server-stream", "bidi-stream"] as const) {
  test(`a ${kind} handler that keeps a view of its request fails, unlike one that copies`, () => {
    const view = keptBy(kind, (bytes, start, end) => bytes.slice(start, end));
    assert.throws(() => decodePutRequest(view), ProtoError);
    assert.deepEqual(keptBy(kind, copyOf), new Uint8Array(REQUEST));
  });
}

test("code that reads a buffer after returning it to its pool fails", () => {
  const pool = new BufferPool();
  const buffer = pool.acquire(REQUEST.length);
  buffer.set(REQUEST);
  pool.release(buffer);
  assert.throws(() => decodePutRequest(buffer), ProtoError);
});
