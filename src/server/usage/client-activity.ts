// Tracks which requests of each client were slow or expensive, and which clients watch.
//
// Slow and expensive requests are aggregated by client, method and key range, so that one client
// that repeats a request cannot push all other entries out of the list. Watchers are counted only
// on demand.

import type { Steps } from "../../base/job.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import type { Clock } from "../../io/io.ts";
import type { WatchStream } from "../../state/watch/watcher.ts";
import type { ClientWatches, CostlyRequest } from "../../wire/generated/messages/quorate.ts";
import type { RangeView } from "../../wire/kv-requests.ts";
import type { ClientInfo } from "../../wire/rpc.ts";
import { clientIdOf, identify } from "./client-identity.ts";
import { type ClientTable, lastReadUser, lastWriteUser, MAX_CLIENTS } from "./client-table.ts";

export const MAX_COSTLY_REQUESTS = 100;
/** A read is expensive if its response exceeds either of these limits. */
export const EXPENSIVE_KEYS = 1000;
export const EXPENSIVE_BYTES: number = 1024 * 1024;
/** Longer keys are truncated. */
const MAX_KEY_BYTES = 256;
/** The cost of counting the watchers of one stream. */
const STREAM_COST_US = 0.5;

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

export class ClientActivity {
  readonly watchCalls: Set<WatchingCall> = new Set();
  readonly #clients: ClientTable;
  readonly #clock: Pick<Clock, "wallMs">;
  readonly #slowMs: number;
  /** In LRU order, least recent first. */
  readonly #costly = new Map<string, CostlyRequest>();

  /** A request is slow if it takes longer than `slowMs`. */
  constructor(clients: ClientTable, clock: Pick<Clock, "wallMs">, slowMs: number) {
    this.#clients = clients;
    this.#clock = clock;
    this.#slowMs = slowMs;
  }

  /** Calls `ClientTable.addResponse`, and also records the read if it was slow or expensive. */
  finishRead(clientInfo: ClientInfo, read: CompletedRequest): void {
    const { keys, bytes, durationMs } = read;
    this.#clients.addResponse(clientInfo, keys, bytes);
    if (keys > EXPENSIVE_KEYS || bytes > EXPENSIVE_BYTES || durationMs > this.#slowMs) {
      this.#recordCostly(clientInfo, lastReadUser(clientInfo), read);
    }
  }

  recordSlowWrite(clientInfo: ClientInfo, write: CompletedRequest): void {
    this.#recordCostly(clientInfo, lastWriteUser(clientInfo), write);
  }

  /** Returns the slow and expensive requests, most recent first. */
  costlyRequests(): CostlyRequest[] {
    return [...this.#costly.values()].reverse();
  }

  /** Groups the open Watch calls by client. */
  *countWatchers(): Steps<ClientWatches[]> {
    const rows = new Map<string, ClientWatches>();
    for (const call of this.watchCalls) {
      const clientId = clientIdOf(call.clientInfo, call.username);
      // Clients beyond the limit share the overflow row, whose ID is "".
      const id = rows.has(clientId) || rows.size < MAX_CLIENTS ? clientId : "";
      const row = rows.get(id) ?? {
        client: id === "" ? undefined : identify(call.clientInfo, call.username),
        streams: 0,
        watchers: 0,
        unsyncedWatchers: 0,
      };
      rows.set(id, row);
      row.streams++;
      row.watchers += call.stream.watchers.size;
      row.unsyncedWatchers += call.stream.unsyncedCount;
      yield STREAM_COST_US;
    }
    return [...rows.values()];
  }

  #recordCostly(clientInfo: ClientInfo, user: string, request: CompletedRequest): void {
    const { method, bounds: { key, rangeEnd } = { key: "", rangeEnd: "" } } = request;
    // A paginated list starts each page at another key, but all pages have the same range end.
    // Grouping by range end therefore combines the pages into one entry.
    const id = `${clientIdOf(clientInfo, user)}\n${method}\n${rangeEnd || key}`;
    const previous = this.#costly.get(id);
    this.#costly.delete(id);
    // The entry shows the lowest start key of all its requests.
    const [firstKey = key] = previous === undefined ? [] : [key, latin1(previous.key)].sort();
    this.#costly.set(id, {
      client: identify(clientInfo, user),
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
