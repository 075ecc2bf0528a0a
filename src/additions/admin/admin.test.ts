// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import type { MemberApi } from "../../../test/simulation/member-api.ts";
import { startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { renderMetrics } from "../../api/http/exposition.ts";
import type { MemberOptions } from "../../server/options.ts";
import {
  decodeForecastResponse,
  decodeMaintenanceLogResponse,
  decodeQuotasResponse,
  decodeRevisionAtResponse,
  decodeTimeSeriesResponse,
  decodeUsageResponse,
  decodeWritersResponse,
  encodeRevisionAtRequest,
  encodeTimeSeriesRequest,
  encodeUsageRequest,
} from "../../wire/generated/messages/quorate.ts";
import {
  decodeDeleteRangeResponse,
  decodePutResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseGrantResponse,
  encodeLeaseGrantRequest,
} from "../../wire/generated/messages/rpc-lease.ts";
import {
  AlarmAction,
  AlarmType,
  decodeAlarmResponse,
  encodeAlarmRequest,
} from "../../wire/generated/messages/rpc-maintenance.ts";
import {
  decodeCompactionResponse,
  encodeCompactionRequest,
  encodeTxnRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import { usageMetrics } from "../metrics.ts";

const EMPTY = new Uint8Array(0);
const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString();

class Harness {
  readonly served: MemberApi;

  constructor(options: Partial<MemberOptions> = {}) {
    this.served = startSingleMember(options);
  }

  put(key: string, value: string, lease = 0n): void {
    const request = encodePutRequest({ key: Buffer.from(key), value: Buffer.from(value), lease });
    this.served.invoke("/etcdserverpb.KV/Put", request, decodePutResponse);
  }

  delete(key: string): void {
    const request = encodeDeleteRangeRequest({ key: Buffer.from(key) });
    this.served.invoke("/etcdserverpb.KV/DeleteRange", request, decodeDeleteRangeResponse);
  }

  grant(id: bigint): void {
    const request = encodeLeaseGrantRequest({ id, ttl: 600 });
    this.served.invoke("/etcdserverpb.Lease/LeaseGrant", request, decodeLeaseGrantResponse);
  }

  usage(prefix = "", depth = 0) {
    const request = encodeUsageRequest({ prefix: Buffer.from(prefix), depth });
    // Wait until the cached key scan has expired.
    this.served.world.runFor(6000);
    return this.served.invoke("/quoratepb.Admin/Usage", request, decodeUsageResponse);
  }
}

test("usage reports the space by prefix, the largest values and the most written keys", () => {
  const harness = new Harness();
  for (let i = 0; i < 5; i++) harness.put(`/registry/pods/p${i}`, "x".repeat(100 * (i + 1)));
  for (let i = 0; i < 20; i++) harness.put("/status", `${i}`);
  harness.delete("/registry/pods/p0");
  const all = harness.usage();
  const rows = new Map(all.prefixes.map((row) => [text(row.prefix), row]));
  assert.deepEqual([...rows.keys()], ["", "/", "/registry/", "/registry/pods/"]);
  const pods = rows.get("/registry/pods/")!;
  assert.equal(pods.keys, 4);
  assert.equal(pods.tombstones, 1);
  assert.equal(pods.historyRecords, 2);
  assert.equal(text(pods.largestKey), "/registry/pods/p4");
  assert.ok(pods.largestBytes > 500 && pods.largestBytes < 560);
  const root = rows.get("")!;
  assert.equal(root.keys, 5);
  assert.equal(root.creates, 6);
  assert.equal(root.updates, 19);
  assert.equal(root.deletes, 1);
  assert.ok(root.liveBytes > pods.liveBytes);
  assert.equal(text(all.largest[0]!.key), "/registry/pods/p4");
  assert.equal(text(all.mostWritten[0]!.key), "/status");
  assert.equal(all.mostWritten[0]!.version, 20);
  assert.equal(harness.usage("", 1).prefixes.length, 2);
  assert.equal(harness.usage("/registry/").prefixes[0]!.keys, 4);
  assert.equal(
    harness.served.invokeForError(
      "/quoratepb.Admin/Usage",
      encodeUsageRequest({ prefix: Buffer.from("/registry/pods/p") }),
    ),
    '5 etcdserver: usage of "/registry/pods/p" is not tracked separately; it is included in "/registry/pods/"',
  );
});

test("usage points out a polled lock and a key that is rewritten often", () => {
  const harness = new Harness();
  harness.grant(0x6f1an);
  for (let i = 0; i < 150; i++) {
    harness.put("my-lock/6f1a", "", 0x6f1an);
    harness.delete("my-lock/6f1a");
  }
  for (let i = 0; i < 1100; i++) harness.put("/service/batman/status", `${i}`);
  const found = harness.usage().findings.map(({ pattern, subject }) => [pattern, text(subject)]);
  assert.deepEqual(found, [
    ["rewritten-key", "/service/batman/status"],
    ["polled-lock", "my-lock/"],
  ]);
});

test("usage stops pointing out a lock that is no longer polled", () => {
  const harness = new Harness();
  harness.grant(0x6f1an);
  for (let i = 0; i < 150; i++) {
    harness.put("my-lock/6f1a", "", 0x6f1an);
    harness.delete("my-lock/6f1a");
  }
  assert.equal(harness.usage().findings.length, 1);
  harness.served.world.runFor(10 * 60_000);
  assert.deepEqual(harness.usage().findings, []);
});

test("usage points out many leases without keys, and events that are never deleted", () => {
  const harness = new Harness();
  for (let i = 1n; i <= 120n; i++) harness.grant(i);
  for (let minute = 0; minute < 50; minute++) {
    for (let i = 0; i < 30; i++) harness.put(`/events/e${minute}.${i}`, "event");
    harness.served.world.runFor(60_000);
    if (minute < 10) {
      const early = harness.usage().findings.map(({ pattern }) => pattern);
      assert.ok(!early.includes("unexpired-events"), "a one-time import is not an event stream");
    }
  }
  for (let i = 1000n; i <= 1120n; i++) harness.grant(i);
  const found = harness.usage().findings.map(({ pattern, subject }) => [pattern, text(subject)]);
  assert.deepEqual(found, [
    ["unexpired-events", "/events/"],
    ["empty-leases", ""],
  ]);
});

test("writers reports the clients that write", () => {
  const harness = new Harness();
  harness.grant(5n);
  for (let i = 0; i < 3; i++) harness.put("a", "value", 5n);
  harness.put("b", "value");
  harness.delete("b");
  const response = harness.served.invoke("/quoratepb.Admin/Writers", EMPTY, decodeWritersResponse);
  const totals = { puts: 0, deletes: 0, leases: 0 };
  for (const { address, puts, deletes, leases } of response.writers) {
    assert.equal(address, "127.0.0.1");
    totals.puts += puts;
    totals.deletes += deletes;
    totals.leases += leases;
  }
  assert.deepEqual(totals, { puts: 4, deletes: 1, leases: 1 });
  assert.equal(response.writes, 6);
  assert.equal(response.writers.length, 1, "all connections of a client share one row");
  assert.deepEqual([response.leaseCount, response.emptyLeaseCount], [1, 0]);
});

test("writers counts a write that NOSPACE rejects once, whether or not it was proposed", () => {
  const harness = new Harness({ quotaBackendBytes: 500_000 });
  const alarm = { action: AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE };
  harness.served.invoke(
    "/etcdserverpb.Maintenance/Alarm",
    encodeAlarmRequest(alarm),
    decodeAlarmResponse,
  );
  const put = { key: Buffer.from("a"), value: Buffer.from("1") };
  const requests = {
    "/etcdserverpb.KV/Put": encodePutRequest(put),
    "/etcdserverpb.KV/Txn": encodeTxnRequest({ success: [{ requestPut: put }] }),
  };
  for (const [path, request] of Object.entries(requests)) {
    assert.match(harness.served.invokeForError(path, request), /database space exceeded/);
  }
  const overQuota = encodePutRequest({ ...put, value: new Uint8Array(600_000) });
  assert.match(harness.served.invokeForError("/etcdserverpb.KV/Put", overQuota), /space exceeded/);
  const { writers } = harness.served.invoke(
    "/quoratepb.Admin/Writers",
    EMPTY,
    decodeWritersResponse,
  );
  assert.deepEqual(
    writers.map(({ puts, txns, rejected }) => [puts, txns, rejected]),
    [[0, 0, 3]],
  );
});

test("the forecast projects steady growth", () => {
  const harness = new Harness({ quotaBackendBytes: 100 << 20 });
  for (let minute = 0; minute < 30; minute++) {
    for (let i = 0; i < 10; i++) harness.put(`/data/${minute}.${i}`, "x".repeat(10_000));
    harness.served.world.runFor(60_000);
  }
  const response = harness.served.invoke(
    "/quoratepb.Admin/Forecast",
    EMPTY,
    decodeForecastResponse,
  );
  // At 100 KB per minute, 100 MiB lasts about 17 hours. The slowest third is a little slower.
  const hours = response.exhaustedInMs / 3600_000;
  assert.ok(hours > 10 && hours < 20, `${hours}`);
  const liveHours = response.liveExhaustedInMs / 3600_000;
  assert.ok(liveHours > 10 && liveHours < 20, `${liveHours}`);
  assert.equal(response.historyBytesPerHour, 0);
  assert.equal(response.autoMaintenance, "off");
});

test("the time series reports the requests in each interval", () => {
  const harness = new Harness();
  for (let step = 0; step < 10; step++) {
    if (step < 4) harness.put(`${step}`, "value");
    harness.served.world.runFor(10_000);
  }
  const timeSeries = (window: string) => {
    const request = encodeTimeSeriesRequest({ window });
    return harness.served.invoke("/quoratepb.Admin/TimeSeries", request, decodeTimeSeriesResponse);
  };
  const { series, stepMs } = timeSeries("hour");
  const values = (name: string) => series.find((entry) => entry.name === name)!.values;
  assert.equal(stepMs, 10_000);
  // -1 marks an interval without data.
  assert.deepEqual(values("puts").slice(0, 7), [-1, 1, 1, 1, 1, 0, 0]);
  assert.ok(values("put_p99_us")[1]! > 0 && values("put_p99_us")[6] === -1);
  assert.ok(values("live_bytes").at(-1)! > 0);
  assert.equal(timeSeries("day").series[0]!.values.length, 1);
  assert.match(
    harness.served.invokeForError(
      "/quoratepb.Admin/TimeSeries",
      encodeTimeSeriesRequest({ window: "week" }),
    ),
    /invalid window "week": must be "hour" or "day"/,
  );
});

test("the maintenance log lists the actions of auto-maintenance", () => {
  const harness = new Harness({ autoMaintenance: "on", quotaBackendBytes: 2 << 20 });
  for (let i = 0; i < 400; i++) {
    harness.put("key", `${i}`.padEnd(10_000, "v"));
    harness.served.world.runFor(50);
  }
  harness.served.world.runFor(60_000);
  const response = harness.served.invoke(
    "/quoratepb.Admin/MaintenanceLog",
    EMPTY,
    decodeMaintenanceLogResponse,
  );
  assert.equal(response.autoMaintenance, "on");
  const compaction = response.actions.find(({ action }) => action === "compact");
  assert.equal(compaction?.result, "done");
  assert.ok(compaction!.bytesAfter < compaction!.bytesBefore);
  assert.match(compaction!.reason, /of its quota budget/);
});

test("a write that exceeds a prefix quota fails with an error that names the prefix", () => {
  const harness = new Harness();
  harness.put("quorate.io/quotas//jobs/", ":1");
  harness.put("quorate.io/quotas//none/", "all");
  harness.put("/jobs/1", "");
  const request = encodePutRequest({ key: Buffer.from("/jobs/2") });
  assert.equal(
    harness.served.invokeForError("/etcdserverpb.KV/Put", request),
    '8 etcdserver: quota of prefix "/jobs/" exceeded: 1 of 1 keys',
  );
  harness.put("/other", "");
  const { quotas } = harness.served.invoke("/quoratepb.Admin/Quotas", EMPTY, decodeQuotasResponse);
  assert.deepEqual(
    quotas.map(({ prefix, maxBytes, maxKeys, keys, problem }) => [
      text(prefix),
      maxBytes,
      maxKeys,
      keys,
      problem,
    ]),
    [
      ["/jobs/", -1, 1, 1, ""],
      ["/none/", 0, 0, 0, "the quota must be BYTES[K|M|G][:KEYS] or :KEYS"],
    ],
  );
});

test("prefixes that are not ASCII get labels of their own", () => {
  const harness = new Harness();
  for (const key of ["/生产/a", "/测试/a", "/\x01/a", "/\x02/a"]) harness.put(key, "x");
  const metrics = renderMetrics(usageMetrics(harness.served.member), /* includeNames */ true);
  assert.deepEqual(
    [...metrics].join("").match(/(?<=^quorate_prefix_keys\{prefix=")\/.*(?="\} 1$)/gm),
    ["/\\\\x01/", "/\\\\x02/", "/测试/", "/生产/"],
  );
});

test("usage metrics have bounded cardinality and aggregate the remainder", () => {
  const harness = new Harness();
  for (let i = 0; i < 50; i++) harness.put(`/dir-${i}/key`, "x".repeat(i));
  const lines = [...renderMetrics(usageMetrics(harness.served.member), /* includeNames */ true)]
    .join("")
    .split("\n");
  const keys = lines.filter((line) => line.startsWith("quorate_prefix_keys{"));
  assert.equal(keys.length, 21);
  const sum = keys.reduce((total, line) => total + Number(line.split(" ").at(-1)), 0);
  assert.equal(sum, 50);
  assert.ok(keys.includes('quorate_prefix_keys{prefix="(other)"} 30'));
  assert.ok(lines.some((line) => /^quorate_client_writes_total\{.*\} 50$/.test(line)));
});

test("usage metrics have a series for each Kubernetes resource", () => {
  const harness = new Harness();
  harness.put("/registry/events/shop/a", "");
  const metrics = renderMetrics(usageMetrics(harness.served.member), /* includeNames */ true);
  assert.match([...metrics].join(""), /^quorate_prefix_keys\{prefix="\/registry\/events\/"\} 1$/m);
});

test("a deleted prefix loses its series, and its past writes do not move to the remainder", () => {
  const harness = new Harness();
  const metrics = usageMetrics(harness.served.member);
  const series = (): string[] | null =>
    [...renderMetrics(metrics, /* includeNames */ true)]
      .join("")
      .match(/(?<=^quorate_prefix_written_bytes_total).*/gm);
  harness.put("/gone/key", "value");
  assert.match(series()!.join(), /\/gone\//);
  harness.delete("/gone/key");
  harness.put("/live/key", "value");
  const remaining = series()!.filter((line) => !line.includes("/gone/"));
  const revision = harness.served.member.mvcc.currentRevision;
  const request = encodeCompactionRequest({ revision, physical: true });
  harness.served.invoke("/etcdserverpb.KV/Compact", request, decodeCompactionResponse);
  assert.deepEqual(series(), remaining);
  assert.ok(remaining.includes('{prefix="(other)"} 0'));
});

test("the revision at a time comes from the last sample before it, or is reported as unknown", () => {
  const harness = new Harness();
  const path = "/quoratepb.Admin/RevisionAt";
  const request = (ageMs: number) =>
    encodeRevisionAtRequest({ unixMs: Math.floor(harness.served.member.clock.wallMs()) - ageMs });
  const at = (ageMs: number) =>
    harness.served.invoke(path, request(ageMs), decodeRevisionAtResponse);
  const errorAt = (ageMs: number) => harness.served.invokeForError(path, request(ageMs));
  harness.served.world.runFor(30_000);
  harness.put("a", "1");
  harness.served.world.runFor(60_000);
  harness.put("a", "2");
  harness.served.world.runFor(60_000);
  const quiet = at(90_000);
  assert.deepEqual([quiet.revision, quiet.nextRevision], [2, 2]);
  const gapMs = quiet.unixMs - quiet.sampleUnixMs;
  assert.ok(gapMs >= 0 && gapMs <= 10_100, `the sample is ${gapMs} ms old`);
  harness.put("a", "3");
  const recent = at(1);
  assert.deepEqual([recent.revision, recent.nextRevision], [3, 4]);
  const byAge = encodeRevisionAtRequest({ unixMs: 1, ageMs: 90_000 });
  assert.equal(harness.served.invoke(path, byAge, decodeRevisionAtResponse).revision, 2);
  const createdAgoMs = (revision: number): number[] => {
    const request = encodeRevisionAtRequest({ revision });
    const found = harness.served.invoke(path, request, decodeRevisionAtResponse);
    return [found.sampleUnixMs, found.nextSampleUnixMs].map((ms) => ms && found.nowUnixMs - ms);
  };
  const [atMostMs, atLeastMs] = createdAgoMs(3) as [number, number];
  assert.ok(atMostMs >= 60_000 && atLeastMs <= 60_100 && atMostMs - atLeastMs <= 10_100);
  assert.equal(createdAgoMs(4)[1], 0);
  assert.equal(createdAgoMs(1)[0], 0);
  assert.match(errorAt(200_000), /^5 .*unknown: the member's oldest sample is 2m old/);
  assert.match(errorAt(-60_000), /^11 .*in the future/);
});
