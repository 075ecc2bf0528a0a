// Tests ClientSession, mostly against node:http2, which validates every frame it receives.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { createServer, type ServerHttp2Stream, type SessionOptions } from "node:http2";
import { type AddressInfo, connect, createServer as createTcpServer, type Socket } from "node:net";
import { after, test } from "node:test";
import fc from "fast-check";
import {
  anyPadding,
  CreditLedger,
  MAX_CHUNK_BYTES,
} from "../../../../test/support/net/credit-ledger.ts";
import { frame, headerBlock, uint32 } from "../../../../test/support/net/raw-client.ts";
import { scaled } from "../../../../test/support/scale.ts";
import { ErrorCode, Flag, FrameType } from "../frames.ts";
import {
  ClientSession,
  type RequestStream,
  type ResponseHead,
  type ResponseSink,
} from "./client-session.ts";
import type { Metadata } from "./request-encoder.ts";

const closers: (() => void)[] = [];
after(() => {
  for (const close of closers) close();
});

const GRPC = { ":status": 200, "content-type": "application/grpc" };

type Handler = (stream: ServerHttp2Stream, path: string, headers: Metadata) => void;

/** Starts a server and returns a session that is ready. */
async function startSession(handle: Handler, options: SessionOptions = {}): Promise<ClientSession> {
  const server = createServer(options);
  server.on("stream", (stream, headers) => {
    stream.on("error", () => {});
    handle(stream, String(headers[":path"]), headers as Metadata);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const socket = connect((server.address() as AddressInfo).port, "127.0.0.1");
  const common = { scheme: "http", authority: "a:1" } as const;
  let session: ClientSession | undefined;
  await new Promise<void>((resolve, reject) => {
    const onProtocolError = (reason: string): void => {
      session?.destroy();
      reject(new Error(reason));
    };
    session = new ClientSession(socket, common, {
      onReady: resolve,
      onGoaway() {},
      onNoMoreStreams() {},
      onProtocolError,
    });
    socket.on("data", (bytes) => {
      session!.receive(bytes);
      // A real connection reuses its read buffer.
      bytes.fill(0xff);
    });
  });
  closers.push(() => {
    session!.destroy();
    server.close();
  });
  return session!;
}

/** Collects one response. */
class ReceivedResponse implements ResponseSink {
  status = "";
  message = "";
  bytes = 0;
  /** Resolves to the stream's reset code, which is 0 after a normal end. */
  readonly closed: Promise<number | undefined>;
  onClosed: (reset: number | undefined) => void = () => {};

  constructor() {
    this.closed = new Promise((resolve) => {
      this.onClosed = resolve;
    });
  }

  onHead(head: ResponseHead): void {
    this.status = head.grpcStatus ?? this.status;
    this.message = head.grpcMessage ?? this.message;
  }

  onData(bytes: Uint8Array): void {
    this.bytes += bytes.length;
  }
}

function call(session: ClientSession, path: string, message: Uint8Array, metadata?: Metadata) {
  const response = new ReceivedResponse();
  const stream = session.open({ path, metadata, timeout: undefined }, response);
  session.send(stream, message, /* isLast */ true);
  return { response, stream };
}

/** Responds with the number of bytes received as its status. */
function respondWithByteCount(stream: ServerHttp2Stream): void {
  let bytes = 0;
  stream.on("data", (part: Buffer) => {
    bytes += part.length;
  });
  stream.on("end", () => {
    stream.respond({ ...GRPC, "grpc-status": String(bytes) }, { endStream: true });
  });
}

test("a message larger than all windows arrives intact alongside other requests", async () => {
  const session = await startSession(respondWithByteCount, {
    settings: { initialWindowSize: 1000 },
  });
  const sizes = [300_000, 0, 5_000, 200_000];
  const calls = sizes.map((size) => call(session, "/x", new Uint8Array(size)).response);
  await Promise.all(calls.map(({ closed }) => closed));
  assert.deepEqual(
    calls.map(({ status }) => Number(status)),
    sizes.map((size) => size + 5),
  );
});

test("requests above the server's concurrent stream limit are queued", async () => {
  let open = 0;
  let maxOpen = 0;
  const session = await startSession(
    (stream) => {
      maxOpen = Math.max(maxOpen, ++open);
      stream.resume();
      stream.on("end", () => {
        setImmediate(() => {
          open--;
          stream.respond({ ...GRPC, "grpc-status": "0" }, { endStream: true });
        });
      });
    },
    { settings: { maxConcurrentStreams: 3 } },
  );
  const calls = Array.from({ length: 20 }, (_, n) => call(session, "/x", new Uint8Array(n)));
  session.cancel(calls[19]!.stream);
  const responses = calls.slice(0, 19).map(({ response }) => response);
  assert.deepEqual([...new Set(await Promise.all(responses.map(({ closed }) => closed)))], [0]);
  assert.equal(maxOpen, 3);
  assert.equal(session.hasStreams, false);
});

for (const headerTableSize of [0, 100, 4096]) {
  test(`headers arrive complete with a dynamic table of ${headerTableSize} bytes`, async () => {
    const seen: string[] = [];
    const session = await startSession(
      (stream, path, { token = "", te = "" }) => {
        seen.push(`${path} ${te} ${token}`);
        stream.respond({ ...GRPC, "grpc-status": "0" }, { endStream: true });
      },
      { settings: { headerTableSize } },
    );
    const wanted: string[] = [];
    for (let round = 0; round < 300; round++) {
      // Every third token is the same, and the others evict it from the table.
      const token = round % 3 === 0 ? "same" : `${round}`.padEnd(round % 7 === 0 ? 2000 : 50, "t");
      const path = `/p${round % 5}`;
      wanted.push(`${path} trailers ${token}`);
      await call(session, path, new Uint8Array(1), { token }).response.closed;
    }
    assert.deepEqual(seen, wanted);
  });
}

test("a stream whose reader stops does not delay other streams", async () => {
  const big = Buffer.alloc(12 << 20);
  const send: Handler = (stream, path) => {
    stream.respond(GRPC, { waitForTrailers: true });
    stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" }));
    stream.end(path === "/big" ? big : "x");
  };
  // Node 24 counts the paused response toward `maxSessionMemory`, which is 10 MB by default.
  const session = await startSession(send, { maxSessionMemory: 100 });
  const slow = call(session, "/big", new Uint8Array(1));
  session.setPaused(slow.stream, true);
  for (let i = 0; i < 3; i++) {
    const quick = call(session, "/big", new Uint8Array(1)).response;
    assert.equal(await quick.closed, 0);
    assert.equal(quick.bytes, big.length);
  }
  assert.ok(slow.response.bytes < big.length, `${slow.response.bytes} bytes despite the pause`);
  session.setPaused(slow.stream, false);
  assert.equal(await slow.response.closed, 0);
  assert.equal(slow.response.bytes, big.length);
});

test("trailers may span several frames", async () => {
  const text = "x".repeat(40_000);
  const session = await startSession((stream) => {
    stream.respond(GRPC, { waitForTrailers: true });
    const trailers = { "grpc-status": "13", "grpc-message": text };
    stream.on("wantTrailers", () => stream.sendTrailers(trailers));
    stream.end();
  });
  const { response } = call(session, "/x", new Uint8Array(1));
  assert.equal(await response.closed, 0);
  assert.deepEqual([response.status, response.message], ["13", text]);
});

test("a server that only supports HTTP/1.1 is reported with Go's text", async () => {
  const server = createTcpServer((socket) => socket.end("HTTP/1.1 400 Bad Request\r\n\r\n"));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  closers.push(() => server.close());
  const socket = connect((server.address() as AddressInfo).port, "127.0.0.1");
  const common = { scheme: "http", authority: "a:1" } as const;
  const reason = await new Promise<string>((resolve) => {
    const session = new ClientSession(socket, common, {
      onReady() {},
      onGoaway() {},
      onNoMoreStreams() {},
      onProtocolError: resolve,
    });
    socket.on("data", (bytes) => session.receive(bytes));
  });
  assert.match(reason, /http2: frame too large, note that the frame header looked like an HTTP/);
});

/** `age` selects a stream: 0 is the newest. */
const age = fc.nat(3);
const anyEvent = fc.oneof(
  fc.record({ kind: fc.constant("open"), cancelsOnData: fc.boolean() }),
  {
    weight: 3,
    arbitrary: fc.record({
      kind: fc.constant("data"),
      age,
      sizeBytes: fc.nat(MAX_CHUNK_BYTES),
      padding: anyPadding,
      isEnd: fc.constantFrom(false, false, true),
    }),
  },
  fc.record({ kind: fc.constantFrom("cancel", "pause", "resume", "reset", "trailers"), age }),
);

test("DATA is credited to the connection exactly once, whatever ends its stream (CVE-2026-78663)", async () => {
  const events = fc.array(anyEvent, { maxLength: 40, size: "max" });
  const property = fc.asyncProperty(events, async (script) => {
    const written: Buffer[] = [];
    const socket = Object.assign(new EventEmitter(), {
      writableLength: 0,
      write: (bytes: Uint8Array) => written.push(Buffer.from(bytes)) > 0,
      ref() {},
      unref() {},
      destroy() {},
    });
    const session = new ClientSession(
      socket as unknown as Socket,
      { scheme: "http", authority: "a:1" },
      { onReady() {}, onGoaway() {}, onNoMoreStreams() {}, onProtocolError: assert.fail },
    );
    const deliver = (bytes: Buffer): void => session.receive(bytes);
    const ledger = new CreditLedger(deliver);
    const takeOutput = async (): Promise<Buffer> => {
      await new Promise((resolve) => process.nextTick(resolve));
      return Buffer.concat(written.splice(0));
    };
    const flush = async (): Promise<void> => ledger.onOutput(await takeOutput());
    deliver(frame(FrameType.Settings, 0, 0));
    await takeOutput();

    const streams: RequestStream[] = [];
    const open = (cancelsOnData: boolean): void => {
      const head = { path: "/test.T/Any", metadata: undefined, timeout: undefined };
      // A call cancels its stream from `onData` if a message is too large or malformed.
      const onData = (): void => void (cancelsOnData && session.cancel(stream));
      const stream = session.open(head, { onHead() {}, onData, onClosed() {} });
      deliver(
        frame(FrameType.Headers, Flag.EndHeaders, stream.id, headerBlock([[":status", "200"]])),
      );
      streams.push(stream);
    };
    open(false);
    for (const event of script) {
      if (event.kind === "open") {
        open(event.cancelsOnData);
        continue;
      }
      const stream = streams.at(-1 - event.age) ?? streams[0]!;
      if (event.kind === "data") {
        ledger.sendData(stream.id, Buffer.alloc(event.sizeBytes), event.padding, event.isEnd);
      } else if (event.kind === "cancel") session.cancel(stream);
      else if (event.kind === "reset") {
        deliver(frame(FrameType.RstStream, 0, stream.id, uint32(ErrorCode.InternalError)));
      } else if (event.kind === "trailers") {
        const block = headerBlock([["grpc-status", "0"]]);
        deliver(frame(FrameType.Headers, Flag.EndHeaders | Flag.EndStream, stream.id, block));
      } else session.setPaused(stream, event.kind === "pause");
      await flush();
    }
    session.cancel(streams[0]!);
    await ledger.assertSettles(streams[0]!.id, flush);
    session.destroy();
  });
  await fc.assert(property, { numRuns: scaled(20, 200) });
});
