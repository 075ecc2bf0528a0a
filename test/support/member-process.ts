// Runs an etcd or Quorate member as a child process. Tests can run both on the same data directory.

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, openSync, readFileSync } from "node:fs";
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

/** An environment with only PATH, so that ETCD_* variables cannot affect the child. */
export const BARE_ENVIRONMENT: Readonly<Record<string, string | undefined>> = {
  PATH: process.env["PATH"],
};

/** Returns the flags for member m1. With `usesDiscovery`, --initial-cluster is omitted. */
export function memberFlags(dataDir: string, ports: Ports, usesDiscovery = false): string[] {
  const client = `http://127.0.0.1:${ports.client}`;
  const peer = `http://127.0.0.1:${ports.peer}`;
  return [
    "--name",
    "m1",
    "--data-dir",
    dataDir,
    "--listen-client-urls",
    client,
    "--advertise-client-urls",
    client,
    "--listen-peer-urls",
    peer,
    "--initial-advertise-peer-urls",
    peer,
    ...(usesDiscovery ? [] : ["--initial-cluster", `m1=${peer}`]),
    "--initial-cluster-state",
    "new",
  ];
}

export class MemberProcess {
  readonly endpoint: string;
  readonly client: Client;
  readonly child: ChildProcess;
  readonly #exited: Promise<void>;

  private constructor(child: ChildProcess, endpoint: string) {
    this.child = child;
    this.endpoint = endpoint;
    this.client = new Client({ endpoints: [endpoint] });
    this.#exited = new Promise((resolve) => child.once("exit", () => resolve()));
  }

  /** Starts a member that logs to `<dataDir>.log`. Resolves once it is healthy. */
  static async start(
    program: string,
    dataDir: string,
    ports: Ports,
    flags: readonly string[] = [],
    usesDiscovery = false,
  ): Promise<MemberProcess> {
    const log = openSync(`${dataDir}.log`, "a");
    const child = spawn(program, [...memberFlags(dataDir, ports, usesDiscovery), ...flags], {
      stdio: ["ignore", log, log],
      env: BARE_ENVIRONMENT,
    });
    closeSync(log);
    killOnExit(child);
    const member = new MemberProcess(child, `127.0.0.1:${ports.client}`);
    await member.#untilReady(dataDir);
    return member;
  }

  async #untilReady(dataDir: string): Promise<void> {
    const deadline = performance.now() + START_TIMEOUT_MS;
    while (performance.now() < deadline) {
      if (this.child.exitCode !== null || this.child.signalCode !== null) break;
      try {
        // The member listens before it is ready, so the first request may block for a long time.
        const signal = AbortSignal.timeout(START_TIMEOUT_MS);
        const response = await fetch(`http://${this.endpoint}/health?exclude=NOSPACE`, { signal });
        if (response.ok) return;
      } catch {
        // Not listening yet.
      }
      await sleep(20);
    }
    this.child.kill("SIGKILL");
    const tail = readFileSync(`${dataDir}.log`, "utf8").slice(-LOG_TAIL_CHARACTERS);
    throw new Error(`the member did not start; its log ends with\n${tail}`);
  }

  async stop(signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    this.client.close();
    this.child.kill(signal);
    await within(this.#exited, `the member to exit after ${signal}`, EXIT_TIMEOUT_MS);
  }

  /** Sends `signal`, and returns the signal that terminated the process, or null if it exited. */
  async stopAndGetSignal(signal: NodeJS.Signals): Promise<string | null> {
    await this.stop(signal);
    return this.child.signalCode;
  }

  /** Resolves when the process has exited on its own. */
  async waitForExit(): Promise<void> {
    await within(this.#exited, "the member to exit", EXIT_TIMEOUT_MS);
    this.client.close();
  }

  async kill(): Promise<void> {
    this.client.close();
    this.child.kill("SIGKILL");
    await within(this.#exited, "the member to exit after SIGKILL");
  }
}
