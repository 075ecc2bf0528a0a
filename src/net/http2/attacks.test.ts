// Misbehaving clients over real sockets. The server must stop each of them and keep serving others.

import assert from "node:assert/strict";
import { connect } from "node:net";
import { after, afterEach, before, test } from "node:test";
import {
  frame,
  grpcHeaders,
  headerBlock,
  message,
  RawClient,
  uint32,
} from "../../../test/support/net/raw-client.ts";
import { TestServer } from "../../../test/support/net/test-server.ts";
import {
  LINGER_MS,
  MAX_CONNECTION_STREAMS,
  MAX_CONTROL_FRAMES_PER_SECOND,
  MAX_RESET_BURST,
  MAX_RESETS_PER_SECOND,
  MAX_WINDOW_GROWTHS_PER_SECOND,
  PREFACE_TIMEOUT_MS,
  QUEUED_BYTES_SOFT_LIMIT,
  REQUEST_STALL_MS,
  SETTINGS_ACK_TIMEOUT_MS,
  STREAM_MEMORY_BYTES,
  TICK_MS,
  WRITE_STALL_MS,
} from "../limits.ts";
import { ErrorCode, Flag, FrameType, PREFACE, Setting } from "./frames.ts";

const MAX_CONNECTIONS = 20;
const target = new TestServer({ limits: { maxConnections: MAX_CONNECTIONS } });
let address = "";

before(async () => {
  address = await target.listen();
});

after(() => target.close());

afterEach(async () => {
  const honest = new RawClient(address).handshake();
  honest.call(1, "/test.T/Echo", Buffer.from("still there"));
  assert.deepEqual((await honest.response(1)).body, message(Buffer.from("still there")));
  honest.destroy();
  await target.until(() => target.server.connectionCount === 0);
  assert.equal(target.server.budget.usedBytes, 0);
});

/** Sends `part` up to `times` times or until disconnected. Returns the GOAWAY error code. */
async function flood(
  client: RawClient,
  times: number,
  part: (round: number) => Buffer,
): Promise<number> {
  for (let round = 0; round < times && !client.isClosed; round++) {
    client.send(part(round));
    if (client.socket.writableLength > 1 << 20) await client.until(() => true);
    if (round % 100 === 0) await new Promise((resolve) => setImmediate(resolve));
  }
  return client.goAwayCode();
}

test("rapid reset (CVE-2023-44487) ends the connection", async () => {
  const client = new RawClient(address).handshake();
  const code = await flood(client, 2 * MAX_RESET_BURST, (round) => {
    const id = 2 * round + 1;
    return Buffer.concat([
      client.headers(id, grpcHeaders("/test.T/Hold")),
      client.reset(id, ErrorCode.Cancel),
    ]);
  });
  assert.equal(code, ErrorCode.EnhanceYourCalm);
});

test("a client may cancel thousands of open calls at the same time", async () => {
  const client = new RawClient(address).handshake();
  const ids = Array.from({ length: 5 * MAX_RESETS_PER_SECOND }, (_, at) => 2 * at + 1);
  for (const id of ids) client.send(client.headers(id, grpcHeaders("/test.T/Hold")));
  for (const id of ids) client.send(client.reset(id, ErrorCode.Cancel));
  const last = ids.at(-1)! + 2;
  client.call(last, "/test.T/Echo", Buffer.from("x"));
  assert.deepEqual((await client.response(last)).body, message(Buffer.from("x")));
  client.destroy();
});

test("a client may cancel many calls if others succeed", async () => {
  const client = new RawClient(address).handshake([[Setting.InitialWindowSize, 1 << 20]]);
  client.send(client.windowUpdate(0, 1 << 20));
  let id = 1;
  for (let round = 0; round < 3 * MAX_RESETS_PER_SECOND; round++) {
    client.call(id, "/test.T/Echo", Buffer.from("x"));
    id += 2;
    client.send(
      client.headers(id, grpcHeaders("/test.T/Hold")),
      client.reset(id, ErrorCode.Cancel),
    );
    id += 2;
    if (round % 200 === 0) await client.until(() => true);
  }
  client.call(id, "/test.T/Echo", Buffer.from("x"));
  await client.frame(FrameType.Data, id);
  assert.equal(client.framesOf(FrameType.GoAway, 0).length, 0);
  client.destroy();
});

test("endless CONTINUATION frames (CVE-2024-27316) end the connection, empty or full", async () => {
  for (const size of [0, 1000]) {
    const client = new RawClient(address).handshake();
    client.send(frame(FrameType.Headers, 0, 1, headerBlock(grpcHeaders("/test.T/Echo"))));
    const more = headerBlock([["a", "b".repeat(size)]]).subarray(0, size);
    const code = await flood(client, 10_000, () => frame(FrameType.Continuation, 0, 1, more));
    assert.equal(code, ErrorCode.EnhanceYourCalm);
  }
});

test("an HPACK bomb, one large entry referenced thousands of times, gets status 431", async () => {
  const client = new RawClient(address).handshake();
  const entry = Buffer.concat([Buffer.from([0x40, 1, 0x61]), hpackString(3000)]);
  const references = Buffer.alloc(15_000 - entry.length, 0xbe);
  for (let id = 1; id < 100; id += 2) {
    const block = Buffer.concat([headerBlock(grpcHeaders("/test.T/Echo")), entry, references]);
    client.send(frame(FrameType.Headers, Flag.EndHeaders | Flag.EndStream, id, block));
  }
  const { fields } = await client.response(1);
  assert.equal(fields.get(":status"), "431");
  assert.equal(fields.get("grpc-status"), "8");
  client.destroy();
});

/** Returns an HPACK string literal of `length` bytes, for lengths of 127 and above. */
function hpackString(length: number): Buffer {
  const rest = length - 127;
  const prefix = Buffer.from([127, 0x80 | (rest & 127), rest >>> 7]);
  return Buffer.concat([prefix, Buffer.alloc(length, 0x78)]);
}

test("a flood of control frames ends the connection", async () => {
  const floods: Record<string, Buffer> = {
    "acknowledged PING": frame(FrameType.Ping, Flag.Ack, 0, Buffer.alloc(8)),
    SETTINGS: frame(FrameType.Settings, 0, 0),
    PRIORITY: frame(FrameType.Priority, 0, 1, Buffer.alloc(5)),
    unknown: frame(0xbe, 0, 0),
    "WINDOW_UPDATE of 1": frame(FrameType.WindowUpdate, 0, 0, uint32(1)),
  };
  for (const [name, one] of Object.entries(floods)) {
    const client = new RawClient(address).handshake();
    const many = Buffer.concat(Array.from({ length: 100 }, () => one));
    const times = (2 * MAX_CONTROL_FRAMES_PER_SECOND) / 100;
    assert.equal(await flood(client, times, () => many), ErrorCode.EnhanceYourCalm, name);
  }
});

test("endless empty DATA frames (CVE-2019-9518) end the connection", async () => {
  const client = new RawClient(address).handshake();
  client.send(client.headers(1, grpcHeaders("/test.T/Hold")));
  const many = Buffer.concat(Array.from({ length: 100 }, () => client.data(1, Buffer.alloc(0))));
  const times = (2 * MAX_CONTROL_FRAMES_PER_SECOND) / 100;
  assert.equal(await flood(client, times, () => many), ErrorCode.EnhanceYourCalm);
});

test("a client may send a ping for every response", async () => {
  const client = new RawClient(address).handshake();
  client.send(client.windowUpdate(0, 1 << 24));
  const ping = frame(FrameType.Ping, 0, 0, Buffer.alloc(8));
  const update = client.windowUpdate(0, 10);
  for (let round = 0; round < MAX_CONTROL_FRAMES_PER_SECOND; round++) {
    client.call(2 * round + 1, "/test.T/Echo", Buffer.from("x"));
    client.send(ping, update);
    if (round % 200 === 0) await client.until(() => true);
  }
  const last = 2 * MAX_CONTROL_FRAMES_PER_SECOND - 1;
  await client.frame(FrameType.Data, last);
  assert.equal(client.framesOf(FrameType.GoAway, 0).length, 0);
  client.destroy();
});

test("more than two early pings end the connection (keepalive enforcement)", async () => {
  const client = new RawClient(address).handshake();
  const ping = frame(FrameType.Ping, 0, 0, Buffer.alloc(8));
  client.send(ping, ping, ping, ping);
  assert.equal(await client.goAwayCode(), ErrorCode.EnhanceYourCalm);
  const reason = client.framesOf(FrameType.GoAway, 0)[0]!.payload.toString("latin1", 8);
  assert.equal(reason, "too_many_pings");
});

function initialWindow(bytes: number): Buffer {
  return Buffer.concat([Buffer.from([0, Setting.InitialWindowSize]), uint32(bytes)]);
}

test("repeated SETTINGS that enlarge all windows end the connection", async () => {
  const client = new RawClient(address).handshake();
  const code = await flood(client, 10 * MAX_WINDOW_GROWTHS_PER_SECOND, (round) =>
    frame(FrameType.Settings, 0, 0, initialWindow(round % 2)),
  );
  assert.equal(code, ErrorCode.EnhanceYourCalm);
});

test("a window that overflows is a protocol error", async () => {
  const connection = new RawClient(address).handshake();
  connection.send(connection.windowUpdate(0, 0x7fff_ffff));
  assert.equal(await connection.goAwayCode(), ErrorCode.FlowControlError);

  const stream = new RawClient(address).handshake();
  stream.send(stream.headers(1, grpcHeaders("/test.T/Hold")), stream.windowUpdate(1, 0x7fff_ffff));
  assert.equal(await stream.resetCode(1), ErrorCode.FlowControlError);
  stream.destroy();

  const settings = new RawClient(address).handshake([[Setting.InitialWindowSize, 0x8000_0000]]);
  assert.equal(await settings.goAwayCode(), ErrorCode.FlowControlError);

  // SETTINGS may overflow a window undetected, because the server does not visit every stream.
  const both = new RawClient(address).handshake();
  both.send(both.headers(1, grpcHeaders("/test.T/Echo")), both.windowUpdate(1, 0x7fff_0000));
  both.send(frame(FrameType.Settings, 0, 0, initialWindow(0x7fff_ffff)));
  both.send(both.data(1, message(Buffer.from("x")), /* isEnd */ true));
  assert.deepEqual((await both.response(1)).body, message(Buffer.from("x")));
  both.destroy();
});

test("with closed windows, new streams are refused at the soft limit", async () => {
  const client = new RawClient(address).handshake([[Setting.InitialWindowSize, 0]]);
  const callCount = Math.ceil(QUEUED_BYTES_SOFT_LIMIT / (255 * 1024)) + 1;
  for (let count = 0; count < callCount; count++) {
    // The request byte is the size of the response in KiB.
    client.call(2 * count + 1, "/test.T/Big", Buffer.from([255]));
  }
  await target.until(() => target.server.budget.usedBytes > QUEUED_BYTES_SOFT_LIMIT);
  const refused = 2 * callCount + 1;
  client.call(refused, "/test.T/Echo", Buffer.from("x"));
  assert.equal(await client.resetCode(refused), ErrorCode.RefusedStream);
  client.destroy();
});

const SMALL_BUDGET_BYTES = 4 << 20;

/** Opens a stream and sends `bytes`, which may be a partial message, in 16 KiB frames. */
function sendPart(client: RawClient, id: number, bytes: Buffer, isEnd: boolean): void {
  client.send(client.headers(id, grpcHeaders("/test.T/Echo")));
  for (let at = 0; at < bytes.length; at += 16_384) {
    const next = at + 16_384;
    client.send(client.data(id, bytes.subarray(at, next), isEnd && next >= bytes.length));
  }
}

test("one client's unread responses and partial requests cannot block large messages of others", async () => {
  const smallServer = new TestServer({ limits: { maxHeldBytes: SMALL_BUDGET_BYTES } });
  const to = await smallServer.listen();
  const partial = message(Buffer.alloc(1_000_000)).subarray(0, 60_000);
  const attackers = Array.from({ length: 8 }, () => {
    const attacker = new RawClient(to).handshake([[Setting.InitialWindowSize, 0]]);
    for (let id = 1; id < 20; id += 2) {
      sendPart(attacker, id, partial, /* isEnd */ false);
    }
    for (let id = 21; id < 60; id += 2) attacker.call(id, "/test.T/Big", Buffer.from([255]));
    return attacker;
  });
  await smallServer.until(() => smallServer.server.budget.evictionCount > 0);
  const honest = new RawClient(to).handshake([[Setting.InitialWindowSize, 1 << 20]]);
  honest.send(honest.windowUpdate(0, 1 << 24));
  for (let id = 1; id < 20; id += 2) {
    sendPart(honest, id, message(Buffer.alloc(60_000, "honest")), /* isEnd */ true);
    assert.equal((await honest.response(id)).body.length, 60_005);
  }
  await smallServer.until(() => smallServer.server.budget.usedBytes <= SMALL_BUDGET_BYTES);
  const resets = attackers.flatMap((one) =>
    one.frames.filter(({ type }) => type === FrameType.RstStream),
  );
  assert.ok(resets.length > 0);
  assert.ok(resets.every(({ payload }) => payload.readUInt32BE(0) === ErrorCode.EnhanceYourCalm));
  for (const one of [honest, ...attackers]) one.destroy();
  await smallServer.until(() => smallServer.server.connectionCount === 0);
  assert.equal(smallServer.server.budget.usedBytes, 0);
  await smallServer.close();
});

test("an attacker's idle streams are evicted, and older streams of other clients survive", async () => {
  const smallServer = new TestServer({ limits: { maxHeldBytes: 1000 * STREAM_MEMORY_BYTES } });
  const to = await smallServer.listen();
  const open = (client: RawClient, count: number): void => {
    for (let at = 0; at < count; at++) {
      client.send(client.headers(2 * at + 1, grpcHeaders("/test.T/Bidi")));
    }
  };
  const honest = new RawClient(to).handshake();
  open(honest, 100);
  await smallServer.until(() => smallServer.streams.length === 100);
  const attackers = [1, 2, 3].map(() => new RawClient(to).handshake());
  for (const one of attackers) open(one, 900);
  await smallServer.until(() => smallServer.streams.length === 2800);
  smallServer.clock.advance(TICK_MS);
  await smallServer.until(() => smallServer.server.budget.usedBytes <= 1000 * STREAM_MEMORY_BYTES);
  const openCount = smallServer.streams.filter(({ isCanceled }) => !isCanceled).length;
  assert.ok(openCount <= 1100, `${openCount} streams are open`);
  assert.ok(smallServer.streams.slice(0, 100).every(({ isCanceled }) => !isCanceled));
  for (const one of [honest, ...attackers]) one.destroy();
  await smallServer.until(() => smallServer.server.connectionCount === 0);
  assert.equal(smallServer.server.budget.usedBytes, 0);
  await smallServer.close();
});

test("streams above the announced limit are refused", async () => {
  const limited = new TestServer({ limits: { maxConcurrentStreams: 3 } });
  const client = new RawClient(await limited.listen()).handshake();
  const settings = await client.frame(FrameType.Settings, 0);
  assert.equal(settings!.payload.readUInt32BE(2), 3);
  for (let id = 1; id <= 7; id += 2) client.send(client.headers(id, grpcHeaders("/test.T/Hold")));
  assert.equal(await client.resetCode(7), ErrorCode.RefusedStream);
  client.send(client.reset(1, ErrorCode.Cancel), client.headers(9, grpcHeaders("/test.T/Echo")));
  client.send(client.data(9, message(Buffer.from("x")), /* isEnd */ true));
  assert.ok(await client.frame(FrameType.Data, 9));
  client.destroy();
  await limited.close();
  assert.equal(MAX_CONNECTION_STREAMS, 65_536, "the advertised default limit");
});

test("a client that stops reading its socket is disconnected, and its queue stays bounded", async () => {
  const client = new RawClient(address).handshake([[Setting.InitialWindowSize, 0x7fff_ffff]]);
  client.send(client.windowUpdate(0, 0x7fff_0000));
  await client.frame(FrameType.Settings, 0);
  client.socket.pause();
  // The requests must arrive together, because the server stops reading once its output backs up.
  client.socket.cork();
  for (let id = 1; id < 600; id += 2) client.call(id, "/test.T/Big", Buffer.from([255]));
  client.socket.uncork();
  // More than socket buffers hold: the server queues and counts the rest.
  await target.until(() => target.server.budget.usedBytes > 10 << 20);
  const bytes = target.server.budget.usedBytes;
  assert.ok(bytes < 300 * 256 * 1024);
  for (let at = 0; at <= WRITE_STALL_MS + 2000; at += 1000) target.clock.advance(1000);
  await target.until(() => target.server.connectionCount === 0);
  client.destroy();
});

test("a client that reads slowly gets everything", async () => {
  const client = new RawClient(address).handshake([[Setting.InitialWindowSize, 0x7fff_ffff]]);
  client.send(client.windowUpdate(0, 0x7fff_0000));
  await client.frame(FrameType.Settings, 0);
  client.socket.pause();
  for (let id = 1; id < 200; id += 2) client.call(id, "/test.T/Big", Buffer.from([255]));
  await target.until(() => target.server.budget.usedBytes > 1 << 20);
  client.socket.resume();
  const ended = (): number =>
    client.frames.filter(
      (one) => (one.flags & Flag.EndStream) !== 0 && one.type === FrameType.Headers,
    ).length;
  await client.until(() => ended() === 100);
  const bytes = client.frames
    .filter(({ type }) => type === FrameType.Data)
    .reduce((sum, { payload }) => sum + payload.length, 0);
  assert.equal(bytes, 100 * (255 * 1024 + 5));
  client.destroy();
});

test("padding in DATA frames is counted against the window and refunded", async () => {
  const client = new RawClient(address).handshake();
  client.send(client.headers(1, grpcHeaders("/test.T/Bidi")));
  const padded = Buffer.alloc(256);
  padded[0] = 254;
  padded[1] = 0;
  // Each frame carries one byte, and every five bytes form an empty message.
  for (let sent = 0; sent < 1000; sent++)
    client.send(frame(FrameType.Data, Flag.Padded, 1, padded));
  await client.until(() => client.framesOf(FrameType.Data, 1).length === 200);
  assert.ok(client.framesOf(FrameType.WindowUpdate, 1).length > 0);
  client.destroy();
});

test("a message in one-byte DATA frames holds memory by the byte (CVE-2026-84304)", async () => {
  const client = new RawClient(address).handshake();
  const body = message(Buffer.alloc(20_000, "x"));
  const frames = [...body].map((byte) => client.data(1, Buffer.of(byte)));
  client.send(client.headers(1, grpcHeaders("/test.T/Echo")), Buffer.concat(frames.slice(0, -1)));
  // The response to another call shows that the frames have been read.
  client.call(3, "/test.T/Echo", Buffer.from("after"));
  await client.response(3);
  const { usedBytes, longLivedBytes } = target.server.budget;
  // The size class of a buffer for 20,000 bytes.
  assert.equal(usedBytes - longLivedBytes, 20_480);
  client.send(frames.at(-1)!);
  assert.deepEqual((await client.response(1)).body, body);
  client.destroy();
});

test("a stalled partial message is aborted after a timeout", async () => {
  const client = new RawClient(address).handshake();
  for (let id = 1; id < 20; id += 2) {
    const partial = message(Buffer.alloc(1_000_000)).subarray(0, 1000);
    client.send(client.headers(id, grpcHeaders("/test.T/Echo")), client.data(id, partial));
  }
  await target.until(() => target.server.budget.usedBytes > 0);
  assert.ok(
    target.server.budget.usedBytes <= 10 * 4096,
    "only received bytes are charged, not the announced length",
  );
  for (let at = 0; at <= REQUEST_STALL_MS + 2000; at += 1000) target.clock.advance(1000);
  const { fields } = await client.response(19);
  assert.equal(fields.get("grpc-status"), "1");
  assert.equal(target.server.budget.usedBytes, 0);
  client.destroy();
});

test("connections that send nothing, or half a preface, are closed", async () => {
  const silent = new RawClient(address);
  const half = new RawClient(address);
  half.send(PREFACE.subarray(0, 10));
  const prefaceOnly = new RawClient(address);
  prefaceOnly.send(PREFACE);
  await target.until(() => target.server.connectionCount === 3);
  await prefaceOnly.frame(FrameType.Settings, 0);
  target.clock.advance(PREFACE_TIMEOUT_MS - 1000);
  assert.equal(target.server.connectionCount, 3);
  target.clock.advance(2000);
  await Promise.all([silent.closed(), half.closed(), prefaceOnly.closed()]);
});

test("a client that never acknowledges SETTINGS is disconnected", async () => {
  const client = new RawClient(address);
  client.send(PREFACE, frame(FrameType.Settings, 0, 0));
  await client.frame(FrameType.Settings, 0);
  target.clock.advance(SETTINGS_ACK_TIMEOUT_MS + 1000);
  assert.equal(await client.goAwayCode(), ErrorCode.SettingsTimeout);
});

test("a client that stays after GOAWAY is disconnected", async () => {
  const client = new RawClient(address).handshake();
  client.socket.allowHalfOpen = true;
  client.send(frame(FrameType.Data, 0, 0));
  assert.equal(await client.goAwayCode(), ErrorCode.ProtocolError);
  target.clock.advance(LINGER_MS + 2 * TICK_MS);
  await target.until(() => target.server.connectionCount === 0);
  client.destroy();
});

test("a connection above the limit is closed, unless it comes from another network", async () => {
  const clients = Array.from({ length: MAX_CONNECTIONS }, () => new RawClient(address).handshake());
  await Promise.all(clients.map((client) => client.frame(FrameType.Settings, 0)));
  const refused = new RawClient(address).handshake();
  await refused.closed();
  assert.equal(refused.frames.length, 0);
  const port = Number(address.split(":")[1]);
  const other = connect({ port, host: "127.0.0.1", localAddress: "127.0.0.2" });
  await clients.at(-1)!.closed();
  assert.equal(clients.filter(({ isClosed }) => isClosed).length, 1);
  assert.equal(target.server.connectionCount, MAX_CONNECTIONS);
  other.destroy();
  for (const client of clients) client.destroy();
  await target.until(() => target.server.connectionCount === 0);
});

test("bytes that are not frames end the connection", async () => {
  const nonsense = [
    Buffer.alloc(1000, 0xff),
    frame(FrameType.PushPromise, Flag.EndHeaders, 1, Buffer.alloc(10)),
    frame(FrameType.Headers, Flag.EndHeaders, 2, headerBlock(grpcHeaders("/x"))),
    frame(FrameType.Headers, Flag.EndHeaders, 1, Buffer.from([0x80])),
    frame(FrameType.Continuation, Flag.EndHeaders, 1),
    frame(FrameType.Data, 0, 1, Buffer.alloc(1)),
    frame(FrameType.RstStream, 0, 1, uint32(1)),
    frame(FrameType.WindowUpdate, 0, 0, uint32(0)),
    frame(FrameType.Settings, 0, 0, Buffer.alloc(5)),
    frame(FrameType.Ping, 0, 1, Buffer.alloc(8)),
    frame(FrameType.GoAway, 0, 3, Buffer.alloc(8)),
  ];
  for (const bytes of nonsense) {
    const client = new RawClient(address).handshake();
    client.send(bytes);
    assert.ok((await client.goAwayCode()) > 0, bytes.toString("hex", 0, 20));
  }
});

test("the limits that the tests above have reached are counted", () => {
  for (const limit of ["connections", "streams", "flood", "headers", "stall"])
    assert.ok(target.limitReports.transportHits.with(limit).value > 0, limit);
});
