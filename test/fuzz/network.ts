// Fuzz targets for the client port. HTTP/2 and HTTP/1.1 inputs drive a whole server over an
// in-memory socket, so they also reach gRPC framing, the JSON gateway and WebSocket upgrades.

import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { silentLogger } from "../../src/base/log.ts";
import { SharedBudget } from "../../src/io/shared-budget.ts";
import { JsonGateway } from "../../src/net/gateway/gateway.ts";
import { GrpcMetrics } from "../../src/net/grpc/metrics.ts";
import { ConnectionError, Flag, FrameType, PREFACE } from "../../src/net/http2/frames.ts";
import { HpackDecoder } from "../../src/net/http2/hpack-decoder.ts";
import { Paths } from "../../src/wire/generated/services.ts";
import type { Method } from "../../src/wire/rpc.ts";
import { SteppedClock } from "../support/manual-clock.ts";
import { FakeListener } from "../support/net/fake-socket.ts";
import { frame, grpcHeaders, headerBlock, message, uint32 } from "../support/net/raw-client.ts";
import { echo, sendBytes, TestServer } from "../support/net/test-server.ts";
import { chunksOf, type FuzzTarget, tryParse, withSelector } from "./target.ts";

const EMPTY = new Uint8Array(0);
const HEADER_LIST_BYTES = 16_000;

/**
 * Sends `chunks` over a new connection and disconnects. The server must not throw, must not log an
 * error, and must release all memory that it charged to the connection.
 */
async function feedConnection(chunks: readonly Uint8Array[], withGateway: boolean): Promise<void> {
  const clock = new SteppedClock();
  const errors: string[] = [];
  const log = { ...silentLogger, error: (text: string) => void errors.push(text) };
  const budget = new SharedBudget(clock, 1 << 30);
  const methods = new Map<string, Method>([
    [Paths.KV.Put, { kind: "unary", handle: (call) => echo(call, EMPTY, 0, 0) }],
    [
      Paths.Watch.Watch,
      {
        kind: "bidi-stream",
        open: (call) => ({
          onMessage: () => sendBytes(call, EMPTY),
          onEnd: () => call.end(),
          onCancel() {},
        }),
      },
    ],
  ]);
  const limits = { maxMessageBytes: 100_000 };
  const gateway = withGateway
    ? new JsonGateway({
        clock,
        methods,
        log,
        budget,
        limits,
        metrics: new GrpcMetrics(methods),
      })
    : undefined;
  const { server } = new TestServer({
    clock,
    log,
    budget,
    ...(gateway && { gateway, methods }),
  });
  const fakeListener = new FakeListener("http://127.0.0.1:0");
  server.serve([fakeListener.listener]);
  const socket = fakeListener.connect();
  for (const chunk of chunks) {
    if (socket.destroyed) break;
    socket.push(chunk);
    await setImmediate();
  }
  await setImmediate();
  socket.destroy();
  await setImmediate();
  assert.deepEqual(errors, []);
  assert.equal(budget.usedBytes, 0, "memory is still charged to a closed connection");
}

function call(streamId: number, method: string, body: Uint8Array): Buffer {
  const headers = headerBlock(grpcHeaders(`/test.T/${method}`, ["grpc-timeout", "5S"]));
  return Buffer.concat([
    frame(FrameType.Headers, 0, streamId, headers.subarray(0, 20)),
    frame(FrameType.Continuation, Flag.EndHeaders, streamId, headers.subarray(20)),
    frame(FrameType.Data, Flag.EndStream, streamId, message(body)),
  ]);
}

/** Input: a chunk size, then the frames after the connection preface. */
export const http2: FuzzTarget = {
  isAsync: true,
  seeds() {
    const settings = frame(FrameType.Settings, 0, 0, Uint8Array.of(0, 4, 0, 0, 4, 0));
    const control = [
      frame(FrameType.WindowUpdate, 0, 1, uint32(1000)),
      frame(FrameType.Ping, 0, 0, new Uint8Array(8)),
      frame(FrameType.RstStream, 0, 3, uint32(8)),
    ];
    return ["Echo", "Hold", "Fail", "Big", "Pieces", "Count", "Bidi"].map((method) => {
      const calls = [1, 3].map((streamId) => call(streamId, method, Uint8Array.of(40, 1)));
      return withSelector(0, settings, ...calls, ...control);
    });
  },
  run: (input) =>
    feedConnection(
      [Buffer.from(PREFACE), ...chunksOf(input.subarray(1), input[0]!)],
      /* withGateway */ false,
    ),
};

/** Input: a chunk size, then the bytes of a connection. */
export const http1: FuzzTarget = {
  isAsync: true,
  seeds: () =>
    [
      "GET /health?serializable=true HTTP/1.1\r\nHost: a\r\n\r\nHEAD /health HTTP/1.0\r\n\r\n",
      'POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}',
      "POST /v3/watch HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\n{}\r\n0\r\nA: b\r\n\r\n",
      "OPTIONS /v3/kv/put HTTP/1.1\r\nHost: a\r\nOrigin: http://b\r\nGrpc-Timeout: 1S\r\n\r\n",
      "GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
        "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n",
    ].map((text) => withSelector(0, text)),
  run: (input) => feedConnection(chunksOf(input.subarray(1), input[0]!), /* withGateway */ true),
};

function decodeBlock(decoder: HpackDecoder, block: Uint8Array): [string, string][] {
  const fields: [string, string][] = [];
  decoder.decode(Buffer.from(block), 0, block.length, {
    onField: ({ name, value }) => void fields.push([name, value]),
  });
  return fields;
}

/** Input: the header blocks of one connection, each preceded by a length byte. */
export const hpack: FuzzTarget = {
  seeds: () =>
    [
      // RFC 7541, C.4.1 and C.4.2: Huffman coding and the dynamic table.
      "11828684418cf1e3c2e5f23a6ba0ab90f4ff0c828684be5886a8eb10649cbf",
      // A table size update, then a literal with a new name.
      "083fe1014001610162",
    ].map((hex) => Buffer.from(hex, "hex")),
  run(input) {
    const decoder = new HpackDecoder(HEADER_LIST_BYTES);
    for (let offset = 0; offset < input.length; offset += 1 + input[offset]!) {
      const block = input.subarray(offset + 1, offset + 1 + input[offset]!);
      const fields = tryParse(ConnectionError, () => decodeBlock(decoder, block));
      if (fields === undefined) return;
      const roundTrip = decodeBlock(new HpackDecoder(HEADER_LIST_BYTES), headerBlock(fields));
      assert.deepEqual(roundTrip, fields);
    }
  },
};
