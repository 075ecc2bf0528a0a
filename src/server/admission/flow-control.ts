// Decides how much to slow down writes while a member is falling behind, so that the cluster does
// not accept more than it can sustain. write-queue.ts enforces the result before a write is
// proposed.
//
// Each member measures its own pressure, as the higher of two values:
//
//                     pressure 0              pressure 1
//   compaction debt   up to the allowance     twice the allowance
//   apply lag         up to 250 ms            1.5 s
//
// Each write's delay grows with the pressure, so the rate settles at what the member can sustain.
// Every member applies every write, wherever its client is connected. A member under pressure
// therefore reports it to its peers (`Peer.Pressure` in proto/peer.proto), and nothing is sent
// otherwise.
//
// A member delays its clients for its own pressure, and for that of the least affected quorum.
// A minority therefore slows down only its own clients. Members that run etcd report no pressure.

import { assert } from "../../base/assert.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Network } from "../../io/io.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Members } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import { callPeer, type IncomingCall } from "../peer-rpc.ts";

/** The apply lag at which pressure begins. A slow fsync or a large transaction stays below it. */
const MAX_NORMAL_LAG_MS = 250;
/** The apply lag at pressure 1. Requests that wait for apply time out after about 7 s. */
const FULL_PRESSURE_LAG_MS = 1500;
/** Bounds the memory for measuring the apply lag. */
const MAX_LAG_SAMPLES = 100;
const REPORT_INTERVAL_MS = 200;
/** A report is valid for this long, because its sender may have failed. */
const REPORT_TTL_MS = 1000;
/**
 * Writes up to this rate are not delayed for history or flow control. It is enough for 1,000 small
 * writes a second.
 */
const MIN_BYTES_PER_MS = 1024;
/** Lower pressure delays writes too little to be worth a log message. */
const MIN_LOGGED_PRESSURE = 0.4;
/** The minimum time between two log messages, because the pressure can hover around 0. */
const LOG_INTERVAL_MS = 60_000;

assert(MAX_NORMAL_LAG_MS < FULL_PRESSURE_LAG_MS, "pressure has no range in which to rise");
assert(2 * REPORT_INTERVAL_MS < REPORT_TTL_MS, "one lost report ends a member's pressure");

interface FlowControlDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly network: Pick<Network, "request" | "activeSinceMs">;
  readonly members: Pick<Members, "all" | "find">;
  readonly raft: Pick<Raft, "commit" | "stableIndex">;
  readonly backend: Pick<Backend, "appliedIndex">;
  /** See `Compactor.measureDebt`. */
  readonly compactionDebtBytes: () => number;
  readonly debtAllowanceBytes: number;
}

export class FlowControl {
  /** The pressure that this member's clients are delayed for, from 0 to 1. */
  slowdown = 0;
  /**
   * See `MIN_BYTES_PER_MS`. It is lower only if the allowance for compaction debt is tiny, as in
   * simulations.
   */
  readonly minBytesPerMs: number;
  readonly #deps: FlowControlDeps;
  #pressure = 0;
  /** When each commit index that is not applied yet was first seen, oldest first. */
  readonly #unapplied: { readonly atMs: number; index: number }[] = [];
  readonly #reports = new KeyedMap<bigint, { readonly atMs: number; readonly pressure: number }>();
  /** The peers that `#report` is running for. */
  readonly #recipients = new KeyedSet<bigint>();
  #loggedAtMs = Number.NEGATIVE_INFINITY;

  constructor(deps: FlowControlDeps) {
    this.#deps = deps;
    this.minBytesPerMs = Math.min(MIN_BYTES_PER_MS, deps.debtAllowanceBytes / 1000);
  }

  /** Measures the pressure and updates `slowdown`. Called once per heartbeat interval. */
  tick(): void {
    const { clock, log, compactionDebtBytes, debtAllowanceBytes } = this.#deps;
    const nowMs = clock.monotonicMs();
    const debtBytes = compactionDebtBytes();
    const lagMs = this.#measureApplyLag(nowMs);
    this.#pressure = Math.max(
      0,
      debtBytes / debtAllowanceBytes - 1,
      (lagMs - MAX_NORMAL_LAG_MS) / (FULL_PRESSURE_LAG_MS - MAX_NORMAL_LAG_MS),
    );
    this.slowdown = Math.min(1, Math.max(this.#pressure, this.#slowdownForPeers(nowMs)));
    if (this.#pressure > 0) this.#startReporting();
    if (this.#pressure < MIN_LOGGED_PRESSURE || nowMs - this.#loggedAtMs < LOG_INTERVAL_MS) return;
    this.#loggedAtMs = nowMs;
    log.info("slowing down writes, because this member is falling behind", {
      "compaction-debt-bytes": Math.round(debtBytes),
      "apply-lag": `${Math.round(lagMs)}ms`,
    });
  }

  /** Handles a peer's report of its pressure. */
  handlePressure({ request, senderId, respond, reject }: IncomingCall<"Pressure">): void {
    if (senderId === undefined) {
      reject("the sender is not a member of this cluster");
      return;
    }
    const pressure = request.pressurePermille / 1000;
    this.#reports.set(senderId, { atMs: this.#deps.clock.monotonicMs(), pressure });
    respond({});
  }

  /** Returns for how long the oldest entry that is not applied has been committed and durable. */
  #measureApplyLag(nowMs: number): number {
    const { raft, backend } = this.#deps;
    const samples = this.#unapplied;
    while (samples.length > 0 && samples[0]!.index <= backend.appliedIndex) samples.shift();
    const newest = samples.at(-1);
    // Count only entries that are already durable here. The others are waiting for a WAL sync, and
    // throttling writes would not make a slow sync faster.
    const index = Math.min(raft.commit, raft.stableIndex);
    if (index > (newest?.index ?? backend.appliedIndex)) {
      if (samples.length < MAX_LAG_SAMPLES) samples.push({ atMs: nowMs, index });
      else newest!.index = index;
    }
    return nowMs - (samples[0]?.atMs ?? nowMs);
  }

  #slowdownForPeers(nowMs: number): number {
    const { members, memberId } = this.#deps;
    for (const [id, { atMs }] of this.#reports) {
      if (nowMs - atMs > REPORT_TTL_MS) this.#reports.delete(id);
    }
    if (this.#reports.size === 0) return 0;
    const pressures = members
      .all()
      .filter(({ isLearner }) => !isLearner)
      .map(({ id }) => (id === memberId ? this.#pressure : (this.#reports.get(id)?.pressure ?? 0)))
      .sort((left, right) => left - right);
    // The highest pressure within the least affected quorum.
    return pressures[Math.floor(pressures.length / 2)] ?? 0;
  }

  #startReporting(): void {
    const { members, memberId, tasks } = this.#deps;
    for (const { id } of members.all()) {
      if (id === memberId || this.#recipients.has(id)) continue;
      tasks.spawn("pressure report", this.#report(id));
    }
  }

  /** Each peer has its own task, so that an unreachable one does not delay the others' reports. */
  *#report(id: bigint): Task {
    const { clock, members } = this.#deps;
    this.#recipients.add(id);
    try {
      for (let pressure = this.#pressure; pressure > 0; ) {
        pressure = this.#pressure;
        yield* callPeer(this.#deps, {
          peer: { id, peerUrls: members.find(id)?.peerUrls ?? [] },
          method: "Pressure",
          request: { pressurePermille: Math.round(1000 * Math.min(1, pressure)) },
          timeoutMs: REPORT_TTL_MS,
        });
        yield* sleep(clock, REPORT_INTERVAL_MS);
      }
    } finally {
      this.#recipients.delete(id);
    }
  }
}
