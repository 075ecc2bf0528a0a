// Lets a client fetch one member's time series, event log and client activity through any member.
//
// A browser can usually reach only the member that served the console. The console's content
// security policy and the other members' certificates prevent it from connecting to the others. So
// the serving member fetches their data with `Peer.Diagnostics` (proto/peer.proto). Each request
// names one member, so that a member that is down delays only its own response.
//
// Events and client activity can contain key names and client identities, so access to the peer
// port must not be enough to read these two reports. The caller's token is forwarded and the
// receiving member checks it, just as when a learner promotion is forwarded. For a caller with a
// certificate, its name is sent instead, and believed only from a peer that has a certificate.

import type { Clock, Network } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { attemptRpc, runJob, type Task, type TaskScope } from "../../io/task.ts";
import type { Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import {
  encodeActivityResponse,
  encodeEventsResponse,
  encodeTimeSeriesResponse,
} from "../../wire/generated/messages/quorate.ts";
import { displayName } from "../../wire/health-report.ts";
import { Code, RpcError, RpcFailure } from "../../wire/status.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { MemberOptions } from "../options.ts";
import { callPeer, type IncomingCall } from "../peer-rpc.ts";
import { EXPENSIVE_BYTES, EXPENSIVE_KEYS } from "../usage/client-activity.ts";
import { MAX_CLIENTS } from "../usage/client-table.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";

const PEER_TIMEOUT_MS = 2000;
/**
 * Every report has a bounded number of rows, which take far less than this.
 * @atLeast 65_536 An ordinary report must fit.
 */
const MAX_REPORT_BYTES = 4 << 20;

const REPORTS = ["hour", "day", "events", "activity"] as const;
/** "hour" and "day" are the two windows of the time series. */
export type DiagnosticReport = (typeof REPORTS)[number];

interface DiagnosticsRequest {
  readonly report: DiagnosticReport;
  readonly memberId: bigint;
  readonly token: string | undefined;
  /** The common name of the caller's certificate, which identifies a caller without a token. */
  readonly certificateName: string;
}

interface DiagnosticsDeps {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly options: Pick<MemberOptions, "warningUnaryRequestMs" | "auth">;
  readonly network: Pick<Network, "request">;
  readonly members: Pick<Members, "find">;
  readonly auth: Pick<Authentication, "checkAdminCall">;
  readonly usage: UsageMonitor;
  readonly events: Pick<EventLog, "list">;
}

export class Diagnostics {
  readonly #deps: DiagnosticsDeps;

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

  *#fetch({ report, memberId, ...credentials }: DiagnosticsRequest): Task<Uint8Array> {
    const { members } = this.#deps;
    if (memberId === 0n || memberId === this.#deps.memberId) return yield* this.#encode(report);
    const member = members.find(memberId);
    if (member === undefined) throw new RpcFailure(Errors.MemberNotFound);
    const response = yield* callPeer(this.#deps, {
      peer: member,
      method: "Diagnostics",
      request: needsAdmin(report) ? { report, ...credentials } : { report },
      maxResponseBytes: MAX_REPORT_BYTES,
      timeoutMs: PEER_TIMEOUT_MS,
    });
    if (!(response instanceof PeerError)) return response.report;
    const message = `etcdserver: failed to query ${displayName(member)}: ${response.message}`;
    throw new RpcFailure(new RpcError(Code.Unavailable, message));
  }

  handleDiagnostics({ request, respond, reject }: IncomingCall<"Diagnostics">): void {
    const { auth, tasks, options } = this.#deps;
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
    const denial = needsAdmin(report) ? auth.checkAdminCall(caller) : null;
    if (denial !== null) {
      reject(denial.message);
      return;
    }
    const send = (result: Uint8Array | RpcError): void =>
      result instanceof RpcError ? reject(result.message) : respond({ report: result });
    tasks.serve("diagnostics", this.#encode(report), send, Errors.Stopped);
  }

  *#encode(report: DiagnosticReport): Task<Uint8Array> {
    const { clock, usage, events } = this.#deps;
    if (report === "activity") return yield* this.#encodeActivity();
    if (report === "events") return encodeEventsResponse({ events: events.list() });
    const samples = usage.timeSeries[report];
    const endUnixMs = Math.round(clock.wallMs() - (clock.monotonicMs() - samples.lastMs));
    return encodeTimeSeriesResponse({
      endUnixMs,
      stepMs: samples.stepMs,
      series: samples.series(),
    });
  }

  *#encodeActivity(): Task<Uint8Array> {
    const { clock, usage, options } = this.#deps;
    const { activity, clients } = usage;
    const label = { operation: "count of watchers per client", peer: null };
    const watchers = yield* runJob(clock.jobs.clients, activity.countWatchers(), label);
    return encodeActivityResponse({
      uptimeMs: Math.round(usage.uptimeMs),
      readers: clients.readers(),
      writers: clients.topWriters(MAX_CLIENTS),
      watchers,
      costlyRequests: activity.costlyRequests(),
      slowThresholdMs: Math.round(options.warningUnaryRequestMs),
      expensiveKeys: EXPENSIVE_KEYS,
      expensiveBytes: EXPENSIVE_BYTES,
    });
  }
}

function needsAdmin(report: DiagnosticReport): boolean {
  return report === "events" || report === "activity";
}
