// Lets a client fetch one member's time series, event log, client activity, maintenance log and
// backups through any member, and collects all members' records of leases.
//
// A browser can usually reach only the member that served the console. The console's content
// security policy and the other members' certificates prevent it from connecting to the others. So
// the serving member fetches their data with `Peer.Diagnostics` (proto/peer.proto). Each request
// names one member, so that a member that is down delays only its own response.
//
// All reports but the time series can contain key names, paths and client identities, so access to
// the peer port must not be enough to read them. The caller's token is forwarded and the
// receiving member checks it, just as when a learner promotion is forwarded. For a caller with a
// certificate, its name is sent instead, and believed only from a peer that has a certificate.

import { KeyedSet } from "../../base/keyed-map.ts";
import type { Clock, Network } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { all, attempt, attemptRpc, runJob, type Task, type TaskScope } from "../../io/task.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import type { LeaseRecords } from "../../server/leases/records.ts";
import type { AutoMaintenance } from "../../server/maintenance/auto-maintenance.ts";
import type { MemberOptions } from "../../server/options.ts";
import { callPeer, type IncomingCall } from "../../server/peer-rpc.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { Members } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeLeaseReport,
  encodeLeaseReport,
  type LeaseReport,
} from "../../wire/generated/messages/peer.ts";
import {
  encodeActivityResponse,
  encodeBackupListResponse,
  encodeEventsResponse,
  encodeMaintenanceLogResponse,
  encodeTimeSeriesResponse,
  type LeasesRequest,
  type LeasesResponseInit,
} from "../../wire/generated/messages/quorate.ts";
import { displayName } from "../../wire/health-report.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import type { ClientInfo } from "../../wire/rpc.ts";
import { Code, RpcError, RpcFailure } from "../../wire/status.ts";
import type { Backups } from "../backup/backups.ts";
import { countConnections, EXPENSIVE_BYTES, EXPENSIVE_KEYS } from "../usage/client-activity.ts";
import { MAX_CLIENTS } from "../usage/client-table.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";
import { addReports, MAX_LISTED_LEASES, selectedIds, selectLeases } from "./lease-inspection.ts";

const PEER_TIMEOUT_MS = 2000;
/** Listing an S3 location takes several requests. */
const BACKUPS_TIMEOUT_MS = 8000;
/**
 * Every report has a bounded number of rows, which take far less than this.
 * @atLeast 65_536 An ordinary report must fit.
 */
const MAX_REPORT_BYTES = 4 << 20;
/**
 * A scan of all leases or clients holds megabytes, and continues even if its caller has left.
 * Requests for further scans are rejected.
 */
const MAX_DIAGNOSTIC_SCANS = 16;

const REPORTS = ["hour", "day", "events", "activity", "backups", "leases", "maintenance"] as const;
/** "hour" and "day" are the two windows of the time series. */
export type DiagnosticReport = (typeof REPORTS)[number];

interface DiagnosticsRequest extends Credentials {
  readonly report: DiagnosticReport;
  readonly memberId: bigint;
  readonly leaseIds?: bigint[];
}

interface Credentials {
  readonly token: string | undefined;
  /** The common name of the caller's certificate, which identifies a caller without a token. */
  readonly certificateName: string;
}

interface DiagnosticsDeps {
  readonly leases: { readonly records: Pick<LeaseRecords, "report"> };
  readonly backups: Pick<Backups, "list"> | undefined;
  readonly autoMaintenance: Pick<AutoMaintenance, "mode" | "events">;
  readonly connectedClients: (() => Iterable<ClientInfo>) | undefined;
  readonly readyOrWait: ReadBarrier["readyOrWait"];
  readonly state: Pick<State, "leases" | "mvcc">;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly options: Pick<MemberOptions, "warningUnaryRequestMs" | "auth">;
  readonly network: Pick<Network, "request" | "activeSinceMs">;
  readonly members: Pick<Members, "find" | "all">;
  readonly auth: Pick<Authentication, "checkAdminCall">;
  readonly usage: UsageMonitor;
  readonly events: Pick<EventLog, "list">;
}

export class Diagnostics {
  readonly #deps: DiagnosticsDeps;
  #scanCount = 0;

  constructor(deps: DiagnosticsDeps) {
    this.#deps = deps;
  }

  /**
   * Calls `done` with a member's encoded response message, whose `header` field is not set. A
   * `memberId` of 0 selects this member. Fails with MemberNotFound, or with Unavailable if the peer
   * request fails.
   */
  fetch(request: DiagnosticsRequest, done: (response: Uint8Array | RpcError) => void): void {
    this.#deps.tasks.serve("diagnostics", attemptRpc(this.#fetch(request)), done, Errors.Stopped);
  }

  /** Serves Admin.Leases. Members that cannot be queried are named in the response. */
  inspectLeases(
    request: LeasesRequest,
    credentials: Credentials,
    done: (response: LeasesResponseInit | RpcError) => void,
  ): void {
    const task = attemptRpc(this.#limitScan(this.#inspectLeases(request, credentials)));
    this.#deps.tasks.serve("lease inspection", task, done, Errors.Stopped);
  }

  *#limitScan<Result>(scan: Task<Result>): Task<Result> {
    if (this.#scanCount >= MAX_DIAGNOSTIC_SCANS)
      throw new RpcFailure(Errors.RequestTooManyRequests);
    this.#scanCount++;
    try {
      return yield* scan;
    } finally {
      this.#scanCount--;
    }
  }

  *#inspectLeases(request: LeasesRequest, credentials: Credentials): Task<LeasesResponseInit> {
    const { clock, state, usage, members, memberId: ownId } = this.#deps;
    const label = { operation: "lease inspection", peer: null };
    const scan = selectLeases(state, request, () => usage.revisionTimes());
    const selection = yield* runJob(clock.jobs.clients, scan, label);
    const query = { ...credentials, report: "leases", leaseIds: selectedIds(selection) } as const;
    // The ages refer to this moment, even if one member takes seconds to time out.
    const nowUnixMs = Math.round(clock.wallMs());
    const ids = new KeyedSet([ownId, ...members.all().map(({ id }) => id)]);
    const results = yield* all(
      [...ids].map((memberId) => this.#leaseReport({ ...query, memberId })),
    );
    const reports = results.filter((result) => typeof result !== "string");
    const errors = results.filter((result) => typeof result === "string");
    const merge = addReports(selection, request, { reports, errors });
    return { ...(yield* runJob(clock.jobs.clients, merge, label)), nowUnixMs };
  }

  /** Returns a member's report, or why there is none. */
  *#leaseReport(request: DiagnosticsRequest): Task<LeaseReport | string> {
    const bytes = yield* attemptRpc(this.#fetch(request));
    if (bytes instanceof RpcError) return bytes.message.replace("etcdserver: ", "");
    try {
      return decodeLeaseReport(bytes);
    } catch (error) {
      if (!(error instanceof ProtoError)) throw error;
      return `invalid report from ${request.memberId.toString(16)}: ${error.message}`;
    }
  }

  *#fetch({
    report,
    memberId,
    leaseIds = [],
    ...credentials
  }: DiagnosticsRequest): Task<Uint8Array> {
    const { members } = this.#deps;
    if (memberId === 0n || memberId === this.#deps.memberId)
      return yield* this.#encode(report, leaseIds);
    const member = members.find(memberId);
    if (member === undefined) throw new RpcFailure(Errors.MemberNotFound);
    const response = yield* callPeer(this.#deps, {
      peer: member,
      method: "Diagnostics",
      request: needsAdmin(report) ? { report, leaseIds, ...credentials } : { report },
      maxResponseBytes: MAX_REPORT_BYTES,
      timeoutMs: report === "backups" ? BACKUPS_TIMEOUT_MS : PEER_TIMEOUT_MS,
    });
    if (!(response instanceof PeerError)) return response.report;
    const message = `etcdserver: failed to query ${displayName(member)}: ${response.message}`;
    throw new RpcFailure(new RpcError(Code.Unavailable, message));
  }

  handleDiagnostics({ request, respond, reject }: IncomingCall<"Diagnostics">): void {
    const { auth, tasks, options, readyOrWait } = this.#deps;
    const report = REPORTS.find((name) => name === request.report);
    if (report === undefined) {
      reject("unknown report");
      return;
    }
    const commonName = options.auth?.verifiesPeers === true ? request.certificateName : "";
    // Present the peer request as a client call, so that the forwarded token gets the usual check.
    const caller = {
      metadata: (name: string) => (name === "authorization" && request.token) || undefined,
      transport: "grpc",
      clientInfo: { commonName, remoteAddress: "" },
    } as const;
    const check = (): RpcError | null => (needsAdmin(report) ? auth.checkAdminCall(caller) : null);
    const send = (result: Uint8Array | RpcError): void =>
      result instanceof RpcError ? reject(result.message) : respond({ report: result });
    const ready = (): void => {
      const denial = check();
      const leaseIds = request.leaseIds.slice(0, 2 * MAX_LISTED_LEASES);
      if (denial !== null) send(denial);
      else
        tasks.serve(
          "diagnostics",
          attemptRpc(this.#encode(report, leaseIds)),
          send,
          Errors.Stopped,
        );
    };
    // etcdctl logs in just before its request, so this member may not have applied the login yet.
    if (check() !== Errors.InvalidAuthToken || readyOrWait({ ready, fail: send })) ready();
  }

  *#encode(report: DiagnosticReport, leaseIds: readonly bigint[]): Task<Uint8Array> {
    const { clock, usage, events, leases } = this.#deps;
    if (report === "leases") return encodeLeaseReport(leases.records.report(leaseIds));
    if (report === "backups") return yield* this.#encodeBackups();
    if (report === "activity") return yield* this.#limitScan(this.#encodeActivity());
    if (report === "events") return encodeEventsResponse({ events: events.list() });
    if (report === "maintenance") return this.#encodeMaintenanceLog();
    const samples = usage.timeSeries[report];
    const endUnixMs = Math.round(clock.wallMs() - (clock.monotonicMs() - samples.lastMs));
    return encodeTimeSeriesResponse({
      endUnixMs,
      stepMs: samples.stepMs,
      series: samples.series(),
    });
  }

  #encodeMaintenanceLog(): Uint8Array {
    const { autoMaintenance, members, memberId } = this.#deps;
    const { mode, events } = autoMaintenance;
    const member = members.find(memberId)?.name ?? "";
    // A member without a name has never started.
    const peers = members.all().filter(({ id, name }) => id !== memberId && name !== "");
    return encodeMaintenanceLogResponse({
      autoMaintenance: mode,
      actions: events.map((event) => ({ ...event, member, durationMs: Math.round(event.tookMs) })),
      memberIds: peers.map(({ id }) => id),
    });
  }

  *#encodeBackups(): Task<Uint8Array> {
    const { backups } = this.#deps;
    const list = backups === undefined ? {} : yield* attempt(backups.list());
    if (!(list instanceof Error)) return encodeBackupListResponse(list);
    const message = `etcdserver: failed to list the backups: ${list.message}`;
    throw new RpcFailure(new RpcError(Code.Unavailable, message));
  }

  *#encodeActivity(): Task<Uint8Array> {
    const { clock, usage, options, state, members, connectedClients } = this.#deps;
    const { activity, clients } = usage;
    const label = { operation: "count of watchers and connections", peer: null };
    const { clients: jobs } = clock.jobs;
    // Watchers are first, because counting them identifies the connections that only watch.
    const watching = activity.countWatchers(state.mvcc.currentRevision, clock.monotonicMs());
    const watchers = yield* runJob(jobs, watching, label);
    const connections = yield* runJob(jobs, countConnections(connectedClients?.() ?? []), label);
    return encodeActivityResponse({
      uptimeMs: Math.round(usage.uptimeMs),
      readers: clients.readers(),
      writers: clients.topWriters(MAX_CLIENTS),
      watchers,
      connections,
      memberIds: members.all().map(({ id }) => id),
      costlyRequests: activity.costlyRequests(),
      slowThresholdMs: Math.round(options.warningUnaryRequestMs),
      expensiveKeys: EXPENSIVE_KEYS,
      expensiveBytes: EXPENSIVE_BYTES,
    });
  }
}

function needsAdmin(report: DiagnosticReport): boolean {
  return report !== "hour" && report !== "day";
}
