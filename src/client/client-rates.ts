// Turns samples of the members' counters (Admin.Activity) into one row per client. `etcdctl top`
// and the console share this module, so it uses neither Node.js nor the DOM.

import { shortDurationText } from "../base/duration-text.ts";
import { countOf } from "../base/english.ts";
import { humanSize } from "../base/human-size.ts";

type Rows<Client, Name extends string> = readonly ({
  readonly client: Client | undefined;
} & Readonly<Record<Name, number>>)[];

/** One member's counters. A row without a client sums up those that have no row of their own. */
export interface ActivitySample<Client> {
  readonly uptimeMs: number;
  readonly writers: Rows<Client, "writes" | "bytes" | "rejected">;
  readonly readers: Rows<Client, "reads" | "bytes">;
  readonly watchers: Rows<Client, "watchers" | "lagRevisions" | "queuedBytes" | "queuedMs">;
  readonly connections: Rows<Client, "connections">;
}

interface SamplePair<Client> {
  readonly before: ActivitySample<Client> | undefined;
  readonly after: ActivitySample<Client>;
}

const MEASURES = [
  "writesPerSecond",
  "writtenBytesPerSecond",
  "rejectedPerSecond",
  "readsPerSecond",
  "readBytesPerSecond",
  "connections",
  "watchers",
  "lagRevisions",
  "queuedBytes",
  "queuedMs",
] as const;
const TOTALS = ["writes", "writtenBytes", "rejected", "reads", "readBytes"] as const;

type Counts = Record<(typeof MEASURES | typeof TOTALS)[number], number>;
export type ClientRates<Client> = Counts & { readonly client: Client | undefined };

/** Identifies a client across samples and members. */
export function clientKey(client: unknown): string {
  return JSON.stringify(client ?? null);
}

/**
 * Adds up each client's activity on all members, and sorts by requests per second. A member adds no
 * rates if it has only one sample, or has restarted in between.
 */
export function clientRates<Client>(pairs: readonly SamplePair<Client>[]): ClientRates<Client>[] {
  const rows = new Map<string, ClientRates<Client>>();
  const zeros = Object.fromEntries([...MEASURES, ...TOTALS].map((name) => [name, 0])) as Counts;
  const rowOf = (client: Client | undefined): Counts => {
    const key = clientKey(client);
    if (!rows.has(key)) rows.set(key, { client, ...zeros });
    return rows.get(key)!;
  };
  for (const { after, before = after } of pairs) {
    const seconds = (after.uptimeMs - before.uptimeMs) / 1000;
    const add = (row: Counts, name: (typeof TOTALS)[number], now: number, earlier = 0): void => {
      row[name] += now;
      // A counter starts again at 0 if the member has evicted the client's row in between.
      if (seconds > 0) row[`${name}PerSecond`] += (now < earlier ? now : now - earlier) / seconds;
    };
    const writers = new Map(before.writers.map((row) => [clientKey(row.client), row]));
    for (const { client, writes, bytes, rejected } of after.writers) {
      const [row, earlier] = [rowOf(client), writers.get(clientKey(client))];
      add(row, "writes", writes, earlier?.writes);
      add(row, "writtenBytes", bytes, earlier?.bytes);
      add(row, "rejected", rejected, earlier?.rejected);
    }
    const readers = new Map(before.readers.map((row) => [clientKey(row.client), row]));
    for (const { client, reads, bytes } of after.readers) {
      const [row, earlier] = [rowOf(client), readers.get(clientKey(client))];
      add(row, "reads", reads, earlier?.reads);
      add(row, "readBytes", bytes, earlier?.bytes);
    }
    for (const { client, watchers, lagRevisions, queuedBytes, queuedMs } of after.watchers) {
      const row = rowOf(client);
      row.watchers += watchers;
      row.queuedBytes += queuedBytes;
      row.lagRevisions = Math.max(row.lagRevisions, lagRevisions);
      row.queuedMs = Math.max(row.queuedMs, queuedMs);
    }
    for (const { client, connections } of after.connections)
      rowOf(client).connections += connections;
  }
  const requests = (row: Counts): number =>
    Math.max(row.writesPerSecond, row.rejectedPerSecond) + row.readsPerSecond;
  return [...rows.values()].sort(
    (a, b) => requests(b) - requests(a) || b.watchers - a.watchers || b.connections - a.connections,
  );
}

/** Reports whether the client is connected, or has made a request between the samples. */
export function isActive(row: Counts): boolean {
  return MEASURES.some((name) => row[name] > 0);
}

/**
 * Returns up to `limit` active rows, in their original order. The measures take turns to choose
 * their highest row, so that many busy writers cannot hide one client that leaks watches.
 */
export function mostActive<Row extends Counts>(rows: readonly Row[], limit: number): Row[] {
  const rankings = MEASURES.map((name) =>
    rows.filter((row) => row[name] > 0).sort((a, b) => b[name] - a[name]),
  );
  const inTurns = rows.flatMap((_, rank) => rankings.flatMap((ranking) => ranking[rank] ?? []));
  const chosen = new Set([...new Set(inTurns)].slice(0, limit));
  return rows.filter((row) => chosen.has(row));
}

/** Returns "5s, 1.0 MB, 300 revisions", without the parts that are 0. */
export function watchLagText({ queuedMs, queuedBytes, lagRevisions }: Counts): string {
  return [
    ...(queuedMs >= 1000 ? [shortDurationText(queuedMs)] : []),
    ...(queuedBytes > 0 ? [humanSize(queuedBytes)] : []),
    ...(lagRevisions > 0 ? [countOf(lagRevisions, "revision")] : []),
  ].join(", ");
}
