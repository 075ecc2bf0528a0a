// A server process for a transcript, with IDs that always print at the same width.

import { type ChildProcess, spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { closeSync, mkdirSync, openSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { killOnExit } from "../../support/kill-on-exit.ts";
import { request } from "./raw-http.ts";
import { TimeoutError } from "./timeouts.ts";

const READY_MS = 120_000;
const STOP_MS = 60_000;

export interface Identity {
  readonly token: string;
  /** In ascending order, so that listings show m1, m2, m3 in this order. */
  readonly memberIds: readonly bigint[];
  readonly clusterId: bigint;
}

/** The initial members' IDs are below this, so that added members can get higher IDs. */
const INITIAL_ID_LIMIT = 3n << 60n;

/**
 * Finds a cluster token for which all IDs have 16 hex and 19 decimal digits, so that tables keep
 * their widths. The member IDs are also low enough that a member added later can sort last: its ID
 * depends on the time, and about one second in three yields a higher one.
 */
export function chooseIdentity(...peerPorts: number[]): Identity {
  for (let attempt = 1; ; attempt++) {
    const token = `golden${attempt}`;
    const memberIds = peerPorts.map((port) =>
      digest(Buffer.from(`http://127.0.0.1:${port}${token}`)),
    );
    const isOrdered = memberIds.every((id, at) => at === 0 || id > memberIds[at - 1]!);
    const isGood = (id: bigint) =>
      hasStandardWidth(id) && id < INITIAL_ID_LIMIT && hasStandardLeaseWidth(id);
    if (!isOrdered || !memberIds.every(isGood)) continue;
    const clusterId = digest(Buffer.concat(memberIds.map(bigEndian)));
    if (hasStandardWidth(clusterId)) return { token, memberIds, clusterId };
  }
}

/** Returns the id that a member gets if it is added in this second. */
export function addedMemberId(peerUrls: readonly string[], token: string, second: number): bigint {
  return digest(Buffer.from(`${[...peerUrls].sort().join("")}${token}${second}`));
}

/** Reports whether the id has 16 hex and 19 decimal digits. */
export function hasStandardWidth(id: bigint): boolean {
  return id >= 1n << 60n && id < 1n << 63n && id >= 10n ** 18n;
}

/**
 * Checks the width of the member's lease IDs, which start with the last two bytes of its own ID.
 */
function hasStandardLeaseWidth(memberId: bigint): boolean {
  return (memberId & 0x7fffn) > 0x1000n;
}

function digest(bytes: Uint8Array): bigint {
  return createHash("sha1").update(bytes).digest().readBigUInt64BE();
}

function bigEndian(id: bigint): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64BE(id);
  return bytes;
}

interface MemberOptions {
  readonly name: string;
  /** The value for `--initial-cluster`. */
  readonly initialCluster: string;
  readonly state: "new" | "existing";
  readonly program: readonly string[];
  readonly directory: string;
  readonly dataDirectory: string;
  readonly clientPort: number;
  readonly peerPort: number;
  readonly token: string;
  readonly flags: readonly string[];
  readonly environment: NodeJS.ProcessEnv;
}

export class GoldenMember {
  readonly #process: ChildProcess;
  readonly #logPath: string;
  readonly #clientPort: number;
  #exit: string | undefined;

  constructor(options: MemberOptions) {
    const client = `http://127.0.0.1:${options.clientPort}`;
    const peer = `http://127.0.0.1:${options.peerPort}`;
    mkdirSync(join(options.directory, "srv"), { recursive: true });
    this.#logPath = join(options.directory, "srv", `${options.name}.log`);
    this.#clientPort = options.clientPort;
    const log = openSync(this.#logPath, "a");
    const [command = "", ...first] = options.program;
    const args = [
      ...first,
      `--name=${options.name}`,
      `--data-dir=${options.dataDirectory}`,
      `--listen-client-urls=${client}`,
      `--advertise-client-urls=${client}`,
      `--listen-peer-urls=${peer}`,
      `--initial-advertise-peer-urls=${peer}`,
      `--initial-cluster=${options.initialCluster}`,
      `--initial-cluster-token=${options.token}`,
      `--initial-cluster-state=${options.state}`,
      "--log-level=error",
      ...options.flags,
    ];
    const stdio: ("ignore" | number)[] = ["ignore", log, log];
    const { directory: cwd, environment: env } = options;
    this.#process = spawn(command, args, { cwd, env, stdio });
    closeSync(log);
    this.#process.on("exit", (code, signal) => {
      this.#exit = signal ?? String(code);
    });
    this.#process.on("error", (error) => {
      this.#exit = error.message;
    });
    // A leaked server could respond to the next run's requests.
    killOnExit(this.#process);
  }

  /** Resolves when the cluster version is set and the member, unless a learner, is healthy. */
  async ready(isLearner = false): Promise<void> {
    const deadline = performance.now() + READY_MS;
    for (;;) {
      if (this.#exit !== undefined) throw new Error(`server: exit ${this.#exit}\n${this.#log()}`);
      if (await this.#isReady(isLearner)) return;
      if (performance.now() > deadline) throw new TimeoutError(`server not ready\n${this.#log()}`);
      await sleep(50);
    }
  }

  /** Returns how the process exited by itself, or "none" if it is still running. */
  async exited(): Promise<string> {
    const deadline = performance.now() + STOP_MS;
    while (this.#exit === undefined && performance.now() < deadline) await sleep(50);
    return this.#exit ?? "none";
  }

  async stop(): Promise<void> {
    this.#process.kill("SIGTERM");
    const deadline = performance.now() + STOP_MS;
    while (this.#exit === undefined && this.#isAlive()) {
      if (performance.now() > deadline) this.#process.kill("SIGKILL");
      await sleep(20);
    }
  }

  #isAlive(): boolean {
    try {
      process.kill(this.#process.pid ?? 0, 0);
      return true;
    } catch {
      return false;
    }
  }

  async #isReady(isLearner: boolean): Promise<boolean> {
    try {
      const version = JSON.parse((await this.#get("/version")).body.toString("utf8"));
      if (!/^\d/.test(version.etcdcluster ?? "")) return false;
      return isLearner || (await this.#get("/health")).status === 200;
    } catch {
      return false;
    }
  }

  #get(path: string) {
    const port = this.#clientPort;
    const timeoutMs = 2000;
    return request({ port, method: "GET", path, headers: [], body: undefined, timeoutMs });
  }

  #log(): string {
    return readFileSync(this.#logPath, "utf8").slice(-3000);
  }
}

/** @throws Error if another process is listening on the port */
export async function assertFree(port: number): Promise<void> {
  try {
    await request({
      port,
      method: "GET",
      path: "/",
      headers: [],
      body: undefined,
      timeoutMs: 10_000,
    });
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ECONNREFUSED") return;
  }
  throw new Error(`port ${port} is in use`);
}
