// A simulated cluster with injectable process statistics, against which `etcdctl status` can run.

import assert from "node:assert/strict";
import type { PeerError } from "../../../src/io/peer-error.ts";
import type { Audience } from "../../../src/server/health/redaction.ts";
import type { ProcessStats } from "../../../src/server/health/resources.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { NO_REQUESTS } from "../../../src/server/usage/request-window.ts";
import {
  encodeHealthReport,
  type HealthReport,
} from "../../../src/wire/generated/messages/quorate.ts";
import { Code, RpcError } from "../../../src/wire/status.ts";
import { type FakeSetup, type RunResult, run } from "../../support/fake-etcdctl.ts";
import { SmallCluster } from "../small-cluster.ts";

export const MINUTE_MS = 60_000;
export const DAY_MS: number = 24 * 60 * MINUTE_MS;

/** Smaller databases are reported with this size, so that golden files survive format changes. */
const SMALL_DB_BYTES = 100_000;

export class StatusCluster extends SmallCluster {
  /** Overrides of the process statistics, by member number. */
  readonly stats: Map<number, Partial<ProcessStats>> = new Map();
  /** Members that appear to etcdctl as etcd instead of Quorate. */
  readonly goMembers: Set<number> = new Set();
  /** The access level that members grant to etcdctl. */
  audience: Audience = "admin";
  readonly #endpoints: string;

  /** Starts the members and makes m1 the leader. */
  constructor(size: number, options: Partial<MemberOptions> = {}) {
    super(1, size, options);
    this.#endpoints = Array.from({ length: size }, (_, at) => `http://m${at + 1}:2379`).join();
    this.processStats = (_, at) => this.#statsOf(at);
    this.memory = (at) => ({
      read: () => {
        const usedBytes = this.#statsOf(at).rssBytes;
        return { usedBytes, limitBytes: 2e9, heapUsedBytes: 3e7, heapLimitBytes: 1e9 };
      },
      collectGarbage: () => {},
    });
    this.startAll();
    assert.ok(this.awaitReady());
    this.elect(1);
    this.put(this.member(1), "a", "1");
    assert.ok(this.awaitResponses() && this.awaitApplied());
  }

  get wallMs(): number {
    return this.world.machine(1n).clock.wallMs();
  }

  elect(at: number): void {
    const { id } = this.member(at);
    if (this.leader?.id !== id) this.leader!.leadership.move(id, () => {});
    assert.ok(this.until(() => this.running.every((one) => one.status.raftStatus().lead === id)));
  }

  /** Kills a member, starts it with `options`, and waits until it has rejoined. */
  restart(at: number, options: Partial<MemberOptions> = {}): void {
    this.kill(at);
    this.start(at, options);
    assert.ok(this.awaitReady() && this.awaitApplied());
  }

  /** Sets statistics on all running members. */
  setStats(stats: Partial<ProcessStats>): void {
    for (const member of this.running) this.stats.set(this.numberOf(member), stats);
  }

  /** Makes new peer requests from one member to another fail, while Raft streams stay open. */
  failProbes(from: number, to: number, error: PeerError): void {
    const network = this.world.network.networkOf(BigInt(from))!;
    const sendRequest = network.request.bind(network);
    network.request = (url, request, done) => {
      if (url.includes(`m${to}:`)) network.later(() => done(error));
      else sendRequest(url, request, done);
    };
  }

  report(at: number, audience: Audience = "admin"): HealthReport {
    let report: HealthReport | undefined;
    this.member(at).health.report(audience, (result) => {
      assert.ok("status" in result);
      report = result;
    });
    assert.ok(this.until(() => report !== undefined));
    return report!;
  }

  /** Runs `etcdctl status`, by default with the endpoints of all initial members. */
  status(...flags: readonly string[]): Promise<RunResult> {
    const hasEndpoints = flags.some((flag) => flag.startsWith("--endpoints"));
    const words = ["status", ...(hasEndpoints ? [] : [`--endpoints=${this.#endpoints}`]), ...flags];
    return run(words, {
      byEndpoint: (endpoint) => this.#serve(Number(/m(\d)/.exec(endpoint)?.[1])),
    });
  }

  #serve(at: number): FakeSetup {
    return {
      isUp: this.running.some((member) => this.numberOf(member) === at),
      respond: () => {
        if (this.goMembers.has(at)) throw new RpcError(Code.Unimplemented, "unknown service");
        const report = structuredClone(this.report(at, this.audience));
        for (const { report: memberReport } of report.members) {
          if (memberReport === undefined) continue;
          memberReport.version = "0.1.0";
          if (memberReport.dbSize > SMALL_DB_BYTES) continue;
          memberReport.dbSize = SMALL_DB_BYTES;
          memberReport.resources.find(({ kind }) => kind === "backend-quota")!.used =
            SMALL_DB_BYTES;
        }
        const { headerTemplate: header, status } = this.member(at);
        return encodeHealthReport({
          ...report,
          header: header.encode(status.revision, status.term),
        });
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
      requests: NO_REQUESTS,
      supervisor: "systemd:etcd",
      ...this.stats.get(at),
    };
  }
}
