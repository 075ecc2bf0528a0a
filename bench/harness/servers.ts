// Starts a single etcd or Quorate member for a benchmark, and reads its CPU time and memory usage
// from /proc.

import { execFileSync } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statfsSync,
} from "node:fs";
import { createConnection } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { identityFlags, MemberProcess } from "../../test/support/member-process.ts";

export const KINDS = ["stock", "quorate"] as const;
export type ServerKind = (typeof KINDS)[number];

export interface Binaries {
  readonly stockEtcd: string;
  readonly quorateEtcd: string;
  /** The Node.js binary whose version `quorateEtcd` uses. */
  readonly node: string;
}

export interface Certificate {
  readonly certFile: string;
  readonly keyFile: string;
}

interface ServerOptions {
  readonly kind: ServerKind;
  readonly binaries: Binaries;
  readonly port: number;
  readonly dataDir?: string;
  readonly tls?: Certificate;
  readonly flags?: readonly string[];
  /** A module to preload into the Quorate process. */
  readonly preload?: URL;
}

export interface Server {
  readonly kind: ServerKind;
  readonly endpoint: string;
  readonly pid: number;
  readonly dataDir: string;
  /** The time from exec to the first response. */
  readonly startedAfterMs: number;
  /** Returns the cumulative user and system CPU time of the process. */
  cpuSeconds(): number;
  /** Returns RssAnon and VmRSS. */
  memoryBytes(): { anonymous: number; resident: number };
  /** Returns the peak resident set size (VmHWM). */
  peakBytes(): number;
  stop(): Promise<void>;
}

const CLOCK_TICKS_PER_SECOND = 100;
/** A server is idle if it uses at most one clock tick of CPU time in this interval. */
const IDLE_INTERVAL_MS = 100;
const IDLE_TIMEOUT_MS = 5000;
/** etcd reads its entire database at startup, which takes minutes for large stores. */
const START_TIMEOUT_MS = 1800_000;
const STOP_TIMEOUT_MS = 90_000;

export function binaryOf(kind: ServerKind, binaries: Binaries): string {
  return kind === "stock" ? binaries.stockEtcd : binaries.quorateEtcd;
}

export async function startServer(options: ServerOptions): Promise<Server> {
  const isTemporary = options.dataDir === undefined;
  const dataDir = options.dataDir ?? mkdtempSync(join(tmpdir(), `quorate-bench-${options.kind}-`));
  const startedAt = performance.now();
  const member = spawnServer(options, dataDir);
  // etcd listens before it is ready to serve, so prefer the health endpoint.
  const isReady = () => (options.tls ? acceptsConnections(options.port) : member.isHealthy());
  await member.untilReady(isReady, START_TIMEOUT_MS);
  const pid = member.child.pid!;
  return {
    kind: options.kind,
    endpoint: member.endpoint,
    pid,
    dataDir,
    startedAfterMs: performance.now() - startedAt,
    cpuSeconds: () => cpuSeconds(pid),
    memoryBytes: () => memoryBytes(pid),
    peakBytes: () => statusBytes(pid, "VmHWM"),
    stop: async () => {
      await member.stopOrKill(STOP_TIMEOUT_MS);
      // etcd logs errors on every shutdown. Quorate should not, so its errors are shown.
      if (options.kind === "quorate") process.stderr.write(member.log);
      if (isTemporary) rmSync(dataDir, { recursive: true, force: true });
    },
  };
}

/** Starts a server or cluster of each kind, calls `use`, and stops both even if `use` fails. */
export async function withBothServers<Started extends Pick<Server, "stop">, Result>(
  start: (kind: ServerKind) => Promise<Started>,
  use: (servers: Record<ServerKind, Started>) => Promise<Result>,
): Promise<Result> {
  const servers = {} as Record<ServerKind, Started>;
  try {
    for (const kind of KINDS) servers[kind] = await start(kind);
    return await use(servers);
  } finally {
    await Promise.all(Object.values(servers).map((server) => server.stop()));
  }
}

/** Waits until the server has finished its background work, for at most five seconds. */
export async function untilIdle(server: Pick<Server, "cpuSeconds">): Promise<void> {
  for (let waitedMs = 0; waitedMs < IDLE_TIMEOUT_MS; waitedMs += IDLE_INTERVAL_MS) {
    const before = server.cpuSeconds();
    await sleep(IDLE_INTERVAL_MS);
    if (Math.round((server.cpuSeconds() - before) * CLOCK_TICKS_PER_SECOND) <= 1) return;
  }
}

/** Spawns a single-member cluster without waiting for it. `options.flags` override the defaults. */
function spawnServer(options: ServerOptions, directory: string): MemberProcess {
  const { kind, binaries, port, tls, flags = [], preload } = options;
  const endpoint = `127.0.0.1:${port}`;
  const clientUrl = `${tls === undefined ? "http" : "https"}://${endpoint}`;
  const peerUrl = `http://127.0.0.1:${port + 1}`;
  const dataDir = join(directory, "data");
  const command = [
    binaryOf(kind, binaries),
    ...identityFlags({ name: "bench", dataDir, clientUrl, peerUrl }),
    `--initial-cluster=bench=${peerUrl}`,
    "--log-level=error",
    ...(tls === undefined ? [] : [`--cert-file=${tls.certFile}`, `--key-file=${tls.keyFile}`]),
    ...flags,
  ];
  const register = new URL("../../tools/register.js", import.meta.url);
  const preloading = preload && { NODE_OPTIONS: `--import=${register} --import=${preload}` };
  const env = { ...process.env, ...preloading };
  mkdirSync(directory, { recursive: true });
  return new MemberProcess({ command, endpoint, logPath: `${dataDir}.log`, env });
}

function acceptsConnections(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = createConnection({ host: "127.0.0.1", port });
    socket.once("connect", () => {
      socket.destroy();
      resolve(true);
    });
    socket.once("error", () => resolve(false));
  });
}

export function cpuSeconds(pid: number): number {
  const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  // utime and stime. See proc_pid_stat(5).
  return (Number(fields[11]) + Number(fields[12])) / CLOCK_TICKS_PER_SECOND;
}

function memoryBytes(pid: number): { anonymous: number; resident: number } {
  return { anonymous: statusBytes(pid, "RssAnon"), resident: statusBytes(pid, "VmRSS") };
}

export function statusBytes(pid: number, name: string): number {
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  return Number(new RegExp(`^${name}:\\s+(\\d+) kB`, "m").exec(status)?.[1] ?? 0) * 1024;
}

/** Creates a self-signed certificate for 127.0.0.1, once per run. */
export function makeCertificate(directory: string): Certificate {
  const certFile = join(directory, "cert.pem");
  const keyFile = join(directory, "key.pem");
  if (!existsSync(certFile)) {
    const subject = ["-subj", "/CN=bench", "-addext", "subjectAltName=IP:127.0.0.1"];
    execFileSync(
      "openssl",
      [
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
      ].concat(["-keyout", keyFile, "-out", certFile, "-days", "2", ...subject]),
      { stdio: "ignore" },
    );
  }
  return { certFile, keyFile };
}

/** Returns the free space in the temporary directory, which holds the members' data. */
export function freeBytes(): number {
  const { bavail, bsize } = statfsSync(tmpdir());
  return bavail * bsize;
}

/** Evicts the directory's files from the page cache, as a reboot would. */
export function dropPageCache(directory: string): void {
  for (const entry of readdirSync(directory, { recursive: true, withFileTypes: true })) {
    if (!entry.isFile()) continue;
    const path = join(entry.parentPath, entry.name);
    execFileSync("dd", [`of=${path}`, "oflag=nocache", "conv=notrunc,fdatasync", "count=0"], {
      stdio: "ignore",
    });
  }
}
