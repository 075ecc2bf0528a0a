// `etcdctl writers`. Each member counts only the requests that it receives, so the counts of all
// endpoints are added up.

import { shortDurationText } from "../../../../base/duration-text.ts";
import { countOf } from "../../../../base/english.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { maxOf } from "../../../../base/lists.ts";
import { printable } from "../../../../base/printable.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import {
  type LeaseUsage,
  type Writer,
  type WritersResponse,
  WritersResponse_DESCRIPTOR,
} from "../../../../wire/generated/messages/quorate.ts";
import { badArguments } from "../../../common/exit.ts";
import { leaseIdText, messageView, tableView, type View } from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { endpointClients, queryAll } from "./endpoints.ts";
import { rateText } from "./maintenance.ts";

const DEFAULT_LIMIT = 20n;

/**
 * The columns that identify a client. They have the names that `etcdctl throttle` uses to select
 * clients.
 */
export const CLIENT_HEADERS: readonly string[] = ["user", "cn", "address", "agent"];
const COUNT_HEADERS = [
  "writes",
  "per sec",
  "puts",
  "txns",
  "deletes",
  "leases",
  "bytes",
  "rejected",
];
const LEASE_HEADERS = ["lease", "ttl", "keys", "writes", "bytes"];

export function clientCells({ user, certificateName, address, agent }: Writer): string[] {
  // Clients choose these names, so they must not reach the terminal with control characters.
  return [user, certificateName, address, agent].map((name) => printable(name) || "-");
}

export function clientKey({ user, certificateName, address, agent }: Writer): string {
  return JSON.stringify([user, certificateName, address, agent]);
}

export function totalWrites({ puts, txns, deletes, leases }: Writer): number {
  return puts + txns + deletes + leases;
}

const COUNTS = [
  "puts",
  "txns",
  "deletes",
  "leases",
  "bytes",
  "rejected",
  "maxUncountedWrites",
] as const;

/**
 * Adds up the responses of one or more members, and keeps the `limit` busiest clients. A limit of 0
 * keeps all clients.
 */
export function sumWriters(responses: Iterable<WritersResponse>, limit: number): WritersResponse {
  const all = [...responses];
  const writers = new Map<string, Writer>();
  for (const writer of all.flatMap((response) => response.writers)) {
    const total = writers.get(clientKey(writer)) ?? { ...writer };
    if (writers.has(clientKey(writer))) for (const name of COUNTS) total[name] += writer[name];
    total.idleMs = Math.min(total.idleMs, writer.idleMs);
    writers.set(clientKey(writer), total);
  }
  const busiest = [...writers.values()].sort((a, b) => totalWrites(b) - totalWrites(a));
  return {
    // Leases are replicated, so the lease fields of the first response cover the whole cluster.
    ...all[0]!,
    uptimeMs: maxOf(all.map(({ uptimeMs }) => uptimeMs)),
    writes: all.reduce((sum, { writes }) => sum + writes, 0),
    bytes: all.reduce((sum, { bytes }) => sum + bytes, 0),
    writers: limit > 0 ? busiest.slice(0, limit) : busiest,
  };
}

function writerCells(writer: Writer, uptimeMs: number): string[] {
  const { puts, txns, deletes, leases, bytes, rejected, maxUncountedWrites } = writer;
  const writes = totalWrites(writer);
  return [
    // A member tracks a limited number of clients, so it may have missed some of this one's writes.
    `${maxUncountedWrites > 0 ? "≥" : ""}${writes}`,
    rateText((1000 * writes) / Math.max(1, uptimeMs)),
    ...[puts, txns, deletes, leases].map(String),
    humanSize(bytes),
    String(rejected),
    ...clientCells(writer),
  ];
}

function leaseCells({ lease, ttl, keys, writes, bytes }: LeaseUsage): string[] {
  return [leaseIdText(lease), `${ttl}s`, String(keys), String(writes), humanSize(bytes)];
}

function writersView(response: WritersResponse): View {
  const { writers, leases, uptimeMs, writes, bytes, leaseCount, emptyLeaseCount } = response;
  const rows = writers.map((writer) => writerCells(writer, uptimeMs));
  const unlisted = writers.reduce((rest, writer) => rest - totalWrites(writer), writes);
  const others = unlisted > 0 ? `, ${unlisted} of them by clients not listed` : "";
  return {
    ...messageView(response, WritersResponse_DESCRIPTOR),
    ...tableView((table) => [
      table([...COUNT_HEADERS, ...CLIENT_HEADERS], rows),
      ...(leases.length === 0 ? [] : ["\n", table(LEASE_HEADERS, leases.map(leaseCells))]),
      `\n${countOf(writes, "write")} (${humanSize(bytes)}) in ${shortDurationText(uptimeMs)}${others}. `,
      `${countOf(leaseCount, "lease")}, ${emptyLeaseCount} without keys.\n`,
    ]),
  };
}

export const writersCommand: CommandBody<CtlSession> = {
  long: `Lists the clients that have written most since the members started. Also lists the leases whose
attached keys have received the most puts.

A client is identified by its user, the common name of its certificate, its address and its user agent.
LEASES counts lease grants. REJECTED counts writes rejected by a quota, a request limit or a throttle.
Each member counts the requests that it receives, so the command adds up the counts of all endpoints.

To slow down a client, see "etcdctl throttle --help".`,
  prepare(flags) {
    const limitFlag = flags.unsigned("limit", DEFAULT_LIMIT, "maximum number of clients to show");
    return async (session, args) => {
      if (args.length > 0) throw badArguments("writers command accepts no arguments");
      const limit = Number(limitFlag.value);
      const responses = await queryAll(session, await endpointClients(session), (admin) =>
        admin.writers({ limit }, session.callOptions),
      );
      session.show(writersView(sumWriters(responses.values(), limit)));
    };
  },
};
