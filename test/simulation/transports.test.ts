// Aborts and cancels the handlers of a simulated member through the real transports. The handlers'
// other tests use fake calls, which cannot show that a transport and a handler disagree.

import assert from "node:assert/strict";
import { request as httpRequest } from "node:http";
import { connect } from "node:http2";
import { connect as connectTcp } from "node:net";
import { type TestContext, test } from "node:test";
import { WebSocket } from "ws";
import { silentLogger } from "../../src/base/log.ts";
import { SharedBudget } from "../../src/io/shared-budget.ts";
import { gatewayRoutes, JsonGateway } from "../../src/net/gateway/gateway.ts";
import { HttpOutput } from "../../src/net/gateway/http-output.ts";
import { WebSocketOutput } from "../../src/net/gateway/websocket.ts";
import { GrpcMetrics } from "../../src/net/grpc/metrics.ts";
import { FrameWriter } from "../../src/net/http2/frame-writer.ts";
import { Http2Sender } from "../../src/net/http2/sender.ts";
import { Http2Stream } from "../../src/net/http2/stream.ts";
import { defaultLimits } from "../../src/net/limits.ts";
import { encodePutRequest, encodeRangeRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { METHODS, Paths } from "../../src/wire/generated/services.ts";
import { toJson } from "../../src/wire/json/to-json.ts";
import { encodeMessage } from "../../src/wire/protobuf/message-codec.ts";
import { SteppedClock } from "../support/manual-clock.ts";
import { TestServer } from "../support/net/test-server.ts";
import { until } from "../support/until.ts";
import { startSingleMember } from "./test-cluster.ts";

const ALL_KEYS = { key: Buffer.of(0), rangeEnd: Buffer.of(0) };
const WATCH = { createRequest: { key: Buffer.from("watched") } };

/** A call whose client reads nothing until `resume`. */
interface PausedCall {
  resume(): void;
  cancel(): void;
}

type Open = (host: string, path: string, request: Uint8Array, onBroken: () => void) => PausedCall;

const routeOf = (path: string): string =>
  [...gatewayRoutes].find(([, method]) => method.path === path)![0];

const openGrpc: Open = (host, path, request, onBroken) => {
  const session = connect(`http://${host}`).on("error", () => {});
  const headers = { ":method": "POST", ":path": path, "content-type": "application/grpc" };
  const stream = session.request(headers).on("error", onBroken);
  stream.write(Buffer.concat([Buffer.of(0, 0, 0, 0, request.length), request]));
  return { resume: () => stream.resume(), cancel: () => session.destroy() };
};

const openJson: Open = (host, path, request, onBroken) => {
  const call = httpRequest(`http://${host}${routeOf(path)}`, { method: "POST", agent: false });
  call.on("error", onBroken).end(toJson(METHODS.get(path)!.request, request));
  const response = new Promise<{ resume(): void }>((resolve) => {
    call.on("response", (message) => resolve(message.on("error", onBroken)));
  });
  return { resume: () => void response.then((r) => r.resume()), cancel: () => call.destroy() };
};

const openWebSocket: Open = (host, path, request, onBroken) => {
  const ABNORMAL_CLOSURE = 1006;
  const socket = new WebSocket(`ws://${host}${routeOf(path)}`).on("error", () => {});
  socket.on("close", (code) => code === ABNORMAL_CLOSURE && onBroken());
  socket.on("open", () => {
    socket.send(toJson(METHODS.get(path)!.request, request));
    socket.pause();
  });
  return { resume: () => socket.resume(), cancel: () => socket.terminate() };
};

/** A method of a transport, into which a test injects an exception. */
type Fault = readonly [prototype: object, method: string];

const gatewayFaults = (output: object) =>
  ({
    message: [output, "sendMessage"],
    chunk: [output, "sendResponseChunk"],
    abort: [output, "abort"],
  }) as const;

const GRPC_FAULTS = {
  message: [Http2Sender.prototype, "commit"],
  chunk: [FrameWriter.prototype, "writeLargeData"],
  abort: [Http2Stream.prototype, "reset"],
} as const;

function throwOnce(t: TestContext, [prototype, method]: Fault): void {
  const fail = (): void => {
    throw new TypeError("injected");
  };
  t.mock.method(prototype as Record<string, () => void>, method, fail, { times: 1 });
}

test("aborted and canceled calls", async (suite) => {
  const served = startSingleMember();
  const { world, methods, member } = served;
  const { pins } = member.mvcc;
  const put = (key: string, sizeBytes: number): void => {
    const request = encodePutRequest({ key: Buffer.from(key), value: Buffer.alloc(sizeBytes) });
    served.invoke(Paths.KV.Put, request, () => {});
  };
  // More than the socket buffers hold.
  for (let n = 0; n < 120; n++) put(`key${n}`, 100_000);
  const errors: unknown[] = [];
  const log = { ...silentLogger, error: (message: string) => void errors.push(message) };
  const clock = new SteppedClock();
  const budget = new SharedBudget(clock, 1 << 30);
  const metrics = new GrpcMetrics(methods);
  const gateway = new JsonGateway({ clock, log, methods, metrics, budget, limits: defaultLimits });
  const server = new TestServer({ methods, gateway, log });
  const host = (await server.listen()).replace("http://", "");
  suite.after(() => server.close());
  const runUntil = (isMet: () => boolean) =>
    until(() => {
      world.runFor(5);
      return isMet();
    });
  const isStreaming = (): boolean => pins.count > 0 && pins.isDrained;

  await suite.test("JSON: a large range is one HTTP chunk, as in etcd", async () => {
    const body = toJson(METHODS.get(Paths.KV.Range)!.request, encodeRangeRequest(ALL_KEYS));
    const socket = connectTcp(Number(host.split(":")[1]), "127.0.0.1");
    const head = `Host: ${host}\r\nConnection: close\r\nContent-Length: ${body.length}`;
    socket.write(`POST /v3/kv/range HTTP/1.1\r\n${head}\r\n\r\n${body}`);
    const received: Buffer[] = [];
    socket.on("data", (bytes: Buffer) => received.push(bytes));
    await runUntil(() => socket.readableEnded);
    const text = Buffer.concat(received).toString();
    const [size, chunk, ...rest] = text.slice(text.indexOf("\r\n\r\n") + 4).split("\r\n");
    assert.deepEqual([Number.parseInt(size!, 16), rest], [chunk!.length, ["0", "", ""]]);
    assert.equal((JSON.parse(chunk!) as { kvs: unknown[] }).kvs.length, 120);
    assert.equal(pins.count, 0);
  });

  for (const [name, open, faults] of [
    ["gRPC", openGrpc, GRPC_FAULTS],
    ["JSON", openJson, gatewayFaults(HttpOutput.prototype)],
    ["WebSocket", openWebSocket, gatewayFaults(WebSocketOutput.prototype)],
  ] as const) {
    const start = (t: TestContext, path: string, init: object) => {
      let isBroken = false;
      const call = open(host, path, encodeMessage(METHODS.get(path)!.request, init), () => {
        isBroken = true;
      });
      t.after(() => call.cancel());
      const expectFailure = async (loggedCount: number): Promise<void> => {
        call.resume();
        await runUntil(() => isBroken);
        assert.deepEqual([errors.splice(0).length, pins.count], [loggedCount, 0]);
      };
      return { ...call, expectFailure };
    };

    for (const throws of [false, true]) {
      await suite.test(`${name}: aborting a range${throws ? " throws" : ""}`, async (t) => {
        const call = start(t, Paths.KV.Range, ALL_KEYS);
        await runUntil(isStreaming);
        if (throws) throwOnce(t, faults.abort);
        assert.equal(pins.revoke(), 1);
        await call.expectFailure(Number(throws));
      });
    }

    await suite.test(`${name}: sending a chunk throws`, async (t) => {
      throwOnce(t, faults.chunk);
      const call = start(t, Paths.KV.Range, ALL_KEYS);
      await runUntil(() => errors.length > 0);
      await call.expectFailure(1);
    });

    await suite.test(`${name}: sending an event throws, and only that watch ends`, async (t) => {
      const call = start(t, Paths.Watch.Watch, WATCH);
      await runUntil(() => member.watch.watcherCount === 1);
      const other = start(t, Paths.Watch.Watch, { createRequest: { key: Buffer.from("other") } });
      await runUntil(() => member.watch.watcherCount === 2);
      throwOnce(t, faults.message);
      put("watched", 1);
      await call.expectFailure(1);
      assert.equal(member.watch.watcherCount, 1);
      other.cancel();
      await runUntil(() => member.watch.watcherCount === 0);
    });

    for (const [path, init, isHeld] of [
      [Paths.KV.Range, ALL_KEYS, () => pins.count > 0],
      [Paths.Maintenance.Snapshot, {}, () => member.tasks.runningNames.includes("snapshot stream")],
    ] as const) {
      await suite.test(`${name}: canceling ${path} releases what it holds`, async (t) => {
        const call = start(t, path, init);
        await runUntil(isHeld);
        call.cancel();
        await runUntil(() => !isHeld() && member.backend.readTxCount === 1);
        assert.deepEqual(errors, []);
      });
    }

    await suite.test(`${name}: a canceled Lock leaves the queue`, async (t) => {
      const { index } = member.mvcc;
      put("lock/holder", 1);
      const { liveCount } = index;
      const call = start(t, Paths.Lock.Lock, { name: Buffer.from("lock") });
      await runUntil(() => index.liveCount > liveCount);
      call.cancel();
      await runUntil(() => {
        world.runFor(100);
        return index.liveCount === liveCount;
      });
    });
  }
});
