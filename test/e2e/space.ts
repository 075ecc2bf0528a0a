// Sweeps live data, value sizes and workloads on real processes. Quorate must reject no write.
//
//   npm run test:e2e -- space           Quorate only
//   npm run test:e2e -- space --plot    also etcd, and redraw the plot in the space guide
//
// Each cell loads its live data, and then rewrites as much as the quota. etcd gets a retention that
// is close to ideal: it is compacted whenever history reaches 5% of the quota, and writes wait for
// that compaction.

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { Errors } from "../../src/wire/errors.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { findRoot } from "../support/repository.ts";

const LIVE_PERCENTS = [30, 50, 70, 89];
/** Value sizes, each with a quota that keeps a cell short. */
const SIZES = [
  { valueBytes: 50, quotaBytes: 2e6 },
  { valueBytes: 1000, quotaBytes: 8e6 },
  { valueBytes: 2100, quotaBytes: 8e6 },
  { valueBytes: 10_000, quotaBytes: 8e6 },
  { valueBytes: 1e6, quotaBytes: 46e6 },
];
const WORKLOADS = ["hot key", "scattered", "queue", "leases"] as const;
/** What a record adds to its value, with the keys that are used here. */
const RECORD_OVERHEAD_BYTES = 37;
const ETCD_HISTORY_RATIO = 0.05;

interface Cell {
  readonly livePercent: number;
  readonly valueBytes: number;
  readonly quotaBytes: number;
  readonly workload: (typeof WORKLOADS)[number];
}

/** Returns the fraction of the rewrites that failed, and the file's peak size in quotas. */
async function runCell(client: Client, cell: Cell, compacts: boolean): Promise<[number, number]> {
  const { livePercent, valueBytes, quotaBytes, workload } = cell;
  const random = new SimRandom(1);
  const value = new Uint8Array(valueBytes);
  const recordBytes = valueBytes + RECORD_OVERHEAD_BYTES;
  // One transaction writes a group of keys.
  const groupKeys = Math.min(100, Math.ceil(quotaBytes / 200 / recordBytes));
  const rewrites = Math.floor(quotaBytes / (groupKeys * recordBytes));
  const groups = Math.floor((rewrites * livePercent) / 100);
  const prefixOf = (group: number): string => `/${`${group}`.padStart(3, "0")}/`;
  let [rejected, peakBytes] = [0, 0];
  for (let step = 0; step < groups + rewrites; step++) {
    const isRewrite = step >= groups;
    const lease = workload === "leases" ? BigInt(step + 1) : 0n;
    const success = Array.from({ length: groupKeys }, (_, at) => {
      const groupOf = { "hot key": 0, scattered: random.below(groups), queue: step, leases: step };
      return {
        requestPut: {
          key: bytes(prefixOf(isRewrite ? groupOf[workload] : step) + at),
          value,
          lease,
        },
      };
    });
    try {
      if (lease !== 0n) await client.lease.leaseGrant({ id: lease, ttl: 3600 });
      if (isRewrite && lease !== 0n) await client.lease.leaseRevoke({ id: lease - BigInt(groups) });
      if (isRewrite && workload === "queue") {
        await client.kv.deleteRange({
          key: bytes("/"),
          rangeEnd: bytes(prefixOf(step - groups + 1)),
        });
      }
      const { header } = await client.kv.txn({ success });
      if (!isRewrite || step % Math.floor(ETCD_HISTORY_RATIO * rewrites) !== 0) continue;
      if (compacts) await client.kv.compact({ revision: header!.revision, physical: true });
      peakBytes = Math.max(peakBytes, (await client.maintenance.status({})).dbSize);
    } catch (error) {
      if ((error as Error).message !== Errors.NoSpace.message) throw error;
      // etcd's alarm stays until an operator disarms it.
      rejected = Math.min(rewrites, groups + rewrites - step);
      break;
    }
  }
  return [rejected / rewrites, peakBytes / quotaBytes];
}

/** Returns the mean fraction of rejected writes at each of `LIVE_PERCENTS`. */
async function sweep(name: "Quorate" | "etcd", program: string): Promise<number[]> {
  const ports = await freePorts();
  const means: number[] = [];
  for (const livePercent of LIVE_PERCENTS) {
    const cells = SIZES.flatMap((size) =>
      WORKLOADS.map((workload) => ({ livePercent, workload, ...size })),
    );
    let sum = 0;
    for (const cell of cells) {
      const dataDir = mkdtempSync(join(tmpdir(), "quorate-space-"));
      const flags = [`--quota-backend-bytes=${cell.quotaBytes}`];
      const member = await MemberProcess.start(program, dataDir, ports, flags);
      const client = new Client({ endpoints: [member.endpoint] });
      try {
        const [rejected, file] = await runCell(client, cell, name === "etcd");
        const result = `${(100 * rejected).toFixed()}% rejected, file up to ${file.toFixed(2)} quotas`;
        console.log(
          `${name}, ${livePercent}% live, ${cell.valueBytes} B, ${cell.workload}: ${result}`,
        );
        sum += rejected;
      } finally {
        client.close();
        await member.stop();
        rmSync(dataDir, { recursive: true });
      }
    }
    means.push(sum / cells.length);
  }
  return means;
}

function plot(
  series: readonly (readonly [name: string, color: string, shares: number[]])[],
): string {
  const x = (percent: number): number => 70 + 7 * (percent - LIVE_PERCENTS[0]!);
  const y = (share: number): number => Math.round(220 - 170 * share);
  const text = (atX: number, atY: number, content: string, attributes = ""): string =>
    `<text x="${atX}" y="${atY}" ${attributes}>${content}</text>`;
  return [
    '<svg xmlns="http://www.w3.org/2000/svg" width="600" height="275" font-family="sans-serif" font-size="13" fill="#1f2328">',
    '<rect width="600" height="275" fill="#fff"/>',
    text(
      20,
      26,
      'Writes rejected with "database space exceeded"',
      'font-weight="bold" font-size="15"',
    ),
    ...[0, 0.5, 1].flatMap((share) => [
      `<path d="M60 ${y(share)}H490" stroke="#d1d9e0"/>`,
      text(54, y(share) + 4, `${100 * share}%`, 'text-anchor="end"'),
    ]),
    ...LIVE_PERCENTS.map((percent) => text(x(percent), 242, `${percent}%`, 'text-anchor="middle"')),
    text(275, 264, "Live data, as a share of the quota", 'text-anchor="middle"'),
    ...series.flatMap(([name, color, shares]) => [
      `<polyline points="${shares.map((share, at) => `${x(LIVE_PERCENTS[at]!)},${y(share)}`).join(" ")}" fill="none" stroke="${color}" stroke-width="3"/>`,
      text(
        496,
        y(shares.at(-1)!) + 4,
        `${name}: ${Math.round(100 * shares.at(-1)!)}%`,
        `fill="${color}"`,
      ),
    ]),
    "</svg>\n",
  ].join("\n");
}

const ours = await sweep("Quorate", OUR_ETCD);
if (ours.some((share) => share > 0)) process.exitCode = 1;
if (process.argv.includes("--plot")) {
  const theirs = await sweep("etcd", stockBinaries("3.7")["etcd"]!);
  const svg = plot([
    ["etcd", "#59636e", theirs],
    ["Quorate", "#0969da", ours],
  ]);
  writeFileSync(join(findRoot(), "docs/guides/database-space.svg"), svg);
}
