// @isolate because it measures the heap, which garbage from other test files would distort.

import assert from "node:assert/strict";
import { test } from "node:test";
import { gunzipSync } from "node:zlib";
import { Profile } from "pprof-format";
import type { HttpResponse } from "../../wire/rpc.ts";
import { pprofHandler } from "./pprof.ts";

const handler = pprofHandler(["etcd", "--name", "m1"]);

async function get(path: string): Promise<HttpResponse | undefined> {
  const url = new URL(path, "http://localhost");
  return await handler({
    method: "GET",
    path: url.pathname,
    query: url.searchParams,
    header: () => undefined,
    remoteAddress: "",
  });
}

async function profile(path: string): Promise<Profile> {
  const response = await get(path);
  assert.equal(response?.status, 200);
  return Profile.decode(gunzipSync(response.body));
}

/** Returns each function's cumulative total of the last sample type, such as CPU time. */
function totalsByFunction({ sample, location, function: functions, stringTable }: Profile) {
  const sums = new Map<string, number>();
  const names = new Map(functions.map(({ id, name }) => [id, stringTable.strings[Number(name)]!]));
  for (const { locationId, value } of sample) {
    for (const id of new Set(locationId)) {
      const { line } = location.find((one) => BigInt(one.id) === BigInt(id))!;
      const name = names.get(line[0]!.functionId)!;
      sums.set(name, (sums.get(name) ?? 0) + Number(value.at(-1)));
    }
  }
  return sums;
}

test("a CPU profile attributes time to the busy function", async () => {
  let sum = 0;
  function keepBusy(): void {
    const endMs = performance.now() + 40;
    while (performance.now() < endMs) sum += Math.sqrt(sum + 1);
  }
  const timer = setInterval(keepBusy, 50);
  const pendingProfile = profile("/debug/pprof/profile?seconds=1");
  const second = await get("/debug/pprof/profile?seconds=1");
  assert.equal(second?.status, 500);
  assert.match(String(second.body), /cpu profiling already in use/);
  const cpu = await pendingProfile;
  clearInterval(timer);
  const kinds = cpu.sampleType.map(({ type }) => cpu.stringTable.strings[Number(type)]);
  assert.deepEqual(kinds, ["samples", "cpu"]);
  const sums = totalsByFunction(cpu);
  assert.ok(sums.has("keepBusy"), [...sums.keys()].join(" "));
  assert.ok(!sums.has("(idle)") && !sums.has("(root)"));
});

test("the heap profile shows the memory in use, including buffers", async () => {
  const kept = Array.from({ length: 200_000 }, (_, at) => ({ at, text: `${at}` }));
  const buffer = Buffer.alloc(30 * 1024 * 1024);
  const sums = totalsByFunction(await profile("/debug/pprof/heap?gc=1"));
  assert.ok(sums.get("(off-heap buffers)")! >= buffer.length);
  const heap = [...sums].filter(([name]) => name !== "(off-heap buffers)");
  assert.ok(heap.length > 0, `no samples for ${kept.length} live objects`);
});

test("the other endpoints respond, and unsupported profiles explain why", async () => {
  assert.match(String((await get("/debug/pprof/"))?.body), /heap[\s\S]*goroutine/);
  assert.equal((await get("/debug/pprof/cmdline"))?.body, "etcd\0--name\0m1");
  assert.equal((await get("/debug/pprof/symbol"))?.body, "num_symbols: 1\n");
  for (const name of ["goroutine", "trace", "nothing", "constructor"]) {
    const response = await get(`/debug/pprof/${name}`);
    assert.equal(response?.status, 404);
    assert.match(String(response.body), new RegExp(`^${name}: \\w`));
  }
  assert.equal(await get("/health"), undefined);
});
