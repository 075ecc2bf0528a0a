// Runs an etcd or Quorate member as a child process. Tests can run both on the same data directory.
// Clusters, transcripts and benchmarks all start their members with this class.

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, fstatSync, openSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { killOnExit } from "./kill-on-exit.ts";
import type { Ports } from "./ports.ts";
import { programPath } from "./programs.ts";
import { within } from "./until.ts";

export const OUR_ETCD: string = programPath("etcd");

/** Generous, because tests may run on a heavily loaded host. */
const START_TIMEOUT_MS = 120_000;
/** Some tests fill a disk until the member exits. */
const EXIT_TIMEOUT_MS = 300_000;
const LOG_TAIL_CHARACTERS = 3000;
/** Short, because benchmarks measure the startup time. */
const POLL_MS = 10;

/** An environment with little besides PATH, so that ETCD_* variables cannot affect the child. */
export const BARE_ENVIRONMENT: Readonly<Record<string, string | undefined>> = {
  PATH: process.env["PATH"],
  QUORATE_TEST_OVERWRITE: process.env["QUORATE_TEST_OVERWRITE"],
};

interface MemberIdentity {
  readonly name: string;
  readonly dataDir: string;
  readonly clientUrl: string;
  readonly peerUrl: string;
  /** Where the other members dial this one. Default: `peerUrl`. */
  readonly advertisedPeerUrl?: string;
}

/** Returns the flags that set a member's name, data directory and addresses. */
export function identityFlags(identity: MemberIdentity): string[] {
  const { name, dataDir, clientUrl, peerUrl, advertisedPeerUrl = peerUrl } = identity;
  return [
    `--name=${name}`,
    `--data-dir=${dataDir}`,
    `--listen-client-urls=${clientUrl}`,
    `--advertise-client-urls=${clientUrl}`,
    `--listen-peer-urls=${peerUrl}`,
    `--initial-advertise-peer-urls=${advertisedPeerUrl}`,
  ];
}

/** Returns the flags for member m1. With `usesDiscovery`, --initial-cluster is omitted. */
export function memberFlags(dataDir: string, ports: Ports, usesDiscovery = false): string[] {
  const clientUrl = `http://127.0.0.1:${ports.client}`;
  const peerUrl = `http://127.0.0.1:${ports.peer}`;
  return [
    ...identityFlags({ name: "m1", dataDir, clientUrl, peerUrl }),
    ...(usesDiscovery ? [] : [`--initial-cluster=m1=${peerUrl}`]),
    "--initial-cluster-state=new",
  ];
}

export interface ProcessOptions {
  /** The binary and its arguments. */
  readonly command: readonly string[];
  /** Where the member serves clients. */
  readonly endpoint: string;
  /** The member's output is appended to this file. */
  readonly logPath: string;
  /** Default: `BARE_ENVIRONMENT`. */
  readonly env?: typeof BARE_ENVIRONMENT;
  readonly cwd?: string;
  /** Starts the process in its own session, which a terminal's signals do not reach. */
  readonly detached?: boolean;
}

export class MemberProcess {
  readonly endpoint: string;
  readonly child: ChildProcess;
  readonly #logPath: string;
  readonly #logStartBytes: number;
  readonly #exited: Promise<unknown>;
  #client: Client | undefined;

  /** Starts a single member that logs to `<dataDir>.log`. Resolves once it is healthy. */
  static async start(
    program: string,
    dataDir: string,
    ports: Ports,
    flags: readonly string[] = [],
    usesDiscovery = false,
  ): Promise<MemberProcess> {
    const member = new MemberProcess({
      command: [program, ...memberFlags(dataDir, ports, usesDiscovery), ...flags],
      endpoint: `127.0.0.1:${ports.client}`,
      logPath: `${dataDir}.log`,
    });
    try {
      await member.untilReady(() => member.isHealthy("?exclude=NOSPACE"));
    } catch (error) {
      await member.kill();
      throw error;
    }
    return member;
  }

  /** Spawns the process without waiting for it. It is killed when this process exits. */
  constructor({
    command,
    endpoint,
    logPath,
    env = BARE_ENVIRONMENT,
    cwd,
    detached,
  }: ProcessOptions) {
    const [program = "", ...args] = command;
    const log = openSync(logPath, "a");
    this.endpoint = endpoint;
    this.#logPath = logPath;
    this.#logStartBytes = fstatSync(log).size;
    this.child = spawn(program, args, { stdio: ["ignore", log, log], env, cwd, detached });
    closeSync(log);
    killOnExit(this.child);
    this.#exited = new Promise((resolve) => this.child.once("exit", resolve));
  }

  /** A client without TLS, which is closed when the member is stopped. */
  get client(): Client {
    this.#client ??= new Client({ endpoints: [this.endpoint] });
    return this.#client;
  }

  /** The signal that terminated the process, or its exit code. Undefined while it is running. */
  get exitStatus(): string | undefined {
    return this.child.signalCode ?? this.child.exitCode?.toString();
  }

  get isRunning(): boolean {
    return this.exitStatus === undefined;
  }

  /** This process's output. Excludes what earlier processes wrote to the same file. */
  get log(): string {
    return readFileSync(this.#logPath).subarray(this.#logStartBytes).toString();
  }

  /**
   * Asks /health without TLS. A member listens before it is ready, so this may take long.
   * @throws Error if the member is not listening
   */
  async isHealthy(query = ""): Promise<boolean> {
    const signal = AbortSignal.timeout(START_TIMEOUT_MS);
    return (await fetch(`http://${this.endpoint}/health${query}`, { signal })).ok;
  }

  /**
   * Polls until `probe` neither throws nor returns false.
   * @throws Error, which quotes the log, after `timeoutMs` or if the process exits
   */
  async untilReady(probe: () => unknown, timeoutMs: number = START_TIMEOUT_MS): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    const logTail = (): string => `its log ends with\n${this.log.slice(-LOG_TAIL_CHARACTERS)}`;
    let cause: unknown;
    while (this.isRunning) {
      try {
        if ((await probe()) !== false) return;
      } catch (error) {
        cause = error;
      }
      if (performance.now() > deadline) {
        throw new Error(`${this.endpoint} is not ready; ${logTail()}`, { cause });
      }
      await sleep(POLL_MS);
    }
    throw new Error(`the member did not start (exit ${this.exitStatus}); ${logTail()}`);
  }

  /** Sends `signal` and resolves when the process has exited. */
  async stop(signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    this.#client?.close();
    this.child.kill(signal);
    await within(this.#exited, `${this.endpoint} to exit after ${signal}`, EXIT_TIMEOUT_MS);
  }

  /** Sends SIGTERM, and SIGKILL if the process is still running after `graceMs`. */
  async stopOrKill(graceMs: number): Promise<void> {
    const timer = setTimeout(() => this.child.kill("SIGKILL"), graceMs);
    await this.stop().finally(() => clearTimeout(timer));
  }

  /** Sends `signal`, and returns the signal that terminated the process, or null if it exited. */
  async stopAndGetSignal(signal: NodeJS.Signals): Promise<string | null> {
    await this.stop(signal);
    return this.child.signalCode;
  }

  /** Resolves when the process has exited on its own. Rejects after `timeoutMs`. */
  async waitForExit(timeoutMs: number = EXIT_TIMEOUT_MS): Promise<void> {
    await within(this.#exited, `${this.endpoint} to exit`, timeoutMs);
    this.#client?.close();
  }

  kill(): Promise<void> {
    return this.stop("SIGKILL");
  }
}
