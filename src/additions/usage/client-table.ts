// Counts the reads and writes of each client (server/client-identity.ts), in bounded memory. A
// client has one row. A connection's `ClientInfo` caches that row, so that a request costs only a
// few additions.
//
// Up to MAX_CLIENTS rows count writes, and up to MAX_CLIENTS count reads, so that many readers
// cannot displace the busiest writer, or vice versa. A row is in the table while it counts either.
// If there is no room for another client:
//
//   write   The client replaces the writer with the fewest recent writes, and inherits that count
//           as its error bound. This is the Space-Saving algorithm (Metwally et al., 2005). Every
//           client with more than 1/MAX_CLIENTS of the recent writes is listed, however many others
//           come and go. The counts decay, so that past clients do not outrank the current ones.
//   read    The client shares the overflow counters until `evictIdleReaders` makes room, because
//           replacing a reader would cost a table scan on most reads.
//
// The table holds only statistics. Any client can cause evictions, so the state of a limit must
// never be kept here (see admission/rate-limiter.ts).

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { maxOf } from "../../base/lists.ts";
import { clientIdOf, identifyCaller } from "../../server/client-identity.ts";
import type { ClientCounter, WriteKind } from "../../server/recorders.ts";
import type { ClientReads, ClientSelector } from "../../wire/generated/messages/quorate.ts";
import type { ClientInfo } from "../../wire/rpc.ts";

/** The number of clients in each report: of writers, of readers and of watchers. */
export const MAX_CLIENTS = 256;

/** Exponential decay of the recent writes per 10 seconds. The half-life is 31 seconds. */
const DECAY_PER_INTERVAL = 0.8;
/** A writer is forgotten when it has been idle for this long. */
const MAX_IDLE_MS = 24 * 3600_000;

class WriteCounters {
  readonly client: ClientSelector;
  /** Number of writes, indexed by WriteKind. */
  readonly counts: number[] = [0, 0, 0, 0];
  bytes = 0;
  /** `bytes` at the last `decayWriters`. */
  sampledBytes = 0;
  rejected = 0;
  /** Writes and rejections, with exponential decay. */
  recentWrites = 0;
  /** The weight of the writer that was evicted to make room, with the same decay. */
  inheritedWeight: number;
  /** An upper bound on the recent writes of this client before it got these counters. */
  readonly maxUncountedWrites: number;
  /** The time of the client's latest write. */
  lastMs = 0;

  constructor(client: ClientSelector, inheritedWeight: number) {
    this.client = client;
    this.inheritedWeight = inheritedWeight;
    this.maxUncountedWrites = Math.round(inheritedWeight);
  }

  get writes(): number {
    const [puts = 0, txns = 0, deletes = 0, leases = 0] = this.counts;
    return puts + txns + deletes + leases;
  }

  /** The writer with the lowest weight is evicted first. */
  get weight(): number {
    return this.recentWrites + this.inheritedWeight;
  }
}

class ClientRow {
  readonly id: string;
  readonly client: ClientSelector;
  writer: WriteCounters | null = null;
  reader: ClientReads | null = null;
  /** The number of reads at the last `evictIdleReaders`, or -1 if the reader is newer. */
  previousReads = -1;

  constructor(id: string, client: ClientSelector) {
    this.id = id;
    this.client = client;
  }

  get isInTable(): boolean {
    return this.writer !== null || this.reader !== null;
  }
}

export class ClientTable implements ClientCounter {
  /** The totals of all clients, including evicted ones. */
  totalWrites = 0;
  writtenBytes = 0;
  rejectedWrites = 0;
  /** The client that wrote the most bytes between the last two calls of `decayWriters`. */
  heaviestWriter: { readonly client: ClientSelector; readonly bytesPerSecond: number } | undefined;
  readonly #maxClients: number;
  readonly #rows = new KeyedMap<string, ClientRow>();
  #writerCount = 0;
  #readerCount = 0;
  /**
   * When `decayWriters` last ran. It is a lower bound for the time of a write, because
   * `recordWrite` receives a cached time, which can be far in the past on an idle member.
   */
  #lastDecayMs = 0;
  readonly #overflow: ClientReads = { client: undefined, reads: 0, keys: 0, bytes: 0 };

  constructor(maxClients: number = MAX_CLIENTS) {
    this.#maxClients = maxClients;
  }

  // --- Writes

  recordWrite(
    clientInfo: ClientInfo,
    user: string,
    kind: WriteKind,
    bytes: number,
    nowMs: number,
  ): void {
    const writer = this.#writerOf(clientInfo, user);
    writer.counts[kind]!++;
    writer.recentWrites++;
    writer.bytes += bytes;
    writer.lastMs = Math.max(nowMs, this.#lastDecayMs);
    this.totalWrites++;
    this.writtenBytes += bytes;
  }

  /**
   * Counts a write that a quota or a limit has rejected. The client is listed even if `recordWrite`
   * was never called for it, as when a throttle blocks all its writes.
   */
  recordRejectedWrite(clientInfo: ClientInfo, user: string, nowMs: number): void {
    const writer = this.#writerOf(clientInfo, user);
    writer.rejected++;
    writer.lastMs = Math.max(nowMs, this.#lastDecayMs);
    writer.recentWrites++;
    this.rejectedWrites++;
  }

  /**
   * Returns the clients that are busiest now. Recent writes are divided by the seconds for which
   * the client has been idle, so that a finished burst does not outrank a new client.
   */
  topWriters(limit: number): WriteCounters[] {
    const writers = [...this.#rows.values()].flatMap(({ writer }) => writer ?? []);
    const latestMs = maxOf(writers.map(({ lastMs }) => lastMs));
    const score = ({ recentWrites, lastMs }: WriteCounters): number =>
      recentWrites / (1 + (latestMs - lastMs) / 1000);
    return writers.sort((a, b) => score(b) - score(a)).slice(0, limit);
  }

  /** Ages the recent writes, and evicts long-idle writers. Call it every 10 seconds. */
  decayWriters(nowMs: number): void {
    this.#findHeaviestWriter(nowMs - this.#lastDecayMs);
    this.#lastDecayMs = nowMs;
    for (const row of this.#rows.values()) {
      if (row.writer === null) continue;
      row.writer.recentWrites *= DECAY_PER_INTERVAL;
      row.writer.inheritedWeight *= DECAY_PER_INTERVAL;
      if (nowMs - row.writer.lastMs > MAX_IDLE_MS) this.#removeWriter(row);
    }
  }

  #findHeaviestWriter(elapsedMs: number): void {
    this.heaviestWriter = undefined;
    let maxBytes = 0;
    for (const { writer, client } of this.#rows.values()) {
      if (writer === null) continue;
      const bytes = writer.bytes - writer.sampledBytes;
      writer.sampledBytes = writer.bytes;
      if (bytes <= maxBytes) continue;
      maxBytes = bytes;
      const bytesPerSecond = Math.ceil((1000 * bytes) / Math.max(1, elapsedMs));
      this.heaviestWriter = { client, bytesPerSecond };
    }
  }

  #writerOf(clientInfo: ClientInfo, user: string): WriteCounters {
    const row = this.#rowOf(clientInfo, user, lastWriteRow(clientInfo));
    clientInfo.lastWriteRow = row;
    if (row.writer !== null) return row.writer;
    const inheritedWeight = this.#writerCount < this.#maxClients ? 0 : this.#evictWriter();
    row.writer = new WriteCounters(row.client, inheritedWeight);
    this.#writerCount++;
    this.#rows.set(row.id, row);
    return row.writer;
  }

  /** Evicts the writer with the lowest weight, and returns that weight. */
  #evictWriter(): number {
    let lightest: ClientRow | undefined;
    let lowestWeight = Number.POSITIVE_INFINITY;
    for (const row of this.#rows.values()) {
      if (row.writer === null || row.writer.weight >= lowestWeight) continue;
      lightest = row;
      lowestWeight = row.writer.weight;
    }
    assert(lightest !== undefined, "the client table has no writer to evict", this.#writerCount);
    this.#removeWriter(lightest);
    return lowestWeight;
  }

  #removeWriter(row: ClientRow): void {
    row.writer = null;
    this.#writerCount--;
    if (!row.isInTable) this.#rows.delete(row.id);
  }

  // --- Reads

  /** Counts a read request, whether or not it succeeds. */
  beginRead(clientInfo: ClientInfo, user: string): void {
    const row = this.#rowOf(clientInfo, user, lastReadRow(clientInfo));
    clientInfo.lastReadRow = row;
    if (row.reader === null && this.#readerCount < this.#maxClients) {
      row.reader = { client: row.client, reads: 0, keys: 0, bytes: 0 };
      row.previousReads = -1;
      this.#readerCount++;
      this.#rows.set(row.id, row);
    }
    (row.reader ?? this.#overflow).reads++;
  }

  /** Adds a response to the totals of the client from this connection's last `beginRead`. */
  addResponse(clientInfo: ClientInfo, keys: number, bytes: number): void {
    const row = lastReadRow(clientInfo);
    if (row === null) return;
    const reader = row.reader ?? this.#overflow;
    reader.keys += keys;
    reader.bytes += bytes;
  }

  /** If there is no room for another reader, evicts those that were idle since the last call. */
  evictIdleReaders(): void {
    const isFull = this.#readerCount >= this.#maxClients;
    for (const row of this.#rows.values()) {
      if (row.reader === null) continue;
      if (isFull && row.previousReads === row.reader.reads) {
        row.reader = null;
        this.#readerCount--;
        if (!row.isInTable) this.#rows.delete(row.id);
      } else row.previousReads = row.reader.reads;
    }
  }

  /** Returns the clients that have read, followed by the overflow counters if they are in use. */
  readers(): ClientReads[] {
    const listed = [...this.#rows.values()].flatMap(({ reader }) => reader ?? []);
    return this.#overflow.reads > 0 ? [...listed, this.#overflow] : listed;
  }

  /** Returns the client's row. If the table has none, returns one that the caller may add. */
  #rowOf(clientInfo: ClientInfo, user: string, cached: ClientRow | null): ClientRow {
    // Credentials belong to a request, so one connection can carry several users.
    if (cached !== null && cached.client.user === user) {
      // If the cached row is not in the table, another connection of the same client may have added
      // a new row, which takes precedence.
      return cached.isInTable ? cached : (this.#rows.get(cached.id) ?? cached);
    }
    const client = identifyCaller(clientInfo, user);
    const id = clientIdOf(client);
    return this.#rows.get(id) ?? new ClientRow(id, client);
  }
}

function lastWriteRow(clientInfo: ClientInfo): ClientRow | null {
  return clientInfo.lastWriteRow as ClientRow | null;
}

function lastReadRow(clientInfo: ClientInfo): ClientRow | null {
  return clientInfo.lastReadRow as ClientRow | null;
}

/** Returns the user of the latest write on a connection, or "" if there was none. */
export function lastWriteUser(clientInfo: ClientInfo): string {
  return lastWriteRow(clientInfo)?.client.user ?? "";
}

/** Returns the user of the latest read on a connection, or "" if there was none. */
export function lastReadUser(clientInfo: ClientInfo): string {
  return lastReadRow(clientInfo)?.client.user ?? "";
}
