// Holds a set of faults until the outage oracle (test/support/outage-oracle.ts) applies, and checks
// `etcdctl status` and the alerts against what a writer and a reader of each member experience.

import { execFile } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import type { Scrape } from "../../support/critical-alerts.ts";
import { OUTAGE_MS, OutageOracle } from "../../support/outage-oracle.ts";
import type { ClusterMember } from "../../support/process-cluster.ts";

/** Leaves time for one check, and for the failures that confirm its result. */
const DURATION_MS: number = OUTAGE_MS + 25_000;
const REQUEST_TIMEOUT_MS = 3000;
const INTERVAL_MS = 1000;
const KEY = Buffer.from("/outage");

interface OutageOptions {
  readonly members: readonly ClusterMember[];
  /** The path of Quorate's etcdctl. */
  readonly etcdctl: string;
  readonly tls: { trustedFile: string; certFile: string; keyFile: string } | undefined;
}

/** Call it once the faults are in effect. @throws Error if an outage is not reported */
export async function checkOutage(options: OutageOptions): Promise<void> {
  const violations: string[] = [];
  const oracle = new OutageOracle((rule, detail) => violations.push(`${rule}: ${detail}`));
  const endMs = performance.now() + DURATION_MS;
  const keepSending = async ({ client, config }: ClusterMember, isWrite: boolean) => {
    const name = `the ${isWrite ? "writer" : "reader"} of ${config.name}`;
    const callOptions = { timeoutMs: REQUEST_TIMEOUT_MS };
    while (performance.now() < endMs) {
      const sentMs = performance.now();
      const [{ status }] = await Promise.allSettled([
        isWrite
          ? client.kv.put({ key: KEY }, callOptions)
          : client.kv.range({ key: KEY }, callOptions),
      ]);
      const isOk = status === "fulfilled";
      oracle.record({ client: name, isWrite, sentMs, isOk }, performance.now());
      await sleep(INTERVAL_MS);
    }
  };
  const keepChecking = async () => {
    while (performance.now() < endMs) {
      await sleep(INTERVAL_MS);
      const due = oracle.due(performance.now());
      if (due.clients.length === 0) continue;
      const [value, scrapes] = await Promise.all([
        statusOf(options),
        Promise.all(options.members.map((member) => scrape(member, options))),
      ]);
      oracle.checkStatus(due, { name: "the status", value }, performance.now());
      oracle.checkAlerts(due, scrapes, performance.now());
    }
  };
  await Promise.all([
    keepChecking(),
    ...options.members.flatMap((member) => [keepSending(member, true), keepSending(member, false)]),
  ]);
  if (violations.length > 0) throw new Error(violations[0]);
}

async function statusOf({ members, etcdctl, tls }: OutageOptions): Promise<string> {
  const endpoints = `--endpoints=${members.map(({ endpoint }) => endpoint)}`;
  const { output } = await run(etcdctl, [
    endpoints,
    ...tlsFlags(tls).map((flag) => flag.join("=")),
    "status",
  ]);
  const status = /^(HEALTHY|DEGRADED|CRITICAL|UNKNOWN):/.exec(output)?.[1];
  if (status === undefined) throw new Error(`etcdctl status printed ${JSON.stringify(output)}`);
  return status;
}

async function scrape({ endpoint }: ClusterMember, { tls }: OutageOptions): Promise<Scrape> {
  const url = `${endpoint}/metrics`;
  const { output, isOk } = await run("curl", ["-fsm5", ...tlsFlags(tls).flat(), url]);
  return isOk ? output : undefined;
}

/** etcdctl and curl have the same flags. */
function tlsFlags(tls: OutageOptions["tls"]): [flag: string, value: string][] {
  if (tls === undefined) return [];
  return [
    ["--cacert", tls.trustedFile],
    ["--cert", tls.certFile],
    ["--key", tls.keyFile],
  ];
}

function run(program: string, args: readonly string[]): Promise<{ output: string; isOk: boolean }> {
  return new Promise((resolve) => {
    execFile(program, args, (error, output) => resolve({ output, isOk: error === null }));
  });
}
