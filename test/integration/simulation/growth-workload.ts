// Three workloads from etcd's issue tracker that exhaust the quota: a status key that is rewritten
// forever, two clients that poll one lock, and services that are created, updated 50 times and
// deleted. Time is simulated in coarse steps, and the quota is scaled down with the load.

import assert from "node:assert/strict";
import type { Member } from "../../../src/server/member/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { Column } from "../../../src/state/accounting/prefix-tree.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeLeaseGrantRequest } from "../../../src/wire/generated/messages/rpc-lease.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

/** A day's load is compressed into four hours, because idle time is slow to simulate. */
const DAY_MS = 4 * 3600_000;
const MIB = 1024 ** 2;
/** The pages for the summary of the 42 deleted keys, which is neither live data nor history. */
const SUMMARY_BYTES = 8192;
const isVerbose = process.env["AUTO_MAINTENANCE_VERBOSE"] === "1";

/** Coarse ticks, because a month of heartbeats would take most of the CPU time. */
const OPTIONS: Partial<MemberOptions> = {
  tickMs: 60_000,
  electionMs: 600_000,
  autoMaintenance: "on",
  quotaBackendBytes: 8 * MIB,
  snapshotCount: 2000,
  snapshotCatchupEntries: 500,
  backendBatchIntervalMs: 1000,
  compactionSleepMs: 10,
};

interface Failure {
  readonly message: string;
}

export class GrowthWorkload {
  readonly cluster: TestCluster;
  maxFileBytes = 0;
  /** The highest ratio of the file's size to its live and retained data. */
  maxRatio = 0;
  writes = 0;
  readonly errors: string[] = [];

  constructor(seed: number, size: number, options: Partial<MemberOptions> = {}) {
    this.cluster = new TestCluster({ seed, size, options: { ...OPTIONS, ...options } });
    this.cluster.startAll();
    const { world } = this.cluster;
    assert.ok(
      world.runUntil(() => this.cluster.leader !== undefined, 3600_000),
      "no leader was elected",
    );
    world.runFor(3600_000);
    this.#propose(RequestField.LeaseGrant, encodeLeaseGrantRequest({ id: 77n, ttl: 3600 }));
    this.#propose(RequestField.LeaseGrant, encodeLeaseGrantRequest({ id: 0x6f1an, ttl: 1e9 }));
    this.#propose(RequestField.LeaseGrant, encodeLeaseGrantRequest({ id: 0x6f1bn, ttl: 1e9 }));
  }

  /** Simulates one day in which `services` are created, updated and deleted. */
  simulateDay(services: number, steps = 144): void {
    const { world } = this.cluster;
    // Each service is created, updated 50 times and deleted.
    const changes = services * 52;
    let done = 0;
    for (let step = 0; step < steps; step++) {
      for (let i = 0; i < 8; i++) this.#put("/service/batman/status", "s".repeat(700));
      this.#poll(0x6f1an);
      this.#poll(0x6f1bn);
      for (; done < (changes * (step + 1)) / steps; done++) this.#changeService(services, done);
      for (let part = 0; part < 6; part++) {
        world.runFor(DAY_MS / steps / 6);
        this.#measure();
      }
    }
  }

  /** Simulates a TryLock that does not get the lock. */
  #poll(lease: bigint): void {
    const key = `my-lock/${lease.toString(16)}`;
    this.#put(key, "", lease);
    this.#propose(RequestField.DeleteRange, encodeDeleteRangeRequest({ key: Buffer.from(key) }));
  }

  /**
   * Makes change number `index` of a sequence that creates, updates and then deletes all services.
   */
  #changeService(services: number, index: number): void {
    const round = Math.floor(index / services);
    const key = `/registry/services/specs/test/service-${index % services}`;
    if (round < 51) this.#put(key, `${round}`.padEnd(900, "v"));
    else
      this.#propose(RequestField.DeleteRange, encodeDeleteRangeRequest({ key: Buffer.from(key) }));
  }

  #put(key: string, value: string, lease = 0n): void {
    const request = { key: Buffer.from(key), value: Buffer.from(value), lease };
    this.#propose(RequestField.Put, encodePutRequest(request));
  }

  #propose(field: number, body: Uint8Array): void {
    this.writes++;
    const fail = (error: Failure | null): void => {
      if (error !== null) this.errors.push(error.message);
    };
    const waiter = {
      settle: (o: { error: Failure | null }) => fail(o.error),
      fail,
    };
    this.cluster.leader!.admission.chain.writeInternal(field, body, waiter);
  }

  #measure(): void {
    for (const member of this.cluster.running) {
      const { spaceUsage } = member.mvcc;
      const dataBytes = spaceUsage.total(Column.LiveBytes) + spaceUsage.total(Column.HistoryBytes);
      const file = member.backend.sizeBytes;
      this.maxFileBytes = Math.max(this.maxFileBytes, file);
      // A few free pages always remain, and auto-maintenance does not defragment for a small gain.
      const slackBytes = OPTIONS.quotaBackendBytes! / 256 + 64 * 1024 + SUMMARY_BYTES;
      const ratio = (file - slackBytes) / dataBytes;
      this.maxRatio = Math.max(this.maxRatio, ratio);
    }
  }

  printReport(name: string): void {
    if (!isVerbose) return;
    const kib = (bytes: number): string => `${Math.round(bytes / 1024)} KiB`;
    const ratio = this.maxRatio.toFixed(2);
    const summary = `${this.writes} writes, largest file ${kib(this.maxFileBytes)}, ratio ${ratio}`;
    const lines = [`${name}: ${summary}`];
    for (const [index, member] of this.cluster.running.entries()) {
      lines.push(`member ${index + 1}: file ${kib(member.backend.sizeBytes)}`);
      for (const event of member.maintenance.scheduler.auto.events) {
        const day = ((event.unixMs - firstMs(member)) / DAY_MS).toFixed(1);
        const sizes = `${kib(event.bytesBefore)} → ${kib(event.bytesAfter)}`;
        lines.push(`  +${day} d ${event.action} ${event.result}: ${sizes}, ${event.reason}`);
      }
    }
    process.stdout.write(`${lines.join("\n")}\n`);
  }
}

function firstMs(member: Member): number {
  return member.maintenance.scheduler.auto.events[0]?.unixMs ?? 0;
}

export function countActions(member: Member, action: string): number {
  const { events } = member.maintenance.scheduler.auto;
  return events.filter((event) => event.action === action && event.result === "done").length;
}
