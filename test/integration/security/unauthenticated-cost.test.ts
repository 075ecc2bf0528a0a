// Bounds the cost of unauthenticated input. On every port, each byte or frame may cause only
// constant work and retain only constant memory. Otherwise a few megabytes could stall a member,
// because one thread serves all clients.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { SharedBudget } from "../../../src/io/shared-budget.ts";
import { JsonGateway } from "../../../src/net/gateway/gateway.ts";
import { GrpcMetrics } from "../../../src/net/grpc/metrics.ts";
import type { Gateway } from "../../../src/net/http1/web-requests.ts";
import { Flag, FrameType, PREFACE, Setting } from "../../../src/net/http2/frames.ts";
import { PeerTransport } from "../../../src/net/peer/transport.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { Method } from "../../../src/wire/rpc.ts";
import { heldBytes } from "../../support/held-bytes.ts";
import { SteppedClock } from "../../support/manual-clock.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { type FakeClientSocket, FakeListener } from "../../support/net/fake-socket.ts";
import { RecordingHandlers } from "../../support/net/peers.ts";
import { frame, grpcHeaders, headerBlock, uint32 } from "../../support/net/raw-client.ts";
import { TestServer } from "../../support/net/test-server.ts";
import { workOf } from "../../support/net/work-meter.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

/** The limit on executed steps per input byte. A 10-byte frame may cost 150. */
const MAX_STEPS_PER_BYTE = 15;
/** An additional allowance per packet, because a packet may carry a single byte. */
const PACKET_STEPS = 100;
/** The limit on how often a byte is copied. */
const MAX_COPIES_PER_BYTE = 8;
/** The limit on retained bytes per input byte. */
const MAX_RETAINED_PER_BYTE = 4;
/** Fixed allowances per connection. */
const CONNECTION_STEPS = 5000;
const CONNECTION_BYTES = 512 * 1024;

interface Attack {
  readonly port: FakeListener;
  /** Sent before the measurement. */
  readonly begin?: readonly Uint8Array[];
  readonly packets: readonly Uint8Array[];
}

interface Costs {
  /** How many bytes the server has read. */
  readonly bytes: number;
  /** Steps and copies per input byte. */
  readonly steps: number;
  readonly copies: number;
}

async function costsOf(client: FakeClientSocket, { begin = [], packets }: Attack): Promise<Costs> {
  await client.send(begin);
  const setupBytes = client.consumedBytes;
  let packetCount = 0;
  const { steps, copiedBytes } = await workOf(async () => {
    packetCount = await client.send(packets);
  });
  const bytes = client.consumedBytes - setupBytes;
  const freeSteps = CONNECTION_STEPS + packetCount * PACKET_STEPS;
  return { bytes, steps: Math.max(0, steps - freeSteps) / bytes, copies: copiedBytes / bytes };
}

const times = <Packet>(count: number, packet: (at: number) => Packet): Packet[] =>
  Array.from({ length: count }, (_, at) => packet(at));

const root = temporaryDirectory("unauthenticated");

/** Echoes the body on /v3/echo, and never responds on /v3/silent. */
const gateway: Gateway = {
  handle(exchange) {
    if (exchange.url === "/v3/silent") return true;
    if (exchange.url !== "/v3/echo") return false;
    exchange.begin(200, []);
    exchange.body = {
      onData: (bytes) => exchange.write([bytes]),
      onEnd: () => exchange.end(),
      onClosed() {},
    };
    return true;
  },
};

function clientPort(url = "http://127.0.0.1:0"): FakeListener {
  const tls = url.startsWith("https") ? new CertificateAuthority(root).issue("server") : undefined;
  const port = new FakeListener(url);
  new TestServer({ tls, gateway }).server.serve([port.listener]);
  return port;
}

// ── HTTP/2 ──

const clientPreface = Buffer.concat([PREFACE, frame(FrameType.Settings, 0, 0)]);
const block = headerBlock(grpcHeaders("/test.T/Hold"));
const openStream = (id: number): Buffer => frame(FrameType.Headers, Flag.EndHeaders, id, block);
const openMany = (count: number): Buffer[] => times(count, (at) => openStream(2 * at + 1));
const reset = (id: number): Buffer => frame(FrameType.RstStream, 0, id, uint32(8));
const windowSettings = (...sizes: number[]): Buffer => {
  const values = sizes.map((size) => [Buffer.from([0, Setting.InitialWindowSize]), uint32(size)]);
  return frame(FrameType.Settings, 0, 0, Buffer.concat(values.flat()));
};
const STREAMS = 2000;
/** Returns the ID of a stream that is not open yet. */
const newStreamId = (at: number): number => 2 * (STREAMS + at) + 1;

const http2Attacks: Readonly<Record<string, readonly Buffer[]>> = {
  "empty SETTINGS": times(1000, () => frame(FrameType.Settings, 0, 0)),
  PING: times(1000, () => frame(FrameType.Ping, 0, 0, Buffer.alloc(8))),
  "acknowledged PING": times(1000, () => frame(FrameType.Ping, Flag.Ack, 0, Buffer.alloc(8))),
  PRIORITY: times(1000, () => frame(FrameType.Priority, 0, 1, Buffer.alloc(5))),
  "an unknown frame": times(1000, () => frame(0xbe, 0, 0)),
  "WINDOW_UPDATE of a stream": times(1000, () => frame(FrameType.WindowUpdate, 0, 1, uint32(1))),
  "empty DATA": times(1000, () => frame(FrameType.Data, 0, 1)),
  "one-byte DATA": times(1000, () => frame(FrameType.Data, 0, 1, Buffer.alloc(1))),
  "padded DATA": times(200, () => frame(FrameType.Data, Flag.Padded, 1, Buffer.alloc(200, 199))),
  HEADERS: times(1000, (at) => openStream(newStreamId(at))),
  "HEADERS in one-byte packets": times(100, (at) => [...openStream(newStreamId(at))])
    .flat()
    .map((byte) => Buffer.from([byte])),
  "HEADERS and RST_STREAM": times(900, (at) =>
    Buffer.concat([openStream(newStreamId(at)), reset(newStreamId(at))]),
  ),
  "empty CONTINUATION": [
    frame(FrameType.Headers, 0, newStreamId(0), block),
    ...times(1000, () => frame(FrameType.Continuation, 0, newStreamId(0))),
  ],
};

/** For a connection with many streams. */
const manyStreamAttacks: Readonly<Record<string, readonly Buffer[]>> = {
  "RST_STREAM of each stream": times(900, (at) => reset(2 * at + 1)),
  "SETTINGS that change all windows": times(500, () => windowSettings(65_536, 65_535)),
  "a full SETTINGS frame of window changes": [windowSettings(...times(2700, (at) => at))],
  // The window overflow check must not iterate over all streams.
  "SETTINGS after a stream with a large window": times(500, (at) => {
    const update = frame(FrameType.WindowUpdate, 0, newStreamId(at), uint32(0x7fff_ffff - 65_535));
    return Buffer.concat([
      openStream(newStreamId(at)),
      update,
      reset(newStreamId(at)),
      windowSettings(65_536, 65_535),
    ]);
  }),
};

// ── HTTP/1.1 ──

const bytesOf = (text: string): Buffer[] =>
  [...Buffer.from(text)].map((byte) => Buffer.from([byte]));
const post = (path: string, more = "Transfer-Encoding: chunked\r\n\r\n"): Buffer =>
  Buffer.from(`POST ${path} HTTP/1.1\r\nHost: x\r\n${more}`);
const tinyChunks = Buffer.from("1\r\nx\r\n".repeat(1000));
const get = Buffer.from("GET /health HTTP/1.1\r\nHost: x\r\n\r\n");

/** The server accepts a body on `path`, and never responds on `silentPath`. */
function http1Attacks(path: string, silentPath: string): Record<string, Omit<Attack, "port">> {
  const pipelined = times(20, () => Buffer.concat(times(1500, () => get)));
  return {
    "sequential requests": { packets: times(20, () => Buffer.concat(times(50, () => get))) },
    "requests pipelined after a stalled one": {
      begin: [post(silentPath, "\r\n")],
      packets: pipelined,
    },
    "a head in one-byte packets": { packets: bytesOf(`GET /${"x".repeat(3000)}`) },
    "headers in one-byte packets": { packets: bytesOf(get.toString().repeat(60)) },
    "short headers": { begin: [post(path, "")], packets: times(200, () => Buffer.from("a:\r\n")) },
    "one-byte chunks": { begin: [post(path)], packets: times(100, () => tinyChunks) },
    "one-byte chunks in one-byte packets": {
      begin: [post(path)],
      packets: bytesOf("1\r\nx\r\n".repeat(500)),
    },
    trailers: {
      begin: [post(path), Buffer.from("0\r\n")],
      packets: times(1000, () => Buffer.from("a:\r\n")),
    },
  };
}

// ── WebSocket ──

const upgradeRequest =
  "GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
  "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
const MASK = [0, 0, 0, 0];
/** The frame header of an 8,000-byte text message. */
const textFrameHeader = Buffer.from([0x81, 0xfe, 8000 >> 8, 8000 & 0xff, ...MASK]);

const webSocketAttacks: Readonly<Record<string, Omit<Attack, "port">>> = {
  "WebSocket: pings": { packets: times(1000, () => Buffer.from([0x89, 0x80, ...MASK])) },
  "WebSocket: empty messages": {
    packets: times(10, () =>
      Buffer.concat(times(200, () => Buffer.from([0x81, 0x82, ...MASK, ...Buffer.from("{}")]))),
    ),
  },
  "WebSocket: empty fragments": {
    packets: [
      Buffer.from([0x01, 0x80, ...MASK]),
      ...times(3000, () => Buffer.from([0, 0x80, ...MASK])),
    ],
  },
  "WebSocket: a text message in one-byte packets": {
    packets: [textFrameHeader, ...times(7000, () => Buffer.from(" "))],
  },
};

/** A port whose gateway serves a watch that never responds. */
function webSocketPort(): FakeListener {
  const silent = { onMessage() {}, onEnd() {}, onCancel() {} };
  const watch: Method = { kind: "bidi-stream", open: () => silent };
  const methods = new Map([[Paths.Watch.Watch, watch]]);
  const clock = new SteppedClock();
  const gateway = new JsonGateway({
    clock,
    methods,
    log: silentLogger,
    metrics: new GrpcMetrics(methods),
    limits: { maxMessageBytes: 100_000 },
    budget: new SharedBudget(clock, 1 << 30),
  });
  const port = new FakeListener("http://127.0.0.1:0");
  new TestServer({ gateway, methods }).server.serve([port.listener]);
  return port;
}

// ── TLS ──

/** Returns the start of a ClientHello, split into one-byte records. */
function fragmentedHello(count: number): Buffer[] {
  const message = Buffer.alloc(count);
  message.writeUInt32BE((1 << 24) + 30_000);
  return Array.from(message, (byte) => Buffer.from([0x16, 3, 1, 0, 1, byte]));
}

/** The peer port of a member without peers. */
function peerPort(): FakeListener {
  const port = new FakeListener("http://127.0.0.1:0");
  const transport = new PeerTransport({
    clock: new NodeClock(),
    log: silentLogger,
    listeners: [port.listener],
  });
  after(() => transport.close());
  const handlers = new RecordingHandlers(1n, 1n);
  handlers.onRequest = () => {};
  transport.listen(handlers);
  return port;
}

test("unauthenticated input causes constant work and retains constant memory per byte", async () => {
  const plain = clientPort();
  const secure = clientPort("https://127.0.0.1:0");
  const attacks: Record<string, Attack> = {
    "one-byte TLS records": { port: secure, packets: fragmentedHello(5000) },
  };
  const http2 = (begin: readonly Buffer[], all: typeof http2Attacks): void => {
    for (const [name, packets] of Object.entries(all)) {
      attacks[name] = { port: plain, begin: [clientPreface, ...begin], packets };
    }
  };
  const http1 = (label: string, port: FakeListener, path: string, silentPath: string): void => {
    for (const [name, attack] of Object.entries(http1Attacks(path, silentPath))) {
      attacks[`${label}: ${name}`] = { port, ...attack };
    }
  };
  http1("client", plain, "/health", "/v3/silent");
  const echoed = http1Attacks("/v3/echo", "/v3/silent")["one-byte chunks"]!;
  attacks["gateway: one-byte chunks"] = { port: plain, ...echoed };
  http1("peer", peerPort(), "/leases", "/members");
  const sockets = webSocketPort();
  await import("ws");
  for (const [name, attack] of Object.entries(webSocketAttacks)) {
    attacks[name] = { port: sockets, begin: [Buffer.from(upgradeRequest)], ...attack };
  }
  http2([openStream(1)], http2Attacks);
  http2(openMany(STREAMS), manyStreamAttacks);
  const table: Record<string, Costs> = {};
  const clients: FakeClientSocket[] = [];
  const heldBefore = heldBytes();
  for (const [name, attack] of Object.entries(attacks)) {
    const client = attack.port.connect();
    clients.push(client);
    table[name] = await costsOf(client, attack);
  }
  const held = heldBytes() - heldBefore;
  if (process.env["QUORATE_SHOW_COSTS"] !== undefined) console.table(table);
  const overBudget = Object.entries(table).filter(
    ([, { steps, copies }]) => steps > MAX_STEPS_PER_BYTE || copies > MAX_COPIES_PER_BYTE,
  );
  assert.deepEqual(overBudget, []);
  const takenBytes = clients.reduce((sum, client) => sum + client.consumedBytes, 0);
  const maxHeld = takenBytes * MAX_RETAINED_PER_BYTE + clients.length * CONNECTION_BYTES;
  assert.ok(held < maxHeld, `${held} bytes held for ${takenBytes}`);
  for (const client of clients) client.destroy();
});
