// Lets a client fetch one member's time series, event log and client activity through any member.
//
// A browser can usually reach only the member that served the console. The console's content
// security policy and the other members' certificates prevent it from connecting to the others. So
// the serving member fetches their data over the peer connection. Each request names one member, so
// that a member that is down delays only its own response.
//
//   GET /quorate/diagnostics/<report>?member=<ID in decimal>  ─►  the Admin API's response message
//
// Events and client activity can contain key names and client identities, so access to the peer
// port must not be enough to read these two reports. The caller's token is forwarded and the
// receiving member checks it, just as when a learner promotion is forwarded.

import type { Clock, Network, PeerRequest, PeerResponse } from "../../io/io.ts";
import { attempt, runJob, type Task, type TaskScope } from "../../io/task.ts";
import type { Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type ClientWatches,
  encodeActivityResponse,
  encodeEventsResponse,
  encodeTimeSeriesResponse,
} from "../../wire/generated/messages/quorate.ts";
import { displayName } from "../../wire/health-report.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { MemberOptions } from "../options.ts";
import { errorTextOf, queryPeer, textResponse } from "../peer-http.ts";
import { EXPENSIVE_BYTES, EXPENSIVE_KEYS } from "../usage/client-activity.ts";
import { MAX_CLIENTS } from "../usage/client-table.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";

export const DIAGNOSTICS_PATH = "/quorate/diagnostics/";
const PEER_TIMEOUT_MS = 2000;
/** Every report has a bounded number of rows, which take far less than this. */
const MAX_REPORT_BYTES = 4 << 20;

const REPORTS = ["hour", "day", "events", "activity"] as const;
/** "hour" and "day" are the two windows of the time series. */
export type DiagnosticReport = (typeof REPORTS)[number];

interface DiagnosticsRequest {
  readonly report: DiagnosticReport;
  readonly memberId: bigint;
  readonly token: string | undefined;
}

interface DiagnosticsDeps {
  readonly memberId: bigint;
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly options: Pick<MemberOptions, "warningUnaryRequestMs">;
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
    this.#deps.tasks.serve("diagnostics", this.#fetch(request), done, Errors.Stopped);
  }

  *#fetch({ report, memberId, token }: DiagnosticsRequest): Task<Uint8Array | RpcError> {
    const { network, members } = this.#deps;
    if (memberId === 0n || memberId === this.#deps.memberId) return yield* this.#encode(report);
    const member = members.find(memberId);
    if (member === undefined) return Errors.MemberNotFound;
    const request = {
      method: "GET",
      path: `${DIAGNOSTICS_PATH}${report}?member=${memberId}`,
      headers: token === undefined || !needsAdmin(report) ? {} : { authorization: token },
      timeoutMs: PEER_TIMEOUT_MS,
    };
    const body = yield* attempt(
      queryPeer({ network, urls: member.peerUrls, request, read: readBody }),
    );
    if (!(body instanceof Error)) return body;
    const message = `etcdserver: failed to query ${displayName(member)}: ${body.message}`;
    return new RpcError(Code.Unavailable, message);
  }

  /** Handles a peer's request for a path under `DIAGNOSTICS_PATH`. */
  handlePeerRequest(request: PeerRequest, respond: (response: PeerResponse) => void): void {
    const { auth, memberId, tasks } = this.#deps;
    const { path, headers = {} } = request;
    // The ID guards against a peer URL that now belongs to another member.
    const report = REPORTS.find((name) => path === `${DIAGNOSTICS_PATH}${name}?member=${memberId}`);
    if (report === undefined) {
      respond(textResponse(400, "unknown report or wrong member ID"));
      return;
    }
    // Present the peer request as a client call, so that the forwarded token gets the usual check.
    const caller = {
      metadata: (name: string) => headers[name],
      transport: "grpc",
      clientInfo: { commonName: "", remoteAddress: "" },
    } as const;
    const denial = needsAdmin(report) ? auth.checkAdminCall(caller) : null;
    if (denial !== null) {
      respond(textResponse(403, denial.message));
      return;
    }
    const send = (body: Uint8Array | RpcError): void =>
      respond(
        body instanceof RpcError
          ? textResponse(503, body.message)
          : { status: 200, headers: {}, body },
      );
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
    const watchers = new Map<string, ClientWatches>();
    const label = { operation: "count of watchers per client", peer: null };
    yield* runJob(clock.jobs.clients, activity.countWatchers(watchers), label);
    return encodeActivityResponse({
      uptimeMs: Math.round(usage.uptimeMs),
      readers: clients.readers(),
      writers: clients.topWriters(MAX_CLIENTS),
      watchers: [...watchers.values()],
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

function readBody(response: PeerResponse): Uint8Array {
  const { status, body } = response;
  if (status === 404) throw new Error("it runs etcd or an older version of Quorate");
  if (status !== 200) throw new Error(errorTextOf(response));
  if (body.length > MAX_REPORT_BYTES) throw new Error("its response is too large");
  return body;
}
