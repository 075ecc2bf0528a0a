// The kernel delivers a signal to a container's PID 1 only if the process handles that signal, so a
// member needs signal handlers even during startup. `docker stop` sends SIGTERM, and SIGKILL ten
// seconds later.

import assert from "node:assert/strict";
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { createServer, type Server } from "node:net";
import { join } from "node:path";
import { after, test } from "node:test";
import { BARE_ENVIRONMENT, memberFlags, OUR_ETCD } from "../support/member-process.ts";
import { freePort, freePorts } from "../support/ports.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";

/** Docker's grace period. Every shutdown here should take far less. */
const STOP_LIMIT_MS = 10_000;

const root = temporaryDirectory("container");

/** Runs the member as PID 1 of a new namespace. Does not need root. */
function startAsPid1(flags: readonly string[]): ChildProcess {
  const isRoot = process.getuid!() === 0;
  const namespaces = ["--pid", "--fork", "--mount-proc", "--kill-child"];
  const user = isRoot ? [] : ["--user", "--map-root-user"];
  return spawn("unshare", [...user, ...namespaces, OUR_ETCD, ...flags], {
    stdio: ["ignore", "ignore", "pipe"],
    env: BARE_ENVIRONMENT,
  });
}

async function untilLogged(container: ChildProcess, logLine: RegExp): Promise<void> {
  let text = "";
  await new Promise<void>((resolve, reject) => {
    container.once("exit", () => reject(new Error(`the member exited: ${text.slice(-2000)}`)));
    container.stderr!.setEncoding("utf8").on("data", (chunk: string) => {
      text += chunk;
      if (logLine.test(text)) resolve();
    });
  });
}

/** Sends the signal to PID 1, the only child of `unshare`, and returns the exit code. */
async function stop(container: ChildProcess, signal: string): Promise<number | null> {
  const exited = new Promise<number | null>((resolve) => {
    container.removeAllListeners("exit").once("exit", (code) => resolve(code));
  });
  const limit = setTimeout(() => container.kill("SIGKILL"), STOP_LIMIT_MS);
  spawnSync("pkill", [`-${signal}`, "--parent", String(container.pid)]);
  const code = await exited;
  clearTimeout(limit);
  return code;
}

interface Stage {
  /** The log line that shows that startup has reached this stage. */
  readonly logLine: RegExp;
  readonly flags: (peer: string) => Promise<readonly string[]>;
}

const silentServers: Server[] = [];
after(() => {
  for (const server of silentServers) server.close();
});

/** Returns the URL of a server that accepts connections and never responds. */
async function silentUrl(): Promise<string> {
  const port = await freePort();
  silentServers.push(createServer().unref().listen(port, "127.0.0.1"));
  return `http://127.0.0.1:${port}`;
}

const initialCluster = async (peer: string): Promise<string> =>
  `m1=${peer},m2=${await silentUrl()},m3=${await silentUrl()}`;

const STAGES: Readonly<Record<string, Stage>> = {
  "is serving clients": { logLine: /successfully notified/, flags: async () => [] },
  "is waiting for a quorum": {
    logLine: /now serving peer/,
    flags: async (peer) => ["--initial-cluster", await initialCluster(peer)],
  },
  "is contacting the cluster to join": {
    logLine: /starting an etcd server/,
    flags: async (peer) => [
      "--initial-cluster-state=existing",
      `--initial-cluster=${await initialCluster(peer)}`,
    ],
  },
  "is waiting for a discovery service": {
    logLine: /starting an etcd server/,
    flags: async () => [
      "--initial-cluster=",
      "--discovery-token=t",
      `--discovery-endpoints=${await silentUrl()}`,
    ],
  },
};

for (const [stage, { logLine, flags }] of Object.entries(STAGES)) {
  for (const signal of ["TERM", "INT"]) {
    test(`as PID 1, a member that ${stage} exits on SIG${signal}`, async () => {
      const ports = await freePorts();
      const peer = `http://127.0.0.1:${ports.peer}`;
      const dataDir = mkdtempSync(join(root, "data-"));
      const container = startAsPid1([...memberFlags(dataDir, ports), ...(await flags(peer))]);
      await untilLogged(container, logLine);
      assert.equal(await stop(container, signal), 0);
    });
  }
}
