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
import type { Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type ClientWatches,
  type ClusterEventInit,
  encodeActivityResponse,
  encodeEventsResponse,
  encodeTimeSeriesResponse,
} from "../../wire/generated/messages/quorate.ts";
import { displayName } from "../../wire/health-report.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { AutoMaintenance } from "../maintenance/auto-maintenance.ts";
import type { MemberOptions } from "../options.ts";
import { requestPeer, textResponse } from "../peer-http.ts";
import { EXPENSIVE_BYTES, EXPENSIVE_KEYS, MAX_CLIENTS } from "../usage/client-activity.ts";
import { type EventLog, MAX_EVENTS_PER_KIND } from "../usage/event-log.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";

export const DIAGNOSTICS_PATH = "/quorate/diagnostics/";
const PEER_TIMEOUT_MS = 2000;

const REPORTS = ["hour", "day", "events", "activity"] as const;
/** "hour" and "day" are the two windows of the time series. */
export type DiagnosticReport = (typeof REPORTS)[number];

interface DiagnosticsDeps {
  readonly memberId: bigint;
  readonly clock: Clock;
  readonly options: Pick<MemberOptions, "warningUnaryRequestMs">;
  readonly network: Pick<Network, "request">;
  readonly members: Pick<Members, "find">;
  readonly auth: Pick<Authentication, "checkAdminCall">;
  readonly usage: UsageMonitor;
  readonly events: EventLog;
  readonly autoMaintenance: Pick<AutoMaintenance, "events">;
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
  fetch(
    request: { report: DiagnosticReport; memberId: bigint; token: string | undefined },
    done: (response: Uint8Array | RpcError) => void,
  ): void {
    const { report, memberId, token } = request;
    const { network, members } = this.#deps;
    if (memberId === 0n || memberId === this.#deps.memberId) {
      this.#encode(report, done);
      return;
    }
    const member = members.find(memberId);
    if (member === undefined) {
      done(Errors.MemberNotFound);
      return;
    }
    const peerRequest = {
      method: "GET",
      path: `${DIAGNOSTICS_PATH}${report}?member=${memberId}`,
      headers: token === undefined || !needsAdmin(report) ? {} : { authorization: token },
      timeoutMs: PEER_TIMEOUT_MS,
    };
    requestPeer(
      { network, urls: member.peerUrls, request: peerRequest, read: readBody },
      (result) => {
        if (!(result instanceof Error)) done(result);
        else {
          const message = `etcdserver: failed to query ${displayName(member)}: ${result.message}`;
          done(new RpcError(Code.Unavailable, message));
        }
      },
    );
  }

  /** Handles a peer's request for a path under `DIAGNOSTICS_PATH`. */
  handlePeerRequest(request: PeerRequest, respond: (response: PeerResponse) => void): void {
    const { auth, memberId } = this.#deps;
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
    if (denial !== null) respond(textResponse(403, denial.message));
    else this.#encode(report, (body) => respond({ status: 200, headers: {}, body }));
  }

  #encode(report: DiagnosticReport, done: (response: Uint8Array) => void): void {
    const { clock, usage } = this.#deps;
    if (report === "activity") this.#encodeActivity(done);
    else if (report === "events") done(encodeEventsResponse({ events: this.#events() }));
    else {
      const samples = usage.timeSeries[report];
      const endUnixMs = Math.round(clock.wallMs() - (clock.monotonicMs() - samples.lastMs));
      done(
        encodeTimeSeriesResponse({ endUnixMs, stepMs: samples.stepMs, series: samples.series() }),
      );
    }
  }

  #events(): ClusterEventInit[] {
    const { events, autoMaintenance } = this.#deps;
    const actions = autoMaintenance.events
      .slice(-MAX_EVENTS_PER_KIND)
      .map(({ unixMs, action, reason, result }) => ({
        unixMs: Math.round(unixMs),
        kind: "maintenance",
        text: `Auto-maintenance: ${action} (${result}): ${reason}`,
        failed: result.startsWith("failed"),
      }));
    return [...events.list(), ...actions].sort((a, b) => a.unixMs - b.unixMs);
  }

  #encodeActivity(done: (response: Uint8Array) => void): void {
    const { clock, usage, options } = this.#deps;
    const { activity } = usage;
    const watchers = new Map<string, ClientWatches>();
    const label = { operation: "count of watchers per client", peer: null };
    clock.jobs.clients.run(activity.countWatchers(watchers), label, () => {
      const writers = usage.writers.top(MAX_CLIENTS).map((row) => {
        const { user, certificateName, address, agent, writes, bytes } = row;
        const client = { user, certificateName, address, agent };
        return { client, writes, bytes, rejected: row.rejected };
      });
      done(
        encodeActivityResponse({
          uptimeMs: Math.round(usage.uptimeMs),
          readers: activity.readers(),
          writers,
          watchers: [...watchers.values()],
          costlyRequests: activity.costlyRequests(),
          slowThresholdMs: Math.round(options.warningUnaryRequestMs),
          expensiveKeys: EXPENSIVE_KEYS,
          expensiveBytes: EXPENSIVE_BYTES,
        }),
      );
    });
  }
}

function needsAdmin(report: DiagnosticReport): boolean {
  return report === "events" || report === "activity";
}

function readBody({ status, body }: PeerResponse): Uint8Array {
  if (status === 200) return body;
  if (status === 404) throw new Error("it runs etcd or an older version of Quorate");
  throw new Error(Buffer.from(body.subarray(0, 200)).toString().trim() || `HTTP status ${status}`);
}
