// Compares what the shared budget charges for unfinished requests with the memory that they hold.
// An undercharge lets an unauthenticated client exhaust the heap. A large overcharge evicts
// legitimate clients too early.

import assert from "node:assert/strict";
import { connect, type Socket } from "node:net";
import { after, test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import { SharedBudget } from "../../../src/io/shared-budget.ts";
import { JsonGateway } from "../../../src/net/gateway/gateway.ts";
import { GrpcMetrics } from "../../../src/net/grpc/metrics.ts";
import {
  DEFAULT_MAX_FRAME_BYTES,
  Flag,
  FrameType,
  PREFACE,
} from "../../../src/net/http2/frames.ts";
import { defaultLimits, TICK_MS, TICKS_PER_SWEEP } from "../../../src/net/limits.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { Method } from "../../../src/wire/rpc.ts";
import { heldBytes } from "../../support/held-bytes.ts";
import { SteppedClock } from "../../support/manual-clock.ts";
import { frame, grpcHeaders, headerBlock } from "../../support/net/raw-client.ts";
import { TestServer } from "../../support/net/test-server.ts";
import { until } from "../../support/until.ts";

type Fields = readonly (readonly [string, string])[];

/** Memory for both ends of an idle connection. The connection limit bounds it, not the budget. */
const CONNECTION_BYTES = 20 * 1024;
/** Compiled code and other one-time allocations. */
const NOISE_BYTES = 512 * 1024;
const MAX_OVERCHARGE = 8;

const CLIENT_PREFACE = Buffer.concat([PREFACE, frame(FrameType.Settings, 0, 0)]);

function fields(count: number, valueBytes: number): Fields {
  return Array.from({ length: count }, (_, at) => [`x-header-no-${at}`, "v".repeat(valueBytes)]);
}

function jsonHeaders(path: string): Fields {
  return grpcHeaders(path).filter(([name]) => name !== "content-type");
}

/** Encodes `count` streams with the same header block. None of them sends a body. */
function streams(count: number, block: Buffer): Buffer {
  const frames: Buffer[] = [CLIENT_PREFACE];
  for (let id = 1; id < 2 * count; id += 2) {
    for (let at = 0; at < block.length; at += DEFAULT_MAX_FRAME_BYTES) {
      const end = at + DEFAULT_MAX_FRAME_BYTES;
      const type = at === 0 ? FrameType.Headers : FrameType.Continuation;
      const flags = end >= block.length ? Flag.EndHeaders : 0;
      frames.push(frame(type, flags, id, block.subarray(at, end)));
    }
  }
  return Buffer.concat(frames);
}

function http1(firstLine: string, headers: Fields, end = "\r\n"): Buffer {
  const lines = headers.map(([name, value]) => `${name}: ${value}\r\n`).join("");
  return Buffer.from(`${firstLine} HTTP/1.1\r\nHost: x\r\n${lines}${end}`);
}

const grpc = (more: Fields): Buffer => headerBlock([...grpcHeaders(Paths.Watch.Watch), ...more]);
const json = (path: string, more: Fields = []): Buffer =>
  headerBlock([...jsonHeaders(path), ...more]);
/** Adds "a: b" to the dynamic table, then refers to it 900 times with one byte each. */
const REFERENCES = Buffer.concat([Buffer.of(0x40, 1, 0x61, 1, 0x62), Buffer.alloc(900, 0x80 | 62)]);
const BODY: Fields = [["Content-Length", "1"]];
const UPGRADE: Fields = [
  ["Connection", "Upgrade"],
  ["Upgrade", "websocket"],
  ["Sec-WebSocket-Version", "13"],
  ["Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="],
];
/** A header block that never ends. */
const OPEN_BLOCK = Buffer.concat([
  CLIENT_PREFACE,
  frame(FrameType.Headers, 0, 1, Buffer.alloc(DEFAULT_MAX_FRAME_BYTES)),
  frame(FrameType.Continuation, 0, 1, Buffer.alloc(DEFAULT_MAX_FRAME_BYTES)),
]);

const CASES: readonly (readonly [name: string, connections: number, input: () => Buffer])[] = [
  ["gRPC, usual headers", 1, () => streams(3000, grpc(fields(1, 20)))],
  ["gRPC, large metadata", 1, () => streams(200, grpc(fields(2, 15_000)))],
  ["gRPC, many headers", 1, () => streams(100, grpc(fields(500, 13)))],
  ["HTTP/2, table references", 1, () => streams(150, Buffer.concat([json("/health"), REFERENCES]))],
  ["HTTP/2, many headers", 1, () => streams(100, json("/health", fields(500, 13)))],
  ["HTTP/2, gateway calls", 1, () => streams(1500, json("/v3/watch"))],
  ["HTTP/2, unfinished header block", 100, () => OPEN_BLOCK],
  ["HTTP/1.1, large headers", 100, () => http1("POST /health", [...BODY, ...fields(1, 63_000)])],
  ["HTTP/1.1, many headers", 100, () => http1("POST /v3/watch", [...BODY, ...fields(250, 200)])],
  ["HTTP/1.1, unfinished head", 100, () => http1("POST /", fields(1, 30_000), "x".repeat(30_000))],
  ["WebSocket", 100, () => http1("GET /v3/watch", [...UPGRADE, ...fields(1, 63_000)])],
];

/** Starts a server with a gateway. Its Watch method accepts streams and does nothing. */
async function serve(limitBytes: number) {
  const handler = { onMessage() {}, onEnd() {}, onCancel() {} };
  const methods = new Map<string, Method>([
    [Paths.Watch.Watch, { kind: "bidi-stream", open: () => handler }],
  ]);
  const clock = new SteppedClock();
  const budget = new SharedBudget(clock, limitBytes);
  const metrics = new GrpcMetrics(methods);
  const limits = defaultLimits;
  const gateway = new JsonGateway({
    clock,
    log: silentLogger,
    methods,
    limits,
    metrics,
    budget,
  });
  const server = new TestServer({ methods, gateway, budget });
  const port = Number((await server.listen()).split(":")[1]);
  const sockets: Socket[] = [];

  /** Sends `input` on each of `count` new connections, and waits until the charge is stable. */
  async function send(count: number, input: Buffer): Promise<void> {
    const sent = Array.from({ length: count }, () => {
      const socket = connect(port, "127.0.0.1").on("error", () => {});
      sockets.push(socket.resume());
      return new Promise((resolve) => socket.write(input, resolve));
    });
    await Promise.all(sent);
    await until(() => server.server.acceptedConnections.value === sockets.length);
    // Wait for 50 event-loop iterations without a change. Halfway through, run the server's sweep.
    for (let stable = 0, before = -1; stable < 50; before = budget.usedBytes) {
      await new Promise(setImmediate);
      if (stable === 25) server.clock.advance(TICK_MS * TICKS_PER_SWEEP);
      stable = budget.usedBytes === before ? stable + 1 : 0;
    }
  }

  async function close(): Promise<void> {
    for (const socket of sockets) socket.destroy();
    await server.close();
    await until(() => budget.usedBytes === 0);
  }

  return { budget, send, close };
}

/** Returns the bytes in use. V8 frees array buffers after the collection that finds them dead. */
function measure(): number {
  heldBytes();
  return heldBytes();
}

// Every case keeps its memory until the end. A closed connection becomes garbage at an
// unpredictable time, possibly during the next case's measurement, which would then be too low.
const finished: { readonly input: Buffer; readonly close: () => Promise<void> }[] = [];
after(() => Promise.all(finished.map(({ close }) => close())));

for (const [name, connections, build] of CASES) {
  test(`the budget charges what unfinished requests hold: ${name}`, async (t) => {
    const { budget, send, close } = await serve(Number.MAX_SAFE_INTEGER);
    const input = build();
    finished.push({ input, close });
    // The gateway loads this module on demand, which must not count toward the measurement.
    await import("ws");
    const beforeBytes = measure();
    await send(connections, input);
    const measuredBytes = measure() - beforeBytes;
    const report = `charged ${budget.usedBytes}, measured ${measuredBytes}, sent ${input.length}`;
    t.diagnostic(report);
    const unchargedBytes = connections * CONNECTION_BYTES + NOISE_BYTES;
    assert.ok(measuredBytes <= budget.usedBytes + unchargedBytes, report);
    assert.ok(budget.usedBytes <= MAX_OVERCHARGE * measuredBytes, report);
  });
}

test("a full budget evicts requests whose only cost is their headers", async () => {
  const limitBytes = 256 * 1024;
  for (const [name, connections, build] of CASES) {
    const { budget, send, close } = await serve(limitBytes);
    await send(Math.min(connections, 20), build());
    await until(() => budget.evictionCount > 0 && budget.usedBytes <= limitBytes, {
      what: name,
      waitMs: 20_000,
    });
    await close();
  }
});

test("an idle HTTP/2 connection keeps nothing of its last request's headers", async (t) => {
  const { budget, send, close } = await serve(Number.MAX_SAFE_INTEGER);
  t.after(close);
  const block = grpc([["user-agent", "a".repeat(16_000)], ...fields(250, 13)]);
  const input = Buffer.concat([
    streams(1, block),
    frame(FrameType.RstStream, 0, 1, Buffer.alloc(4)),
  ]);
  const beforeBytes = measure();
  await send(200, input);
  const measuredBytes = measure() - beforeBytes;
  assert.equal(budget.usedBytes, 0);
  assert.ok(measuredBytes <= 200 * CONNECTION_BYTES + NOISE_BYTES, `measured ${measuredBytes}`);
});
