import assert from "node:assert/strict";
import { test } from "node:test";
import { parseCollectorTarget } from "./collector-target.ts";

function describe(target: string): string {
  const { endpoint, nameServer } = parseCollectorTarget(target);
  const { address } = endpoint;
  if (address.kind !== "tcp") return address.kind === "unix" ? address.path : address.reason;
  const via = nameServer === undefined ? "" : ` via ${nameServer.host} ${nameServer.port}`;
  return `${address.host} ${address.port}${via}`;
}

test("the collector's address may be any target of gRPC", () => {
  for (const [target, expected] of Object.entries({
    "otel:4317": "otel 4317",
    ":4317": "localhost 4317",
    otel: "otel 443",
    "fd00::1": "fd00::1 443",
    "[fd00::1]": "fd00::1 443",
    "http://otel:4317": "otel 4317",
    "dns:otel:4317": "otel 4317",
    "DNS:///otel.svc:4317": "otel.svc 4317",
    "dns:///[fd00::1]:4317": "fd00::1 4317",
    "dns:///otel": "otel 443",
    "dns://10.0.0.2/otel:4317": "otel 4317 via 10.0.0.2 53",
    "dns://[fd00::2]:5353/otel:4317": "otel 4317 via fd00::2 5353",
    "passthrough:///otel:4317": "otel 4317",
    "unix:otel.sock": "otel.sock",
    "unix:/run/otel.sock": "/run/otel.sock",
    "unix:///run/otel.sock": "/run/otel.sock",
    "unix-abstract:otel": "\0otel",
  })) {
    assert.equal(describe(target), expected, target);
  }
});

test("a target with two slashes instead of three is explained", () => {
  assert.match(describe("dns://otel:4317"), /write dns:\/\/\/HOST:PORT/);
});
