// A local cluster of Quorate or stock etcd processes whose peer connections can be cut.

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, openSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../../src/client/rpc/client.ts";
import { memberIdOf } from "../../../src/server/cluster/identity.ts";
import { BARE_ENVIRONMENT } from "../../support/member-process.ts";
import { freePort } from "../../support/ports.ts";
import { within } from "../../support/until.ts";
import { PeerProxy } from "./peer-proxy.ts";

const TOKEN = "test-cluster";
const LOG_TAIL_CHARACTERS = 3000;
/** Longer timeouts, because etcd's defaults cause spurious elections on a busy host. */
export const RELAXED_TIMEOUT_FLAGS: readonly string[] = [
  "--heartbeat-interval=300",
  "--election-timeout=3000",
];
const POLL_MS = 20;

export interface MemberConfig {
  readonly name: string;
  readonly id: bigint;
  readonly dataDir: string;
  readonly clientPort: number;
  /** The member listens on `peerPort`, and the other members dial `proxyPort`. */
  readonly peerPort: number;
  readonly proxyPort: number;
  readonly program: string;
}

export class ProcessCluster {
  readonly members: readonly ClusterMember[];

  /** Prepares a cluster without starting it. `programs` lists each member's etcd binary. */
  static async create(directory: string, programs: readonly string[]): Promise<ProcessCluster> {
    // Each member needs three ports.
    const ports = await Promise.all(programs.flatMap(() => [0, 0, 0]).map(freePort));
    const configs = programs.map((program, index): MemberConfig => {
      const [clientPort, peerPort, proxyPort] = ports.slice(3 * index);
      const name = `m${index + 1}`;
      const id = memberIdOf([urlOf(proxyPort!)], TOKEN);
      const dataDir = join(directory, name);
      return {
        name,
        id,
        dataDir,
        program,
        clientPort: clientPort!,
        peerPort: peerPort!,
        proxyPort: proxyPort!,
      };
    });
    const initial = configs.map(({ name, proxyPort }) => `${name}=${urlOf(proxyPort)}`).join(",");
    const members = configs.map((config) => new ClusterMember(config, initial));
    for (const member of members) await member.openProxy();
    return new ProcessCluster(members);
  }

  private constructor(members: readonly ClusterMember[]) {
    this.members = members;
  }

  get endpoints(): string[] {
    return this.members.map(({ endpoint }) => endpoint);
  }

  /** Cuts the connections between two members in both directions. */
  cut(a: ClusterMember, b: ClusterMember): void {
    a.blockDialsFrom(b);
    b.blockDialsFrom(a);
  }

  heal(): void {
    for (const member of this.members) member.healLinks();
  }

  /** Resolves when every member serves a linearizable read. */
  async untilHealthy(timeoutMs: number): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    for (const member of this.members) await member.untilHealthy(deadline - performance.now());
  }

  async close(): Promise<void> {
    await Promise.all(this.members.map((member) => member.close()));
  }
}

export class ClusterMember {
  readonly config: MemberConfig;
  /** The environment variables for the next call to `start`. */
  env: typeof BARE_ENVIRONMENT = BARE_ENVIRONMENT;
  readonly #initialCluster: string;
  #proxy: PeerProxy | undefined;
  #child: ChildProcess | undefined;
  #exited: Promise<void> = Promise.resolve();

  constructor(config: MemberConfig, initialCluster: string) {
    this.config = config;
    this.#initialCluster = initialCluster;
  }

  get endpoint(): string {
    return `127.0.0.1:${this.config.clientPort}`;
  }

  get isRunning(): boolean {
    const child = this.#child;
    return child !== undefined && child.exitCode === null && child.signalCode === null;
  }

  get pid(): number {
    return this.#child!.pid!;
  }

  async openProxy(): Promise<void> {
    this.#proxy = await PeerProxy.listen(this.config.proxyPort, this.config.peerPort);
  }

  blockDialsFrom(other: ClusterMember): void {
    this.#proxy!.cut(other.config.id);
  }

  healLinks(): void {
    this.#proxy!.heal();
  }

  /** Starts the member on its data directory, optionally with a different binary than before. */
  start(flags: readonly string[] = [], program: string = this.config.program): void {
    const { name, dataDir, clientPort, peerPort, proxyPort } = this.config;
    const log = openSync(`${dataDir}.log`, "a");
    const client = urlOf(clientPort);
    const args = [
      `--name=${name}`,
      `--data-dir=${dataDir}`,
      `--listen-client-urls=${client}`,
      `--advertise-client-urls=${client}`,
      `--listen-peer-urls=${urlOf(peerPort)}`,
      `--initial-advertise-peer-urls=${urlOf(proxyPort)}`,
      `--initial-cluster=${this.#initialCluster}`,
      `--initial-cluster-token=${TOKEN}`,
      ...RELAXED_TIMEOUT_FLAGS,
      ...flags,
    ];
    const child = spawn(program, args, { stdio: ["ignore", log, log], env: this.env });
    closeSync(log);
    this.#child = child;
    this.#exited = new Promise((resolve) => child.once("exit", () => resolve()));
  }

  signal(signal: NodeJS.Signals): void {
    this.#child?.kill(signal);
  }

  /** Sends `signal` (default: `kill -9`) and resolves when the process has exited. */
  async stop(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    if (!this.isRunning) return;
    this.#child!.kill("SIGCONT");
    this.#child!.kill(signal);
    await within(this.#exited, `the exit of ${this.config.name} after ${signal}`);
  }

  /** Resolves when the process has exited by itself. */
  async untilExited(): Promise<void> {
    await within(this.#exited, `${this.config.name}'s own exit`);
  }

  async untilHealthy(timeoutMs: number): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    const client = new Client({ endpoints: [this.endpoint] });
    try {
      for (;;) {
        if (!this.isRunning) throw new Error(`${this.config.name} has exited: ${this.#logTail()}`);
        try {
          await client.kv.range({ key: Buffer.from("health") }, { timeoutMs: 1000 });
          return;
        } catch (error) {
          if (performance.now() > deadline) {
            throw new Error(`${this.config.name} is not healthy (${error}): ${this.#logTail()}`);
          }
          await sleep(POLL_MS);
        }
      }
    } finally {
      client.close();
    }
  }

  async close(): Promise<void> {
    await this.stop("SIGKILL");
    this.#proxy?.close();
  }

  #logTail(): string {
    return readFileSync(`${this.config.dataDir}.log`, "utf8").slice(-LOG_TAIL_CHARACTERS);
  }
}

function urlOf(port: number): string {
  return `http://127.0.0.1:${port}`;
}
