// Checks the golden traces of test/integration/process/tracing.test.ts against stock etcd.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { makeTracedCalls, TestCollector, TRACES } from "../integration/process/collector.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { StockEtcd, stockPrograms } from "./stock-etcd.ts";

const root = temporaryDirectory("stock-traces");

test("etcd's traces match the golden file", async () => {
  const collector = await TestCollector.start();
  const etcd = await StockEtcd.create(stockPrograms("3.7"), root);
  await etcd.start(
    "--enable-distributed-tracing",
    `--distributed-tracing-address=${collector.address}`,
    "--distributed-tracing-sampling-rate=1000000",
    "--distributed-tracing-instance-id=m1",
  );
  try {
    await makeTracedCalls(etcd.clientUrl);
  } finally {
    await etcd.stop();
    collector.close();
  }
  assert.equal(collector.table(), readFileSync(TRACES, "utf8"));
});
