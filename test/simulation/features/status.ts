// Runs `etcdctl status` against a `TestCluster`, whose process statistics the test can set.

import assert from "node:assert/strict";
import type { Audience } from "../../../src/additions/health/redaction.ts";
import type { ProcessStats } from "../../../src/additions/health/resources.ts";
import { serviceContext } from "../../../src/api/api.ts";
import { encodeHealthReport } from "../../../src/wire/generated/messages/quorate.ts";
import { NOT_WAITING } from "../../../src/wire/request-outcomes.ts";
import { Code, RpcError } from "../../../src/wire/status.ts";
import { type FakeSetup, type RunResult, run } from "../../support/fake-etcdctl.ts";
import type { HostDeps, SimNode } from "../cluster/sim-node.ts";
import type { TestCluster } from "../test-cluster.ts";
import type { Feature } from "./feature.ts";

export const MINUTE_MS = 60_000;
export const DAY_MS: number = 24 * 60 * MINUTE_MS;

/** Smaller databases are reported with this size, so that golden files survive format changes. */
const SMALL_DB_BYTES = 100_000;

export class StatusFeature implements Feature {
  /** Overrides of the process statistics, by member number. */
  readonly stats: Map<number, Partial<ProcessStats>> = new Map();
  /** Members that appear to etcdctl as etcd instead of Quorate. */
  readonly goMembers: Set<number> = new Set();
  /** The access level that members grant to etcdctl. */
  audience: Audience = "admin";
  readonly #cluster: TestCluster;
  readonly #endpoints: string;

  constructor(cluster: TestCluster) {
    this.#cluster = cluster;
    const numbers = Array.from({ length: cluster.size }, (_, index) => index + 1);
    this.#endpoints = numbers.map((at) => `http://m${at}:2379`).join();
  }

  /** Makes m1 the leader and stores one key, so that the output does not depend on the seed. */
  setUp(): void {
    const cluster = this.#cluster;
    cluster.elect(1);
    cluster.put(cluster.member(1), "a", "1");
    assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  }

  depsFor({ number }: SimNode): Partial<HostDeps> {
    return {
      processStats: () => this.#statsOf(number),
      memory: {
        read: () => {
          const usedBytes = this.#statsOf(number).rssBytes;
          return { usedBytes, limitBytes: 2e9, heapUsedBytes: 3e7, heapLimitBytes: 1e9 };
        },
        collectGarbage: () => {},
      },
    };
  }

  /** Sets statistics on all running members. */
  setStats(stats: Partial<ProcessStats>): void {
    const cluster = this.#cluster;
    for (const member of cluster.running) this.stats.set(cluster.numberOf(member), stats);
  }

  /** Counts requests on all running members, as their transports would. */
  recordRequests(type: "reads" | "writes", count: number, error: RpcError | null): void {
    for (const { metrics } of this.#cluster.running) {
      for (let n = 0; n < count; n++) metrics.requests[type].recordResponse(error, NOT_WAITING);
    }
  }

  /** Runs `etcdctl status`, by default with the endpoints of all initial members. */
  run(...flags: readonly string[]): Promise<RunResult> {
    const hasEndpoints = flags.some((flag) => flag.startsWith("--endpoints"));
    const words = ["status", ...(hasEndpoints ? [] : [`--endpoints=${this.#endpoints}`]), ...flags];
    return run(words, {
      byEndpoint: (endpoint) => this.#serve(Number(/m(\d)/.exec(endpoint)?.[1])),
    });
  }

  #serve(at: number): FakeSetup {
    return {
      isUp:
        this.goMembers.has(at) ||
        this.#cluster.running.some((member) => this.#cluster.numberOf(member) === at),
      respond: () => {
        if (this.goMembers.has(at)) throw new RpcError(Code.Unimplemented, "unknown service");
        const report = structuredClone(this.#cluster.report(at, this.audience));
        for (const { report: memberReport } of report.members) {
          if (memberReport === undefined) continue;
          memberReport.version = "0.1.0";
          if (memberReport.dbSize > SMALL_DB_BYTES) continue;
          memberReport.dbSize = SMALL_DB_BYTES;
          memberReport.resources.find(({ kind }) => kind === "backend-quota")!.used =
            SMALL_DB_BYTES;
        }
        const { headers } = serviceContext(this.#cluster.member(at));
        return encodeHealthReport({ ...report, header: headers.encode() });
      },
    };
  }

  #statsOf(at: number): ProcessStats {
    return {
      cpuMs: 0,
      longestStallMs: 5,
      rssBytes: 120e6,
      connections: 30,
      maxConnections: 1000,
      disks: [{ path: "/var/lib/etcd", usedBytes: 2e9, totalBytes: 20e9 }],
      certificates: [],
      restartRisks: [],
      supervisor: "systemd:etcd",
      ...this.stats.get(at),
    };
  }
}
