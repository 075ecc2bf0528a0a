// `etcdctl status`: queries every endpoint, compares the reports (status-diagnosis.ts) and prints
// the result (status-screen.ts).

import type { CommandBody } from "../../../../cli/command.ts";
import type { ClientOptions } from "../../../../client/rpc/dial.ts";
import { mayCarryCredentials, parseEndpoint } from "../../../../client/rpc/endpoint.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { malformedResponse } from "../../../../client/rpc/response-checks.ts";
import { DnsError, TIMED_OUT } from "../../../../net/dns-query.ts";
import { systemResolver } from "../../../../net/resolver.ts";
import {
  type HealthReport,
  HealthReport_DESCRIPTOR,
} from "../../../../wire/generated/messages/quorate.ts";
import { STATUSES } from "../../../../wire/health-report.ts";
import { hasCode } from "../../../../wire/problem-table.ts";
import { STATUS_PING_PAYLOAD } from "../../../../wire/rpc.ts";
import { Code } from "../../../../wire/status.ts";
import { badArguments, Exit } from "../../../common/exit.ts";
import { messageView } from "../../../common/printers.ts";
import { type CtlSession, PlaintextRefusal } from "../../session/ctl-session.ts";
import { ConnectionError, codeOf, EndpointClient, failureText } from "./endpoints.ts";
import type { EtcdFacts } from "./etcd-status.ts";
import {
  diagnose,
  type EndpointFailure,
  type EndpointResult,
  isSameEndpoint,
} from "./status-diagnosis.ts";
import { statusScreen } from "./status-screen.ts";

const EXIT_UNKNOWN = 3;

const AUTH_CODES: readonly (Code | undefined)[] = [
  Code.InvalidArgument,
  Code.PermissionDenied,
  Code.Unauthenticated,
];

/** How long a login may take before the report is also requested without one. */
const LOGIN_HEDGE_MS = 1000;

type Response = EndpointResult | EtcdFacts;

async function query(session: CtlSession, endpoint: string): Promise<Response> {
  try {
    return await requestReport(session, endpoint);
  } catch (error) {
    return { endpoint, failure: await classify(session, endpoint, error) };
  }
}

/**
 * Logging in requires a leader and a working disk. A member that lacks either serves its report to
 * unauthenticated clients, so this falls back on an empty username if the login is slow or fails.
 */
async function requestReport(session: CtlSession, endpoint: string): Promise<Response> {
  const request = (login: { readonly username?: string }): Promise<Response> =>
    new EndpointClient(session, endpoint, {
      ...login,
      // Without this PING payload, a member that is waiting for a quorum makes gRPC clients wait.
      initialPing: Buffer.from(STATUS_PING_PAYLOAD),
    }).call(async (admin, connection) => {
      try {
        const report = await admin.status(session.callOptions);
        // An empty message is a valid report, which has no problems.
        if (report.reporterId === 0n) throw malformedResponse("is not a health report");
        return { endpoint, report };
      } catch (error) {
        if (codeOf(error) !== Code.Unimplemented) throw error;
        return (await import("./etcd-status.ts")).readEtcdFacts(session, endpoint, connection);
      }
    });
  const { username = "" } = await session.config();
  if (username === "") return request({});
  const withLogin = request({}).catch((error: unknown) => {
    // An `Exit` means that the login failed. Wrong credentials are reported.
    if (!(error instanceof Exit) || AUTH_CODES.includes(codeOf(error))) throw error;
    // The login failed for a reason other than the credentials, so try without one. If the member
    // requires a login, report the original error, which says why logging in failed.
    return request({ username: "" }).catch((second: unknown) => {
      throw AUTH_CODES.includes(codeOf(second)) ? error : second;
    });
  });
  const report = await Promise.race([withLogin, session.deps.sleep(LOGIN_HEDGE_MS)]);
  return report ?? Promise.race([withLogin, request({ username: "" }).catch(() => withLogin)]);
}

async function classify(
  session: CtlSession,
  endpoint: string,
  error: unknown,
): Promise<EndpointFailure> {
  const code = codeOf(error);
  const message = code === Code.DeadlineExceeded ? "timed out" : failureText(error);
  if (error instanceof PlaintextRefusal) {
    const summary = "this client does not send credentials without TLS";
    const advice = "Give the member an https:// client URL, or add its URL to --endpoints.";
    return { kind: "tls", message, summary, advice };
  }
  if (code === Code.Unimplemented) return { kind: "unsupported", message };
  if (AUTH_CODES.includes(code)) return { kind: "auth", message };
  // These errors occur after the TCP connection is established, so TLS may be the cause.
  if (error instanceof ConnectionError && /tls: |server preface|handshake/.test(message)) {
    const { explainTlsFailure } = await import("./status-tls.ts");
    const { cacert, cert } = session.globals;
    const files = { caFile: cacert.value, certFile: cert.value };
    const explanation = await explainTlsFailure(endpoint, message, files);
    if (explanation !== undefined) return { kind: "tls", message, ...explanation };
  }
  const { address } = parseEndpoint(endpoint);
  // A request usually times out before its lookup does.
  const text =
    address.kind === "tcp" &&
    systemResolver().isUnanswered(address.host) &&
    code === Code.DeadlineExceeded
      ? `dial tcp: ${new DnsError(address.host, TIMED_OUT).message}`
      : message;
  return { kind: "connection", message: text, isDns: text.startsWith("dial tcp: lookup ") };
}

/** Returns a client URL for each member that has not been queried yet. */
function remainingEndpoints(
  responses: readonly Response[],
  { endpoints, tls }: ClientOptions,
): string[] {
  const mayLogIn = (url: string): boolean => mayCarryCredentials(url, endpoints, tls);
  const ids = responses.map((item) =>
    "own" in item ? item.status.header?.memberId : item.report?.reporterId,
  );
  const urls = responses
    .flatMap((item) =>
      "own" in item
        ? item.members.map(({ id, clientURLs }) => ({ id, clientUrls: clientURLs }))
        : (item.report?.members ?? []),
    )
    .filter(({ id }) => !ids.includes(id))
    .filter(({ clientUrls }) =>
      clientUrls.every((url) => !responses.some(({ endpoint }) => isSameEndpoint(endpoint, url))),
    )
    .flatMap(({ clientUrls }) => clientUrls.find(mayLogIn) ?? clientUrls[0] ?? []);
  return [...new Set(urls)];
}

/** With `discover`, or if a member runs etcd, also queries the members outside --endpoints. */
export async function checkCluster(session: CtlSession, discover: boolean): Promise<HealthReport> {
  const queryAll = (endpoints: readonly string[]): Promise<Response[]> =>
    Promise.all(endpoints.map((endpoint) => query(session, endpoint)));
  const config = await session.config();
  const given = await queryAll(config.endpoints);
  const hasEtcd = given.some(
    (item) => "own" in item || item.report?.members.some(({ status }) => status === "reachable"),
  );
  const all = [
    ...given,
    ...(discover || hasEtcd ? await queryAll(remainingEndpoints(given, config)) : []),
  ];
  const etcd = all.filter((item) => "own" in item);
  const others = all.filter((item): item is EndpointResult => !("own" in item));
  if (etcd.length === 0) return diagnose(others);
  return diagnose((await import("./etcd-status.ts")).addEtcdReports(etcd, others));
}

/** Outlasts the time for which a member caches the results of probing its peers. */
export const RECHECK_AFTER_MS = 1200;

export const statusCommand: CommandBody<CtlSession> = {
  long: `Checks the health of the cluster. The command requests a health report from every endpoint and
compares the reports. For each problem, it prints the evidence, commands to run, and a runbook. It
works even if the cluster has lost quorum.

A single member's report cannot distinguish a network partition from failed peers, or reveal a split
brain. Pass all members in --endpoints, or use --cluster.

It also works with etcd 3.4 and later. It then queries all members, and says what it could not check.

TIME UNTIL FULL is projected from recent growth. A "-" means that the resource is not projected to
run out within a year.

Exit codes:
  0  HEALTHY   there is no problem, or only a NOTICE
  1  DEGRADED  the cluster is serving but needs attention
  2  CRITICAL  clients are failing, or soon will be
  3  UNKNOWN   no report could be obtained, or the command line is invalid`,
  usageExitCode: EXIT_UNKNOWN,
  prepare(flags) {
    const cluster = flags.boolean("cluster", false, "also query all members in the member list");
    return async (session, args) => {
      let report: HealthReport;
      try {
        if (args.length > 0) throw badArguments("status command accepts no arguments");
        report = await checkCluster(session, cluster.value);
        // If the leader was removed from the cluster between two members' reports, those reports
        // look like a split brain. Check again to rule that out.
        if (report.problems.some((problem) => hasCode(problem, "split-brain"))) {
          await session.deps.sleep(RECHECK_AFTER_MS);
          report = await checkCluster(session, cluster.value);
        }
        const { NO_COLOR = "" } = session.deps.environment;
        const screen = [statusScreen(report, session.console.isOutputTerminal && NO_COLOR === "")];
        session.show({
          ...messageView(report, HealthReport_DESCRIPTOR),
          simple: () => screen,
          table: () => screen,
        });
      } catch (error) {
        // etcdctl's usual codes 1 and 2 would be mistaken for DEGRADED and CRITICAL.
        const text = error instanceof Exit ? error.text : errorText(error);
        throw new Exit(EXIT_UNKNOWN, text, { cause: error });
      }
      const code = STATUSES.indexOf(report.status);
      if (code !== 0) throw new Exit(code < 0 ? EXIT_UNKNOWN : code);
    };
  },
};
