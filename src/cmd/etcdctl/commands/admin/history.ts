// `etcdctl history`: lists what happened to a key (client/history.ts), as a Quorate member, an etcd
// member or a snapshot has it.

import { bytesOf } from "../../../../base/byte-text.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { latin1 } from "../../../../base/latin1.ts";
import { printable } from "../../../../base/printable.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import {
  type EnclosingSamples,
  findTimes,
  type HistoryEvent,
  type HistoryPage,
  type HistorySource,
  historyEndText,
  readHistory,
} from "../../../../client/history.ts";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import type { Admin } from "../../../../client/rpc/generated/admin.ts";
import { CheckedKv } from "../../../../client/rpc/response-checks.ts";
import { Watcher } from "../../../../client/rpc/watcher.ts";
import { isoTime } from "../../../../io/system-clock.ts";
import { type KeyValue, KeyValue_DESCRIPTOR } from "../../../../wire/generated/messages/kv.ts";
import { FilterType } from "../../../../wire/generated/messages/rpc-watch.ts";
import { encodeBase64 } from "../../../../wire/json/base64.ts";
import { Code } from "../../../../wire/status.ts";
import { badArguments, Exit, ExitCode } from "../../../common/exit.ts";
import {
  leaseIdText,
  messageJson,
  type Style,
  tableView,
  type View,
} from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { codeOf, endpointClients, isOnlyEtcd, queryAny } from "./endpoints.ts";
import { chooseEtcdMember, isSnapshotSafe } from "./etcd-member.ts";
import type { EtcdSnapshot } from "./etcd-snapshot.ts";
import { keyText } from "./maintenance.ts";
import { useOneCluster } from "./one-cluster.ts";
import { missingHistoryText, showDeletedKeys, showPrefixHistory } from "./prefix-history.ts";
import { approximateTimeText } from "./time-text.ts";

const DEFAULT_LIMIT = 100n;
/** The table shows this many bytes of a value. */
const MAX_SHOWN_BYTES = 60;

interface History extends HistoryPage<KeyValue> {
  /** The revision up to which the history is listed. */
  readonly revision: number;
}

interface Bounds {
  readonly upTo: number;
  readonly limit: number;
}

/** For each revision whose time is known, the member's samples before and after it. */
type Times = ReadonlyMap<number, EnclosingSamples>;

export const historyCommand: CommandBody<CtlSession> = {
  long: `Lists the versions and deletions of a key, newest first, back to the last compaction. The table
shortens values. To see them in full, use "-w json", or "get --rev".

With --prefix, it lists up to 1,000 revisions that changed any key under the prefix, with their numbers
of puts and deletes, and prints the command that reverts them. With --prefix --deleted-keys, it lists
the keys that were deleted and do not exist now.

Revisions have no timestamps. TIME comes from samples that a Quorate member has taken since it
started: one every 10 seconds for the last hour, and one every 5 minutes for the last day. With
etcd, it is unknown. To find out who made a change, search the audit log for its revision.

With etcd, the search for a key's deletions and --prefix need a snapshot. Pass one with
--snapshot. The command downloads one into $TMPDIR only while the NOSPACE alarm is active, because a
download can otherwise raise that alarm. It requires the root role.`,
  prepare(flags) {
    const limit = flags.integer("limit", DEFAULT_LIMIT, "maximum number of changes; 0 lists all");
    const rev = flags.integer("rev", 0n, "list the changes up to this revision");
    const prefix = flags.boolean(
      "prefix",
      false,
      "list the revisions that changed keys under a prefix",
    );
    const deletes = flags.boolean(
      "deletes",
      false,
      "with --prefix, list only revisions that deleted keys",
    );
    const deletedKeys = flags.boolean(
      "deleted-keys",
      false,
      "with --prefix, list the deleted keys instead of revisions",
    );
    const path = flags.string("snapshot", "", "read this snapshot file instead of the cluster");
    return async (session, args) => {
      if (args.length !== 1) throw badArguments("history command needs one argument as key");
      if (limit.value < 0n || rev.value < 0n) {
        throw badArguments("--limit and --rev must not be negative");
      }
      const key = bytesOf(args[0]!);
      const range = { upTo: Number(rev.value), limit: Number(limit.value) };
      if (deletes.value && !prefix.value) throw badArguments("--deletes requires --prefix");
      if (deletedKeys.value && (!prefix.value || deletes.value || rev.changed)) {
        throw badArguments("--deleted-keys requires --prefix, and excludes --deletes and --rev");
      }
      const snapshot =
        path.value === ""
          ? undefined
          : await (await import("./etcd-snapshot.ts")).EtcdSnapshot.open(path.value);
      if (prefix.value) {
        const options = { ...range, deletesOnly: deletes.value, snapshot };
        const show = deletedKeys.value ? showDeletedKeys : showPrefixHistory;
        return show(session, args[0]!, options);
      }
      if (snapshot !== undefined) {
        return session.show(historyView(key, await historyIn(snapshot, key, range), new Map()));
      }
      session.show(await liveHistory(session, key, range));
    };
  },
};

const VERSIONS = {
  modRevisionOf: ({ modRevision }: KeyValue) => modRevision,
  sizeOf: ({ value }: KeyValue) => value.length,
};

async function historyFrom(
  source: HistorySource<KeyValue>,
  { upTo, limit }: Bounds,
): Promise<History> {
  const maxEvents = limit || Number.POSITIVE_INFINITY;
  return { ...(await readHistory(source, { upTo, maxEvents })), revision: upTo };
}

function historyIn(snapshot: EtcdSnapshot, key: Uint8Array, bounds: Bounds): Promise<History> {
  const changes = (revision: number) =>
    snapshot.changes({ key, revision, limit: 1, deletesOnly: true });
  const source: HistorySource<KeyValue> = {
    ...VERSIONS,
    read: async (revision) => {
      const { chunks } = snapshot.range({ key, rangeEnd: new Uint8Array(0), revision });
      return [...chunks].flatMap(({ kvs }) => kvs)[0];
    },
    lastDeletion: async (upTo) => changes(upTo).changes[0]?.revision ?? 0,
    compactRevision: async () => changes(/* revision */ 0).compactRevision,
  };
  return historyFrom(source, { ...bounds, upTo: bounds.upTo || snapshot.revision });
}

async function liveHistory(session: CtlSession, key: Uint8Array, bounds: Bounds): Promise<View> {
  const { callOptions } = session;
  await useOneCluster(session);
  // Reaching the compaction revision is expected, so the failed read is not logged.
  const config = { ...(await session.config()), onFailure() {} };
  const engine = await session.openClient(config, "etcd-client");
  const read = (revision: number) => new CheckedKv(engine).range({ key, revision }, callOptions);
  const query = await stickyQuery(session);
  const changes = (revision: number) =>
    query((admin) =>
      admin.changes({ key, revision, limit: 1, deletesOnly: true }, callOptions),
    ).catch((error: unknown) => {
      if (!isOnlyEtcd(error)) throw error;
      return undefined;
    });
  const source: HistorySource<KeyValue> = {
    ...VERSIONS,
    read: async (revision) => (await read(revision)).kvs[0],
    async lastDeletion(upTo) {
      const list = await changes(upTo);
      return list && (list.changes[0]?.revision ?? 0);
    },
    compactRevision: async () =>
      (await changes(/* revision */ 0))?.compactRevision ??
      etcdCompactRevision(session, engine, key),
  };
  const upTo = bounds.upTo || (await read(/* revision */ 0)).header.revision;
  const history = await historyFrom(source, { ...bounds, upTo });
  if (history.end.kind === "unknown") {
    const member = await chooseEtcdMember(session);
    if (!isSnapshotSafe(member.status)) return historyView(key, history, new Map());
    const { EtcdSnapshot } = await import("./etcd-snapshot.ts");
    const snapshot = await EtcdSnapshot.download(session, member);
    return historyView(key, await historyIn(snapshot, key, bounds), new Map());
  }
  const times = await findTimes(history.events, (revision) =>
    query((admin) => admin.revisionAt({ revision }, callOptions)),
  ).catch((error: unknown) => {
    // The history is useful without times.
    if (!isOnlyEtcd(error) && codeOf(error) !== Code.NotFound) {
      session.console.err(`warning: failed to get the times: ${printable(errorText(error))}\n`);
    }
    return new Map();
  });
  return historyView(key, history, times);
}

/** Returns a function that sends all requests to the endpoint that has served the first one. */
async function stickyQuery(session: CtlSession) {
  let clients = await endpointClients(session);
  return async <Response>(request: (admin: Admin) => Promise<Response>): Promise<Response> => {
    const { client, response } = await queryAny(session, clients, request);
    clients = [client];
    return response;
  };
}

/** etcd reports this only by canceling a watch, so it must be known to have compacted. */
async function etcdCompactRevision(
  session: CtlSession,
  engine: CallEngine,
  key: Uint8Array,
): Promise<number> {
  const create = { key, startRevision: 1, filters: [FilterType.NOPUT] };
  for await (const { compactRevision } of new Watcher(engine, create, session.callOptions)) {
    if (compactRevision !== 0) return compactRevision;
  }
  throw new Exit(ExitCode.Error, "failed to find the compaction revision: the watch was canceled");
}

function historyView(key: Uint8Array, history: History, times: Times): View {
  const { revision, events } = history;
  const headers = ["revision", "time", "event", "lease", "value"];
  const rows = events.map((event) => [
    String(event.revision),
    timeText(times.get(event.revision)),
    ...(event.kind === "put" ? versionCells(event.version) : ["deleted", "-", "-"]),
  ]);
  const ending = endingOf(history);
  const eventJson = (event: HistoryEvent<KeyValue>, { hasHexJsonIds }: Style): string => {
    const { sampleUnixMs = 0, nextSampleUnixMs = 0 } = times.get(event.revision) ?? {};
    const fields = [
      `"type":"${event.kind.toUpperCase()}","revision":${event.revision}`,
      ...(sampleUnixMs === 0 ? [] : [`"after":"${isoTime(sampleUnixMs)}"`]),
      ...(nextSampleUnixMs === 0 ? [] : [`"before":"${isoTime(nextSampleUnixMs)}"`]),
      ...(event.kind === "put"
        ? [`"kv":${messageJson(KeyValue_DESCRIPTOR, event.version, hasHexJsonIds)}`]
        : []),
    ];
    return `{${fields.join(",")}}`;
  };
  return {
    ...tableView((table) => [
      events.length === 0
        ? `The key does not exist at revision ${revision}.\n`
        : `${table(headers, rows)}\n`,
      `${ending.text}\n`,
      events.length === 0 && latin1(key).endsWith("/")
        ? "For the keys under it, use --prefix.\n"
        : "",
    ]),
    json: (style) => [
      `{"key":"${encodeBase64(key)}","revision":${revision},"events":[`,
      ...events.map((event, index) => (index === 0 ? "" : ",") + eventJson(event, style)),
      `],${ending.json}}\n`,
    ],
  };
}

function endingOf({ end }: History): { readonly text: string; readonly json: string } {
  switch (end.kind) {
    case "limit": {
      const text = `To list earlier changes, use --rev=${end.upTo} or a higher --limit.`;
      return { text, json: '"more":true' };
    }
    case "bound":
      return { text: historyEndText(/* compactRevision */ 0), json: '"compact_revision":0' };
    case "unknown":
      return { text: missingHistoryText("An earlier deletion"), json: '"incomplete":true' };
    case "compaction":
      return { text: historyEndText(end.revision), json: `"compact_revision":${end.revision}` };
  }
}

function versionCells({ version, lease, value }: KeyValue): string[] {
  const shown = keyText(value.subarray(0, MAX_SHOWN_BYTES));
  return [
    version === 1 ? "created" : "updated",
    lease === 0n ? "-" : leaseIdText(lease),
    value.length > MAX_SHOWN_BYTES ? `${shown}... (${humanSize(value.length)})` : shown,
  ];
}

function timeText(samples: EnclosingSamples | undefined): string {
  return approximateTimeText(
    samples && { afterUnixMs: samples.sampleUnixMs, beforeUnixMs: samples.nextSampleUnixMs },
  );
}
