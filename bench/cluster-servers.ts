// Runs an etcd or Quorate cluster on this host, with three members by default.

import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer, type Server, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import {
  type Binaries,
  type Certificate,
  cpuSeconds,
  isHealthy,
  type ServerKind,
  statusBytes,
} from "./servers.ts";

/** With injected latency, a member's relay listens on its peer port plus this offset. */
const RELAY_PORT_OFFSET = 10;
/** With TLS, a member serves /health in plaintext on its client port plus this offset. */
const HEALTH_PORT_OFFSET = 20;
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
  readonly members?: number;
  /** Enables mutual TLS for clients and peers. The certificate is its own CA. */
  readonly tls?: Certificate;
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
  readonly #tls: Certificate | undefined;
  readonly #indexes: readonly number[];
  readonly #relays: Server[] = [];

  static async start(
    kind: ServerKind,
    binaries: Binaries,
    firstPort: number,
    options: ClusterOptions = {},
  ): Promise<BenchCluster> {
    const cluster = new BenchCluster(kind, binaries, firstPort, options);
    const { rttMs = 0 } = options;
    for (const index of rttMs > 0 ? cluster.#indexes : []) {
      cluster.#relays.push(delayingRelay(cluster.#portOf(index) + 1, rttMs / 2));
    }
    for (const index of cluster.#indexes) cluster.startMember(index);
    await cluster.untilHealthy();
    return cluster;
  }

  private constructor(
    kind: ServerKind,
    binaries: Binaries,
    firstPort: number,
    { members = 3, tls, flags = [] }: ClusterOptions,
  ) {
    this.kind = kind;
    this.#binary = kind === "stock" ? binaries.stockEtcd : binaries.quorateEtcd;
    this.#firstPort = firstPort;
    this.#flags = flags;
    this.#tls = tls;
    this.#indexes = Array.from({ length: members }, (_, index) => index);
    this.#directory = mkdtempSync(join(tmpdir(), `quorate-bench-cluster-${kind}-`));
  }

  endpointOf(index: number): string {
    return `127.0.0.1:${this.#portOf(index)}`;
  }

  /** Returns the member's client port. Its peer port is the next one. */
  #portOf(index: number): number {
    return this.#firstPort + 2 * index;
  }

  get endpoints(): string[] {
    return this.#indexes.map((index) => this.endpointOf(index));
  }

  startMember(index: number): void {
    const offset = this.#relays.length > 0 ? RELAY_PORT_OFFSET : 0;
    const scheme = this.#tls === undefined ? "http" : "https";
    const peer = (other: number): string =>
      `${scheme}://127.0.0.1:${this.#portOf(other) + 1 + offset}`;
    const listen = `${scheme}://127.0.0.1:${this.#portOf(index) + 1}`;
    const client = `${scheme}://${this.endpointOf(index)}`;
    const initial = this.#indexes.map((other) => `m${other}=${peer(other)}`).join(",");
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
      ...this.#tlsFlags(index),
      ...this.#flags,
    ];
    // Discard the logs: several benchmarks kill a member, and its peers then log errors.
    this.#children[index] = spawn(this.#binary, args, { stdio: "ignore" });
  }

  #tlsFlags(index: number): string[] {
    if (this.#tls === undefined) return [];
    const { certFile, keyFile } = this.#tls;
    const flags = ["--", "--peer-"].flatMap((prefix) => [
      `${prefix}cert-file=${certFile}`,
      `${prefix}key-file=${keyFile}`,
      `${prefix}trusted-ca-file=${certFile}`,
      `${prefix}client-cert-auth`,
    ]);
    return [...flags, `--listen-metrics-urls=http://127.0.0.1:${this.#healthPortOf(index)}`];
  }

  #healthPortOf(index: number): number {
    return this.#portOf(index) + (this.#tls === undefined ? 0 : HEALTH_PORT_OFFSET);
  }

  async untilHealthy(): Promise<void> {
    const deadline = performance.now() + START_TIMEOUT_MS;
    for (const index of this.#indexes) {
      while (!(await isHealthy(this.#healthPortOf(index), HEALTH_TIMEOUT_MS))) {
        if (performance.now() > deadline)
          throw new Error(`${this.endpointOf(index)} is not healthy`);
        await sleep(10);
      }
    }
  }

  /** The process IDs of the running members. */
  get pids(): number[] {
    return this.#children.flatMap((child) =>
      child?.exitCode === null && child.signalCode === null ? [child.pid!] : [],
    );
  }

  /** Returns the cumulative user and system CPU time of all running members. */
  cpuSeconds(): number {
    return this.pids.reduce((seconds, pid) => seconds + cpuSeconds(pid), 0);
  }

  /** Returns the largest resident set size of any member since the last `resetPeakBytes`. */
  peakBytes(): number {
    return Math.max(...this.pids.map((pid) => statusBytes(pid, "VmHWM")));
  }

  resetPeakBytes(): void {
    // See proc_pid_clear_refs(5).
    for (const pid of this.pids) writeFileSync(`/proc/${pid}/clear_refs`, "5");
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
    for (const index of this.#indexes) {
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
