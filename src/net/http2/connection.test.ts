// Tests Http2Connection on a fake socket, with input split at arbitrary offsets.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import type { Socket } from "node:net";
import { test } from "node:test";
import fc from "fast-check";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import {
  anyPadding,
  CreditLedger,
  MAX_CHUNK_BYTES,
} from "../../../test/support/net/credit-ledger.ts";
import {
  frame,
  grpcHeaders,
  headerBlock,
  message,
  uint32,
} from "../../../test/support/net/raw-client.ts";
import { echo, sendBytes } from "../../../test/support/net/test-server.ts";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { scaled } from "../../../test/support/scale.ts";
import { silentLogger } from "../../base/log.ts";
import { JobQueue } from "../../io/job-queue.ts";
import { SharedBudget } from "../../io/shared-budget.ts";
import type { Method } from "../../wire/rpc.ts";
import { GrpcMetrics } from "../grpc/metrics.ts";
import { GrpcService } from "../grpc/service.ts";
import { defaultLimits, REQUEST_STALL_MS } from "../limits.ts";
import { Http2Connection, Keepalive } from "./connection.ts";
import { ErrorCode, Flag, FrameType, Setting } from "./frames.ts";
import { Outbox } from "./outbox.ts";
import type { Http2Context } from "./receiver.ts";
import { ResponseScheduler } from "./response-scheduler.ts";

class FakeSocket extends EventEmitter {
  writableLength = 0;
  isEnded = false;
  isPaused = false;
  readonly written: Buffer[] = [];

  write(bytes: Uint8Array, onWritten?: () => void): boolean {
    if (onWritten !== undefined && this.writableLength > 0) this.once("drain", onWritten);
    assert.equal(this.isEnded, false, "nothing is written after the end");
    this.written.push(Buffer.from(bytes));
    return true;
  }

  end(): void {
    this.isEnded = true;
  }

  pause(): void {
    this.isPaused = true;
  }

  resume(): void {
    this.isPaused = false;
  }

  destroy(): void {
    this.isEnded = true;
  }
}

const methods = new Map<string, Method>([
  ["/test.T/Echo", { kind: "unary", handle: (call, ...view) => echo(call, ...view) }],
  ["/test.T/Hold", { kind: "unary", handle() {} }],
  [
    "/test.T/Bidi",
    {
      kind: "bidi-stream",
      open: (call) => ({
        onMessage: (bytes, start, end) => sendBytes(call, bytes.slice(start, end)),
        onEnd: () => call.end(),
        onCancel() {},
      }),
    },
  ],
]);

class Harness {
  readonly socket = new FakeSocket();
  readonly clock = new SteppedClock();
  readonly context: Http2Context;
  readonly connection: Http2Connection;

  constructor(isSecure = false) {
    if (isSecure) Object.assign(this.socket, { encrypted: true });
    const grpc = new GrpcService(methods, {
      clock: this.clock,
      log: silentLogger,
      maxMessageBytes: 100_000,
      metrics: new GrpcMetrics(methods),
    });
    this.context = {
      clock: this.clock,
      log: silentLogger,
      limits: { ...defaultLimits, maxConcurrentStreams: 10 },
      outbox: new Outbox(this.clock),
      inputJobs: new JobQueue(this.clock),
      budget: new SharedBudget(this.clock, 1 << 20),
      responses: new ResponseScheduler(this.clock),
      goAwayCounts: new Float64Array(14),
      open: (stream, head) =>
        grpc.isGrpc(head) ? grpc.open(stream, head) : grpc.rejectContentType(stream, head),
    };
    const socket = this.socket as unknown as Socket;
    this.connection = new Http2Connection(this.context, socket, "peer", () => {});
  }

  get output(): Buffer {
    return Buffer.concat(this.socket.written);
  }

  /** Makes the connection handle all input inline, even if the test advances the clock. */
  handleInputInline(): this {
    this.context.inputJobs.canRunInline = () => true;
    return this;
  }

  close(): void {
    this.connection.destroy();
    assert.equal(this.context.budget.usedBytes, 0);
    assert.equal(this.connection.streamCount, 0);
  }
}

const clientSettings = frame(FrameType.Settings, 0, 0);

const streamId = fc.constantFrom(0, 1, 1, 3, 3, 5, 2, 7, 0x7fff_ffff);
const anyFrame = fc
  .tuple(fc.integer({ min: 0, max: 11 }), fc.integer({ min: 0, max: 255 }), streamId)
  .chain(([type, flags, id]) =>
    fc.uint8Array({ maxLength: 40 }).map((payload) => frame(type, flags, id, payload)),
  );
const path = fc.constantFrom("/test.T/Echo", "/test.T/Hold", "/test.T/Bidi", "/no/such");
const goodHeaders = fc
  .tuple(streamId, path, fc.boolean())
  .map(([id, name, isEnd]) =>
    frame(
      FrameType.Headers,
      Flag.EndHeaders | (isEnd ? Flag.EndStream : 0),
      id,
      headerBlock(grpcHeaders(name)),
    ),
  );
const goodData = fc
  .tuple(streamId, fc.uint8Array({ maxLength: 50 }), fc.boolean())
  .map(([id, body, isEnd]) => frame(FrameType.Data, isEnd ? Flag.EndStream : 0, id, message(body)));
const window = fc
  .tuple(streamId, fc.integer({ min: 1, max: 100 }))
  .map(([id, bytes]) => frame(FrameType.WindowUpdate, 0, id, uint32(bytes)));
const settings = fc
  .tuple(fc.constantFrom(1, 3, 4, 5, 6), fc.constantFrom(0, 1, 50, 16_384, 65_535, 1 << 24))
  .map(([id, value]) =>
    frame(FrameType.Settings, 0, 0, Buffer.concat([Buffer.from([0, id]), uint32(value)])),
  );
const anything = fc.oneof(
  { weight: 3, arbitrary: goodHeaders },
  { weight: 3, arbitrary: goodData },
  { weight: 1, arbitrary: window },
  { weight: 1, arbitrary: settings },
  { weight: 1, arbitrary: anyFrame },
);

test("no sequence of frames causes an exception or a leak", () => {
  assertWithSmallLimits(
    fc.property(fc.array(anything, { maxLength: 40 }), fc.boolean(), (frames, isSlow) => {
      const harness = new Harness();
      harness.socket.writableLength = isSlow ? 2 << 20 : 0;
      harness.connection.receive(clientSettings);
      for (const one of frames) harness.connection.receive(one);
      harness.socket.writableLength = 0;
      harness.socket.emit("drain");
      for (let at = 0; at < 30; at++) {
        harness.clock.advance(100);
        harness.connection.tick(harness.clock.monotonicMs(), at % 10 === 0);
      }
      harness.close();
    }),
    { numRuns: 1000 },
  );
});

test("no sequence of bytes causes an exception", () => {
  assertWithSmallLimits(
    fc.property(fc.array(fc.uint8Array({ maxLength: 100 }), { maxLength: 10 }), (chunks) => {
      const harness = new Harness();
      harness.connection.receive(clientSettings);
      for (const chunk of chunks) harness.connection.receive(chunk);
      harness.close();
    }),
    { numRuns: 500 },
  );
});

function sampleInput(): Buffer {
  const block = headerBlock(grpcHeaders("/test.T/Bidi"));
  const windowSetting = Buffer.concat([Buffer.from([0, Setting.InitialWindowSize]), uint32(100)]);
  return Buffer.concat([
    clientSettings,
    frame(FrameType.Headers, Flag.EndHeaders, 1, headerBlock(grpcHeaders("/test.T/Echo"))),
    frame(FrameType.Data, 0, 1, message(Buffer.alloc(3000, 1)).subarray(0, 2000)),
    frame(FrameType.Headers, 0, 3, block.subarray(0, 20)),
    frame(FrameType.Continuation, 0, 3, block.subarray(20, 21)),
    frame(FrameType.Continuation, Flag.EndHeaders, 3, block.subarray(21)),
    frame(FrameType.Data, 0, 3, message(Buffer.from("one"))),
    frame(FrameType.Settings, 0, 0, windowSetting),
    frame(FrameType.Data, Flag.EndStream, 1, message(Buffer.alloc(3000, 1)).subarray(2000)),
    frame(FrameType.Data, Flag.EndStream, 3, message(Buffer.from("two"))),
    frame(FrameType.WindowUpdate, 0, 1, uint32(5000)),
    frame(FrameType.Ping, 0, 0, Buffer.from("12345678")),
  ]);
}

test("responses do not depend on how the input is split", () => {
  assertWithSmallLimits(
    fc.property(fc.array(fc.integer({ min: 1, max: 400 }), { maxLength: 50 }), (sizes) => {
      const whole = new Harness();
      whole.connection.receive(sampleInput());
      assert.equal(
        whole.context.goAwayCounts.reduce((sum, count) => sum + count),
        0,
      );
      assert.equal(whole.connection.streamCount, 0, "all calls are answered");
      const harness = new Harness();
      const bytes = sampleInput();
      let at = 0;
      for (const size of sizes) {
        harness.connection.receive(bytes.subarray(at, at + size));
        at += size;
      }
      if (at < bytes.length) harness.connection.receive(bytes.subarray(at));
      assert.ok(harness.output.equals(whole.output));
      whole.close();
      harness.close();
    }),
  );
});

test("1,000 requests in one read are handled in order over several iterations", () => {
  const harness = new Harness();
  const tasks: (() => void)[] = [];
  let nowMs = 0;
  harness.clock.monotonicMs = () => (nowMs += 0.5);
  harness.clock.setImmediate = (task) => tasks.push(task);
  harness.connection.receive(clientSettings);
  const block = headerBlock(grpcHeaders("/test.T/Echo"));
  const calls = Array.from({ length: 1000 }, (_, at) => [
    frame(FrameType.Headers, Flag.EndHeaders, 2 * at + 1, block),
    frame(FrameType.Data, Flag.EndStream, 2 * at + 1, message(Buffer.from(`answer ${at}.`))),
  ]);
  harness.connection.receive(Buffer.concat(calls.slice(0, 999).flat()));
  assert.equal(harness.output.includes("answer 998."), false);
  assert.equal(harness.socket.isPaused, true);
  harness.socket.emit("drain");
  assert.equal(harness.socket.isPaused, true, "a drain must not resume deferred input");
  // TLS may deliver more although the socket is paused.
  harness.connection.receive(Buffer.concat(calls[999]!));
  while (tasks.length > 0) tasks.shift()!();
  const responses = harness.output.toString("latin1").match(/answer \d+\./g);
  assert.deepEqual(
    responses,
    calls.map((_, at) => `answer ${at}.`),
  );
  assert.equal(harness.socket.isPaused, false);
  harness.close();
});

test("above the socket's backlog limit, responses are queued and reading stops", () => {
  const harness = new Harness();
  harness.connection.receive(clientSettings);
  const block = headerBlock(grpcHeaders("/test.T/Echo"));
  const call = (id: number): Buffer =>
    Buffer.concat([
      frame(FrameType.Headers, Flag.EndHeaders, id, block),
      frame(FrameType.Data, Flag.EndStream, id, message(Buffer.from(`answer ${id}`))),
    ]);
  harness.socket.writableLength = 2 << 20;
  harness.connection.receive(call(1));
  assert.ok(harness.output.includes("answer 1"), "the backlog is detected only after a write");
  assert.equal(harness.socket.isPaused, true);
  // These frames had already been read.
  harness.connection.receive(call(3));
  assert.equal(harness.output.includes("answer 3"), false);
  assert.ok(harness.context.budget.usedBytes > 0);
  harness.socket.writableLength = 0;
  harness.socket.emit("drain");
  assert.ok(harness.output.includes("answer 3"));
  assert.equal(harness.context.budget.usedBytes, 0);
  assert.equal(harness.socket.isPaused, false);
  harness.close();
});

test("responses of any size are framed correctly and never exceed the windows", () => {
  const nearBoundary = fc
    .tuple(fc.constantFrom(8192, 16_384, 65_536, 99_950), fc.integer({ min: -50, max: 50 }))
    .map(([boundary, offset]) => boundary + offset);
  const sizes = fc.array(fc.oneof(nearBoundary, fc.nat(100_000)), { minLength: 1, maxLength: 6 });
  const property = fc.property(sizes, fc.nat(600_000), (sizesBytes, extraWindowBytes) => {
    const harness = new Harness().handleInputInline();
    const send = (...frames: Buffer[]) => harness.connection.receive(Buffer.concat(frames));
    const grantWindow = (bytes: number) =>
      send(...[0, 1].map((id) => frame(FrameType.WindowUpdate, 0, id, uint32(bytes))));
    const block = headerBlock(grpcHeaders("/test.T/Bidi"));
    send(clientSettings, frame(FrameType.Headers, Flag.EndHeaders, 1, block));
    grantWindow(1 + extraWindowBytes);
    const requests = sizesBytes.map((size, at) => message(Buffer.alloc(size, `message ${at}`)));
    for (const request of requests) {
      for (let at = 0; at < request.length; at += 16_384) {
        send(frame(FrameType.Data, 0, 1, request.subarray(at, at + 16_384)));
      }
    }
    const expected = Buffer.concat(requests);
    assert.ok(dataOf(harness.output).equals(expected.subarray(0, 65_536 + extraWindowBytes)));
    grantWindow(expected.length);
    assert.ok(dataOf(harness.output).equals(expected));
    harness.close();
  });
  assertWithSmallLimits(property, { numRuns: 60 });
});

/** Returns the concatenated payloads of all DATA frames. */
function dataOf(output: Buffer): Buffer {
  const payloads: Buffer[] = [];
  for (let at = 0; at < output.length; ) {
    const length = output.readUIntBE(at, 3);
    assert.ok(length <= 16_384, `frame of ${length} bytes`);
    if (output[at + 3] === FrameType.Data) payloads.push(output.subarray(at + 9, at + 9 + length));
    at += 9 + length;
  }
  return Buffer.concat(payloads);
}

/** `age` selects a stream: 0 is the newest. */
const streamAge = fc.oneof(fc.nat(1), fc.nat(12));
const clientAction = fc.oneof(
  fc.record({
    kind: fc.constant("open"),
    path,
    count: fc.constantFrom(1, 1, 6),
    header: fc.constantFrom<[string, string]>(
      ["user-agent", "test"],
      ["grpc-timeout", "1S"],
      ["content-length", "10"],
    ),
  }),
  {
    weight: 3,
    arbitrary: fc.record({
      kind: fc.constant("message"),
      age: streamAge,
      // These fit in a frame, fit in the stream's window, need more window, and exceed the limit.
      sizeBytes: fc.constantFrom(0, 100, 40_000, 90_000, 150_000),
      maxFrames: fc.constantFrom(1, 10),
      padding: anyPadding,
      isEnd: fc.boolean(),
    }),
  },
  fc.record({ kind: fc.constantFrom("reset", "overrun"), age: streamAge }),
  fc.record({ kind: fc.constant("wait"), ms: fc.constantFrom(1500, REQUEST_STALL_MS) }),
  fc.record({ kind: fc.constant("read"), isStalled: fc.boolean() }),
);

test("DATA is credited to the connection exactly once, whatever ends its stream (CVE-2026-78663)", async () => {
  const actions = fc.array(clientAction, { maxLength: 40, size: "max" });
  const property = fc.asyncProperty(actions, async (script) => {
    const harness = new Harness().handleInputInline();
    const { connection, socket, clock } = harness;
    connection.receive(Buffer.concat([clientSettings, frame(FrameType.Settings, Flag.Ack, 0)]));
    socket.written.length = 0;
    const ledger = new CreditLedger((bytes) => connection.receive(bytes));
    const flush = (): void => {
      for (const bytes of socket.written.splice(0)) ledger.onOutput(bytes);
    };
    const setStalled = (isStalled: boolean): void => {
      socket.writableLength = isStalled ? 2 << 20 : 0;
      if (!isStalled) socket.emit("drain");
    };
    let newestId = -1;
    const open = (name: string, ...headers: [string, string][]): void => {
      newestId += 2;
      const block = headerBlock(grpcHeaders(name, ...headers));
      connection.receive(frame(FrameType.Headers, Flag.EndHeaders, newestId, block));
    };
    const idOf = (age: number): number => Math.max(1, newestId - 2 * age);

    open("/test.T/Bidi");
    for (const action of script) {
      if (action.kind === "open") {
        for (let at = 0; at < action.count; at++) open(action.path, action.header);
      } else if (action.kind === "message") {
        const { age, sizeBytes, maxFrames, padding, isEnd } = action;
        const bytes = message(Buffer.alloc(sizeBytes)).subarray(0, maxFrames * MAX_CHUNK_BYTES);
        for (let at = 0; at < bytes.length; at += MAX_CHUNK_BYTES) {
          const end = at + MAX_CHUNK_BYTES;
          ledger.sendData(
            idOf(age),
            bytes.subarray(at, end),
            padding,
            isEnd && end >= bytes.length,
          );
        }
      } else if (action.kind === "reset") {
        connection.receive(frame(FrameType.RstStream, 0, idOf(action.age), uint32(0)));
      } else if (action.kind === "overrun") {
        // Padding uses up the stream's window without reaching the call, which would replenish it.
        for (let at = 0; at < 260; at++) ledger.sendData(idOf(action.age), Buffer.alloc(0), 255);
      } else if (action.kind === "wait") {
        setStalled(false);
        clock.advance(action.ms);
        connection.tick(clock.monotonicMs(), true);
      } else if (action.kind === "read") setStalled(action.isStalled);
      flush();
    }
    setStalled(false);
    open("/no/such");
    await ledger.assertSettles(newestId, flush);
    harness.close();
  });
  await fc.assert(property, { numRuns: scaled(40, 400) });
});

test("after the last response of a drain, further frames get no response", () => {
  const harness = new Harness();
  const block = headerBlock(grpcHeaders("/test.T/Bidi"));
  harness.connection.receive(
    Buffer.concat([clientSettings, frame(FrameType.Headers, Flag.EndHeaders, 1, block)]),
  );
  harness.connection.drain();
  for (let at = 0; at < 30; at++) {
    harness.clock.advance(100);
    harness.connection.tick(harness.clock.monotonicMs(), /* isSweep */ false);
  }
  assert.equal(harness.socket.isEnded, false);
  // The end of stream 1 ends the connection; later frames in the same bytes get no response.
  const ping = frame(FrameType.Ping, 0, 0, Buffer.alloc(8));
  const late = frame(FrameType.Headers, Flag.EndHeaders, 3, block);
  harness.connection.receive(Buffer.concat([frame(FrameType.Data, Flag.EndStream, 1), late, ping]));
  assert.equal(harness.socket.isEnded, true);
  harness.close();
});

test("synchronous responses share one write, and later responses one write per iteration", async () => {
  const harness = new Harness();
  harness.connection.receive(clientSettings);
  const before = harness.socket.written.length;
  const block = headerBlock(grpcHeaders("/test.T/Echo"));
  const requests = [1, 3, 5].flatMap((id) => [
    frame(FrameType.Headers, Flag.EndHeaders, id, block),
    frame(FrameType.Data, Flag.EndStream, id, message(Buffer.from("x"))),
  ]);
  harness.connection.receive(Buffer.concat(requests));
  assert.equal(harness.socket.written.length, before + 1);
  harness.connection.drain();
  assert.equal(
    harness.socket.written.length,
    before + 1,
    "the flush waits for the iteration to end",
  );
  await new Promise((resolve) => setImmediate(resolve));
  assert.equal(harness.socket.written.length, before + 2);
  harness.close();
});

test("responses to several TLS records are coalesced into one write", async () => {
  const harness = new Harness(/* isSecure */ true);
  const block = headerBlock(grpcHeaders("/test.T/Echo"));
  harness.connection.receive(clientSettings);
  await new Promise((resolve) => setImmediate(resolve));
  const before = harness.socket.written.length;
  for (const id of [1, 3, 5]) {
    const body = frame(FrameType.Data, Flag.EndStream, id, message(Buffer.from("x")));
    harness.connection.receive(
      Buffer.concat([frame(FrameType.Headers, Flag.EndHeaders, id, block), body]),
    );
  }
  assert.equal(harness.socket.written.length, before);
  await new Promise((resolve) => setImmediate(resolve));
  assert.equal(harness.socket.written.length, before + 1);
  harness.close();
});

/** Tracks a client's flow control: what it allows, and what it was sent. */
class WindowTracker {
  connectionBytes = 65_535;
  initialBytes = 65_535;
  readonly streamBytes = new Map<number, number>();
  readonly bodies = new Map<number, Buffer[]>();

  read(output: Buffer): void {
    for (let at = 0; at < output.length; ) {
      const length = output.readUIntBE(at, 3);
      const id = output.readUInt32BE(at + 5);
      const payload = output.subarray(at + 9, at + 9 + length);
      if (output[at + 3] === FrameType.Data) this.#take(id, payload);
      at += 9 + length;
    }
  }

  #take(id: number, payload: Buffer): void {
    this.connectionBytes -= payload.length;
    const remaining = this.streamBytes.get(id)! - payload.length;
    this.streamBytes.set(id, remaining);
    if (payload.length > 0)
      assert.ok(this.connectionBytes >= 0 && remaining >= 0, "window exceeded");
    this.bodies.get(id)!.push(payload);
  }
}

type Step =
  | { readonly kind: "message"; readonly id: number; readonly bytes: number }
  | { readonly kind: "window"; readonly id: number; readonly bytes: number }
  | { readonly kind: "initial"; readonly bytes: number };

const step: fc.Arbitrary<Step> = fc.oneof(
  fc.record({
    kind: fc.constant("message" as const),
    id: fc.constantFrom(1, 3, 5),
    bytes: fc.oneof(fc.nat({ max: 60 }), fc.nat({ max: 40_000 })),
  }),
  fc.record({
    kind: fc.constant("window" as const),
    id: fc.constantFrom(0, 0, 1, 3, 5),
    bytes: fc.oneof(fc.integer({ min: 1, max: 20 }), fc.integer({ min: 1, max: 50_000 })),
  }),
  fc.record({ kind: fc.constant("initial" as const), bytes: fc.constantFrom(0, 10, 1000, 70_000) }),
);

test("data stays within the windows, in order, and is sent completely in the end", () => {
  assertWithSmallLimits(
    fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
      const harness = new Harness();
      const ledger = new WindowTracker();
      const expected = new Map<number, Buffer[]>();
      const receive = (bytes: Buffer): void => {
        harness.socket.written.length = 0;
        harness.connection.receive(bytes);
        ledger.read(harness.output);
      };
      receive(clientSettings);
      for (const id of [1, 3, 5]) {
        ledger.streamBytes.set(id, ledger.initialBytes);
        ledger.bodies.set(id, []);
        expected.set(id, []);
        const block = headerBlock(grpcHeaders("/test.T/Bidi"));
        receive(frame(FrameType.Headers, Flag.EndHeaders, id, block));
      }
      const grow = (id: number, bytes: number): void => {
        if (id === 0) ledger.connectionBytes += bytes;
        else ledger.streamBytes.set(id, ledger.streamBytes.get(id)! + bytes);
        receive(frame(FrameType.WindowUpdate, 0, id, uint32(bytes)));
      };
      for (const [at, one] of steps.entries()) {
        if (one.kind === "window") {
          grow(one.id, one.bytes);
        } else if (one.kind === "initial") {
          const change = one.bytes - ledger.initialBytes;
          ledger.initialBytes = one.bytes;
          for (const [id, bytes] of ledger.streamBytes) ledger.streamBytes.set(id, bytes + change);
          const setting = Buffer.from([0, Setting.InitialWindowSize]);
          receive(frame(FrameType.Settings, 0, 0, Buffer.concat([setting, uint32(one.bytes)])));
        } else {
          const body = message(Buffer.alloc(one.bytes, at));
          expected.get(one.id)!.push(body);
          for (let start = 0; start < body.length; start += 16_384) {
            receive(frame(FrameType.Data, 0, one.id, body.subarray(start, start + 16_384)));
          }
        }
      }
      for (const id of [0, 1, 3, 5]) grow(id, 10_000_000);
      for (const [id, bodies] of expected) {
        assert.ok(Buffer.concat(ledger.bodies.get(id)!).equals(Buffer.concat(bodies)));
      }
      assert.equal(
        harness.context.goAwayCounts.reduce((sum, count) => sum + count),
        0,
      );
      harness.close();
    }),
    { numRuns: 300 },
  );
});

test("frames that cross an early response on the wire are ignored", () => {
  const harness = new Harness();
  harness.connection.receive(clientSettings);
  const block = headerBlock(grpcHeaders("/no/such"));
  harness.connection.receive(frame(FrameType.Headers, Flag.EndHeaders, 1, block));
  const resets = (): number => {
    let count = 0;
    for (let at = 0; at < harness.output.length; at += 9 + harness.output.readUIntBE(at, 3)) {
      if (harness.output[at + 3] === FrameType.RstStream) count++;
    }
    return count;
  };
  assert.equal(resets(), 1, "the response is followed by RST_STREAM with NO_ERROR");
  harness.connection.receive(frame(FrameType.Data, 0, 1, message(Buffer.alloc(100))));
  harness.connection.receive(frame(FrameType.WindowUpdate, 0, 1, uint32(100)));
  harness.connection.receive(
    frame(FrameType.Headers, Flag.EndHeaders | Flag.EndStream, 1, headerBlock([["a", "b"]])),
  );
  assert.equal(resets(), 1);
  harness.close();
});

test("a stream that the client resets immediately gets no response", () => {
  const harness = new Harness();
  const block = headerBlock(grpcHeaders("/test.T/Bidi"));
  const open = [1, 3].map((id) => frame(FrameType.Headers, Flag.EndHeaders, id, block));
  harness.connection.receive(Buffer.concat([clientSettings, ...open]));
  const before = harness.output.length;
  const end = (id: number): Buffer => frame(FrameType.Data, Flag.EndStream, id);
  const reset = frame(FrameType.RstStream, 0, 1, uint32(ErrorCode.Cancel));
  harness.connection.receive(Buffer.concat([end(1), reset, end(3)]));
  const written = harness.output.subarray(before);
  assert.equal(written.readUInt32BE(5), 3);
  assert.equal(written.length, 9 + written.readUIntBE(0, 3), "one frame");
  assert.equal(harness.connection.streamCount, 0);
  harness.close();
});

/** The ping with which grpc-go estimates the bandwidth-delay product. */
const bdpProbe = frame(FrameType.Ping, 0, 0, Buffer.from([2, 4, 16, 16, 9, 14, 7, 7]));

function pings(count: number): Buffer {
  const all = Array.from({ length: count }, () => frame(FrameType.Ping, 0, 0, new Uint8Array(8)));
  return Buffer.concat(all);
}

/** Returns the types of the written frames, one list for each write. */
function writes(harness: Harness): number[][] {
  return harness.socket.written.map((bytes) => {
    const types: number[] = [];
    for (let at = 0; at < bytes.length; at += 9 + bytes.readUIntBE(at, 3))
      types.push(bytes[at + 3]!);
    return types;
  });
}

test("a ping is acknowledged immediately when no response is due, even with an open stream", () => {
  const harness = new Harness();
  harness.connection.receive(clientSettings);
  for (const isOpen of [false, true]) {
    const block = headerBlock(grpcHeaders("/test.T/Bidi"));
    if (isOpen) harness.connection.receive(frame(FrameType.Headers, Flag.EndHeaders, 1, block));
    harness.socket.written.length = 0;
    harness.connection.receive(pings(1));
    assert.deepEqual(writes(harness), [[FrameType.Ping]]);
  }
  harness.close();
});

test("ping acknowledgments are coalesced with a pending response", () => {
  const harness = new Harness();
  const call = (id: number, name: string): Buffer =>
    frame(FrameType.Headers, Flag.EndHeaders, id, headerBlock(grpcHeaders(name)));
  const hold = frame(FrameType.Data, Flag.EndStream, 1, message(Buffer.from("x")));
  harness.connection.receive(clientSettings);
  harness.connection.receive(
    Buffer.concat([call(1, "/test.T/Hold"), call(3, "/test.T/Echo"), hold]),
  );
  harness.socket.written.length = 0;
  harness.connection.receive(pings(1));
  harness.connection.receive(pings(2));
  assert.deepEqual(writes(harness), []);
  harness.connection.receive(frame(FrameType.Data, Flag.EndStream, 3, message(Buffer.from("x"))));
  const { Ping, Headers, Data } = FrameType;
  assert.deepEqual(writes(harness)[0]!.slice(0, 6), [Ping, Ping, Ping, Headers, Data, Headers]);
  assert.equal(writes(harness).length, 1);
  harness.close();
});

test("ping acknowledgments are flushed soon if the pending response is late", () => {
  const harness = new Harness().handleInputInline();
  harness.connection.receive(clientSettings);
  const block = headerBlock(grpcHeaders("/test.T/Hold"));
  harness.connection.receive(frame(FrameType.Headers, Flag.EndHeaders, 1, block));
  harness.connection.receive(frame(FrameType.Data, Flag.EndStream, 1, message(Buffer.from("x"))));
  harness.socket.written.length = 0;
  for (let round = 1; round <= 3; round++) {
    harness.connection.receive(pings(1));
    assert.equal(harness.socket.written.length, round - 1);
    harness.clock.advance(10);
    assert.equal(harness.socket.written.length, round);
  }
  harness.close();
});

/** Returns a connection that has completed one call, with its output discarded. */
function afterOneCall(): { harness: Harness; call: (id: number, bytes?: number) => void } {
  const harness = new Harness().handleInputInline();
  const call = (id: number, bytes = 1): void => {
    const head = frame(
      FrameType.Headers,
      Flag.EndHeaders,
      id,
      headerBlock(grpcHeaders("/test.T/Echo")),
    );
    harness.connection.receive(head);
    const body = message(Buffer.alloc(bytes, 1));
    for (let at = 0; at < body.length; at += 16_000) {
      const isLast = at + 16_000 >= body.length;
      harness.connection.receive(
        frame(FrameType.Data, isLast ? Flag.EndStream : 0, id, body.subarray(at, at + 16_000)),
      );
    }
  };
  harness.connection.receive(clientSettings);
  harness.connection.receive(pings(1));
  call(1);
  harness.socket.written.length = 0;
  return { harness, call };
}

/** Counts the PING acknowledgments written so far. */
const acks = (harness: Harness): number =>
  writes(harness)
    .flat()
    .filter((type) => type === FrameType.Ping).length;

test("the acknowledgment of a BDP probe is held until the next sweep, and other pings are not", () => {
  const { harness, call } = afterOneCall();
  harness.connection.receive(pings(1));
  assert.equal(acks(harness), 1);
  call(3);
  harness.socket.written.length = 0;
  harness.connection.receive(bdpProbe);
  harness.clock.advance(900);
  harness.connection.tick(harness.clock.monotonicMs(), /* isSweep */ false);
  assert.deepEqual(writes(harness), []);
  harness.connection.tick(harness.clock.monotonicMs(), /* isSweep */ true);
  assert.deepEqual(writes(harness), [[FrameType.Ping]]);
  harness.close();
});

test("a client that probes whenever it may causes no additional writes", () => {
  const { harness, call } = afterOneCall();
  let probes = 0;
  for (let index = 1; index <= 30; index++) {
    if (probes === acks(harness)) {
      probes++;
      harness.connection.receive(bdpProbe);
    }
    call(1 + 2 * index, 2000);
  }
  assert.deepEqual({ writes: writes(harness).length, probes }, { writes: 30, probes: 2 });
  harness.close();
});

test("ping acknowledgments are not delayed after large responses or while data is blocked", () => {
  const large = afterOneCall();
  large.call(3, 40_000);
  large.harness.connection.receive(bdpProbe);
  assert.equal(acks(large.harness), 1);
  large.harness.close();
  const { harness, call } = afterOneCall();
  harness.connection.receive(bdpProbe);
  assert.equal(acks(harness), 0);
  call(3, 90_000);
  harness.socket.written.length = 0;
  call(5, 1);
  harness.connection.receive(bdpProbe);
  assert.equal(acks(harness), 1, "the connection's window is used up");
  harness.close();
});

test("data blocked by flow control releases delayed ping acknowledgments", () => {
  const { harness } = afterOneCall();
  harness.connection.receive(bdpProbe);
  const head = frame(
    FrameType.Headers,
    Flag.EndHeaders,
    3,
    headerBlock(grpcHeaders("/test.T/Echo")),
  );
  const body = message(Buffer.alloc(90_000, 1));
  const parts = Array.from({ length: 6 }, (_, at) =>
    frame(
      FrameType.Data,
      at === 5 ? Flag.EndStream : 0,
      3,
      body.subarray(at * 16_000, (at + 1) * 16_000),
    ),
  );
  harness.connection.receive(Buffer.concat([head, ...parts]));
  assert.equal(acks(harness), 1);
  harness.close();
});

test("a held acknowledgment is sent before that of a later ping", () => {
  const { harness } = afterOneCall();
  harness.connection.receive(bdpProbe);
  harness.connection.receive(pings(1));
  const acknowledged = Buffer.concat([bdpProbe, pings(1)]);
  // The flags are the fifth byte of each frame.
  for (const at of [4, bdpProbe.length + 4]) acknowledged[at] = Flag.Ack;
  assert.deepEqual(harness.output, acknowledged);
  harness.close();
});

// The tests below call `onPing(nowMs, hasStreams, sentFrameCount)`, which returns false if there
// are too many strikes, and `onTick(nowMs, hasRead)`.
const limits = { ...defaultLimits, keepaliveIntervalMs: 1000, keepaliveTimeoutMs: 200 };
const minTimeMs = limits.keepaliveMinTimeMs;

test("the third consecutive early ping exceeds the strike limit", () => {
  const keepalive = new Keepalive(limits, 0);
  const pings = [0, 10, 20, 30].map((nowMs) => keepalive.onPing(nowMs, true, 7));
  assert.deepEqual(pings, [true, true, true, false]);
});

test("well-spaced pings neither add nor clear strikes", () => {
  const keepalive = new Keepalive(limits, 0);
  let nowMs = 0;
  for (let round = 0; round < 10; round++) {
    assert.ok(keepalive.onPing(nowMs, true, 7));
    nowMs += minTimeMs;
  }
  assert.ok(keepalive.onPing(nowMs, true, 7));
  assert.ok(keepalive.onPing(nowMs + 1, true, 7));
  assert.ok(keepalive.onPing(nowMs + 2, true, 7));
  assert.equal(keepalive.onPing(nowMs + 3, true, 7), false);
});

test("without an open stream, pings must be two hours apart", () => {
  const keepalive = new Keepalive(limits, 0);
  const pings = [0, 1, 2, 3].map((minutes) => keepalive.onPing(minutes * 60_000, false, 7));
  assert.deepEqual(pings, [true, true, true, false]);
});

test("anything sent in between clears the strikes", () => {
  const keepalive = new Keepalive(limits, 0);
  for (let sent = 0; sent < 100; sent++) assert.ok(keepalive.onPing(sent, true, sent));
  // Two strikes, then a response is sent, and the count starts over.
  const pings = [100, 101, 102, 103, 104].map((at) => keepalive.onPing(at, true, 100));
  assert.deepEqual(pings, [true, true, true, false, false]);
  const again = [105, 106, 107, 108].map((at) => keepalive.onPing(at, true, 101));
  assert.deepEqual(again, [true, true, true, false]);
});

test("the server pings an idle client and closes the connection if it stays silent", () => {
  const keepalive = new Keepalive(limits, 0);
  const actions: string[] = [];
  for (let nowMs = 100; nowMs <= 1300; nowMs += 100) actions.push(keepalive.onTick(nowMs, false));
  assert.deepEqual(actions.slice(8), ["none", "ping", "none", "close", "close"]);
});

test("any input counts as a response to the server's ping", () => {
  const keepalive = new Keepalive(limits, 0);
  assert.equal(keepalive.onTick(1000, false), "ping");
  assert.equal(keepalive.onTick(1100, true), "none");
  assert.equal(keepalive.onTick(2000, false), "none");
  assert.equal(keepalive.onTick(2100, false), "ping");
});

test("an interval of 0 disables pings, a timeout of 0 waits without limit", () => {
  const never = new Keepalive({ ...limits, keepaliveIntervalMs: 0 }, 0);
  assert.equal(never.onTick(1e9, false), "none");
  const unlimited = new Keepalive({ ...limits, keepaliveTimeoutMs: 0 }, 0);
  assert.equal(unlimited.onTick(1000, false), "ping");
  assert.equal(unlimited.onTick(1e9, false), "none");
});
