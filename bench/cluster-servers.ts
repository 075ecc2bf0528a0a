// Runs a three-member etcd or Quorate cluster on this host.

import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer, type Server, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { type Binaries, cpuSeconds, isHealthy, type ServerKind } from "./servers.ts";

const MEMBERS = 3;
/** With injected latency, a member's relay listens on its peer port plus this offset. */
const RELAY_PORT_OFFSET = 10;
const START_TIMEOUT_MS = 120_000;
/** A health check can block for a long time on a member that has no leader. */
const HEALTH_TIMEOUT_MS = 2000;

interface Status {
  readonly leader: string;
  readonly memberId: string;
  readonly appliedIndex: number;
  readonly term: number;
}

interface ClusterOptions {
  readonly flags?: readonly string[];
  /** Added round-trip time between members. Client connections are not delayed. */
  readonly rttMs?: number;
}

/** Relays connections to `peerPort`, and delays each direction by `delayMs`. */
function delayingRelay(peerPort: number, delayMs: number): Server {
  const relay = (from: Socket, to: Socket): void => {
    from.on("data", (bytes) => setTimeout(() => to.write(bytes), delayMs));
    from.on("close", () => setTimeout(() => to.destroySoon(), delayMs));
    // A close event follows every error.
    from.on("error", () => {});
  };
  return createServer({ noDelay: true }, (caller) => {
    const member = connect({ host: "127.0.0.1", port: peerPort, noDelay: true });
    relay(caller, member);
    relay(member, caller);
  }).listen(peerPort + RELAY_PORT_OFFSET, "127.0.0.1");
}

export class BenchCluster {
  readonly kind: ServerKind;
  readonly #binary: string;
  readonly #firstPort: number;
  readonly #directory: string;
  readonly #children: (ChildProcess | undefined)[] = [];
  readonly #flags: readonly string[];
  readonly #relays: Server[] = [];

  static async start(
    kind: ServerKind,
    binaries: Binaries,
    firstPort: number,
    { flags = [], rttMs = 0 }: ClusterOptions = {},
  ): Promise<BenchCluster> {
    const cluster = new BenchCluster(kind, binaries, firstPort, flags);
    for (let index = 0; index < MEMBERS && rttMs > 0; index++) {
      cluster.#relays.push(delayingRelay(cluster.#portOf(index) + 1, rttMs / 2));
    }
    for (let index = 0; index < MEMBERS; index++) cluster.startMember(index);
    await cluster.untilHealthy();
    return cluster;
  }

  private constructor(
    kind: ServerKind,
    binaries: Binaries,
    firstPort: number,
    flags: readonly string[],
  ) {
    this.kind = kind;
    this.#binary = kind === "stock" ? binaries.stockEtcd : binaries.quorateEtcd;
    this.#firstPort = firstPort;
    this.#flags = flags;
    this.#directory = mkdtempSync(join(tmpdir(), `quorate-bench-cluster-${kind}-`));
  }

  endpointOf(index: number): string {
    return `127.0.0.1:${this.#portOf(index)}`;
  }

  #portOf(index: number): number {
    return this.#firstPort + 2 * index;
  }

  get endpoints(): string[] {
    return [0, 1, 2].map((index) => this.endpointOf(index));
  }

  startMember(index: number): void {
    const offset = this.#relays.length > 0 ? RELAY_PORT_OFFSET : 0;
    const peer = (other: number): string => `http://127.0.0.1:${this.#portOf(other) + 1 + offset}`;
    const listen = `http://127.0.0.1:${this.#portOf(index) + 1}`;
    const client = `http://${this.endpointOf(index)}`;
    const initial = [0, 1, 2].map((other) => `m${other}=${peer(other)}`).join(",");
    const args = [
      "--name",
      `m${index}`,
      "--data-dir",
      join(this.#directory, `m${index}`),
      "--log-level",
      "error",
      "--initial-cluster",
      initial,
      "--listen-client-urls",
      client,
      "--advertise-client-urls",
      client,
      "--listen-peer-urls",
      listen,
      "--initial-advertise-peer-urls",
      peer(index),
      ...this.#flags,
    ];
    // Discard the logs: several benchmarks kill a member, and its peers then log errors.
    this.#children[index] = spawn(this.#binary, args, { stdio: "ignore" });
  }

  async untilHealthy(): Promise<void> {
    const deadline = performance.now() + START_TIMEOUT_MS;
    for (let index = 0; index < MEMBERS; index++) {
      while (!(await isHealthy(this.#portOf(index), HEALTH_TIMEOUT_MS))) {
        if (performance.now() > deadline)
          throw new Error(`${this.endpointOf(index)} is not healthy`);
        await sleep(10);
      }
    }
  }

  /** Returns the cumulative user and system CPU time of all running members. */
  cpuSeconds(): number {
    let seconds = 0;
    for (const child of this.#children) {
      if (child === undefined || child.exitCode !== null || child.signalCode !== null) continue;
      seconds += cpuSeconds(child.pid!);
    }
    return seconds;
  }

  async status(index: number): Promise<Status> {
    const response = await fetch(`http://${this.endpointOf(index)}/v3/maintenance/status`, {
      method: "POST",
      body: "{}",
    });
    const status = (await response.json()) as Record<string, string> & {
      header: Record<string, string>;
    };
    return {
      leader: status["leader"] ?? "0",
      memberId: status.header["member_id"]!,
      appliedIndex: Number(status["raftAppliedIndex"] ?? 0),
      term: Number(status["raftTerm"] ?? 0),
    };
  }

  async leaderIndex(): Promise<number> {
    for (let index = 0; index < MEMBERS; index++) {
      const { leader, memberId } = await this.status(index);
      if (leader === memberId) return index;
    }
    throw new Error("the cluster has no leader");
  }

  async kill(index: number): Promise<void> {
    const child = this.#children[index]!;
    const exited = new Promise((resolve) => child.once("exit", resolve));
    child.kill("SIGKILL");
    await exited;
  }

  async stop(): Promise<void> {
    await Promise.all(
      this.#children.map((child, index) =>
        child!.exitCode === null && child!.signalCode === null ? this.kill(index) : undefined,
      ),
    );
    for (const relay of this.#relays) relay.close();
    rmSync(this.#directory, { recursive: true, force: true });
  }
}
