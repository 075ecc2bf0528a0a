// Records the metrics of stock etcd:
//     node --import ./tools/register.js test/compat/metrics/record.ts

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { MemberProcess } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { findRoot } from "../../support/repository.ts";
import { stockPrograms } from "../stock-etcd.ts";
import { exerciseMetrics, metricRows, scrape } from "./workload.ts";

const HEAD = `# The metrics of etcd 3.7.5, except the Go runtime's. Recorded by record.ts.
# name | type | labels | histogram buckets
`;
const directory = mkdtempSync(join(tmpdir(), "metrics-"));
for (const mode of ["basic", "extensive"]) {
  const flags = ["--metrics", mode];
  const dataDir = join(directory, mode);
  const member = await MemberProcess.start(
    stockPrograms("3.7").etcd,
    dataDir,
    await freePorts(),
    flags,
  );
  await exerciseMetrics(member);
  const rows = metricRows(await scrape(member.endpoint));
  await member.stop();
  const path = join(findRoot(), "test", "compat", "metrics", `${mode}.txt`);
  writeFileSync(path, `${HEAD}\n${rows.join("\n")}\n`);
  console.log(`${mode}: ${rows.length} metrics`);
}
rmSync(directory, { recursive: true });
