// Tracks which clients read and watch, and which of their requests were slow or expensive. A client
// is identified as in writers.ts: by user, certificate, address and user agent.
//
// A read costs two WeakMap lookups and a few additions, and allocates only for the first read on a
// connection. The statistics are kept in a table with one row per client, up to MAX_CLIENTS. In
// contrast to writers.ts, a new client never evicts another client, because with more clients than
// rows, eviction would cost a table scan on most reads. Clients beyond the limit share one overflow
// row until `evictIdle` frees some rows.
//
// Slow and expensive requests are aggregated by client, method and key range, so that one client
// that repeats a request cannot push all other entries out of the list. Watchers are counted only
// on demand.

import type { Job } from "../../base/job.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import type { Clock } from "../../io/io.ts";
import type { WatchStream } from "../../state/watch/watcher.ts";
import type {
  ClientReads,
  ClientSelector,
  ClientWatches,
  CostlyRequest,
} from "../../wire/generated/messages/quorate.ts";
import type { RangeView } from "../../wire/kv-requests.ts";
import type { ClientInfo } from "../../wire/rpc.ts";
import { hostOf, lastWriteUser, truncateName } from "./writers.ts";

export const MAX_CLIENTS = 256;
export const MAX_COSTLY_REQUESTS = 100;
/** A read is expensive if its response exceeds either of these limits. */
export const EXPENSIVE_KEYS = 1000;
export const EXPENSIVE_BYTES: number = 1024 * 1024;
/** Longer keys are truncated. */
const MAX_KEY_BYTES = 256;
/** `countWatchers` visits this number of watch streams per step, in about a millisecond. */
const STREAMS_PER_STEP = 2000;

/** The bounds of a range, with one character per byte. */
export interface KeyBounds {
  readonly key: string;
  readonly rangeEnd: string;
}

/** Copies the bounds of a range request out of the connection's read buffer. */
export function copyBounds(bytes: Uint8Array, view: RangeView): KeyBounds {
  const copy = (start: number, end: number): string =>
    latin1(bytes, start, Math.min(end, start + MAX_KEY_BYTES));
  return {
    key: copy(view.keyStart, view.keyEnd),
    rangeEnd: copy(view.rangeEndStart, view.rangeEndEnd),
  };
}

interface CompletedRequest {
  /** The full path, such as "/etcdserverpb.KV/Range". */
  readonly method: string;
  readonly bounds?: KeyBounds | undefined;
  /** The number of keys in the response; 0 if unknown. */
  readonly keys: number;
  /** The size of the response for a read, and of the request for a write. */
  readonly bytes: number;
  readonly durationMs: number;
}

/** An open Watch call. */
export interface WatchingCall {
  readonly clientInfo: ClientInfo;
  readonly username: string;
  readonly stream: Pick<WatchStream, "watchers" | "unsyncedCount">;
}

interface ConnectionEntry {
  /** The user of the connection's latest read. One connection can carry several users. */
  readonly user: string;
  readonly row: ClientReads;
}

export class ClientActivity {
  readonly watchCalls: Set<WatchingCall> = new Set();
  readonly #clock: Pick<Clock, "wallMs">;
  readonly #slowMs: number;
  readonly #readers = new Map<string, ClientReads>();
  readonly #overflow: ClientReads = { client: undefined, reads: 0, keys: 0, bytes: 0 };
  #byConnection = new WeakMap<ClientInfo, ConnectionEntry>();
  /** Each row's read count at the last `evictIdle`. */
  readonly #previousReads = new WeakMap<ClientReads, number>();
  /** In LRU order, least recent first. */
  readonly #costly = new Map<string, CostlyRequest>();

  /** A request is slow if it takes longer than `slowMs`. */
  constructor(clock: Pick<Clock, "wallMs">, slowMs: number) {
    this.#clock = clock;
    this.#slowMs = slowMs;
  }

  /** Counts a read request, whether or not it succeeds. */
  beginRead(clientInfo: ClientInfo, user: string): void {
    let entry = this.#byConnection.get(clientInfo);
    if (entry === undefined || entry.user !== user) {
      entry = { user, row: this.#rowFor(identify(clientInfo, user)) };
      this.#byConnection.set(clientInfo, entry);
    }
    entry.row.reads++;
  }

  /** Adds a response to the totals of the client from this connection's last `beginRead`. */
  addResponse(clientInfo: ClientInfo, keys: number, bytes: number): void {
    const row = this.#byConnection.get(clientInfo)?.row;
    if (row === undefined) return;
    row.keys += keys;
    row.bytes += bytes;
  }

  /** Like `addResponse`, but also records the read if it was slow or expensive. */
  finishRead(clientInfo: ClientInfo, read: CompletedRequest): void {
    const { keys, bytes, durationMs } = read;
    this.addResponse(clientInfo, keys, bytes);
    if (keys > EXPENSIVE_KEYS || bytes > EXPENSIVE_BYTES || durationMs > this.#slowMs) {
      this.#recordCostly(
        identify(clientInfo, this.#byConnection.get(clientInfo)?.user ?? ""),
        read,
      );
    }
  }

  recordSlowWrite(clientInfo: ClientInfo, write: CompletedRequest): void {
    this.#recordCostly(identify(clientInfo, lastWriteUser(clientInfo)), write);
  }

  /** If the table is full, removes the clients that have not read since the previous call. */
  evictIdle(): void {
    const isFull = this.#readers.size >= MAX_CLIENTS;
    for (const [id, row] of this.#readers) {
      if (isFull && this.#previousReads.get(row) === row.reads) this.#readers.delete(id);
      else this.#previousReads.set(row, row.reads);
    }
    // Drop the per-connection cache, which may point to evicted rows or to the overflow row.
    if (isFull && this.#readers.size < MAX_CLIENTS) this.#byConnection = new WeakMap();
  }

  readers(): ClientReads[] {
    return [...this.#readers.values(), this.#overflow].filter(({ reads }) => reads > 0);
  }

  /** Returns the slow and expensive requests, most recent first. */
  costlyRequests(): CostlyRequest[] {
    return [...this.#costly.values()].reverse();
  }

  /** Returns a job that groups the open Watch calls by client and fills `rows`. */
  countWatchers(rows: Map<string, ClientWatches>): Job {
    const calls = this.watchCalls.values();
    const step = (): boolean => {
      for (let i = 0; i < STREAMS_PER_STEP; i++) {
        const { value: call, done } = calls.next();
        if (done === true) return true;
        const client = identify(call.clientInfo, call.username);
        const clientId = idOf(client);
        // Clients beyond the limit share the overflow row, whose ID is "".
        const id = rows.has(clientId) || rows.size < MAX_CLIENTS ? clientId : "";
        const row = rows.get(id) ?? {
          client: id === "" ? undefined : client,
          streams: 0,
          watchers: 0,
          unsyncedWatchers: 0,
        };
        rows.set(id, row);
        row.streams++;
        row.watchers += call.stream.watchers.size;
        row.unsyncedWatchers += call.stream.unsyncedCount;
      }
      return false;
    };
    return { step };
  }

  #rowFor(client: ClientSelector): ClientReads {
    const id = idOf(client);
    let row = this.#readers.get(id);
    if (row !== undefined) return row;
    if (this.#readers.size >= MAX_CLIENTS) return this.#overflow;
    row = { client, reads: 0, keys: 0, bytes: 0 };
    this.#readers.set(id, row);
    return row;
  }

  #recordCostly(client: ClientSelector, request: CompletedRequest): void {
    const { method, bounds: { key, rangeEnd } = { key: "", rangeEnd: "" } } = request;
    // A paginated list starts each page at another key, but all pages have the same range end.
    // Grouping by range end therefore combines the pages into one entry.
    const id = `${idOf(client)}\n${method}\n${rangeEnd || key}`;
    const previous = this.#costly.get(id);
    this.#costly.delete(id);
    // The entry shows the lowest start key of all its requests.
    const [firstKey = key] = previous === undefined ? [] : [key, latin1(previous.key)].sort();
    this.#costly.set(id, {
      client,
      method: method.slice(method.lastIndexOf("/") + 1),
      key: latin1Bytes(firstKey),
      rangeEnd: latin1Bytes(rangeEnd),
      count: (previous?.count ?? 0) + 1,
      lastUnixMs: Math.round(this.#clock.wallMs()),
      maxDurationUs: Math.max(previous?.maxDurationUs ?? 0, Math.round(1000 * request.durationMs)),
      maxKeys: Math.max(previous?.maxKeys ?? 0, request.keys),
      maxBytes: Math.max(previous?.maxBytes ?? 0, request.bytes),
    });
    if (this.#costly.size > MAX_COSTLY_REQUESTS) {
      this.#costly.delete(this.#costly.keys().next().value!);
    }
  }
}

function identify({ commonName, remoteAddress, agent }: ClientInfo, user: string): ClientSelector {
  return {
    user,
    certificateName: truncateName(commonName),
    address: hostOf(remoteAddress),
    agent: truncateName(agent),
  };
}

function idOf({ user, certificateName, address, agent }: ClientSelector): string {
  return `${user}\n${certificateName}\n${address}\n${agent}`;
}
