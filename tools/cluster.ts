// `npm run cluster`: runs a local three-member cluster until Ctrl-C. Each member logs to its own
// file. On a terminal, a status line shows the leader and each member's Raft position.

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, mkdirSync, openSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { dial } from "../src/client/rpc/dial.ts";
import { Maintenance } from "../src/client/rpc/generated/maintenance.ts";
import { build } from "./build.ts";
import { ROOT } from "./paths.ts";

const NAMES = ["m1", "m2", "m3"];
const DEFAULT_PORT = 2379;
const POLL_INTERVAL_MS = 500;
/** A member that has not shut down by then is killed. */
const SHUTDOWN_TIMEOUT_MS = 15_000;

interface LocalMember {
  readonly name: string;
  readonly child: ChildProcess;
  readonly maintenance: Maintenance;
  /** "starting", "down", or the Raft position as `index@term`. */
  status: string;
  isLeader: boolean;
  hasExited: boolean;
}

const { port, dataDir } = parseOptions();
await build();

const clientUrl = (index: number): string => `http://127.0.0.1:${port + 2 * index}`;
const peerUrl = (index: number): string => `http://127.0.0.1:${port + 2 * index + 1}`;
const isTerminal = process.stderr.isTTY === true;
let isStopping = false;

mkdirSync(dataDir, { recursive: true });
const members = NAMES.map(startMember);
const endpoints = NAMES.map((_, index) => clientUrl(index).slice("http://".length)).join(",");
console.error(`Started 3 members with data and logs in ${dataDir}. Press Ctrl-C to stop.`);
console.error(`  bin/etcdctl --endpoints ${endpoints} endpoint status -w table`);
const timer = isTerminal ? setInterval(printStatus, POLL_INTERVAL_MS) : undefined;
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, stop);

/** `--port` is the first of six consecutive ports. */
function parseOptions(): { port: number; dataDir: string } {
  const { values } = parseArgs({
    options: {
      port: { type: "string", default: `${DEFAULT_PORT}` },
      "data-dir": { type: "string" },
    },
  });
  if (!/^\d+$/.test(values.port)) {
    console.error("usage: npm run cluster -- [--port 2379] [--data-dir DIRECTORY]");
    process.exit(2);
  }
  const port = Number(values.port);
  // A cluster's data contains its ports, so each port gets its own default directory.
  const name = port === DEFAULT_PORT ? "cluster.etcd" : `cluster-${port}.etcd`;
  return { port, dataDir: values["data-dir"] ?? join(ROOT, name) };
}

function startMember(name: string, index: number): LocalMember {
  const flags = {
    name,
    "data-dir": join(dataDir, name),
    "listen-client-urls": clientUrl(index),
    "advertise-client-urls": clientUrl(index),
    "listen-peer-urls": peerUrl(index),
    "initial-advertise-peer-urls": peerUrl(index),
    "initial-cluster": NAMES.map((peer, i) => `${peer}=${peerUrl(i)}`).join(","),
    "initial-cluster-token": "npm-run-cluster",
  };
  const args = Object.entries(flags).flatMap(([flag, value]) => [`--${flag}`, value]);
  const logPath = join(dataDir, `${name}.log`);
  const log = openSync(logPath, "a");
  const child = spawn(join(ROOT, "bin", "etcd"), args, {
    stdio: ["ignore", log, log],
    // Keeps the terminal's Ctrl-C from reaching the members, because `stop` signals them.
    detached: true,
  });
  closeSync(log);
  const member: LocalMember = {
    name,
    child,
    maintenance: new Maintenance(dial({ endpoints: [clientUrl(index)] })),
    status: "starting",
    isLeader: false,
    hasExited: false,
  };
  child.on("exit", (code, signal) => {
    member.hasExited = true;
    member.isLeader = false;
    member.status = "down";
    if (!isStopping) {
      clearStatusLine();
      const lastLine = readFileSync(logPath, "utf8").trimEnd().split("\n").at(-1);
      const cause = signal ?? `status ${code}`;
      console.error(`${name} exited (${cause}). Last line of ${logPath}:\n  ${lastLine}`);
    }
    if (members.every(({ hasExited }) => hasExited)) process.exit(isStopping ? 0 : 1);
  });
  return member;
}

async function printStatus(): Promise<void> {
  await Promise.all(members.map(poll));
  if (isStopping) return;
  const leader = members.find(({ isLeader }) => isLeader)?.name ?? "none";
  const statuses = members.map(({ name, status }) => `${name} ${status}`);
  clearStatusLine();
  process.stderr.write(`leader: ${leader}   ${statuses.join("   ")}   (index@term)`);
}

async function poll(member: LocalMember): Promise<void> {
  if (member.hasExited) return;
  try {
    const status = await member.maintenance.status({ timeoutMs: POLL_INTERVAL_MS });
    member.isLeader = status.leader !== 0n && status.leader === status.header?.memberId;
    member.status = `${status.raftIndex}@${status.raftTerm}`;
  } catch {
    member.isLeader = false;
    if (member.status !== "starting") member.status = "down";
  }
}

function clearStatusLine(): void {
  if (isTerminal) process.stderr.write("\r\x1b[2K");
}

function stop(): void {
  if (isStopping) return;
  isStopping = true;
  clearInterval(timer);
  clearStatusLine();
  console.error("stopping …");
  for (const { child } of members) child.kill("SIGTERM");
  setTimeout(() => {
    for (const { child } of members) child.kill("SIGKILL");
  }, SHUTDOWN_TIMEOUT_MS).unref();
}
