import { spanText } from "../../../../base/duration-text.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { Care } from "../../../../client/care.ts";
import { errorText } from "../../../../client/error-text.ts";
import {
  encodeUsageResponse,
  encodeWritersResponse,
  type Finding,
  type LeaseWriter,
  type PrefixUsage,
  type UsageResponse,
  UsageResponse_DESCRIPTOR,
  type Writer,
  type WritersResponse,
  WritersResponse_DESCRIPTOR,
} from "../../../../wire/generated/messages/quorate.ts";
import { bytesOf } from "../../../flags/byte-text.ts";
import type { Body } from "../../../flags/command.ts";
import { ESCAPE } from "../../console.ts";
import type { CtlSession } from "../../ctl-session.ts";
import { badArguments } from "../../exit.ts";
import { drawTable, leaseId, messageView, type View } from "../../printers.ts";
import { asked, careOf, keyText, perSecond } from "./care.ts";

const DU_HEADS = [
  "total",
  "live",
  "history",
  "keys",
  "revisions",
  "tombstones",
  "largest",
  "prefix",
];
/**
 * Counts only levels where the tree branches. A prefix whose only content is another prefix is no
 * level.
 */
const LEVELS_DEFAULT = 2n;

function held(row: PrefixUsage): number {
  return row.liveBytes + row.historyBytes;
}

/** Sorts parents before children, and siblings by size, largest first. */
function sortTree(rows: readonly PrefixUsage[]): PrefixUsage[] {
  const [root] = rows;
  if (root === undefined) return [];
  const children = new Map<PrefixUsage, PrefixUsage[]>();
  const path: PrefixUsage[] = [];
  for (const row of rows) {
    path[row.depth] = row;
    const parent = path[row.depth - 1];
    if (row.depth === 0 || parent === undefined) continue;
    const siblings = children.get(parent) ?? [];
    siblings.push(row);
    children.set(parent, siblings);
  }
  const sorted: PrefixUsage[] = [];
  const visit = (row: PrefixUsage): void => {
    sorted.push(row);
    for (const child of (children.get(row) ?? []).sort((a, b) => held(b) - held(a))) visit(child);
  };
  visit(root);
  return sorted;
}

/**
 * Returns the first `levels` levels of a sorted tree below its root. Prefixes that contain nothing
 * but one other prefix are left out: `/` and `/registry/` say nothing that `/registry/pods/` does
 * not.
 */
export function foldTree(rows: readonly PrefixUsage[], levels: number): PrefixUsage[] {
  const folded: PrefixUsage[] = [];
  /** Maps a depth in `rows` to the depth in `folded`. */
  const depths: number[] = [];
  for (const [at, row] of rows.entries()) {
    const next = rows[at + 1];
    const isChain =
      row.depth > 0 &&
      next?.depth === row.depth + 1 &&
      next.keys === row.keys &&
      next.historyRecords === row.historyRecords &&
      held(next) === held(row);
    const depth = row.depth === 0 ? 0 : depths[row.depth - 1]! + (isChain ? 0 : 1);
    depths[row.depth] = depth;
    if (!isChain && depth <= levels) folded.push({ ...row, depth });
  }
  return folded;
}

function duCells(row: PrefixUsage): string[] {
  const name = row.prefix.length === 0 ? "(all)" : keyText(row.prefix);
  return [
    humanSize(held(row)),
    humanSize(row.liveBytes),
    humanSize(row.historyBytes),
    String(row.keys),
    String(row.keys + row.historyRecords),
    String(row.tombstones),
    humanSize(row.largestBytes),
    // The tree is drawn by indentation. Cells are trimmed, so the indentation needs a visible mark.
    `${"· ".repeat(row.depth)}${name}${row.coarse ? " …" : ""}`,
  ];
}

function findingText({ pattern, subject, text, advice }: Finding): string {
  const what = subject.length === 0 ? "" : ` ${keyText(subject)}`;
  return `${pattern}${what}: ${text}\n  → ${advice}\n`;
}

/** Shows the usage. Without `levels` it shows all rows of the response. */
function usageView(response: UsageResponse, levels?: number): View {
  const sorted = sortTree(response.prefixes);
  const rows = levels === undefined ? sorted : foldTree(sorted, levels);
  const { dbSize, dbSizeInUse, dbSizeQuota } = response;
  const quota = dbSizeQuota === 0 ? "none" : humanSize(dbSizeQuota);
  const file =
    `file ${humanSize(dbSize)}, in use ${humanSize(dbSizeInUse)}, quota ${quota}, ` +
    `compacted at revision ${response.compactRevision}\n`;
  const notes = response.findings.map(findingText);
  return {
    ...messageView(response, UsageResponse_DESCRIPTOR, encodeUsageResponse),
    simple: () => [
      ...rows.map((row) => {
        const [total = "", live = "", history = "", keys = "", , , , prefix = ""] = duCells(row);
        const counts = `${total.padStart(9)} ${live.padStart(9)} live ${history.padStart(9)} history`;
        return `${counts} ${keys.padStart(8)} keys  ${prefix}\n`;
      }),
      file,
      ...notes,
    ],
    table: () => [drawTable(DU_HEADS, rows.map(duCells)), file, ...notes],
  };
}

export const duCommand: Body<CtlSession> = {
  long: `Shows the keys, history, revisions, tombstones and largest value below a prefix, with sums for
each level, like du. A prefix ends with a slash; without a prefix all keys count. Without --depth, only
the first two levels at which the tree branches are shown; json and protobuf show all.

Sizes are those of the records; the pages of the database need some more. Below the tree, the server
lists known patterns of use that make a store grow.`,
  prepare(flags) {
    const depth = flags.unsigned("depth", LEVELS_DEFAULT, "levels below the prefix; 0 for all");
    return async (session, args) => {
      if (args.length > 1) throw badArguments("du command accepts at most one argument, a prefix");
      const care = await careOf(session);
      const request = {
        prefix: bytesOf(args[0] ?? ""),
        depth: depth.changed ? Number(depth.value) : 0,
      };
      const response = await asked(session, care.usage(request, session.callOptions));
      session.show(usageView(response, depth.changed ? undefined : Number(LEVELS_DEFAULT)));
    };
  },
};

// A live view of the prefixes that change most, redrawn every interval until interrupted. The
// server only has counters; rates are differences between two responses.

const ROWS_MAX = 12;
const TOP_HEADS = ["revisions/s", "written/s", "live", "history", "keys", "prefix"];
const WRITER_HEADS = ["writes/s", "bytes/s", "refused", "who"];
const SCREEN_CLEAR = `${ESCAPE}[H${ESCAPE}[2J`;

interface Sample {
  readonly usage: UsageResponse;
  readonly writers: WritersResponse;
}

async function sample(
  session: CtlSession,
  cares: readonly Care[],
  prefix: string,
): Promise<Sample> {
  const request = { prefix: bytesOf(prefix), depth: 0 };
  const usage = await asked(session, cares[0]!.usage(request, session.callOptions));
  return { usage, writers: await allWriters(session, cares, 100) };
}

function changesOf(row: PrefixUsage): number {
  return row.creates + row.updates + row.deletes;
}

/** Subtracts the children from each directory, so that a busy leaf is not hidden by its parents. */
function ownRows(rows: readonly PrefixUsage[]): Map<string, PrefixUsage> {
  const own = new Map<string, PrefixUsage>();
  const path: PrefixUsage[] = [];
  for (const row of rows) {
    const copy = { ...row };
    own.set(Buffer.from(row.prefix).toString("latin1"), copy);
    path[row.depth] = copy;
    const parent = path[row.depth - 1];
    if (row.depth === 0 || parent === undefined) continue;
    for (const name of COUNTS) parent[name] -= row[name];
  }
  return own;
}

const COUNTS = [
  ...(["keys", "liveBytes", "historyBytes", "creates", "updates", "deletes"] as const),
  "writtenBytes" as const,
];

function prefixRows(before: UsageResponse, after: UsageResponse): string[][] {
  const passedMs = after.uptimeMs - before.uptimeMs;
  const earlier = ownRows(before.prefixes);
  const rows = [...ownRows(after.prefixes)].map(([prefix, row]) => {
    const last = earlier.get(prefix);
    const changes = changesOf(row) - (last === undefined ? 0 : changesOf(last));
    const written = row.writtenBytes - (last?.writtenBytes ?? 0);
    return { row, changes, written };
  });
  rows.sort((a, b) => b.changes - a.changes || b.row.historyBytes - a.row.historyBytes);
  return rows
    .slice(0, ROWS_MAX)
    .map(({ row, changes, written }) => [
      perSecond(changes, passedMs),
      humanSize(Math.round((written * 1000) / Math.max(1, passedMs))),
      humanSize(row.liveBytes),
      humanSize(row.historyBytes),
      String(row.keys),
      row.prefix.length === 0 ? "(no prefix)" : keyText(row.prefix),
    ]);
}

function writerRows(before: WritersResponse, after: WritersResponse): string[][] {
  const passedMs = after.uptimeMs - before.uptimeMs;
  const earlier = new Map(before.writers.map((writer) => [whoText(writer), writer]));
  const rows = after.writers.map((writer) => {
    const last = earlier.get(whoText(writer));
    const writes = writesOf(writer) - (last === undefined ? 0 : writesOf(last));
    return { writer, writes, bytes: writer.bytes - (last?.bytes ?? 0) };
  });
  rows.sort((a, b) => b.writes - a.writes);
  return rows
    .slice(0, ROWS_MAX)
    .map(({ writer, writes, bytes }) => [
      perSecond(writes, passedMs),
      humanSize(Math.round((bytes * 1000) / Math.max(1, passedMs))),
      String(writer.refused),
      whoText(writer),
    ]);
}

function frame(before: Sample, after: Sample): string {
  const { usage } = after;
  const passedMs = usage.uptimeMs - before.usage.uptimeMs;
  const revisions = (usage.header?.revision ?? 0) - (before.usage.header?.revision ?? 0);
  const quota = usage.dbSizeQuota === 0 ? "none" : humanSize(usage.dbSizeQuota);
  const head =
    `${perSecond(revisions, passedMs)} revisions/s   file ${humanSize(usage.dbSize)}, ` +
    `in use ${humanSize(usage.dbSizeInUse)}, quota ${quota}\n`;
  return [
    head,
    drawTable(TOP_HEADS, prefixRows(before.usage, usage)),
    drawTable(WRITER_HEADS, writerRows(before.writers, after.writers)),
    ...usage.findings.map(findingText),
  ].join("");
}

export const topCommand: Body<CtlSession> = {
  long: `Shows which prefixes and which callers change the store most, anew every interval, until it
is interrupted. If the output is no terminal, it is shown once.`,
  prepare(flags) {
    const interval = flags.durationNs("interval", 2e9, "time between two updates");
    const count = flags.unsigned(
      "count",
      0n,
      "looks before it ends; 0: for ever on a terminal, else 1",
    );
    return async (session, args) => {
      if (args.length > 1) throw badArguments("top command accepts at most one argument, a prefix");
      const { console, sleep, interrupted } = session.world;
      const isScreen = console.isOutputTerminal;
      let left = count.value > 0n ? Number(count.value) : isScreen ? Number.POSITIVE_INFINITY : 1;
      let isOver = false;
      const end = interrupted().then(() => {
        isOver = true;
      });
      const cares = await Promise.race([caresOf(session), end]);
      if (cares === undefined) return;
      let before = await sample(session, cares, args[0] ?? "");
      while (left-- > 0 && !isOver) {
        await Promise.race([sleep(interval.value / 1e6), end]);
        if (isOver) return;
        const after = await sample(session, cares, args[0] ?? "");
        session.print(`${isScreen ? SCREEN_CLEAR : ""}${frame(before, after)}`);
        before = after;
      }
    };
  },
};

const HEADS = ["writes", "per s", "puts", "txns", "deletes", "leases", "bytes", "refused", "who"];
const LEASE_HEADS = ["lease", "ttl", "keys", "writes", "bytes"];
const LIMIT_DEFAULT = 20n;

function writesOf({ puts, txns, deletes, leases }: Writer): number {
  return puts + txns + deletes + leases;
}

/** Names a client. */
function whoText({
  certificateName,
  address,
  agent,
}: Pick<Writer, "certificateName" | "address" | "agent">): string {
  const certificate = certificateName === "" ? "" : `CN=${certificateName} `;
  return `${certificate}${address} ${agent === "" ? "(no agent)" : agent}`;
}

function cells(writer: Writer, uptimeMs: number): string[] {
  const writes = writesOf(writer);
  const mark = writer.uncertain > 0 ? "≥" : "";
  return [
    `${mark}${writes}`,
    perSecond(writes, uptimeMs),
    String(writer.puts),
    String(writer.txns),
    String(writer.deletes),
    String(writer.leases),
    humanSize(writer.bytes),
    String(writer.refused),
    whoText(writer),
  ];
}

function leaseCells({ lease, ttl, keys, writes, bytes }: LeaseWriter): string[] {
  return [leaseId(lease), `${ttl}s`, String(keys), String(writes), humanSize(bytes)];
}

function writersView(response: WritersResponse): View {
  const { writers, leases, uptimeMs, writes, bytes } = response;
  const rows = writers.map((writer) => cells(writer, uptimeMs));
  const listed = writers.reduce((sum, writer) => sum + writesOf(writer), 0);
  const total =
    `${writes} writes, ${humanSize(bytes)} in ${spanText(uptimeMs)}; ` +
    `${writes - listed} of callers not listed; ` +
    `${response.leaseCount} leases, ${response.emptyLeaseCount} without keys\n`;
  return {
    ...messageView(response, WritersResponse_DESCRIPTOR, encodeWritersResponse),
    simple: () => [
      ...rows.map((row) => `${row.join(", ")}\n`),
      ...leases.map((lease) => `lease ${leaseCells(lease).join(", ")}\n`),
      total,
    ],
    table: () => [
      drawTable(HEADS, rows),
      ...(leases.length === 0 ? [] : [drawTable(LEASE_HEADS, leases.map(leaseCells))]),
      total,
    ],
  };
}

/** Connects to all endpoints, because each member counts only what it has received itself. */
async function caresOf(session: CtlSession): Promise<Care[]> {
  const { endpoints } = await session.config();
  return Promise.all(endpoints.map(async (one) => new Care(await session.callerOf(one))));
}

/**
 * Adds up what the members have counted. One that does not respond is left out, with a message.
 * @throws Exit or RpcError if none responds
 */
async function allWriters(
  session: CtlSession,
  cares: readonly Care[],
  limit: number,
): Promise<WritersResponse> {
  const calls = cares.map((care, at) =>
    asked(session, care.writers({ limit }, session.callOptions), at),
  );
  const results = await Promise.allSettled(calls);
  const responses = results.flatMap((one) => (one.status === "fulfilled" ? [one.value] : []));
  const [first, ...others] = responses;
  const { endpoints } = await session.config();
  for (const [at, one] of results.entries()) {
    if (one.status === "fulfilled") continue;
    if (first === undefined) throw one.reason;
    session.console.err(`not counted: ${endpoints[at]}: ${errorText(one.reason)}\n`);
  }
  return others.reduce((sum, one) => addWriters(sum, one, limit), first!);
}

const WRITER_COUNTS = [
  "puts",
  "txns",
  "deletes",
  "leases",
  "bytes",
  "refused",
  "uncertain",
] as const;

function addWriters(to: WritersResponse, more: WritersResponse, limit: number): WritersResponse {
  const writers = new Map(to.writers.map((writer) => [whoText(writer), writer]));
  for (const writer of more.writers) {
    const known = writers.get(whoText(writer));
    const sum = { ...writer };
    for (const name of WRITER_COUNTS) sum[name] += known?.[name] ?? 0;
    writers.set(whoText(writer), sum);
  }
  const busiest = [...writers.values()].sort((a, b) => writesOf(b) - writesOf(a));
  return {
    ...to,
    uptimeMs: Math.max(to.uptimeMs, more.uptimeMs),
    writers: busiest.slice(0, limit),
    writes: to.writes + more.writes,
    bytes: to.bytes + more.bytes,
  };
}

export const writersCommand: Body<CtlSession> = {
  long: `Shows which clients have sent most writes since the members started, by certificate, address
and user agent, and the busiest leases. The columns of the simple format: writes, writes per second,
puts, transactions, deletions, lease grants, bytes of requests, requests refused because the store was
full, client.

Each member counts the requests that it has received, so all endpoints are asked and added up.

To slow down a client, see "etcdctl throttle --help".`,
  prepare(flags) {
    const limit = flags.unsigned("limit", LIMIT_DEFAULT, "maximum number of clients to show");
    return async (session, args) => {
      if (args.length > 0) throw badArguments("writers command accepts no arguments");
      const cares = await caresOf(session);
      session.show(writersView(await allWriters(session, cares, Number(limit.value))));
    };
  },
};
