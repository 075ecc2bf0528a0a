import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { RawClient } from "../../../test/support/net/raw-client.ts";
import { TestServer } from "../../../test/support/net/test-server.ts";
import { SharedBudget } from "../../io/shared-budget.ts";
import type { ResponseSource, UnaryCall } from "../../wire/rpc.ts";
import {
  LARGE_RESPONSE_BACKLOG_BYTES,
  LARGE_RESPONSE_CHUNK_BYTES,
  LARGE_RESPONSE_STALL_MS,
  TICK_MS,
  TICKS_PER_SWEEP,
} from "../limits.ts";
import { ErrorCode, FrameType, Setting } from "./frames.ts";
import { Outbox } from "./outbox.ts";
import { OutputBuffer } from "./output-buffer.ts";
import { ResponseScheduler } from "./response-scheduler.ts";
import { Http2Sender } from "./sender.ts";
import { grpcOk, Http2Stream, type StreamConnection } from "./stream.ts";

const PERIOD = 251;
const TWO_PERIODS = Uint8Array.from({ length: 2 * PERIOD }, (_, at) => at % PERIOD);

/** Returns one period of the byte pattern, beginning at the position `at`. */
function countingFrom(at: number): Uint8Array {
  return TWO_PERIODS.subarray(at % PERIOD, (at % PERIOD) + PERIOD);
}

/** Produces bytes that encode their position, in whole odd-sized items that mimic KeyValues. */
class CountingSource implements ResponseSource {
  static open = 0;
  #scratch = Buffer.alloc(0);
  #at = 0;
  readonly #sizeBytes: number;
  readonly #itemBytes: number;

  constructor(sizeBytes: number, itemBytes: number) {
    this.#sizeBytes = sizeBytes;
    this.#itemBytes = itemBytes;
    CountingSource.open++;
  }

  next(maxBytes: number): Uint8Array {
    const whole = Math.max(1, Math.floor(maxBytes / this.#itemBytes)) * this.#itemBytes;
    const length = Math.min(whole, this.#sizeBytes - this.#at);
    if (this.#scratch.length < length) this.#scratch = Buffer.alloc(length);
    this.#scratch.fill(countingFrom(this.#at), 0, length);
    this.#at += length;
    return this.#scratch.subarray(0, length);
  }

  close(): void {
    CountingSource.open--;
  }
}

function isCounting(body: Uint8Array): boolean {
  return Buffer.alloc(body.length, countingFrom(0)).equals(body);
}

/**
 * Streams a `CountingSource`. Request bytes 0 and 1 give the response size, in units of 1,024 and
 * 256 bytes. Byte 2 gives the size of an item, in units of 100 bytes.
 */
function flow(call: UnaryCall, bytes: Uint8Array, start: number): void {
  const sizeBytes = bytes[start]! * 1024 + bytes[start + 1]! * 256;
  call.sendFrom?.(sizeBytes, new CountingSource(sizeBytes, 100 * bytes[start + 2]! + 1));
}

/** Streams more than a socket's buffers can hold. */
function flood(call: UnaryCall): void {
  call.sendFrom?.(64 << 20, new CountingSource(64 << 20, 1001));
}

function newServer(): TestServer {
  const methods = new Map([
    ["/test.T/Flow", { kind: "unary" as const, handle: flow }],
    ["/test.T/Flood", { kind: "unary" as const, handle: flood }],
  ]);
  return new TestServer({ methods });
}

const WINDOW_INCREMENTS = [1, 7, 100, 5000, 65_535];

test("large responses of all connections arrive complete for any windows", async () => {
  const server = newServer();
  const address = await server.listen();
  const scenario = fc.record({
    calls: fc.array(
      fc.record({
        connection: fc.nat(3),
        size: fc.constantFrom([1, 0], [20, 3], [200, 200], [255, 255]),
        itemSize: fc.constantFrom(1, 10, 255),
      }),
      { minLength: 1, maxLength: 12 },
    ),
    initialWindow: fc.constantFrom(0, 1, 1000, 65_535, 1 << 24),
    increments: fc.array(fc.constantFrom(...WINDOW_INCREMENTS), { minLength: 1, maxLength: 5 }),
  });
  await fc.assert(
    fc.asyncProperty(scenario, async ({ calls, initialWindow, increments }) => {
      const clients = [0, 1, 2, 3].map(() =>
        new RawClient(address).handshake([[Setting.InitialWindowSize, initialWindow]]),
      );
      const streams = calls.map(({ connection, size, itemSize }, at) => {
        const client = clients[connection]!;
        const id = 2 * at + 1;
        client.call(id, "/test.T/Flow", Buffer.from([...size, itemSize]));
        return { client, id, sizeBytes: size[0]! * 1024 + size[1]! * 256 };
      });
      for (const increment of increments) {
        for (const { client, id } of streams) {
          client.send(client.windowUpdate(id, increment), client.windowUpdate(0, increment));
        }
        await new Promise((resolve) => setImmediate(resolve));
      }
      for (const { client, id } of streams) {
        client.send(client.windowUpdate(id, 1 << 24), client.windowUpdate(0, 1 << 24));
      }
      for (const { client, id, sizeBytes } of streams) {
        const { body } = await client.response(id);
        assert.equal(body.length, sizeBytes + 5);
        assert.ok(isCounting(body.subarray(5)));
        const frames = client.frames.filter(({ streamId }) => streamId === id);
        assert.equal(frames.at(-1)!.type, FrameType.Headers, "the status comes last");
      }
      assert.equal(server.server.responseScheduler.count, 0);
      for (const client of clients) client.destroy();
      await server.until(() => server.server.connectionCount === 0);
      assert.equal(server.server.budget.usedBytes, 0);
      assert.equal(CountingSource.open, 0);
    }),
    { numRuns: 60 },
  );
  await server.close();
});

test("clients that do not read hold one small chunk each and delay no other client", async () => {
  const server = newServer();
  const address = await server.listen();
  const windows: [number, number][] = [[Setting.InitialWindowSize, 1 << 24]];
  const stuck = Array.from({ length: 20 }, () => {
    const client = new RawClient(address).handshake(windows);
    client.send(client.windowUpdate(0, 1 << 24));
    client.socket.pause();
    for (let id = 1; id < 80; id += 2) {
      client.call(id, "/test.T/Flood", Buffer.alloc(0));
    }
    return client;
  });
  await server.until(() => server.server.responseScheduler.count === 20 * 40);
  const reader = new RawClient(address).handshake(windows);
  reader.send(reader.windowUpdate(0, 1 << 24));
  reader.call(1, "/test.T/Flow", Buffer.from([255, 255, 10]));
  const { body } = await reader.response(1);
  assert.equal(body.length, 255 * 1024 + 255 * 256 + 5);
  const perClientBytes = LARGE_RESPONSE_CHUNK_BYTES / 4;
  // A sweep charges each socket's backlog to the budget.
  server.clock.advance(TICK_MS * TICKS_PER_SWEEP);
  const { usedBytes, longLivedBytes } = server.server.budget;
  const heldBytes = usedBytes - longLivedBytes;
  assert.ok(heldBytes <= 21 * perClientBytes + LARGE_RESPONSE_CHUNK_BYTES, `${heldBytes}`);
  for (const client of [...stuck, reader]) client.destroy();
  await server.until(() => server.server.connectionCount === 0);
  assert.equal(CountingSource.open, 0);
  await server.close();
});

test("a response whose window stays closed is aborted after a minute", async () => {
  const server = newServer();
  const address = await server.listen();
  const client = new RawClient(address).handshake([[Setting.InitialWindowSize, 1000]]);
  client.call(1, "/test.T/Flow", Buffer.from([100, 0, 10]));
  await client.frame(FrameType.Data, 1);
  assert.equal(server.server.responseScheduler.count, 1);
  const second = TICK_MS * TICKS_PER_SWEEP;
  server.clock.advance(LARGE_RESPONSE_STALL_MS + second);
  assert.equal(await client.resetCode(1), ErrorCode.Cancel);
  assert.equal(server.server.responseScheduler.count, 0);
  assert.equal(CountingSource.open, 0);
  client.destroy();
  await server.close();
});

test("a response above the maximum message size is rejected before any chunk is produced", async () => {
  const huge = (call: UnaryCall): void => {
    call.sendFrom?.(2 ** 31, new CountingSource(2 ** 31, 1));
  };
  const server = new TestServer({
    methods: new Map([["/test.T/Huge", { kind: "unary" as const, handle: huge }]]),
  });
  const client = new RawClient(await server.listen()).handshake();
  client.call(1, "/test.T/Huge", Buffer.alloc(1));
  const { fields } = await client.response(1);
  assert.equal(fields.get("grpc-status"), "8");
  assert.match(fields.get("grpc-message")!, /trying to send message larger than max/);
  assert.equal(CountingSource.open, 0);
  client.destroy();
  await server.close();
});

/** A clock whose event loop runs one iteration at a time. */
class IterationClock extends ManualClock {
  nowMs = 0;
  readonly #immediates: (() => void)[] = [];

  override monotonicMs(): number {
    return this.nowMs;
  }

  override setImmediate(task: () => void): void {
    this.#immediates.push(task);
  }

  runImmediates(): void {
    for (const task of this.#immediates.splice(0)) task();
  }
}

/** A connection whose socket accepts output only when the test says so. */
class SlowConnection {
  readonly clock = new IterationClock();
  writableLength = 0;
  readonly #callbacks: (() => void)[] = [];
  readonly output = new OutputBuffer(this);
  readonly sender = new Http2Sender(
    { onSent() {} },
    this.output,
    new Outbox(this.clock),
    new ResponseScheduler(this.clock),
  );
  /** If false, the kernel accepts every write immediately. */
  isSlow = true;

  constructor() {
    this.sender.peerInitialWindowBytes = 1 << 30;
    this.sender.tryAddWindow(1 << 30);
  }

  write(bytes: Uint8Array, onWritten?: () => void): boolean {
    if (this.isSlow) this.writableLength += bytes.length;
    if (onWritten !== undefined) this.#callbacks.push(onWritten);
    return !this.isSlow;
  }

  acceptAll(): void {
    this.writableLength = 0;
    // Like a socket, which emits "drain" before it calls back.
    this.output.onDrain();
    this.sender.pump();
    for (const callback of this.#callbacks.splice(0)) callback();
  }

  open(id: number): Http2Stream {
    const connection = {
      account: new SharedBudget(this.clock, 2 ** 40).open("", { evict() {} }),
    } as StreamConnection;
    return new Http2Stream(id, connection, this.sender);
  }

  /** Starts a streamed response. Each chunk takes `chunkMs`. Returns a live count of the chunks. */
  startResponse(chunkMs: number): { chunkCount: number } {
    const progress = { chunkCount: 0 };
    const chunk = new Uint8Array(LARGE_RESPONSE_CHUNK_BYTES);
    const next = (): Uint8Array => {
      progress.chunkCount++;
      this.clock.nowMs += chunkMs;
      return chunk;
    };
    this.sender.sendFrom(this.open(1), new Uint8Array(5), 1 << 29, { next, close() {} }, grpcOk);
    return progress;
  }
}

test("a busy watch does not starve a large response on the same connection", () => {
  const connection = new SlowConnection();
  const watch = connection.open(3);
  const progress = connection.startResponse(/* chunkMs */ 0);
  for (let round = 1; round <= 5; round++) {
    connection.acceptAll();
    watch.sender.sendData(watch, new Uint8Array(2 * LARGE_RESPONSE_BACKLOG_BYTES));
    connection.clock.runImmediates();
    assert.ok(progress.chunkCount >= round, `${progress.chunkCount} chunks in ${round} rounds`);
  }
});

test("large responses get more time per iteration if other work takes long", () => {
  const connection = new SlowConnection();
  connection.isSlow = false;
  const progress = connection.startResponse(/* chunkMs */ 0.25);
  const chunksAfter = (otherWorkMs: number): number => {
    const before = progress.chunkCount;
    connection.clock.nowMs += otherWorkMs;
    connection.clock.runImmediates();
    return progress.chunkCount - before;
  };
  assert.deepEqual([0, 0.1, 4, 100].map(chunksAfter), [1, 1, 16, 16]);
});

test("a chunk never overtakes the queued rest of the previous one", () => {
  const connection = new SlowConnection();
  connection.isSlow = false;
  const stream = connection.open(1);
  const { sender } = connection;
  const queuedAtEachChunk: number[] = [];
  let resume: (() => void) | undefined;
  const source: ResponseSource = {
    next() {
      if (resume === undefined) return new Uint8Array(0);
      queuedAtEachChunk.push(stream.queuedBytes);
      return new Uint8Array(100);
    },
    whenReady: (task) => {
      resume = task;
    },
    close() {},
  };
  sender.peerInitialWindowBytes = 50;
  sender.sendFrom(stream, new Uint8Array(5), 200, source, grpcOk);
  connection.clock.runImmediates();
  // A window update schedules the stream too, so the source's callback comes second.
  sender.tryAddStreamWindow(stream, 1);
  connection.clock.runImmediates();
  connection.output.isBacklogged = true;
  sender.tryAddStreamWindow(stream, 1000);
  resume!();
  connection.clock.runImmediates();
  connection.output.onDrain();
  sender.pump();
  connection.clock.runImmediates();
  assert.deepEqual(queuedAtEachChunk, [0, 0]);
});
