// `npm run cluster`: runs a local three-member cluster until Ctrl-C. Each member logs to its own
// file. On a terminal, a status line shows the leader and each member's Raft position. With
// `--demo`, it runs demo.ts instead.

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { type ClusterMember, ProcessCluster } from "../test/support/process-cluster.ts";
import { build } from "./build.ts";
import { runDemo } from "./demo.ts";
import { ROOT } from "./paths.ts";

const DEFAULT_PORT = 2379;
const POLL_INTERVAL_MS = 500;
/** A member that has not shut down by then is killed. */
const SHUTDOWN_TIMEOUT_MS = 15_000;

const { port, dataDir, isDemo } = parseOptions();
await build();
if (isDemo) process.exit(await runDemo());

const isTerminal = process.stderr.isTTY === true;
let isStopping = false;

mkdirSync(dataDir, { recursive: true });
const etcd = join(ROOT, "bin", "etcd");
const cluster = await ProcessCluster.create(dataDir, [etcd, etcd, etcd], {
  peerLinks: "direct",
  hasDefaultTimeouts: true,
  token: "npm-run-cluster",
  portsOf: (index) => ({ client: port + 2 * index, peer: port + 2 * index + 1 }),
});
const { members } = cluster;
/** A member that does not respond is shown as "starting" until it has responded once. */
const starting = new Set(members);
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, stop);
for (const member of members) {
  member.env = process.env;
  // Keeps the terminal's Ctrl-C from reaching the members, because `stop` signals them.
  member.spawnOptions = { detached: true };
  member.start();
}
const endpoints = cluster.endpoints.join(",");
console.error(`Started 3 members with data and logs in ${dataDir}. Press Ctrl-C to stop.`);
console.error(`  bin/etcdctl --endpoints ${endpoints} endpoint status -w table`);
while (!members.every(({ isStopped }) => isStopped)) {
  await sleep(POLL_INTERVAL_MS);
  for (const member of members)
    if (!member.isRunning && !member.isStopped) await reportExit(member);
  if (isTerminal) await printStatus();
}
if (!isStopping) process.exit(1);

/** `--port` is the first of six consecutive ports. */
function parseOptions(): { port: number; dataDir: string; isDemo: boolean } {
  const { values } = parseArgs({
    options: {
      port: { type: "string" },
      "data-dir": { type: "string" },
      demo: { type: "boolean" },
    },
  });
  const isDemo = values.demo === true;
  if (!/^\d+$/.test(values.port ?? "0") || (isDemo && Object.keys(values).length > 1)) {
    console.error("usage: npm run cluster -- [--port 2379] [--data-dir DIRECTORY]");
    console.error("       npm run cluster -- --demo");
    process.exit(2);
  }
  const port = Number(values.port ?? DEFAULT_PORT);
  // A cluster's data contains its ports, so each port gets its own default directory.
  const name = port === DEFAULT_PORT ? "cluster.etcd" : `cluster-${port}.etcd`;
  return { port, dataDir: values["data-dir"] ?? join(ROOT, name), isDemo };
}

async function reportExit(member: ClusterMember): Promise<void> {
  const { name, dataDir } = member.config;
  const lastLine = member.log.trimEnd().split("\n").at(-1);
  clearStatusLine();
  console.error(
    `${name} exited (${member.exitStatus}). Last line of ${dataDir}.log:\n  ${lastLine}`,
  );
  starting.delete(member);
  await member.stop();
}

async function printStatus(): Promise<void> {
  let leader = "none";
  const describe = async (member: ClusterMember): Promise<string> => {
    const { name } = member.config;
    const status = member.isStopped ? undefined : await member.status().catch(() => undefined);
    if (status === undefined) return `${name} ${starting.has(member) ? "starting" : "down"}`;
    starting.delete(member);
    if (status.leader === status.header?.memberId) leader = name;
    return `${name} ${status.raftIndex}@${status.raftTerm}`;
  };
  const statuses = await Promise.all(members.map(describe));
  if (isStopping) return;
  clearStatusLine();
  process.stderr.write(`leader: ${leader}   ${statuses.join("   ")}   (index@term)`);
}

function clearStatusLine(): void {
  if (isTerminal) process.stderr.write("\r\x1b[2K");
}

async function stop(): Promise<void> {
  if (isStopping) return;
  isStopping = true;
  clearStatusLine();
  console.error("stopping …");
  await Promise.all(members.map((member) => member.stopOrKill(SHUTDOWN_TIMEOUT_MS)));
  process.exit(0);
}
