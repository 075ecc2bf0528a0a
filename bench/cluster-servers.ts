// Runs a three-member etcd or Quorate cluster on this host.

import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer, type Server, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { cpuSeconds, isHealthy, type Kind, type Programs } from "./servers.ts";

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
  readonly kind: Kind;
  readonly #program: string;
  readonly #firstPort: number;
  readonly #directory: string;
  readonly #children: (ChildProcess | undefined)[] = [];
  readonly #flags: readonly string[];
  readonly #relays: Server[] = [];

  static async start(
    kind: Kind,
    programs: Programs,
    firstPort: number,
    { flags = [], rttMs = 0 }: ClusterOptions = {},
  ): Promise<BenchCluster> {
    const cluster = new BenchCluster(kind, programs, firstPort, flags);
    for (let at = 0; at < MEMBERS && rttMs > 0; at++) {
      cluster.#relays.push(delayingRelay(cluster.#portOf(at) + 1, rttMs / 2));
    }
    for (let at = 0; at < MEMBERS; at++) cluster.startMember(at);
    await cluster.untilHealthy();
    return cluster;
  }

  private constructor(kind: Kind, programs: Programs, firstPort: number, flags: readonly string[]) {
    this.kind = kind;
    this.#program = kind === "stock" ? programs.stockEtcd : programs.oursEtcd;
    this.#firstPort = firstPort;
    this.#flags = flags;
    this.#directory = mkdtempSync(join(tmpdir(), `quorate-bench-cluster-${kind}-`));
  }

  endpointOf(at: number): string {
    return `127.0.0.1:${this.#portOf(at)}`;
  }

  #portOf(at: number): number {
    return this.#firstPort + 2 * at;
  }

  get endpoints(): string[] {
    return [0, 1, 2].map((at) => this.endpointOf(at));
  }

  startMember(at: number): void {
    const offset = this.#relays.length > 0 ? RELAY_PORT_OFFSET : 0;
    const peer = (of: number): string => `http://127.0.0.1:${this.#portOf(of) + 1 + offset}`;
    const listen = `http://127.0.0.1:${this.#portOf(at) + 1}`;
    const client = `http://${this.endpointOf(at)}`;
    const initial = [0, 1, 2].map((of) => `m${of}=${peer(of)}`).join(",");
    const args = [
      "--name",
      `m${at}`,
      "--data-dir",
      join(this.#directory, `m${at}`),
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
      peer(at),
      ...this.#flags,
    ];
    // Discard the logs: several benchmarks kill a member, and its peers then log errors.
    this.#children[at] = spawn(this.#program, args, { stdio: "ignore" });
  }

  async untilHealthy(): Promise<void> {
    const deadline = performance.now() + START_TIMEOUT_MS;
    for (let at = 0; at < MEMBERS; at++) {
      while (!(await isHealthy(this.#portOf(at), HEALTH_TIMEOUT_MS))) {
        if (performance.now() > deadline) throw new Error(`${this.endpointOf(at)} is not healthy`);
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

  async status(at: number): Promise<Status> {
    const response = await fetch(`http://${this.endpointOf(at)}/v3/maintenance/status`, {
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

  async leaderAt(): Promise<number> {
    for (let at = 0; at < MEMBERS; at++) {
      const { leader, memberId } = await this.status(at);
      if (leader === memberId) return at;
    }
    throw new Error("the cluster has no leader");
  }

  async kill(at: number): Promise<void> {
    const child = this.#children[at]!;
    const ended = new Promise((resolve) => child.once("exit", resolve));
    child.kill("SIGKILL");
    await ended;
  }

  async stop(): Promise<void> {
    await Promise.all(
      this.#children.map((child, at) =>
        child!.exitCode === null && child!.signalCode === null ? this.kill(at) : undefined,
      ),
    );
    for (const relay of this.#relays) relay.close();
    rmSync(this.#directory, { recursive: true, force: true });
  }
}
