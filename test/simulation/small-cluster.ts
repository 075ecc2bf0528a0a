// A simulated cluster for scripted tests. Unlike cluster/, it has no random workload or faults.
// Members are numbered from 1, and a parameter named `at` is such a number.

import assert from "node:assert/strict";
import { type Logger, silentLogger } from "../../src/base/log.ts";
import type { Io } from "../../src/io/io.ts";
import { TrackedDisk } from "../../src/io/tracked-disk.ts";
import type { ProcessMemory } from "../../src/server/admission/memory-admission.ts";
import type { BackupStore } from "../../src/server/backup/backup-store.ts";
import { createMember } from "../../src/server/bootstrap/create-member.ts";
import type { ProcessStats } from "../../src/server/health/resources.ts";
import type { Member } from "../../src/server/member/member.ts";
import type { MemberOptions } from "../../src/server/options.ts";
import { RangeResult, range } from "../../src/state/range/range.ts";
import { validSnapshots } from "../../src/storage/wal/read-log.ts";
import { decodeKeyValue } from "../../src/wire/generated/messages/kv.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
} from "../../src/wire/generated/messages/rpc-kv.ts";
import { encodeLeaseGrantRequest } from "../../src/wire/generated/messages/rpc-lease.ts";
import { decodeWatchResponse } from "../../src/wire/generated/messages/rpc-watch.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { RangeView, viewRange } from "../../src/wire/kv-requests.ts";
import { memberOptions } from "./member-options.ts";
import { SimHasher } from "./sim-hasher.ts";
import { urlOf } from "./sim-network.ts";
import { FakeWatchSink } from "../support/watch-sink.ts";
import { SimWorld } from "./world.ts";

const TIMEOUT_MS = 60_000;

export class SmallCluster {
  readonly world: SimWorld;
  readonly failures: string[] = [];
  /** Members that learned of their removal and stopped. */
  readonly removed: Set<Member> = new Set();
  readonly #size: number;
  readonly #overrides: Partial<MemberOptions>;
  readonly #members = new Map<number, Member>();
  readonly #ready = new Set<Member>();
  #requestCount = 0;
  #responseCount = 0;
  log: Logger = silentLogger;
  /** Returns the process statistics of a member, given its wall clock and number. */
  processStats: ((wallMs: number, at: number) => ProcessStats) | undefined;
  /** Returns the memory of a member's process. If unset, memory has no limit. */
  memory: ((at: number) => ProcessMemory) | undefined;
  /** Returns the backup destination, as the process with this clock and disk sees it. */
  backupStore: ((io: Io) => BackupStore) | undefined;
  /** Called on a fatal error, which would make the real process exit. */
  onFatal: (at: number, error: Error) => void = (_, error) => assert.fail(error);

  constructor(seed: number, size: number, options: Partial<MemberOptions> = {}) {
    this.world = new SimWorld(seed);
    this.#size = size;
    this.#overrides = options;
  }

  /** Returns a cluster whose members are ready. */
  static started(seed: number, size: number, options: Partial<MemberOptions> = {}): SmallCluster {
    const cluster = new SmallCluster(seed, size, options);
    cluster.startAll();
    assert.ok(cluster.awaitReady());
    return cluster;
  }

  get running(): Member[] {
    return [...this.#members.values()];
  }

  /** Returns a member by its number, starting at 1. */
  member(at: number): Member {
    const member = this.#members.get(at);
    assert.ok(member !== undefined, `member ${at} is not running`);
    return member;
  }

  get leader(): Member | undefined {
    return this.running.find((member) => member.status.raftStatus().role === "leader");
  }

  numberOf(member: Member): number {
    for (const [at, other] of this.#members) if (other === member) return at;
    return assert.fail("the member is not running");
  }

  startAll(): void {
    for (let at = 1; at <= this.#size; at++) this.start(at);
  }

  optionsOf(at: number, options: Partial<MemberOptions> = {}): MemberOptions {
    const numbers = Array.from({ length: this.#size }, (_, index) => index + 1);
    return {
      ...memberOptions({ maxSnapshots: 5, maxWals: 5 }),
      name: `m${at}`,
      clientUrls: [`http://m${at}:2379`],
      initialCluster: new Map(numbers.map((other) => [`m${other}`, [urlOf(BigInt(other))]])),
      ...this.#overrides,
      ...options,
    };
  }

  start(at: number, options: Partial<MemberOptions> = {}): Member {
    const machine = this.world.machine(BigInt(at));
    // Garbled writes are excluded: they count as corruption, and the member would fail to start.
    machine.disk.fates = ["kept", "lost", "torn"];
    const machineIo = machine.start();
    const disk = new TrackedDisk(machineIo.disk);
    const io = { ...machineIo, disk };
    const { processStats } = this;
    const member: Member = createMember({
      ...(processStats === undefined
        ? {}
        : { processStats: () => processStats(io.clock.wallMs(), at) }),
      ...(this.memory === undefined ? {} : { memory: this.memory(at) }),
      backupStore: this.backupStore?.(io),
      io,
      hasher: new SimHasher(io.clock),
      log: this.log,
      options: this.optionsOf(at, options),
      onFatal: (error) => this.onFatal(at, error),
      flushResponses: () => {},
      onReady: () => this.#ready.add(member),
      onRemoved: () => this.removed.add(member),
      onRestart: () =>
        member.stop(() => {
          // A real member restarts inside its process, where nothing would close a leaked file.
          assert.deepEqual(disk.openPaths, [], "files are open after shutdown");
          machine.kill();
          this.start(at, options);
        }),
    });
    this.#members.set(at, member);
    member.start();
    return member;
  }

  crash(at: number): void {
    this.world.machine(BigInt(at)).crash();
    this.#members.delete(at);
  }

  /** Simulates SIGKILL. Unlike `crash`, this preserves unsynced writes. */
  kill(at: number): void {
    this.world.machine(BigInt(at)).kill();
    this.#members.delete(at);
  }

  stop(at: number): void {
    const member = this.member(at);
    let isStopped = false;
    member.stop(() => {
      isStopped = true;
    });
    assert.ok(this.world.runUntil(() => isStopped, TIMEOUT_MS));
    this.#members.delete(at);
  }

  put(
    member: Member,
    key: string,
    value: string,
    onResponse: () => void = () => {},
    lease = 0n,
  ): void {
    const body = encodePutRequest({ key: Buffer.from(key), value: Buffer.from(value), lease });
    this.#propose(member, RequestField.Put, body, onResponse);
  }

  grant(member: Member, id: bigint, ttl: number): void {
    this.#propose(member, RequestField.LeaseGrant, encodeLeaseGrantRequest({ id, ttl }));
  }

  /** Deletes the keys from `key` up to `rangeEnd`. */
  delete(member: Member, key: string, rangeEnd: string): void {
    const request = { key: Buffer.from(key), rangeEnd: Buffer.from(rangeEnd) };
    this.#propose(member, RequestField.DeleteRange, encodeDeleteRangeRequest(request));
  }

  #propose(member: Member, field: number, body: Uint8Array, onResponse = () => {}): void {
    this.#requestCount++;
    member.admission.writeInternal(field, body, {
      settle: ({ error }) => {
        this.#responseCount++;
        if (error !== null) this.failures.push(error.message);
        onResponse();
      },
      fail: (error) => {
        this.#responseCount++;
        this.failures.push(error.message);
      },
    });
  }

  putMany(member: Member, count: number, prefix = "key"): void {
    for (let at = 0; at < count; at++) this.put(member, `${prefix}${at}`, `value ${at}`);
  }

  /** Watches all keys. Returns a live array to which each event's revision is appended. */
  watchAll(member: Member): number[] {
    const revisions: number[] = [];
    const sink = new FakeWatchSink((response) => {
      for (const { kv } of decodeWatchResponse(response).events) revisions.push(kv!.modRevision);
    });
    const stream = member.watch.openStream(sink, () => assert.fail("compacted"));
    const all = { from: "", to: undefined };
    member.watch.create(stream, { ...all, flags: 0, startRevision: 0, id: 0 });
    return revisions;
  }

  /** Returns the indexes of the snapshot records in the member's WAL, both local and received. */
  snapshotsOf(member: Member): number[] {
    const { disk } = this.world.machine(BigInt(this.numberOf(member)));
    return validSnapshots(disk, "/data/member/wal")
      .map(({ index }) => index)
      .filter((index) => index > 0);
  }

  isReady(member: Member): boolean {
    return this.#ready.has(member);
  }

  awaitReady(): boolean {
    return this.until(() => this.running.every((member) => this.isReady(member)));
  }

  awaitResponses(): boolean {
    return this.until(() => this.#responseCount === this.#requestCount);
  }

  /** Waits until all members have applied the highest commit index. */
  awaitApplied(): boolean {
    const isEqual = (): boolean => {
      const commit = Math.max(...this.running.map((member) => member.status.commitIndex));
      return this.running.every((member) => member.status.appliedIndex === commit);
    };
    return this.until(isEqual);
  }

  until(condition: () => boolean): boolean {
    return this.world.runUntil(condition, TIMEOUT_MS);
  }

  /** Reads a value from the member's local state, like a serializable read. */
  read(member: Member, key: string): string | undefined {
    const request = encodeRangeRequest({ key: Buffer.from(key) });
    const view = new RangeView();
    viewRange(request, 0, request.length, view);
    const result = new RangeResult();
    assert.equal(range(member.mvcc, request, view, result), null);
    const [kv] = result.kvs.views().map((bytes) => decodeKeyValue(bytes));
    return kv === undefined ? undefined : Buffer.from(kv.value).toString();
  }
}
