// The plain HTTP endpoints of the client port: health, version, metrics, debug.

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { STEP_US, type Steps } from "../../base/job.ts";
import type { Clock } from "../../io/io.ts";
import type { RaftStatus } from "../../raft/ready.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import type { MemberStatus } from "../../server/member/status.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import type { HttpHandler, HttpRequest, HttpResponse } from "../../wire/rpc.ts";
import { type Metric, renderMetrics } from "./exposition.ts";
import { type HealthChecks, json, methodNotAllowed, notFound, plainText } from "./health-checks.ts";

/** What /version, /metrics and /debug/vars report on. */
interface EndpointSource {
  readonly auth: Pick<Authentication, "isEnabled">;
  readonly state: Pick<State, "members" | "storageVersion">;
  readonly status: Pick<MemberStatus, "raftStatus">;
}

/** Information about the process, supplied by the daemon. */
export interface ProcessInfo {
  readonly commandLine: readonly string[];
  /** Returns the fields of Go's runtime.MemStats that have an equivalent here. */
  memoryStats(): Readonly<Record<string, number>>;
  fileDescriptorLimit(): number;
}

const METRICS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

export function clientHttpHandler(deps: {
  readonly clock: Clock;
  readonly member: EndpointSource;
  readonly health: HealthChecks;
  readonly metrics: readonly Metric[];
  readonly includeNames: boolean;
  readonly processInfo: ProcessInfo;
  readonly hasGateway: boolean;
  /** Handles additional paths, such as /debug/pprof/. */
  readonly extraHandler?: HttpHandler | undefined;
}): HttpHandler {
  const { clock, member } = deps;
  const serveMetrics = metricsEndpoint(clock, deps.metrics, deps.includeNames);
  return (request) => {
    const path = cleanPath(request.path);
    if (path !== request.path) return redirect(request, path);
    switch (path) {
      case "/version":
        return request.method === "GET" ? version(member) : methodNotAllowed("GET");
      case "/metrics":
        return serveMetrics(request);
      case "/v3":
        return deps.hasGateway ? redirect(request, "/v3/") : notFound();
      case "/debug/vars":
        return request.method === "GET"
          ? debugVars(member, deps.processInfo)
          : methodNotAllowed("GET");
      default:
        return deps.extraHandler?.(request) ?? deps.health.handle(request);
    }
  };
}

/** Removes double slashes, "." and ".." like Go's ServeMux. */
function cleanPath(path: string): string {
  if (!path.includes("//") && !path.includes("/.")) return path;
  const parts: string[] = [];
  for (const part of path.split("/")) {
    if (part === "..") parts.pop();
    else if (part !== "" && part !== ".") parts.push(part);
  }
  return `/${parts.join("/")}${path.endsWith("/") && parts.length > 0 ? "/" : ""}`;
}

/** Redirects to the clean path, as Go's ServeMux does. */
function redirect(request: HttpRequest, path: string): HttpResponse {
  const query = request.query.size > 0 ? `?${request.query}` : "";
  // The client's input ends up in a header and an HTML page, so escape it.
  const location = path.replace(UNSAFE_PATH_CHARACTERS, encodeCharacter) + query;
  const headers: [string, string][] = [["Location", location]];
  if (request.method !== "GET" && request.method !== "HEAD") {
    return { status: 307, headers, body: "" };
  }
  headers.push(["Content-Type", "text/html; charset=utf-8"]);
  const href = location.replaceAll("&", "&amp;");
  return { status: 307, headers, body: `<a href="${href}">Temporary Redirect</a>.\n\n` };
}

const UNSAFE_PATH_CHARACTERS = /[^A-Za-z0-9\-._~$&+,/:;=@]/g;

/** Percent-encodes one character. Request paths are Latin-1, so each character is one byte. */
function encodeCharacter(character: string): string {
  return `%${character.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`;
}

/** Serves `--listen-metrics-urls`: health and metrics only. */
export function metricsHttpHandler(
  clock: Clock,
  health: HealthChecks,
  metrics: readonly Metric[],
  includeNames: boolean,
): HttpHandler {
  const serveMetrics = metricsEndpoint(clock, metrics, includeNames);
  return (request) =>
    request.path === "/metrics" ? serveMetrics(request) : health.handle(request);
}

/**
 * Serves health and metrics while the member loads its data. It reports the member as live but not
 * ready, because a restart would only make the member load its data again. If startup is delayed
 * for another reason, `currentReason` returns that reason.
 */
export function startingHttpHandler(
  clock: Clock,
  metrics: readonly Metric[],
  currentReason?: () => string | undefined,
): HttpHandler {
  const page = new MetricsPage(clock, metrics, /* includeNames */ false);
  return (request) => {
    const { path } = request;
    const reason = currentReason?.() ?? "the member is still loading its data";
    if (path === "/metrics") return page.scrape();
    if (path === "/health") {
      return plainText(503, `${JSON.stringify({ health: "false", reason })}\n`);
    }
    if (path.startsWith("/livez")) return plainText(200, "ok\n");
    if (path.startsWith("/readyz")) return plainText(503, `[-]start failed: ${reason}\n\n`);
    return undefined;
  };
}

function version(member: EndpointSource): HttpResponse {
  const etcdcluster = member.state.members.clusterVersion ?? "not_decided";
  const storage = member.state.storageVersion ?? "unknown";
  return json(JSON.stringify({ etcdserver: ETCD_VERSION, etcdcluster, storage }));
}

/**
 * Returns the /metrics handler. Key and client names appear only if the operator has asked for them
 * with --metrics-show-names. Neither the port nor the caller can decide that, because a proxy or
 * Prometheus passes the page on to readers who have no access to the keys. A request that may be
 * part of a DNS rebinding attack receives only totals in any case.
 */
function metricsEndpoint(
  clock: Clock,
  metrics: readonly Metric[],
  includeNames: boolean,
): (request: HttpRequest) => Promise<HttpResponse> {
  const page = new MetricsPage(clock, metrics, includeNames);
  const redacted = new MetricsPage(clock, metrics, /* includeNames */ false);
  return (request) => (request.mayBeDnsRebinding === true ? redacted : page).scrape();
}

/** The cost of rendering one metric. */
const METRIC_COST_US = 25;

interface Scraper {
  resolve(response: HttpResponse): void;
  reject(error: unknown): void;
}

/**
 * Renders /metrics. Rendering takes milliseconds, and hundreds of unauthenticated clients may
 * scrape concurrently. Rendering therefore runs in short steps, with other work in between, and
 * requests are coalesced: all requests that arrive before a rendering starts share its result.
 */
class MetricsPage {
  readonly #clock: Clock;
  readonly #metrics: readonly Metric[];
  readonly #includeNames: boolean;
  #waiting: Scraper[] = [];
  #isBusy = false;

  constructor(clock: Clock, metrics: readonly Metric[], includeNames: boolean) {
    this.#clock = clock;
    this.#metrics = metrics;
    this.#includeNames = includeNames;
  }

  scrape(): Promise<HttpResponse> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ resolve, reject });
      this.#prepare();
    });
  }

  #prepare(): void {
    if (this.#isBusy || this.#waiting.length === 0) return;
    this.#isBusy = true;
    const pending = [...new Set(this.#metrics.flatMap(({ prepare }) => prepare ?? []))];
    const next = (): void => (pending.length === 0 ? this.#render() : pending.pop()!(next));
    next();
  }

  #render(): void {
    const scrapers = this.#waiting.splice(0);
    const chunks = renderMetrics(this.#metrics, this.#includeNames);
    function* respond(): Steps {
      try {
        let text = "";
        for (const chunk of chunks) {
          text += chunk;
          yield METRIC_COST_US;
        }
        const headers = [["Content-Type", METRICS_CONTENT_TYPE]] as const;
        const response = { status: 200, headers, body: Buffer.from(text) };
        for (const scraper of scrapers) {
          // Sending a response copies the body, so each step sends only one response.
          yield STEP_US;
          scraper.resolve(response);
        }
      } catch (error) {
        for (const scraper of scrapers) scraper.reject(error);
      }
    }
    this.#clock.jobs.clients.runSteps(respond(), { operation: "/metrics", peer: null }, () => {
      this.#isBusy = false;
      this.#prepare();
    });
  }
}

/** Returns the variables in the format of Go's expvar: an object with one line per variable. */
function debugVars(member: EndpointSource, processInfo: ProcessInfo): HttpResponse {
  const { commandLine } = processInfo;
  const variables: [string, unknown][] = [
    // This endpoint needs no login, and the flags show where the data and the backups are.
    ["cmdline", member.auth.isEnabled ? commandLine.slice(0, 1) : commandLine],
    ["file_descriptor_limit", processInfo.fileDescriptorLimit()],
    ["memstats", processInfo.memoryStats()],
    ["raft.status", raftStatus(member.status.raftStatus())],
  ];
  const lines = variables.map(
    ([name, value]) => `${JSON.stringify(name)}: ${JSON.stringify(value)}`,
  );
  return {
    status: 200,
    headers: [["Content-Type", "application/json; charset=utf-8"]],
    body: `{\n${lines.join(",\n")}\n}\n`,
  };
}

// The Raft status, in the format of etcd's /debug/vars.

const STATE_NAMES: Record<RaftStatus["role"], string> = {
  follower: "StateFollower",
  "pre-candidate": "StatePreCandidate",
  candidate: "StateCandidate",
  leader: "StateLeader",
};

function raftStatus(status: RaftStatus): unknown {
  const progress = [...status.progress].map(([id, { match, next, state }]) => [
    idText(id),
    { match, next, state },
  ]);
  return {
    id: idText(status.id),
    term: status.term,
    vote: idText(status.vote),
    commit: status.commit,
    lead: idText(status.lead),
    raftState: STATE_NAMES[status.role],
    applied: status.applied,
    progress: Object.fromEntries(progress),
    leadtransferee: idText(status.leadTransferee),
  };
}
