// An etcd or Quorate cluster for a benchmark, with three members by default, and its CPU time and
// memory usage.

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Cgroup } from "../../test/support/cgroups.ts";
import {
  type ClusterMember,
  type MemberConfig,
  ProcessCluster,
} from "../../test/support/process-cluster.ts";
import {
  type Binaries,
  binaryOf,
  type Certificate,
  cpuSeconds,
  dropPageCache,
  type ServerKind,
  statusBytes,
} from "./servers.ts";

interface Status {
  readonly appliedIndex: number;
  readonly term: number;
}

interface ClusterOptions {
  readonly members?: number;
  /** Enables mutual TLS for clients and peers. The certificate is its own CA. */
  readonly tls?: Certificate;
  /** Enables mutual TLS only for peers. */
  readonly peerTls?: Certificate;
  readonly flags?: readonly string[];
  /** Added round-trip time between members. Client connections are not delayed. */
  readonly rttMs?: number;
  /** Each member's CPU limit. */
  readonly millicores?: number;
}

interface RestartOptions {
  /** Returns additional flags for a member. */
  readonly flagsOf?: (member: MemberConfig) => string[];
  /** Limits each member's memory, including its page cache, which starts empty. */
  readonly memoryLimitBytes?: number;
}

/** An overloaded member responds slowly, and one that is joining may not respond at all. */
const REQUEST_TIMEOUT_MS = 10_000;

/** Returns the sum of a metric's series whose labels contain all `labelTexts`; 0 if it has none. */
export function sumMetric(metrics: string, name: string, ...labelTexts: string[]): number {
  let total = 0;
  for (const [, labels = "", value] of metrics.matchAll(
    new RegExp(`^${name}(\\{.*\\})? (\\S+)$`, "gm"),
  )) {
    if (labelTexts.every((text) => labels.includes(text))) total += Number(value);
  }
  return total;
}

function peerTlsFlags({ certFile, keyFile }: Certificate): string[] {
  return [
    `--peer-cert-file=${certFile}`,
    `--peer-key-file=${keyFile}`,
    `--peer-trusted-ca-file=${certFile}`,
    "--peer-client-cert-auth",
  ];
}

export class BenchCluster {
  readonly kind: ServerKind;
  readonly members: readonly ClusterMember[];
  /** The certificate that clients must present and trust, if any. */
  readonly tls: Certificate | undefined;
  readonly #cluster: ProcessCluster;
  readonly #directory: string;
  /** By member index. Empty if memory is not limited. */
  readonly #cgroups: Cgroup[] = [];

  static async start(
    kind: ServerKind,
    binaries: Binaries,
    { members = 3, tls, peerTls, flags = [], rttMs = 0, millicores }: ClusterOptions = {},
  ): Promise<BenchCluster> {
    const directory = mkdtempSync(join(tmpdir(), `quorate-bench-cluster-${kind}-`));
    const programs = Array<string>(members).fill(binaryOf(kind, binaries));
    const cluster = await ProcessCluster.start(directory, programs, {
      flags: ["--log-level=error", ...(peerTls ? peerTlsFlags(peerTls) : []), ...flags],
      hasPeerTlsFlags: peerTls !== undefined,
      tls: tls && { trustedFile: tls.certFile, filesOf: () => tls },
      peerLinks: rttMs > 0 ? { rttMs } : "direct",
      hasDefaultTimeouts: true,
      limits: { millicores },
    });
    return new BenchCluster(kind, cluster, directory, tls);
  }

  private constructor(
    kind: ServerKind,
    cluster: ProcessCluster,
    directory: string,
    tls?: Certificate,
  ) {
    this.kind = kind;
    this.tls = tls;
    this.members = cluster.members;
    this.#cluster = cluster;
    this.#directory = directory;
  }

  /** `HOST:PORT` of each member, even with TLS. */
  get endpoints(): string[] {
    return this.members.map(({ config }) => `127.0.0.1:${config.clientPort}`);
  }

  /** The process IDs of the running members. */
  get pids(): number[] {
    return this.members.filter(({ isRunning }) => isRunning).map(({ pid }) => pid);
  }

  untilHealthy(): Promise<void> {
    return this.#cluster.untilHealthy();
  }

  /** Shuts down all members, starts them again, and waits until they are healthy. */
  async restart({ flagsOf, memoryLimitBytes }: RestartOptions): Promise<void> {
    await Promise.all(this.members.map((member) => member.stop("SIGTERM")));
    for (const [index, { config }] of this.members.entries()) {
      if (memoryLimitBytes !== undefined) {
        this.#cgroups[index] = new Cgroup({ memoryBytes: memoryLimitBytes });
        // Pages that are already cached would not count toward the limit.
        dropPageCache(config.dataDir);
      }
    }
    for (const [index, { config }] of this.members.entries())
      this.startMember(index, flagsOf?.(config));
    await this.untilHealthy();
  }

  /** Starts a member that is not running, in its cgroup if it has one. */
  startMember(index: number, flags: readonly string[] = []): void {
    const member = this.members[index]!;
    member.launcher = this.#cgroups[index]?.launcher ?? member.launcher;
    member.start(flags);
  }

  /** Returns a member's metrics in Prometheus' text format. See `sumMetric`. */
  async metrics(index: number): Promise<string> {
    return (await this.members[index]!.probe("/metrics")).body;
  }

  /** Returns the cumulative user and system CPU time of all running members. */
  cpuSeconds(): number {
    return this.pids.reduce((seconds, pid) => seconds + cpuSeconds(pid), 0);
  }

  /** Returns the sum of the running members' resident set sizes. */
  residentBytes(): number {
    return this.pids.reduce((bytes, pid) => bytes + statusBytes(pid, "VmRSS"), 0);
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
    const response = await fetch(`http://${this.endpoints[index]}/v3/maintenance/status`, {
      method: "POST",
      body: "{}",
      signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
    });
    const status = (await response.json()) as Record<string, string>;
    return {
      appliedIndex: Number(status["raftAppliedIndex"] ?? 0),
      term: Number(status["raftTerm"] ?? 0),
    };
  }

  async leaderIndex(): Promise<number> {
    return this.members.indexOf(await this.#cluster.leader());
  }

  makeLeader(index: number): Promise<void> {
    return this.#cluster.makeLeader(this.members[index]!);
  }

  async stop(): Promise<void> {
    await this.#cluster.close();
    rmSync(this.#directory, { recursive: true, force: true });
    for (const cgroup of this.#cgroups) cgroup.remove();
  }
}
