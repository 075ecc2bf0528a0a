// Tracks which requests of each client were slow or expensive, and which clients watch.
//
// Slow and expensive requests are aggregated by client, method and key range, so that one client
// that repeats a request cannot push all other entries out of the list. Watchers and connections
// are counted only on demand.

import type { Steps } from "../../base/job.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { TopList } from "../../base/top-list.ts";
import type { Clock } from "../../io/io.ts";
import {
  clientIdOf,
  clientOfConnection,
  identify,
  identifyCaller,
} from "../../server/client-identity.ts";
import type { ActivityRecorder, CompletedRequest, WatchingCall } from "../../server/recorders.ts";
import {
  type ClientConnections,
  type ClientSelector,
  type ClientWatches,
  type CostlyRequest,
  newClientConnections,
  newClientWatches,
} from "../../wire/generated/messages/quorate.ts";
import type { ClientInfo } from "../../wire/rpc.ts";
import { type ClientTable, lastReadUser, lastWriteUser, MAX_CLIENTS } from "./client-table.ts";

export const MAX_COSTLY_REQUESTS = 100;
/** A read is expensive if its response exceeds either of these limits. */
export const EXPENSIVE_KEYS = 1000;
export const EXPENSIVE_BYTES: number = 1024 * 1024;
/** The cost of grouping one stream or connection. */
const ROW_COST_US = 2;
const WATCHER_COST_US = 0.1;
/**
 * The number of clients that one report can tell apart. It far exceeds the number that is listed,
 * so that the heaviest client is found even if it connected last.
 */
const MAX_GROUPED_CLIENTS = 20_000;

export class ClientActivity implements ActivityRecorder {
  readonly watchCalls: Set<WatchingCall> = new Set();
  readonly #clients: ClientTable;
  readonly #clock: Pick<Clock, "wallMs">;
  readonly #slowMs: number;
  /** In LRU order, least recent first. */
  readonly #costly = new KeyedMap<string, CostlyRequest>();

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

  /** Groups the open Watch calls by client. Lags are relative to `revision` and `nowMs`. */
  *countWatchers(revision: number, nowMs: number): Steps<ClientWatches[]> {
    const groups = new ClientGroups(newClientWatches, addWatches);
    for (const { clientInfo, username, stream } of this.watchCalls) {
      let lagRevisions = 0;
      for (const { state, nextRevision } of stream.unsyncedCount > 0
        ? stream.watchers.values()
        : []) {
        if (state === "unsynced")
          lagRevisions = Math.max(lagRevisions, revision + 1 - nextRevision);
        yield WATCHER_COST_US;
      }
      groups.add({
        client: identifyCaller(clientInfo, username),
        streams: 1,
        watchers: stream.watchers.size,
        unsyncedWatchers: stream.unsyncedCount,
        lagRevisions,
        queuedBytes: stream.sink.queuedBytes,
        queuedMs: Math.max(0, Math.round(nowMs - (stream.sink.queuedAtMs ?? nowMs))),
      });
      yield ROW_COST_US;
    }
    return yield* groups.first((a, b) => b.queuedBytes - a.queuedBytes || b.watchers - a.watchers);
  }

  #recordCostly(clientInfo: ClientInfo, user: string, request: CompletedRequest): void {
    const { method, bounds: { key, rangeEnd } = { key: "", rangeEnd: "" } } = request;
    const client = identify(clientInfo, user);
    // A paginated list starts each page at another key, but all pages have the same range end.
    // Grouping by range end therefore combines the pages into one entry.
    const id = `${clientIdOf(client)}\n${method}\n${rangeEnd || key}`;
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

/** Groups open connections by client. */
export function* countConnections(connections: Iterable<ClientInfo>): Steps<ClientConnections[]> {
  const groups = new ClientGroups(newClientConnections, (total, row) => {
    total.connections += row.connections;
  });
  for (const connection of connections) {
    groups.add({ client: clientOfConnection(connection), connections: 1 });
    yield ROW_COST_US;
  }
  return yield* groups.first((a, b) => b.connections - a.connections);
}

function addWatches(total: ClientWatches, row: ClientWatches): void {
  total.streams += row.streams;
  total.watchers += row.watchers;
  total.unsyncedWatchers += row.unsyncedWatchers;
  total.queuedBytes += row.queuedBytes;
  total.lagRevisions = Math.max(total.lagRevisions, row.lagRevisions);
  total.queuedMs = Math.max(total.queuedMs, row.queuedMs);
}

/** Adds up rows by client, for one report. */
class ClientGroups<Row extends { client: ClientSelector | undefined }> {
  readonly #rows = new KeyedMap<string, Row>();
  readonly #newRow: () => Row;
  readonly #merge: (total: Row, row: Row) => void;
  #others: Row | undefined;

  constructor(newRow: () => Row, merge: (total: Row, row: Row) => void) {
    this.#newRow = newRow;
    this.#merge = merge;
  }

  add(row: Row & { client: ClientSelector }): void {
    const id = clientIdOf(row.client);
    const total = this.#rows.get(id);
    if (total !== undefined) this.#merge(total, row);
    else if (this.#rows.size < MAX_GROUPED_CLIENTS) this.#rows.set(id, row);
    else this.#addToOthers(row);
  }

  /** Returns the first MAX_CLIENTS rows in this order, and one without a client for any others. */
  *first(compare: (a: Row, b: Row) => number): Steps<Row[]> {
    const listed = new TopList(MAX_CLIENTS, compare);
    for (const row of this.#rows.values()) {
      const dropped = listed.add(row);
      if (dropped !== undefined) this.#addToOthers(dropped);
      yield ROW_COST_US;
    }
    return this.#others === undefined ? listed.take() : [...listed.take(), this.#others];
  }

  #addToOthers(row: Row): void {
    this.#others ??= this.#newRow();
    this.#merge(this.#others, row);
  }
}
