// Counts writes and bytes per client, in bounded memory. A client is identified by user,
// certificate, address and user agent, so one that opens a connection per request is still counted
// as a single client. Each client's counters form one row. The connection's `ClientInfo` caches
// that row in `usageRow`, so that a put costs only a few additions.
//
// The number of rows is fixed, and eviction follows the Space-Saving algorithm (Metwally et al.,
// 2005): a new client replaces the one with the fewest writes and inherits that count as its error
// bound. Every client with more than 1/MAX_WRITERS of all writes is therefore listed, no matter how
// many other clients come and go.

import type { ClientInfo } from "../../wire/rpc.ts";

const MAX_WRITERS = 256;
/**
 * Certificate names and user agents are chosen by clients, so they are truncated to this length.
 */
const MAX_NAME_LENGTH = 128;

export const WriteKind = { Put: 0, Txn: 1, Delete: 2, Lease: 3 } as const;
export type WriteKind = (typeof WriteKind)[keyof typeof WriteKind];

class WriterRow {
  readonly key: string;
  /**
   * Not truncated, because `#cachedRow` compares it with the full user name. That is safe, because
   * only administrators can choose user names.
   */
  readonly user: string;
  readonly certificateName: string;
  /** The client's address without the port. */
  readonly address: string;
  readonly agent: string;
  /** Number of writes, indexed by WriteKind. */
  readonly counts: number[] = [0, 0, 0, 0];
  bytes = 0;
  rejected = 0;
  /**
   * The most writes that this client can have made before it got this row. It is the weight of the
   * row that was evicted to make room.
   */
  readonly maxUncountedWrites: number;
  /** The time of the client's latest write. */
  lastMs = 0;
  /** True after eviction. Connections that have cached the row must look it up again. */
  isEvicted = false;

  constructor(key: string, client: ClientInfo, user: string, maxUncountedWrites: number) {
    this.key = key;
    this.user = user;
    this.certificateName = truncateName(client.commonName);
    this.address = hostOf(client.remoteAddress);
    this.agent = truncateName(client.agent);
    this.maxUncountedWrites = maxUncountedWrites;
  }

  get writes(): number {
    const [puts = 0, txns = 0, deletes = 0, leases = 0] = this.counts;
    return puts + txns + deletes + leases;
  }

  /** The row with the lowest weight is evicted first. */
  get weight(): number {
    return this.writes + this.maxUncountedWrites;
  }
}

export class Writers {
  /** Writes by all clients, including evicted ones. */
  totalWrites = 0;
  bytes = 0;
  rejectedCount = 0;
  readonly #rows = new Map<string, WriterRow>();
  readonly #maxRows: number;

  constructor(maxRows: number = MAX_WRITERS) {
    this.#maxRows = maxRows;
  }

  record(client: ClientInfo, user: string, kind: WriteKind, bytes: number, nowMs: number): void {
    const row = this.#cachedRow(client, user);
    row.counts[kind]!++;
    row.bytes += bytes;
    row.lastMs = nowMs;
    this.totalWrites++;
    this.bytes += bytes;
  }

  /** Counts the client's last write as rejected by a quota or a limit. */
  recordRejected(client: ClientInfo): void {
    this.rejectedCount++;
    const row = client.usageRow as WriterRow | null;
    if (row !== null) row.rejected++;
  }

  /**
   * Counts a throttled write, for which `record` is never called. It creates the client's row if
   * needed, so that a client is listed even if all its writes are rejected.
   */
  recordThrottled(client: ClientInfo, user: string): void {
    this.#cachedRow(client, user);
    this.recordRejected(client);
  }

  /** Returns the clients with the most writes, busiest first. */
  top(limit: number): WriterRow[] {
    const rows = [...this.#rows.values()];
    rows.sort((a, b) => b.writes - a.writes || (a.key < b.key ? -1 : 1));
    return rows.slice(0, limit);
  }

  #cachedRow(client: ClientInfo, user: string): WriterRow {
    const cached = client.usageRow as WriterRow | null;
    // Credentials belong to a request, so one connection can carry several users.
    if (cached !== null && !cached.isEvicted && cached.user === user) return cached;
    const row = this.#rowOf(client, user);
    client.usageRow = row;
    return row;
  }

  #rowOf(client: ClientInfo, user: string): WriterRow {
    const { commonName, agent } = client;
    const key = `${user}\n${commonName}\n${hostOf(client.remoteAddress)}\n${agent}`;
    const existing = this.#rows.get(key);
    if (existing !== undefined) return existing;
    let maxUncountedWrites = 0;
    if (this.#rows.size >= this.#maxRows) {
      const lightest = this.#lightestRow();
      maxUncountedWrites = lightest.weight;
      lightest.isEvicted = true;
      this.#rows.delete(lightest.key);
    }
    const row = new WriterRow(key, client, user, maxUncountedWrites);
    this.#rows.set(key, row);
    return row;
  }

  #lightestRow(): WriterRow {
    let lightest: WriterRow | undefined;
    for (const row of this.#rows.values()) {
      if (lightest === undefined || row.weight < lightest.weight) lightest = row;
    }
    return lightest!;
  }
}

/** Truncates a certificate name or user agent to the length that is reported. */
export function truncateName(text: string): string {
  return text.slice(0, MAX_NAME_LENGTH);
}

/** Returns an address without its port. */
export function hostOf(remoteAddress: string): string {
  const colon = remoteAddress.lastIndexOf(":");
  return colon < 0 ? remoteAddress : remoteAddress.slice(0, colon);
}

/** Returns the user of the latest write on a connection, or "" if there was none. */
export function lastWriteUser(client: ClientInfo): string {
  return (client.usageRow as WriterRow | null)?.user ?? "";
}
