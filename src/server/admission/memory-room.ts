// Tells how much memory the process has left, and refuses what would need more of it for good, new
// keys and leases, before the system ends the process. A member that was ended would be ended again
// at each start, because all keys are in memory.
//
//   0 ──────────── used ──────── 80 % ──────── 90 % ──── limit
//                                warning       new keys are refused
//
// Older revisions take memory, too. From the warning on, auto-maintenance keeps them few. If they
// grow all the same while new keys are refused, so are changes of existing keys.
//
// V8's heap has a limit of its own, and counts in the same way. Garbage can be half of what a small
// member uses, so it is collected before something changes. That takes some 30 ms. With more than a
// gigabyte garbage makes no difference, and a collection would take longer.
//
// Clients may hold what is left. So a stranger who sends half requests, or reads no responses,
// loses them before anybody's new key is refused.
//
// Like the quota of a prefix, this is checked before a request is proposed, never when it is
// applied: members have different memory, and must have the same keys.

import { humanSize } from "../../base/human-size.ts";
import { latin1 } from "../../base/latin1.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import { type Mvcc, rangeEndText } from "../../state/mvcc/mvcc.ts";
import { OpField, TxnWalker } from "../../state/txn/txn-plan.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { DeleteView, PutView, readDelete, readPut } from "../../wire/kv-requests.ts";
import { Code, RpcError } from "../../wire/status.ts";

const WARNED_SHARE = 0.8;
const REFUSED_SHARE = 0.9;
/** A state ends only when this much less is used than at its beginning: the log stays short. */
const CALM_SHARE = 0.05;
/**
 * Kept for buffers that are garbage: V8 collects them only when they have grown by this much. In a
 * small container they get a quarter of the memory.
 */
const RESERVED_BYTES: number = 64 << 20;
/** The share of the memory for older revisions when it is nearly full, and what one takes. */
const HISTORY_SHARE = 0.025;
const HISTORY_RECORD_BYTES = 20;
/** Leases without keys may take this share of memory before their grants are limited. */
const EMPTY_LEASE_SHARE = 0.15;
/** Heap held by a lease without keys, including its expiry timer on the leader. */
export const EMPTY_LEASE_BYTES = 1024;
/** How fast clients that write new keys at full speed fill the memory. */
const FILLED_BYTES_PER_MS = 20_000;
/** Long keys fill memory faster than that, so this much index growth forces a measurement. */
const REMEASURE_GROWTH_BYTES: number = 2 << 20;
const PERIOD_MS_MIN = 500;
const PERIOD_MS_MAX = 10_000;
/** How long it takes until what clients have lost is garbage. */
const TAKE_BACK_MS = 200;

/** Measures the process; implemented by the program. */
export interface ProcessMemory {
  read(): MemoryUse;
  /** Returns when the system has the memory back. */
  collectGarbage(): void;
  /**
   * Lets clients make the process hold `bytes` more than now, or less: requests that are half sent,
   * responses that nobody reads. Returns true if they are losing some.
   */
  leaveToClients?(bytes: number): boolean;
}

interface MemoryUse {
  /** Memory that the system cannot take back, unlike pages of files. */
  readonly usedBytes: number;
  /** The memory of the machine, or of the container if that has less. */
  readonly limitBytes: number;
  readonly heapUsedBytes: number;
  readonly heapLimitBytes: number;
}

export interface MemoryStats {
  /** The limit of the cgroup, or the memory of the host if that is less. */
  readonly limitBytes: number;
  /** How much more the process can allocate before new keys are rejected. */
  readonly headroomBytes: number;
  /** "high" is above the warning watermark. "exhausted" means that new keys are being rejected. */
  readonly pressure: "normal" | "high" | "exhausted";
}

export const memoryShort: RpcError = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: too little memory for new keys and leases: delete and compact some, or give the member more memory",
);

export const historyTooLong: RpcError = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: too little memory for more revisions: compact, or give the member more memory",
);

export const deletionTooLarge: RpcError = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: too little memory to delete so many keys at once: delete them in smaller parts",
);

/**
 * What a deleted key needs until the database has its tombstone, in addition to the key itself: a
 * copy in the batch and, when that is committed, one in its pages.
 */
const TOMBSTONE_BYTES = 50;
const TOMBSTONE_COPIES = 2;
/** How many keys of a range tell how long its keys are. */
const SAMPLE_KEYS = 64;
const sampled = new Uint32Array(SAMPLE_KEYS);

interface MemoryRoomParts {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly log: Logger;
  readonly mvcc: Pick<Mvcc, "index" | "memoryBytes" | "space">;
  /** If left out, memory has no limit. */
  readonly memory: ProcessMemory | undefined;
}

export class MemoryRoom {
  /** True while new keys and leases are refused. */
  isShort = false;
  /** How many older revisions of keys auto-maintenance should keep. */
  maxHistoryRecords: number = Number.POSITIVE_INFINITY;
  /** Above this many leases without keys, api/leases/empty-lease-limit.ts limits each caller. */
  emptyLeasesMax: number = Number.POSITIVE_INFINITY;
  /** From this many on, all puts are refused while memory is short. */
  #refusedRecords = 0;
  /** The number of older revisions at the last tick at which memory was short. */
  #historyRecords = 0;
  readonly #parts: MemoryRoomParts;
  readonly #put = new PutView();
  readonly #deletion = new DeleteView();
  #isWarned = false;
  /** What was free at the last measurement. */
  #freeBytes = Number.POSITIVE_INFINITY;
  /** True if clients have lost something just before. */
  #isTakenBack = false;
  #nextMs = Number.NEGATIVE_INFINITY;
  /** The size of the index at the last measurement. */
  #measuredIndexBytes = 0;

  constructor(parts: MemoryRoomParts) {
    this.#parts = parts;
  }

  /** Returns what is used, without what new keys can use again, or undefined if it is unknown. */
  measure(): MemoryUse | undefined {
    const { memory, mvcc } = this.#parts;
    const use = memory?.read();
    const spareBytes = mvcc.index.freeSlotFraction * mvcc.memoryBytes;
    return use && { ...use, usedBytes: Math.max(0, use.usedBytes - spareBytes) };
  }

  /** Returns undefined if memory is not measured. */
  stats(): MemoryStats | undefined {
    const use = this.measure();
    if (use === undefined) return undefined;
    const headroomBytes = Math.min(
      REFUSED_SHARE * usableOf(use.limitBytes) - use.usedBytes,
      REFUSED_SHARE * use.heapLimitBytes - use.heapUsedBytes,
    );
    const pressure = this.isShort ? "exhausted" : this.#isWarned ? "high" : "normal";
    return { limitBytes: use.limitBytes, headroomBytes, pressure };
  }

  /** Called on every tick. */
  check(): void {
    this.#measureIfDue();
    if (this.isShort) this.#countHistory();
  }

  /** Adds up all prefixes, which is too slow for every put. */
  #countHistory(): number {
    this.#historyRecords = this.#parts.mvcc.space.total(Column.HistoryRecords);
    return this.#historyRecords;
  }

  #measureIfDue(): void {
    const { clock, memory, mvcc } = this.#parts;
    const nowMs = clock.monotonicMs();
    const indexBytes = mvcc.memoryBytes + mvcc.index.longKeyBytes;
    // Once new keys are rejected, further growth comes from other members and changes nothing.
    const hasGrown =
      !this.isShort && indexBytes - this.#measuredIndexBytes >= REMEASURE_GROWTH_BYTES;
    if (memory === undefined || (nowMs < this.#nextMs && !hasGrown)) return;
    this.#measuredIndexBytes = indexBytes;
    let use = this.measure()!;
    const usableBytes = usableOf(use.limitBytes);
    const isSmall = RESERVED_BYTES > CALM_SHARE * usableBytes;
    if (this.#mayChange(use) && (isSmall || this.#isTakenBack)) {
      // Measure at once: in a tenth of a second, clients that write make as much garbage again.
      memory.collectGarbage();
      use = this.measure()!;
    }
    this.#freeBytes = use.limitBytes - use.usedBytes;
    const roomBytes = WARNED_SHARE * usableBytes - use.usedBytes;
    const leftToClients = this.#mayChange(use) ? roomBytes : Math.max(0, roomBytes);
    if (!this.#isTakenBack && memory.leaveToClients?.(leftToClients)) {
      this.#isTakenBack = true;
      this.#nextMs = nowMs + TAKE_BACK_MS;
      return;
    }
    this.#isTakenBack = false;
    const share = shareOf(use);
    this.#decide(share, use);
    const leftMs = ((REFUSED_SHARE - share) * usableBytes) / FILLED_BYTES_PER_MS;
    const periodMs = this.isShort ? PERIOD_MS_MAX : Math.max(PERIOD_MS_MIN, leftMs);
    this.#nextMs = nowMs + Math.min(PERIOD_MS_MAX, periodMs);
  }

  #mayChange(use: MemoryUse): boolean {
    return this.isShort || shareOf(use) >= (this.#isWarned ? REFUSED_SHARE : WARNED_SHARE);
  }

  #decide(share: number, use: MemoryUse): void {
    const { log } = this.#parts;
    const isAbove = (limit: number, was: boolean): boolean =>
      share >= (was ? limit - CALM_SHARE : limit);
    const fields = {
      used: humanSize(use.usedBytes),
      limit: humanSize(use.limitBytes),
      "heap-used": humanSize(use.heapUsedBytes),
      "heap-limit": humanSize(use.heapLimitBytes),
    };
    const wasWarned = this.#isWarned;
    this.#isWarned = isAbove(WARNED_SHARE, wasWarned);
    if (this.#isWarned && !wasWarned) log.warn("memory is nearly full", fields);
    const allowed = Math.floor((HISTORY_SHARE * use.limitBytes) / HISTORY_RECORD_BYTES);
    this.maxHistoryRecords = this.#isWarned ? allowed : Number.POSITIVE_INFINITY;
    const leaseBytes = EMPTY_LEASE_SHARE * Math.min(usableOf(use.limitBytes), use.heapLimitBytes);
    this.emptyLeasesMax = Math.floor(leaseBytes / EMPTY_LEASE_BYTES);
    const wasShort = this.isShort;
    this.isShort = isAbove(REFUSED_SHARE, wasShort);
    if (this.isShort && !wasShort) {
      this.#refusedRecords = Math.max(this.#countHistory(), allowed) + allowed;
      log.warn("memory is full: new keys and leases are refused", fields);
    } else if (wasShort && !this.isShort) {
      log.info("there is memory for new keys and leases again", fields);
    }
  }

  /** True if puts will soon be refused unless a compaction hurries. */
  get awaitsCompaction(): boolean {
    return this.isShort && this.#historyRecords > this.maxHistoryRecords;
  }

  /** Returns why a request cannot be proposed, or null. */
  refuse(field: number, bytes: Uint8Array, start: number, end: number): RpcError | null {
    // Members that apply it would be ended, and again at each start. Transactions with such
    // deletions are rare, so they are looked at only when memory is nearly full.
    const isDeletion = field === RequestField.DeleteRange;
    if (isDeletion || (this.#isWarned && field === RequestField.Txn)) {
      if (this.#deletesTooMuch(isDeletion, bytes, start, end)) return deletionTooLarge;
    }
    if (!this.isShort) return null;
    if (field === RequestField.LeaseGrant) return memoryShort;
    if (field === RequestField.Put) return this.#refusePut(bytes, start, end);
    if (field !== RequestField.Txn) return null;
    let error: RpcError | null = null;
    new TxnWalker(bytes, start, end).visit({
      compare: () => true,
      op: (op, ...part) => {
        if (op === OpField.Put) error = this.#refusePut(...part);
        return error === null;
      },
    });
    return error;
  }

  #deletesTooMuch(isDeletion: boolean, bytes: Uint8Array, start: number, end: number): boolean {
    if (isDeletion) return this.#deletionBytes(bytes, start, end) > this.#freeBytes;
    let neededBytes = 0;
    new TxnWalker(bytes, start, end).visit({
      compare: () => true,
      op: (op, ...part) => {
        if (op === OpField.DeleteRange) neededBytes += this.#deletionBytes(...part);
        return true;
      },
    });
    return neededBytes > this.#freeBytes;
  }

  /** Returns the memory that a deletion needs for a while. */
  #deletionBytes(bytes: Uint8Array, start: number, end: number): number {
    const { index } = this.#parts.mvcc;
    const deletion = this.#deletion;
    readDelete(bytes, start, end, deletion);
    const { keyStart, keyEnd, rangeEndStart, rangeEndEnd } = deletion;
    if (rangeEndStart === rangeEndEnd) return 0;
    const from = latin1(bytes, keyStart, keyEnd);
    const to = rangeEndText(bytes, rangeEndStart, rangeEndEnd);
    const count = index.countLive(from, to);
    const sampleCount = index.collectLive(from, to, sampled, SAMPLE_KEYS);
    let keyBytes = 0;
    for (let n = 0; n < sampleCount; n++) keyBytes += index.keyOf(sampled[n]!).length;
    const perKey = TOMBSTONE_BYTES + keyBytes / Math.max(1, sampleCount);
    return TOMBSTONE_COPIES * count * perKey;
  }

  #refusePut(bytes: Uint8Array, start: number, end: number): RpcError | null {
    const put = this.#put;
    readPut(bytes, start, end, put);
    if (this.#parts.mvcc.index.find(bytes, put.keyStart, put.keyEnd) < 0) return memoryShort;
    return this.#historyRecords >= this.#refusedRecords ? historyTooLong : null;
  }
}

/** Returns how full the process or its heap is, whichever is fuller. */
function shareOf({ usedBytes, limitBytes, heapUsedBytes, heapLimitBytes }: MemoryUse): number {
  return Math.max(usedBytes / usableOf(limitBytes), heapUsedBytes / heapLimitBytes);
}

function usableOf(limitBytes: number): number {
  return limitBytes - Math.min(RESERVED_BYTES, limitBytes / 4);
}

// What a start says about memory. If there is too little, the system ends it without a word.

/** Logs how much memory the member needs for what it holds. */
export function logMemory(process: ProcessMemory, mvcc: Mvcc, log: Logger): void {
  const { usedBytes, limitBytes } = process.read();
  log.info("memory for the keys", {
    keys: mvcc.index.keyCount,
    size: humanSize(mvcc.memoryBytes),
    used: humanSize(usedBytes),
    limit: humanSize(limitBytes),
  });
}

/** Warns as soon as a restore shows that the keys will need more memory than there is. */
export class MemoryForecast {
  readonly #memory: ProcessMemory;
  readonly #log: Logger;
  readonly #beganBytes: number;
  #isWarned = false;

  constructor(memory: ProcessMemory, log: Logger) {
    this.#memory = memory;
    this.#log = log;
    this.#beganBytes = memory.read().usedBytes;
  }

  /** `share` of the restore is done. */
  check(share: number): void {
    const { usedBytes, limitBytes } = this.#memory.read();
    const neededBytes = this.#beganBytes + (usedBytes - this.#beganBytes) / share;
    // Earlier, buffers that are garbage would decide.
    const isNear = usedBytes >= WARNED_SHARE * limitBytes;
    if (this.#isWarned || !isNear || neededBytes < limitBytes) return;
    this.#isWarned = true;
    this.#log.warn("the keys need more memory than there is: give the member more", {
      needed: humanSize(neededBytes),
      limit: humanSize(limitBytes),
    });
  }
}
