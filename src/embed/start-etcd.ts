// Runs members inside the caller's process, for tests and for applications that embed their store.
//
//   await using etcd = await startEtcd({ members: 3 });
//   const client = await connect(etcd.endpoints);
//
// These are complete members, with real ports, a real WAL and the same flags as the `etcd` binary.
// They never touch process-wide state: no signal handlers, no exit and no standard output.

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmdirSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Fields } from "../base/log.ts";
import { type ConfigDeps, loadConfig, StartupAborted } from "../daemon/load-config.ts";
import type { Host } from "../daemon/process.ts";
import { type RunningMember, start } from "../daemon/start.ts";
import { LeveledLogger } from "../daemon/telemetry/logger.ts";
import { useHardwareCrcs } from "../io/hardware-crc.ts";
import type { Disk } from "../io/io.ts";
import { loadLibc } from "../io/libc.ts";
import { MemoryDisk } from "../io/memory-disk.ts";
import { NodeDisk } from "../io/node-disk.ts";
import { TrackedDisk } from "../io/tracked-disk.ts";
import { lookupHost } from "../net/resolver.ts";
import { bindAll, type Listener } from "../net/server/listener.ts";
import type { EmbeddedCluster, EmbeddedMember, LogLine, StartOptions } from "./embedded.ts";

/**
 * Short timeouts speed up the first election, which must finish before clients are served. They are
 * safe on a single host.
 */
const TIMING_FLAGS = ["--heartbeat-interval=20", "--election-timeout=200"];

class StartedCluster implements EmbeddedCluster {
  readonly members: readonly StartedMember[];
  readonly #tempDir: string | undefined;

  constructor(members: readonly StartedMember[], tempDir: string | undefined) {
    this.members = members;
    this.#tempDir = tempDir;
  }

  get endpoints(): readonly string[] {
    return this.members.map(({ endpoint }) => endpoint);
  }

  async stop(): Promise<void> {
    await Promise.all(this.members.map((member) => member.stop()));
    if (this.#tempDir !== undefined) rmSync(this.#tempDir, { recursive: true, force: true });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }
}

/**
 * Starts a cluster. Resolves when all members are ready to serve clients.
 * @throws Error if a member fails to start
 */
export async function startEtcd(options: StartOptions = {}): Promise<EmbeddedCluster> {
  const count = options.members ?? 1;
  if (!Number.isInteger(count) || count < 1) {
    throw new RangeError(`startEtcd: members must be a positive integer, not ${count}`);
  }
  if (options.memory === true && options.dataDir !== undefined) {
    throw new TypeError("startEtcd: dataDir cannot be used together with memory");
  }
  loadLibc();
  useHardwareCrcs();
  const isOnTempDisk = options.dataDir === undefined && options.memory !== true;
  const tempDir =
    options.dataDir === undefined ? mkdtempSync(join(tmpdir(), "quorate-")) : undefined;
  // In-memory members need only a unique path, so remove the empty directory. They create it again
  // if they auto-generate certificates, the only files that they write to disk.
  if (tempDir !== undefined && !isOnTempDisk) rmdirSync(tempDir);
  const dataDir = options.dataDir ?? tempDir!;
  const ports = new PortReservations();
  const startup = new AbortController();
  let cluster: StartedCluster | undefined;
  try {
    const urls = await reserveUrls(options, ports);
    const common = [
      "--initial-cluster",
      urls.map(({ peer }, index) => `m${index + 1}=${peer}`).join(","),
      "--initial-cluster-token",
      dataDir,
      ...TIMING_FLAGS,
      ...(options.flags ?? []),
    ];
    const members = urls.map(({ client, peer }, index) => {
      const name = `m${index + 1}`;
      const flags = [
        `--name=${name}`,
        `--data-dir=${join(dataDir, name)}`,
        `--listen-client-urls=${client}`,
        `--advertise-client-urls=${client}`,
        `--listen-peer-urls=${peer}`,
        `--initial-advertise-peer-urls=${peer}`,
        ...common,
      ];
      const disk =
        options.memory === true ? new MemoryDisk() : new NodeDisk({ isTemporary: isOnTempDisk });
      const { bind } = ports;
      return new StartedMember({ name, endpoint: client, flags, disk, bind, log: options.log });
    });
    cluster = new StartedCluster(members, tempDir);
    const started = members.map((member) => member.start());
    const hasAutoJoin = common.some((flag) => /^--?auto-join(=|$)/.test(flag));
    await Promise.all([...started, hasAutoJoin && init(common, startup.signal)]);
    return cluster;
  } catch (error) {
    // Stop the other members, which may still be waiting for the one that has failed.
    await cluster?.stop();
    throw error;
  } finally {
    startup.abort();
    ports.release();
  }
}

/** Sends the request that empty members with --auto-join wait for. It has no effect on others. */
async function init(flags: readonly string[], signal: AbortSignal): Promise<void> {
  const { runInit } = await import("../daemon/init.ts");
  let lastLine = "";
  // Members respond only after they have loaded their data, which has no time limit.
  const args = ["--allow-existing", "--timeout=24h", ...flags];
  const deps = embeddedConfigDeps(args, new MemoryDisk(), (line) => (lastLine = line.message));
  if ((await runInit(deps, signal)) !== 0) throw new MemberFailure(lastLine);
}

interface MemberUrls {
  readonly client: string;
  readonly peer: string;
}

/** Binds the ports of all members. Members with existing data reuse their peer URLs. */
async function reserveUrls(options: StartOptions, ports: PortReservations): Promise<MemberUrls[]> {
  const { members: count = 1, dataDir, port, flags = [] } = options;
  const isSecure = flags.some((flag) => /^--(auto-tls|cert-file)\b/.test(flag));
  const scheme = isSecure ? "https" : "http";
  const isPersistent = dataDir !== undefined && options.memory !== true;
  const storedPeerUrls = isPersistent ? readPeerUrls(dataDir, count) : undefined;
  const urls: MemberUrls[] = [];
  for (let index = 0; index < count; index++) {
    const client = `${scheme}://127.0.0.1:${port === undefined ? 0 : port + index}`;
    const peer = storedPeerUrls?.[index] ?? "http://127.0.0.1:0";
    urls.push({ client: await ports.reserve(client), peer: await ports.reserve(peer) });
  }
  if (isPersistent && storedPeerUrls === undefined) {
    writePeerUrls(
      dataDir,
      urls.map(({ peer }) => peer),
    );
  }
  return urls;
}

// An in-process member, which can be stopped at any time, even during startup.

export interface StartedMemberOptions {
  readonly name: string;
  readonly endpoint: string;
  readonly flags: readonly string[];
  readonly disk: Disk;
  /** Binds the member's ports. Default: `bindAll`. */
  readonly bind?: Host["bind"];
  readonly log: StartOptions["log"];
}

export class StartedMember implements EmbeddedMember {
  readonly name: string;
  readonly endpoint: string;
  readonly #options: StartedMemberOptions;
  #starting: Promise<void> | undefined;
  #running: RunningMember | undefined;
  #shouldRun = false;
  /** Resolves when a member that crashed or failed to start has closed its files. */
  #filesClosed: Promise<void> | undefined;
  /** Stops a member that is still waiting for the other members during startup. */
  #stopWaiting: (() => Promise<void>) | undefined;

  constructor(options: StartedMemberOptions) {
    this.name = options.name;
    this.endpoint = options.endpoint;
    this.#options = options;
  }

  get isRunning(): boolean {
    return this.#running?.isStopping === false;
  }

  async start(): Promise<void> {
    if (this.isRunning) return;
    this.#shouldRun = true;
    this.#starting ??= this.#start().finally(() => {
      this.#starting = undefined;
      this.#stopWaiting = undefined;
    });
    await this.#starting;
  }

  async stop(): Promise<void> {
    this.#shouldRun = false;
    await this.#stopWaiting?.();
    // Ignore a startup error here, because the caller of `start` receives it.
    await this.#starting?.catch(() => {});
    const running = this.#running;
    this.#running = undefined;
    await running?.stop();
    await this.#filesClosed;
  }

  async #start(): Promise<void> {
    const { name, flags, bind } = this.#options;
    let lastError = "";
    const log = (line: LogLine): void => {
      if (line.level !== "info") {
        lastError = String(line.fields["error"] ?? line.message).split("\n")[0]!;
      }
      this.#options.log?.(line);
    };
    // A crashed member may still be closing its files.
    await this.#running?.stop();
    await this.#filesClosed;
    const disk = new TrackedDisk(this.#options.disk);
    const closeFiles = (): void => {
      this.#filesClosed = disk.release();
    };
    const host = embeddedHost(disk, {
      onAwaitingQuorum: (stop) => {
        this.#stopWaiting = stop;
        if (!this.#shouldRun) void stop();
      },
      onFailed: closeFiles,
      bind,
    });
    try {
      const running = await start(await loadConfig(embeddedConfigDeps(flags, disk, log)), host);
      if (running.isStopping) {
        // Let shutdown finish before the files are closed. Otherwise shutdown would never
        // reach its last step, which closes the ports.
        await running.stop();
        throw new MemberFailure(`${name} was stopped during startup`);
      }
      this.#running = running;
    } catch (error) {
      closeFiles();
      if (error instanceof StartupAborted) {
        throw new MemberFailure(`${name} has invalid flags: ${lastError}`);
      }
      throw error;
    }
  }
}

// Replacements for what the `etcd` binary gets from its process. An embedded member has flags, an
// empty environment, a logger that invokes a callback, and no way to exit.

/** Thrown where the `etcd` binary would exit. */
class MemberFailure extends Error {
  override readonly name = "MemberFailure";
}

function embeddedConfigDeps(
  args: readonly string[],
  disk: Disk,
  log: (line: LogLine) => void,
): ConfigDeps {
  return {
    args,
    disk,
    environment: {},
    stdout() {},
    stderr: (text) => log({ level: "error", logger: "", message: text.trimEnd(), fields: {} }),
    makeLogger: () =>
      new LeveledLogger({ write: (line) => log(line), flush() {}, exit: throwFailure }),
    resolve: lookupHost,
  };
}

/**
 * Returns the `Host` of an embedded member. During startup, the member calls
 * `hooks.onAwaitingQuorum` with a function that stops it before it is ready.
 */
function embeddedHost(
  disk: Disk,
  hooks: Pick<Host, "bind" | "onAwaitingQuorum" | "onFailed">,
): Host {
  return { disk, ...hooks, onLoading() {}, onReady() {}, onRemoved() {} };
}

function throwFailure(message: string, { stacktrace: _, ...reasons }: Fields): never {
  const details = Object.values(reasons).map(String).join(", ");
  throw new MemberFailure(details === "" ? message : `${message}: ${details}`);
}

// Port reservations. Ports are bound before any member starts and then handed over, because a free
// port that is probed and released could be taken by another process before the member binds it.

class PortReservations {
  readonly #listeners = new Map<string, Listener>();

  /**
   * Binds a URL and returns it with the actual port, which matters for port 0.
   * @throws Error (rejects) when the port is in use
   */
  async reserve(url: string): Promise<string> {
    const [listener] = await bindAll([url]);
    const bound = `${url.slice(0, url.indexOf(":"))}://${listener!.address}`;
    this.#listeners.set(bound, listener!);
    return bound;
  }

  /**
   * Hands the reserved listeners to a member, or binds the URLs if they are not reserved, as on a
   * restart.
   * @throws Error (rejects)
   */
  readonly bind = async (urls: readonly string[]): Promise<Listener[]> => {
    const reserved = urls.map((url) => this.#listeners.get(url));
    if (reserved.includes(undefined)) return bindAll(urls);
    for (const url of urls) this.#listeners.delete(url);
    return reserved as Listener[];
  };

  /** Closes the ports that no member has taken over. */
  release(): void {
    for (const listener of this.#listeners.values()) listener.close();
    this.#listeners.clear();
  }
}

// Persisted peer URLs. Members find each other through the URLs in their stored membership, so a
// cluster with a data directory must reuse those URLs when it restarts.

const PEER_URLS_FILE = "peer-urls.json";

/**
 * Returns the peer URLs that the members must reuse, or undefined if any URLs will do because there
 * is no data yet or there is only one member.
 * @throws Error if the directory belongs to a cluster of a different size
 */
function readPeerUrls(dataDir: string, count: number): readonly string[] | undefined {
  const path = join(dataDir, PEER_URLS_FILE);
  if (!existsSync(path) || !existsSync(join(dataDir, "m1", "member"))) return undefined;
  const urls = JSON.parse(readFileSync(path, "utf8")) as string[];
  if (urls.length !== count) {
    throw new Error(`${dataDir} contains data for ${urls.length} members, not ${count}`);
  }
  return count === 1 ? undefined : urls;
}

function writePeerUrls(dataDir: string, urls: readonly string[]): void {
  mkdirSync(dataDir, { recursive: true });
  writeFileSync(join(dataDir, PEER_URLS_FILE), `${JSON.stringify(urls)}\n`);
}
