// Checks the traces that an OpenTelemetry collector receives from a member.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync } from "node:fs";
import { connect } from "node:http2";
import { join } from "node:path";
import { test } from "node:test";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { NameServer } from "../../support/net/name-server.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { InProcessMember } from "../security/in-process-member.ts";
import { makeTracedCalls, TestCollector, TRACES } from "./collector.ts";

const root = temporaryDirectory("tracing");

async function trace(
  rate: number,
  use: (endpoint: string) => Promise<void>,
  targetOf = (address: string) => address,
) {
  const collector = await TestCollector.start();
  const ports = await freePorts();
  const [url, peer] = [ports.client, ports.peer].map((port) => `http://127.0.0.1:${port}`);
  const member = await InProcessMember.start([
    `--data-dir=${mkdtempSync(join(root, "data-"))}`,
    `--initial-cluster=default=${peer}`,
    `--listen-client-urls=${url}`,
    `--advertise-client-urls=${url}`,
    "--unsafe-no-fsync",
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
    "--enable-distributed-tracing",
    `--distributed-tracing-address=${targetOf(collector.address)}`,
    `--distributed-tracing-sampling-rate=${rate}`,
    "--distributed-tracing-instance-id=m1",
  ]);
  try {
    await use(url!);
  } finally {
    // Shutdown flushes the remaining spans.
    await member.stop();
    collector.close();
  }
  return collector;
}

test("a call is traced with its child spans and without values", async () => {
  const collector = await trace(1_000_000, makeTracedCalls);
  assert.deepEqual([...collector.resources], ['service.instance.id="m1" service.name="etcd"']);
  assert.equal(collector.table(), readFileSync(TRACES, "utf8"));
});

test("the address may be a gRPC target that names its own name server", async (t) => {
  const server = await NameServer.start(t, (query) =>
    query === "A otel.test" ? ["127.0.0.1"] : [],
  );
  const targetOf = (address: string) =>
    `dns://127.0.0.1:${server.port}/${address.replace("127.0.0.1", "otel.test.")}`;
  const collector = await trace(1_000_000, makeTracedCalls, targetOf);
  assert.equal(collector.table(), readFileSync(TRACES, "utf8"));
});

test("the OTEL variables add headers and attributes, but do not override flags", async (t) => {
  const variables = {
    OTEL_EXPORTER_OTLP_HEADERS: "x-tenant=blue",
    OTEL_RESOURCE_ATTRIBUTES: "site=a,service.name=other",
  };
  Object.assign(process.env, variables);
  t.after(() => Object.keys(variables).map((name) => delete process.env[name]));
  const { headers, resources } = await trace(1_000_000, makeTracedCalls);
  assert.equal(headers["x-tenant"], "blue");
  assert.deepEqual([...resources], ['service.instance.id="m1" service.name="etcd" site="a"']);
});

test("at a sampling rate of 0, only requests with a sampled parent are traced", async () => {
  const traceId = "0af7651916cd43dd8448eb211c80319c";
  const { spans } = await trace(0, async (endpoint) => {
    await makeTracedCalls(endpoint);
    const session = connect(endpoint);
    const call = session.request({
      ":method": "POST",
      ":path": Paths.KV.Put,
      "content-type": "application/grpc",
      te: "trailers",
      traceparent: `00-${traceId}-b7ad6b7169203331-01`,
    });
    const request = encodePutRequest({ key: Buffer.from("a") });
    call.end(Buffer.concat([Buffer.of(0, 0, 0, 0, request.length), request]));
    await once(call.resume(), "end");
    session.close();
  });
  assert.deepEqual(
    spans.map((span) => [span.traceId, span.parentId === "b7ad6b7169203331"]),
    [
      [traceId, false],
      [traceId, true],
    ],
  );
});
