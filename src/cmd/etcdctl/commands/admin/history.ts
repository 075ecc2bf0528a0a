// `etcdctl history`: lists what happened to a key (client/history.ts). Only the times come from the
// admin API, so the rest also works with etcd.

import { bytesOf } from "../../../../base/byte-text.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { latin1 } from "../../../../base/latin1.ts";
import { printable } from "../../../../base/printable.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import {
  type HistoryEvent,
  historyEndText,
  type Replay,
  walkHistory,
} from "../../../../client/history.ts";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { CheckedKv } from "../../../../client/rpc/response-checks.ts";
import { Watcher } from "../../../../client/rpc/watcher.ts";
import { isoTime } from "../../../../io/system-clock.ts";
import { type KeyValue, KeyValue_DESCRIPTOR } from "../../../../wire/generated/messages/kv.ts";
import type { RevisionAtResponse } from "../../../../wire/generated/messages/quorate.ts";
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
import { missingHistoryText, showPrefixHistory } from "./prefix-history.ts";
import { approximateTimeText } from "./time-text.ts";

const DEFAULT_LIMIT = 100n;
/** The table shows this many bytes of a value. */
const MAX_SHOWN_BYTES = 60;
/** A member ignores a progress request until the watcher has caught up, so it is repeated. */
const PROGRESS_INTERVAL_MS = 50;
const UNUSABLE_CODES: readonly (Code | undefined)[] = [
  Code.Unimplemented,
  Code.Unavailable,
  Code.DeadlineExceeded,
  undefined,
];

interface History {
  /** The revision up to which the history is listed. */
  readonly revision: number;
  /** Newest first. */
  readonly events: readonly HistoryEvent<KeyValue>[];
  /**
   * Why the list ends. It is "unknown" if there may be an earlier deletion that etcd cannot show.
   */
  readonly end:
    | { readonly kind: "limit" | "unknown" }
    | { readonly kind: "compaction"; readonly revision: number };
}

interface Bounds {
  readonly upTo: number;
  readonly limit: number;
}

/** For each revision whose time is known, the member's samples before and after it. */
type Times = ReadonlyMap<number, RevisionAtResponse>;

export const historyCommand: CommandBody<CtlSession> = {
  long: `Lists the versions and deletions of a key, newest first, back to the last compaction. The table
shortens values. To see them in full, use "-w json", or "get --rev".

With --prefix, it lists up to 1,000 revisions that changed any key under the prefix, with their numbers
of puts and deletes, and prints the command that reverts them.

Revisions have no timestamps. TIME comes from samples that a Quorate member has taken since it
started: one every 10 seconds for the last hour, and one every 5 minutes for the last day. With
etcd, it is unknown. To find out who made a change, search the audit log for its revision.

The search for one key's deletions reads the member's whole history, so a large database may need a
longer --command-timeout. With etcd, that search and --prefix need a snapshot. Pass one with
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
    const path = flags.string("snapshot", "", "read this snapshot file instead of the cluster");
    return async (session, args) => {
      if (args.length !== 1) throw badArguments("history command needs one argument as key");
      if (limit.value < 0n || rev.value < 0n) {
        throw badArguments("--limit and --rev must not be negative");
      }
      const key = bytesOf(args[0]!);
      const range = { upTo: Number(rev.value), limit: Number(limit.value) };
      if (deletes.value && !prefix.value) throw badArguments("--deletes requires --prefix");
      const snapshot =
        path.value === ""
          ? undefined
          : await (await import("./etcd-snapshot.ts")).EtcdSnapshot.open(path.value);
      if (prefix.value) {
        const options = { ...range, deletesOnly: deletes.value, snapshot };
        return showPrefixHistory(session, args[0]!, options);
      }
      if (snapshot !== undefined) {
        return session.show(historyView(key, historyIn(snapshot, key, range), new Map()));
      }
      const history = await readHistory(session, key, range);
      session.show(historyView(key, history, await findTimes(session, history)));
    };
  },
};

async function readHistory(
  session: CtlSession,
  key: Uint8Array,
  { upTo, limit }: Bounds,
): Promise<History> {
  // A watch from an old revision is safe only on a Quorate member.
  const quorate = await Promise.any(
    (await endpointClients(session)).map(async (client) => {
      await client
        .call((admin) => admin.changes({ key, limit: 1 }, session.callOptions))
        .catch((error: unknown) => {
          if (UNUSABLE_CODES.includes(codeOf(error))) throw error;
        });
      return { endpoints: [client.endpoint] };
    }),
  ).catch(() => undefined);
  // Reaching the compaction revision is expected, so the failed read is not logged.
  const config = { ...(await session.config()), ...quorate, onFailure() {} };
  const engine = await session.openClient(config, "etcd-client");
  const kv = new CheckedKv(engine);
  const read = (revision: number) => kv.range({ key, revision }, session.callOptions);
  const revision = upTo || (await read(/* revision */ 0)).header.revision;
  const store = {
    read: async (at: number) => (await read(at)).kvs[0],
    modRevisionOf: ({ modRevision }: KeyValue) => modRevision,
    replay: deletionReplay(session, engine, { key, endRevision: quorate ? revision : Infinity }),
  };
  const events: HistoryEvent<KeyValue>[] = [];
  for await (const step of walkHistory(store, revision)) {
    if (step.kind === "end") {
      return { revision, events, end: { kind: "compaction", revision: step.compactRevision } };
    }
    if (step.kind === "replay") {
      if (quorate !== undefined) continue;
      // So far, the watch was needed only for the compaction revision, which etcd sends at no cost.
      const member = await chooseEtcdMember(session);
      if (!isSnapshotSafe(member.status)) return { revision, events, end: { kind: "unknown" } };
      const { EtcdSnapshot } = await import("./etcd-snapshot.ts");
      return historyIn(await EtcdSnapshot.download(session, member), key, { upTo, limit });
    }
    if (limit > 0 && events.length === limit) break;
    events.push(step);
  }
  return { revision, events, end: { kind: "limit" } };
}

/** Returns a watch for the key's deletions, which ends when it has passed `endRevision`. */
function deletionReplay(
  session: CtlSession,
  engine: CallEngine,
  { key, endRevision }: { readonly key: Uint8Array; readonly endRevision: number },
): Replay {
  return async function* (startRevision) {
    const create = { key, startRevision, filters: [FilterType.NOPUT] };
    const watcher = new Watcher(engine, create, session.callOptions);
    const timer = setInterval(() => watcher.requestProgress(), PROGRESS_INTERVAL_MS);
    try {
      for await (const { canceled, cancelReason, compactRevision, events } of watcher) {
        if (canceled && compactRevision === 0) {
          throw new Exit(ExitCode.Error, `failed to search for deletions: ${cancelReason}`);
        }
        const deletions = events.map(({ kv }) => ({ key: latin1(key), revision: kv!.modRevision }));
        yield { compactRevision, deletions };
        if (watcher.nextRevision > endRevision) return;
      }
    } finally {
      clearInterval(timer);
    }
  };
}

function historyIn(snapshot: EtcdSnapshot, key: Uint8Array, { upTo, limit }: Bounds): History {
  // One more event shows whether the limit cuts the list short.
  const found = snapshot.historyOf(key, { upTo, limit: limit && limit + 1 });
  const { revision, events, compactRevision } = found;
  return limit > 0 && events.length > limit
    ? { revision, events: events.slice(0, limit), end: { kind: "limit" } }
    : { revision, events, end: { kind: "compaction", revision: compactRevision } };
}

/** Never fails, because the history is useful without times. */
async function findTimes(session: CtlSession, { events }: History): Promise<Times> {
  const times = new Map<number, RevisionAtResponse>();
  let clients = await endpointClients(session);
  let samples: RevisionAtResponse | undefined;
  try {
    for (const { revision } of events) {
      // The revisions descend, so one pair of samples often encloses the next revision too.
      if (samples === undefined || revision <= samples.revision) {
        const { client, response } = await queryAny(session, clients, (admin) =>
          admin.revisionAt({ revision }, session.callOptions),
        );
        [clients, samples] = [[client], response];
      }
      // A lagging member has not seen the revision yet.
      if (revision <= samples.nextRevision) times.set(revision, samples);
    }
  } catch (error) {
    if (!isOnlyEtcd(error) && codeOf(error) !== Code.NotFound) {
      session.console.err(`warning: failed to get the times: ${printable(errorText(error))}\n`);
    }
  }
  return times;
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

function endingOf({ events, end }: History): { readonly text: string; readonly json: string } {
  switch (end.kind) {
    case "limit": {
      const text = `To list earlier changes, use --rev=${events.at(-1)!.revision - 1} or a higher --limit.`;
      return { text, json: '"more":true' };
    }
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

function timeText(samples: RevisionAtResponse | undefined): string {
  return approximateTimeText(
    samples && { afterUnixMs: samples.sampleUnixMs, beforeUnixMs: samples.nextSampleUnixMs },
  );
}
