// `etcdctl top`: the busiest prefixes, writers and readers. The server only has counters, so
// rates are the differences between two samples from the same member. Each member counts only the
// requests that it receives, so the clients' counts of all endpoints are added up.

import { shortDurationText } from "../../../../base/duration-text.ts";
import { countOf } from "../../../../base/english.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { latin1 } from "../../../../base/latin1.ts";
import { maxOf } from "../../../../base/lists.ts";
import { printable } from "../../../../base/printable.ts";
import { bytesOf } from "../../../../cli/byte-text.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import type {
  ActivityResponse,
  ClientSelector,
  Finding,
  PrefixUsage,
  UsageResponse,
  Writer,
  WritersResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import { ESCAPE } from "../../../common/console.ts";
import { badArguments } from "../../../common/exit.ts";
import { tableView, type View } from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { dbSizeText, findingText } from "./du.ts";
import { type EndpointClient, endpointClients, queryAll, queryAny } from "./endpoints.ts";
import { keyText, rateText } from "./maintenance.ts";

const MAX_ROWS = 12;
/**
 * Number of clients to request from each member. It exceeds MAX_ROWS because the server ranks
 * clients by total writes, and the client with the highest current rate may have a low total.
 */
const SAMPLED_WRITERS = 100;
const PREFIX_HEADERS = ["revisions/s", "written/s", "live", "history", "keys", "prefix"];
/** These columns have the names that `etcdctl throttle` uses to select clients. */
const CLIENT_HEADERS = ["user", "cn", "address", "agent"];
const WRITER_HEADERS = ["writes/s", "bytes/s", "writes", "bytes", "rejected", ...CLIENT_HEADERS];
const READER_HEADERS = ["reads/s", "keys/s", "bytes/s", ...CLIENT_HEADERS, "expensive range"];
const CLEAR_SCREEN = `${ESCAPE}[H${ESCAPE}[2J`;

/** One member's counters of its clients. */
interface ClientCounters {
  readonly writers: WritersResponse;
  readonly activity: ActivityResponse;
}

interface Sample {
  /** The member that reported `usage`. */
  readonly source: EndpointClient;
  readonly usage: UsageResponse;
  readonly members: ReadonlyMap<EndpointClient, ClientCounters>;
}

async function sample(
  session: CtlSession,
  endpoints: readonly EndpointClient[],
  prefix: string,
): Promise<Sample> {
  const { client: source, response: usage } = await queryAny(session, endpoints, (admin) =>
    admin.usage({ prefix: bytesOf(prefix), depth: 0 }, session.callOptions),
  );
  const members = await queryAll(session, endpoints, async (admin) => ({
    writers: await admin.writers({ limit: SAMPLED_WRITERS }, session.callOptions),
    activity: await admin.activity({}, session.callOptions),
  }));
  return { source, usage, members };
}

/** A member's counters in two consecutive samples. */
type CounterPair = Readonly<Record<"before" | "after", ClientCounters>>;

/** Skips members that are missing from a sample or restarted in between, as they have no delta. */
function pairCounters(first: Sample, second: Sample): CounterPair[] {
  return [...second.members].flatMap(([endpoint, after]) => {
    const before = first.members.get(endpoint);
    if (before === undefined || after.writers.uptimeMs < before.writers.uptimeMs) return [];
    return [{ before, after }];
  });
}

const PREFIX_COUNTS = [
  "keys",
  "liveBytes",
  "historyBytes",
  "creates",
  "updates",
  "deletes",
  "writtenBytes",
] as const;

/** Subtracts the children's counts from each prefix, so that parents do not outrank a busy leaf. */
function exclusiveUsage(rows: readonly PrefixUsage[]): Map<string, PrefixUsage> {
  const exclusive = new Map<string, PrefixUsage>();
  // The current row and its ancestors, by depth. Each row precedes its descendants in `rows`.
  const path: PrefixUsage[] = [];
  for (const row of rows) {
    const copy = { ...row };
    exclusive.set(latin1(row.prefix), copy);
    path[row.depth] = copy;
    const parent = path[row.depth - 1];
    if (row.depth === 0 || parent === undefined) continue;
    for (const name of PREFIX_COUNTS) parent[name] -= row[name];
  }
  return exclusive;
}

function changeCount(row: PrefixUsage | undefined): number {
  return row === undefined ? 0 : row.creates + row.updates + row.deletes;
}

function prefixRates(before: UsageResponse, after: UsageResponse, seconds: number) {
  const earlier = exclusiveUsage(before.prefixes);
  return [...exclusiveUsage(after.prefixes)]
    .map(([prefix, row]) => ({
      row,
      revisions: (changeCount(row) - changeCount(earlier.get(prefix))) / seconds,
      bytes: Math.round((row.writtenBytes - (earlier.get(prefix)?.writtenBytes ?? 0)) / seconds),
    }))
    .sort((a, b) => b.revisions - a.revisions || b.row.historyBytes - a.row.historyBytes)
    .slice(0, MAX_ROWS);
}

/** Stands for the clients that a member counts together, because it has no rows left for them. */
const OTHER_CLIENTS: ClientSelector = {
  user: "",
  certificateName: "",
  address: "(other)",
  agent: "",
};

function clientNames({ user, certificateName, address, agent }: ClientSelector): string[] {
  return [user, certificateName, address, agent];
}

function clientId(client: ClientSelector = OTHER_CLIENTS): string {
  return JSON.stringify(clientNames(client));
}

/** Clients choose these names, so they must not reach the terminal with control characters. */
function clientCells(client: ClientSelector): string[] {
  return clientNames(client).map((name) => printable(name) || "-");
}

function clientJson({ user, certificateName, address, agent }: ClientSelector): object {
  return { user, certificate_name: certificateName, address, agent };
}

function totalWrites({ puts, txns, deletes, leases }: Writer): number {
  return puts + txns + deletes + leases;
}

const WRITER_COUNTS = [
  "puts",
  "txns",
  "deletes",
  "leases",
  "bytes",
  "rejected",
  "maxUncountedWrites",
] as const;

/** Adds up each client's counts over several members. */
function sumWriters(responses: readonly WritersResponse[]): Map<string, Writer> {
  const totals = new Map<string, Writer>();
  for (const writer of responses.flatMap(({ writers }) => writers)) {
    const id = clientId(writer);
    const total = totals.get(id);
    if (total === undefined) totals.set(id, { ...writer });
    else for (const name of WRITER_COUNTS) total[name] += writer[name];
  }
  return totals;
}

function writerRates(pairs: readonly CounterPair[], seconds: number) {
  const earlier = sumWriters(pairs.map(({ before }) => before.writers));
  return [...sumWriters(pairs.map(({ after }) => after.writers))]
    .map(([id, writer]) => {
      const last = earlier.get(id);
      return {
        writer,
        writes: (totalWrites(writer) - (last === undefined ? 0 : totalWrites(last))) / seconds,
        bytes: Math.round((writer.bytes - (last?.bytes ?? 0)) / seconds),
      };
    })
    .sort((a, b) => b.writes - a.writes || totalWrites(b.writer) - totalWrites(a.writer))
    .slice(0, MAX_ROWS);
}

/** What one client has read between two samples, per second, on all members. */
interface ReaderRate {
  readonly client: ClientSelector;
  reads: number;
  keys: number;
  bytes: number;
  /** The first key of its most recent slow or large read in that time, or "". */
  expensiveRange: string;
}

/** Ranks by bytes, because a few large lists cost more than many reads of single keys. */
function readerRates(pairs: readonly CounterPair[], seconds: number): ReaderRate[] {
  const rates = new Map<string, ReaderRate>();
  for (const { before, after } of pairs) {
    const earlier = new Map(before.activity.readers.map((row) => [clientId(row.client), row]));
    for (const { client = OTHER_CLIENTS, ...counts } of after.activity.readers) {
      const id = clientId(client);
      const last = earlier.get(id);
      const rate = rates.get(id) ?? { client, reads: 0, keys: 0, bytes: 0, expensiveRange: "" };
      rates.set(id, rate);
      for (const name of ["reads", "keys", "bytes"] as const) {
        // A counter decreases if the member has evicted the client's row in between.
        rate[name] += Math.max(0, counts[name] - (last?.[name] ?? 0)) / seconds;
      }
    }
    // The list is ordered newest first. Its entries for writes have no key.
    const previousUnixMs = before.activity.costlyRequests[0]?.lastUnixMs ?? 0;
    for (const { client, key, lastUnixMs } of after.activity.costlyRequests) {
      const rate = rates.get(clientId(client));
      if (rate !== undefined && lastUnixMs > previousUnixMs) rate.expensiveRange ||= keyText(key);
    }
  }
  return [...rates.values()]
    .filter(({ reads, bytes }) => reads > 0 || bytes > 0)
    .sort((a, b) => b.bytes - a.bytes || b.reads - a.reads)
    .slice(0, MAX_ROWS);
}

/** Returns the totals of all clients, including the ones that are not listed. */
function totalsOf({ members }: Sample) {
  const responses = [...members.values()].map(({ writers }) => writers);
  // Leases are replicated, so one member's counts cover the whole cluster.
  const { leaseCount, emptyLeaseCount } = responses[0]!;
  return {
    uptime_ms: maxOf(responses.map(({ uptimeMs }) => uptimeMs)),
    writes: responses.reduce((sum, { writes }) => sum + writes, 0),
    bytes: responses.reduce((sum, { bytes }) => sum + bytes, 0),
    lease_count: leaseCount,
    empty_lease_count: emptyLeaseCount,
  };
}

function totalsText(totals: ReturnType<typeof totalsOf>): string {
  return (
    `${countOf(totals.writes, "write")} (${humanSize(totals.bytes)}) in ${shortDurationText(totals.uptime_ms)}. ` +
    `${countOf(totals.lease_count, "lease")}, ${totals.empty_lease_count} without keys.`
  );
}

function findingJson({ subject, ...finding }: Finding): object {
  return { ...finding, subject: keyText(subject) };
}

function frameView(before: Sample, after: Sample): View {
  const { usage } = after;
  const seconds = Math.max(1, usage.uptimeMs - before.usage.uptimeMs) / 1000;
  const revisions =
    ((usage.header?.revision ?? 0) - (before.usage.header?.revision ?? 0)) / seconds;
  const prefixes = prefixRates(before.usage, usage, seconds);
  const pairs = pairCounters(before, after);
  const writers = writerRates(pairs, seconds);
  const readers = readerRates(pairs, seconds);
  const totals = totalsOf(after);
  const prefixRows = prefixes.map(({ row, revisions, bytes }) => [
    rateText(revisions),
    ...[bytes, row.liveBytes, row.historyBytes].map(humanSize),
    String(row.keys),
    row.prefix.length === 0 ? "(no prefix)" : keyText(row.prefix),
  ]);
  const writerRows = writers.map(({ writer, writes, bytes }) => [
    rateText(writes),
    humanSize(bytes),
    // A member tracks a limited number of clients, so it may have missed some of this one's writes.
    `${writer.maxUncountedWrites > 0 ? "≥" : ""}${totalWrites(writer)}`,
    humanSize(writer.bytes),
    String(writer.rejected),
    ...clientCells(writer),
  ]);
  const readerRows = readers.map(({ client, reads, keys, bytes, expensiveRange }) => [
    rateText(reads),
    rateText(keys),
    humanSize(Math.round(bytes)),
    ...clientCells(client),
    expensiveRange || "-",
  ]);
  const json = {
    revisions_per_second: revisions,
    db_size: usage.dbSize,
    db_size_in_use: usage.dbSizeInUse,
    db_size_quota: usage.dbSizeQuota,
    prefixes: prefixes.map(({ row, revisions, bytes }) => ({
      prefix: keyText(row.prefix),
      revisions_per_second: revisions,
      bytes_per_second: bytes,
      live_bytes: row.liveBytes,
      history_bytes: row.historyBytes,
      keys: row.keys,
    })),
    writers: writers.map(({ writer, writes, bytes }) => ({
      ...clientJson(writer),
      writes_per_second: writes,
      bytes_per_second: bytes,
      writes: totalWrites(writer),
      bytes: writer.bytes,
      rejected: writer.rejected,
    })),
    readers: readers.map(({ client, reads, keys, bytes, expensiveRange }) => ({
      ...clientJson(client),
      reads_per_second: reads,
      keys_per_second: keys,
      bytes_per_second: Math.round(bytes),
      expensive_range: expensiveRange,
    })),
    totals,
    findings: usage.findings.map(findingJson),
  };
  return {
    json: () => [`${JSON.stringify(json)}\n`],
    ...tableView((table) => [
      `${rateText(revisions)} revisions/s. ${dbSizeText(usage)}.\n\n`,
      table(PREFIX_HEADERS, prefixRows),
      "\n",
      table(WRITER_HEADERS, writerRows),
      ...(readerRows.length === 0 ? [] : ["\n", table(READER_HEADERS, readerRows)]),
      `\n${totalsText(totals)}\n`,
      ...usage.findings.map(findingText),
    ]),
  };
}

export const topCommand: CommandBody<CtlSession> = {
  long: `Shows the prefixes and clients with the highest write rates and the clients that read the most bytes,
and refreshes until it is interrupted. If the output is not a terminal, it prints once. With -w json,
each refresh is one line.

A client is identified by its user, the common name of its certificate, its address and its user agent.
WRITES and BYTES are totals since the members started. REJECTED counts writes rejected by a quota, a
request limit or a throttle. Each member counts the requests that it receives, so the command adds up
the counts of all endpoints.

Readers are listed only while they read. EXPENSIVE RANGE is the first key of a client's most recent
slow or large range request.

To slow down a client, see "etcdctl throttle --help".`,
  prepare(flags) {
    const interval = flags.durationNs("interval", 2e9, "time between refreshes");
    const count = flags.unsigned(
      "count",
      0n,
      "exit after this many updates (default: no limit on a terminal, otherwise 1)",
    );
    return async (session, args) => {
      if (args.length > 1) throw badArguments("top command accepts at most one argument, a prefix");
      const [prefix = ""] = args;
      const { console, sleep } = session.deps;
      const interrupted = session.deps.interrupted().then(() => undefined);
      const isTerminal = console.isOutputTerminal;
      let remaining =
        count.value > 0n ? Number(count.value) : isTerminal ? Number.POSITIVE_INFINITY : 1;
      const endpoints = await Promise.race([endpointClients(session), interrupted]);
      if (endpoints === undefined) return;
      const next = async (source: EndpointClient): Promise<Sample> => {
        await sleep(interval.value / 1e6);
        // Try the previous sample's member first, because rates need two samples from one member.
        return sample(session, [...new Set([source, ...endpoints])], prefix);
      };
      let before = await Promise.race([sample(session, endpoints, prefix), interrupted]);
      while (before !== undefined && remaining > 0) {
        const after: Sample | undefined = await Promise.race([next(before.source), interrupted]);
        // If a different member responded, or the member restarted, the counters of the two samples
        // are unrelated, so `after` serves only as the new baseline.
        if (after?.source === before.source && after.usage.uptimeMs >= before.usage.uptimeMs) {
          if (isTerminal && session.style().format !== "json") session.print(CLEAR_SCREEN);
          session.show(frameView(before, after));
          remaining--;
        }
        before = after;
      }
    };
  },
};
