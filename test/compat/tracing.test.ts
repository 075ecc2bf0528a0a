// Checks the golden traces of test/integration/process/tracing.test.ts against stock etcd.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { makeTracedCalls, TestCollector, TRACES } from "../integration/process/collector.ts";
import { StockEtcd, stockPrograms } from "./stock-etcd.ts";

const root = mkdtempSync(join(tmpdir(), "quorate-stock-traces-"));
after(() => rmSync(root, { recursive: true, force: true }));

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
