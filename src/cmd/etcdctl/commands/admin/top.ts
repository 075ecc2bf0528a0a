// `etcdctl top`: the busiest prefixes and clients. The server only has counters, so rates are the
// differences between two samples from the same member. Each member counts only the requests that
// it receives, so the clients' counts of all members are added up.

import { bytesOf } from "../../../../base/byte-text.ts";
import { countOf } from "../../../../base/english.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { latin1 } from "../../../../base/latin1.ts";
import { printable } from "../../../../base/printable.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import { parseTypedDuration } from "../../../../cli/typed-duration.ts";
import {
  type ClientRates,
  clientKey,
  clientRates,
  isActive,
  mostActive,
  watchLagText,
} from "../../../../client/client-rates.ts";
import type {
  ActivityResponse,
  ClientSelector,
  Finding,
  PrefixUsage,
  UsageResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import { Code } from "../../../../wire/status.ts";
import { terminalControl } from "../../../common/console.ts";
import { badArguments } from "../../../common/exit.ts";
import { tableView, type View } from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { dbSizeText, findingText, totalBytes } from "./du.ts";
import {
  codeOf,
  type EndpointClient,
  endpointClients,
  failureText,
  isOnlyEtcd,
  queryAny,
} from "./endpoints.ts";
import { watchWrites } from "./etcd-top.ts";
import { keyText, rateText } from "./maintenance.ts";

/** These bound how long a frozen member delays each sample. */
const DIRECT_WAIT_MS = 250;
const RELAY_TIMEOUT_MS = 1500;
const MAX_ROWS = 12;
const MAX_CLIENT_ROWS = 20;
const RATE_HEADERS = ["revisions/s", "written/s"];
const CLIENT_HEADERS = [
  ...["writes/s", "written/s", "rejected/s", "reads/s", "read/s", "conns", "watches", "watch lag"],
  // These columns have the names that `etcdctl throttle` uses to select clients.
  ...["user", "cn", "address", "agent"],
  "expensive range",
];
const CLEAR_SCREEN = terminalControl("\x1b[H\x1b[2J");

interface Sample {
  /** The member that reported `usage`. */
  readonly source: EndpointClient;
  readonly usage: UsageResponse;
  /** By member ID. */
  readonly members: ReadonlyMap<bigint, ActivityResponse>;
  /** Why the other members are missing. */
  readonly errors: readonly string[];
}

type Counts = Omit<Sample, "source">;

async function sample(
  session: CtlSession,
  endpoints: readonly EndpointClient[],
  prefix: string,
): Promise<Sample> {
  const members = new Map<bigint, ActivityResponse>();
  // The queries run concurrently, because the first sample has to connect to each endpoint.
  const direct = endpoints.map(async (endpoint) => {
    const response = await endpoint.call((admin) => admin.activity({}, session.callOptions));
    members.set(response.header?.memberId ?? 0n, response);
    return response;
  });
  const settled = Promise.allSettled(direct);
  const { client: source, response: usage } = await queryAny(session, endpoints, (admin) =>
    admin.usage({ prefix: bytesOf(prefix), depth: 0 }, session.callOptions),
  );
  const { memberIds } = await Promise.any(direct).catch(() => direct[endpoints.indexOf(source)]!);
  if (endpoints.length > 1) await Promise.race([settled, session.deps.sleep(DIRECT_WAIT_MS)]);
  // The remaining members are queried through the one that has responded.
  const errors: string[] = [];
  const options = session.globals.commandTimeoutNs.changed
    ? session.callOptions
    : { timeoutMs: RELAY_TIMEOUT_MS };
  const fetch = async (memberId: bigint): Promise<void> => {
    try {
      members.set(memberId, await source.call((admin) => admin.activity({ memberId }, options)));
    } catch (error) {
      if (members.has(memberId)) return;
      errors.push(
        codeOf(error) === Code.DeadlineExceeded
          ? `member ${memberId.toString(16)} is not responding`
          : failureText(error).replace(/^.*etcdserver: /, ""),
      );
    }
  };
  await Promise.all(memberIds.filter((id) => !members.has(id)).map(fetch));
  return { source, usage, members, errors };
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
    .filter(({ row, revisions }) => revisions > 0 || row.keys > 0 || row.historyBytes > 0)
    .sort((a, b) => b.revisions - a.revisions || totalBytes(b.row) - totalBytes(a.row))
    .slice(0, MAX_ROWS);
}

/** Stands for the clients that a member counts together, because it has no rows left for them. */
const OTHER_CLIENTS: ClientSelector = {
  user: "",
  certificateName: "",
  address: "(other)",
  agent: "",
};

/** Returns the first key of each client's latest slow or large read between the samples. */
function expensiveRanges(before: Counts, after: Counts): Map<string, string> {
  const ranges = new Map<string, string>();
  for (const [id, { costlyRequests }] of after.members) {
    const earlier = before.members.get(id)?.costlyRequests ?? costlyRequests;
    // The lists are ordered newest first. Their entries for writes have no key.
    for (const { client, key, lastUnixMs } of costlyRequests.toReversed()) {
      const isNew = lastUnixMs > (earlier[0]?.lastUnixMs ?? 0);
      if (isNew && key.length > 0) ranges.set(clientKey(client), keyText(key));
    }
  }
  return ranges;
}

type ClientRow = ClientRates<ClientSelector> & { readonly expensiveRange: string };

function clientCells(row: ClientRow): string[] {
  const { user, certificateName, address, agent } = row.client ?? OTHER_CLIENTS;
  return [
    rateText(row.writesPerSecond),
    humanSize(Math.round(row.writtenBytesPerSecond)),
    rateText(row.rejectedPerSecond),
    rateText(row.readsPerSecond),
    humanSize(Math.round(row.readBytesPerSecond)),
    String(row.connections),
    String(row.watchers),
    watchLagText(row),
    // Clients choose these names, so they must not reach the terminal with control characters.
    ...[user, certificateName, address, agent].map(printable),
    row.expensiveRange,
  ].map((cell) => cell || "-");
}

function clientJson({ client = OTHER_CLIENTS, ...counts }: ClientRow): object {
  const snakeCase = (name: string): string => name.replace(/[A-Z]/g, "_$&").toLowerCase();
  const fields = Object.entries({ ...client, ...counts });
  return Object.fromEntries(fields.map(([name, value]) => [snakeCase(name), value]));
}

function findingJson({ subject, ...finding }: Finding): object {
  return { ...finding, subject: keyText(subject) };
}

/** `watchedKeys` means that the counts come from a watch, which shows no sizes and no clients. */
function frameView(before: Counts, after: Counts, watchedKeys?: PrefixUsage[]): View {
  const { usage } = after;
  const seconds = Math.max(1, usage.uptimeMs - before.usage.uptimeMs) / 1000;
  const revisions =
    ((usage.header?.revision ?? 0) - (before.usage.header?.revision ?? 0)) / seconds;
  const prefixes = prefixRates(before.usage, usage, seconds);
  const ranges = expensiveRanges(before, after);
  const clients = clientRates(
    [...after.members].map(([id, counters]) => ({
      before: before.members.get(id),
      after: counters,
    })),
  ).map((row) => ({ ...row, expensiveRange: ranges.get(clientKey(row.client)) ?? "" }));
  const shown = mostActive(clients, MAX_CLIENT_ROWS);
  const hiddenCount = clients.filter(isActive).length - shown.length;
  const keys =
    watchedKeys && prefixRates(before.usage, { ...usage, prefixes: watchedKeys }, seconds);
  const cells = ({ row, revisions, bytes }: (typeof prefixes)[number]): string[] => [
    rateText(revisions),
    humanSize(bytes),
    ...(keys ? [] : [humanSize(row.liveBytes), humanSize(row.historyBytes), String(row.keys)]),
    row.prefix.length === 0 ? "(no prefix)" : keyText(row.prefix),
  ];
  const json = {
    revisions_per_second: revisions,
    db_size: usage.dbSize,
    db_size_in_use: usage.dbSizeInUse,
    db_size_quota: usage.dbSizeQuota,
    prefixes: prefixes.map(({ row, revisions, bytes }) => ({
      prefix: keyText(row.prefix),
      revisions_per_second: revisions,
      bytes_per_second: bytes,
      ...(!keys && { live_bytes: row.liveBytes, history_bytes: row.historyBytes, keys: row.keys }),
    })),
    keys: keys?.map(({ row, revisions, bytes }) => ({
      key: keyText(row.prefix),
      revisions_per_second: revisions,
      bytes_per_second: bytes,
    })),
    clients: clients.map(clientJson),
    errors: after.errors,
    findings: usage.findings.map(findingJson),
  };
  return {
    json: () => [`${JSON.stringify(json)}\n`],
    ...tableView((table) => [
      `${rateText(revisions)} revisions/s. ${dbSizeText(usage)}.\n\n`,
      table(
        [...RATE_HEADERS, ...(keys ? [] : ["live", "history", "keys"]), "prefix"],
        prefixes.map(cells),
      ),
      "\n",
      keys
        ? table([...RATE_HEADERS, "key"], keys.map(cells))
        : table(CLIENT_HEADERS, shown.map(clientCells)),
      keys
        ? '\netcd does not report its clients or rejected writes. For sizes, use "etcdctl du".\n'
        : "",
      hiddenCount > 0 ? `To list ${countOf(hiddenCount, "more client")}, use -w json.\n` : "",
      ...after.errors.map((error) => `Some clients are missing: ${printable(error)}\n`),
      ...usage.findings.map(findingText),
    ]),
  };
}

/** etcd keeps no counts, so a single sample must span the period of a client that polls. */
const SINGLE_ETCD_SAMPLE_MS = 10_000;

export const topCommand: CommandBody<CtlSession> = {
  long: `Shows the prefixes with the highest write rates, and what the clients of all members are doing now.
It refreshes until it is interrupted. If the output is not a terminal, it prints once.

A client is identified by its user, the common name of its certificate, its address and its user agent.
The table has the connected or active clients that rank highest in any column. With -w json, each
refresh is one line, which also has totals and clients that have left.

  REJECTED/S       writes denied, or rejected by a quota, a limit or a throttle; not part of WRITES/S
  WATCH LAG        the age and size of the events that are waiting for the client to read them, and
                   the revisions that have not been queued yet. Events that the client's library has
                   buffered count as read, and etcd's Go client buffers without limit.
  EXPENSIVE RANGE  the first key of the client's most recent slow or large range request

With etcd, it watches the prefix, and shows the most written keys instead of the clients. A single
update then takes 10 s, unless --interval is set.

To slow down a client, see "etcdctl throttle --help".`,
  prepare(flags) {
    const interval = flags.durationNs(
      "interval",
      1e9,
      "time between refreshes",
      parseTypedDuration,
    );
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
      const show = (frame: View): void => {
        if (isTerminal && session.style().format !== "json") session.print(CLEAR_SCREEN);
        session.show(frame);
        remaining--;
      };
      const watchEtcd = async (error: unknown): Promise<undefined> => {
        if (!isOnlyEtcd(error)) throw error;
        const countsOf = (usage: UsageResponse): Counts => ({
          usage,
          members: new Map(),
          errors: [],
        });
        const isSingleSample = remaining === 1 && !interval.changed;
        const durationMs = isSingleSample ? SINGLE_ETCD_SAMPLE_MS : interval.value / 1e6;
        if (isSingleSample && isTerminal)
          console.err(`Watching the writes for ${durationMs / 1000} s...\n`);
        while (remaining > 0) {
          const watched = await watchWrites(session, endpoints, { prefix, durationMs });
          show(frameView(countsOf(watched.before), countsOf(watched.after), watched.keys));
        }
      };
      let before = await Promise.race([
        sample(session, endpoints, prefix).catch(watchEtcd),
        interrupted,
      ]);
      while (before !== undefined && remaining > 0) {
        const after: Sample | undefined = await Promise.race([next(before.source), interrupted]);
        // If a different member responded, or the member restarted, the counters of the two samples
        // are unrelated, so `after` serves only as the new baseline.
        if (after?.source === before.source && after.usage.uptimeMs >= before.usage.uptimeMs) {
          show(frameView(before, after));
        }
        before = after;
      }
    };
  },
};
