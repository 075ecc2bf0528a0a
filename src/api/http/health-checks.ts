// The /health, /livez and /readyz endpoints, compatible with etcd 3.7
// (etcd.io/docs/v3.6/op-guide/monitoring). /livez fails if the member needs a restart, and /readyz
// fails if it cannot serve traffic. /health is the older endpoint, used by load balancers.

import type { Logger } from "../../base/log.ts";
import { Counter, Family, Gauge } from "../../base/metrics.ts";
import { HUNG_ERROR } from "../../server/admission/admission.ts";
import type { DiskHealthSubsystem } from "../../server/disk/subsystem.ts";
import type { MemberStatus } from "../../server/member/status.ts";
import {
  DISPUTED_ERROR,
  FILES_DELETED_ERROR,
  QUARANTINED_ERROR,
} from "../../server/replication/internal-error.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { HttpRequest, HttpResponse } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import { alarmName } from "../common/alarm-name.ts";

/** What the health checks examine. */
interface HealthSource {
  readonly status: Pick<
    MemberStatus,
    "alarms" | "hasLeader" | "isLearner" | "isQuarantined" | "isDisputed" | "areFilesDeleted"
  >;
  readonly reads: Pick<ReadBarrier, "readyOrWait">;
  readonly diskHealth: Pick<DiskHealthSubsystem, "failsHealthChecks" | "subscribe">;
}

/** Resolves to null if healthy, and otherwise to the reason. */
type Check = (member: HealthSource) => Promise<string | null>;

const CHECKS: Record<string, Check> = {
  data_corruption: async (member) => {
    if (member.status.isQuarantined) return QUARANTINED_ERROR.message;
    if (member.status.isDisputed) return DISPUTED_ERROR.message;
    const hasAlarm = member.status.alarms.some(({ alarm }) => alarm === AlarmType.CORRUPT);
    return hasAlarm ? "alarm activated: CORRUPT" : null;
  },
  serializable_read: async (member) => checkRead(member, /* isLinearizable */ false),
  linearizable_read: async (member) => checkRead(member, /* isLinearizable */ true),
  non_learner: async (member) => (member.status.isLearner ? "not supported for learner" : null),
};
const LIVEZ = ["serializable_read"];
const READYZ = ["data_corruption", "serializable_read", "linearizable_read", "non_learner"];
const STATUSES = ["success", "error"];

export class HealthChecks {
  readonly successes: Counter = new Counter();
  readonly failures: Counter = new Counter();
  readonly checkCounts: Family<Counter> = new Family(
    ["type", "name", "status"],
    () => new Counter(),
  )
    .startAtZero(["livez"], LIVEZ, STATUSES)
    .startAtZero(["readyz"], READYZ, STATUSES);
  readonly lastResults: Family<Gauge> = new Family(["type", "name"], () => new Gauge());
  readonly #member: HealthSource;
  readonly #log: Logger;

  constructor(member: HealthSource, log: Logger) {
    this.#member = member;
    this.#log = log;
  }

  /** Returns undefined if the path is not a health endpoint. */
  handle(request: HttpRequest): HttpResponse | Promise<HttpResponse> | undefined {
    const path = request.path;
    if (path === "/health") return this.#health(request);
    const kind = path.startsWith("/livez") ? "livez" : path.startsWith("/readyz") ? "readyz" : "";
    if (kind === "") return undefined;
    const names = kind === "livez" ? LIVEZ : READYZ;
    const rest = path.slice(kind.length + 1);
    if (rest === "") return this.#runChecks(request, kind, names);
    const name = rest.slice(1);
    if (!rest.startsWith("/") || !names.includes(name)) return notFound();
    return this.#runChecks(request, kind, [name]);
  }

  async #health(request: HttpRequest): Promise<HttpResponse> {
    if (request.method !== "GET") return methodNotAllowed("GET");
    const excluded = request.query.getAll("exclude");
    const isSerializable = request.query.get("serializable") === "true";
    const reason = await this.#unhealthyReason(excluded, isSerializable);
    if (reason === "") this.successes.add();
    else this.failures.add();
    const body = JSON.stringify({ health: String(reason === ""), reason });
    if (reason !== "") this.#log.warn("/health error", { output: body, "status-code": 503 });
    return reason === "" ? { status: 200, headers: [], body } : plainText(503, `${body}\n`);
  }

  async #unhealthyReason(excluded: string[], isSerializable: boolean): Promise<string> {
    if (this.#member.status.isQuarantined) return "QUARANTINED";
    for (const { alarm, memberID } of this.#member.status.alarms) {
      const name = alarmName(alarm);
      if (excluded.includes(name)) continue;
      const fields = { alarm: `memberID:${memberID} alarm:${name}` };
      this.#log.warn("serving /health false due to an alarm", fields);
      return `ALARM ${name}`;
    }
    // A liveness probe is serializable, and a restart would not end the dispute.
    if (!isSerializable && this.#member.status.isDisputed) return "DISPUTED";
    if (!isSerializable && !this.#member.status.hasLeader) {
      this.#log.warn("serving /health false; no leader");
      return "RAFT NO LEADER";
    }
    const error = await checkRead(this.#member, !isSerializable);
    if (error === null) return "";
    this.#log.warn("serving /health false; Range fails", { error });
    return `RANGE ERROR:${error}`;
  }

  async #runChecks(request: HttpRequest, kind: string, names: string[]): Promise<HttpResponse> {
    if (request.method !== "GET") return methodNotAllowed("GET");
    const allowed = request.query.getAll("allowlist").filter((name) => name !== "");
    const excluded = request.query.getAll("exclude").filter((name) => name !== "");
    const selected = selectChecks(names, allowed, excluded);
    const lines: string[] = [];
    let hasFailed = false;
    for (const name of selected) {
      const error = await CHECKS[name]!(this.#member);
      this.lastResults.with(kind, name).set(error === null ? 1 : 0);
      this.checkCounts.with(kind, name, error === null ? "success" : "error").add();
      if (error === null) lines.push(`[+]${name} ok\n`);
      else {
        hasFailed = true;
        lines.push(`[-]${name} failed: ${error}\n`);
      }
    }
    if (hasFailed) {
      const reason = lines.join("");
      const fields = { path: request.path, reason, "status-code": 503 };
      this.#log.error("Health check error", fields);
      return plainText(503, `${reason}\n`);
    }
    return plainText(200, request.query.has("verbose") ? `${lines.join("")}ok\n` : "ok\n");
  }
}

/** Returns the checks to run. If both `allowed` and `excluded` have names, `allowed` is ignored. */
function selectChecks(names: string[], allowed: string[], excluded: string[]): string[] {
  if (allowed.length > 0 && excluded.length === 0) {
    return names.filter((name) => allowed.includes(name));
  }
  return names.filter((name) => !excluded.includes(name));
}

/** Resolves to null if a read could be served, else to the reason. It does not read any key. */
function checkRead(member: HealthSource, isLinearizable: boolean): Promise<string | null> {
  // A serializable read needs only local state, so a member that responds at all can serve one.
  if (!isLinearizable) return Promise.resolve(null);
  if (member.status.isQuarantined) return Promise.resolve(QUARANTINED_ERROR.message);
  const diskError = () =>
    (member.status.areFilesDeleted ? FILES_DELETED_ERROR : HUNG_ERROR).message;
  if (member.diskHealth.failsHealthChecks) return Promise.resolve(diskError());
  return new Promise((resolve) => {
    const finish = (reason: string | null): void => {
      unsubscribe();
      resolve(reason);
    };
    // The read would wait for as long as the disk is hung.
    const unsubscribe = member.diskHealth.subscribe(() => finish(diskError()));
    const waiter = {
      ready: () => finish(null),
      fail: (error: RpcError) => finish(error.message),
    };
    // If `readyOrWait` returns false, it calls `ready` or `fail` later.
    if (member.reads.readyOrWait(waiter)) finish(null);
  });
}

// Plain HTTP responses, in the format of Go's net/http.

/** Returns a text response like Go's http.Error, with content sniffing disabled. */
export function plainText(status: number, body: string): HttpResponse {
  return {
    status,
    headers: [
      ["Content-Type", "text/plain; charset=utf-8"],
      ["X-Content-Type-Options", "nosniff"],
    ],
    body,
  };
}

export function notFound(): HttpResponse {
  return plainText(404, "404 page not found\n");
}

export function json(body: string): HttpResponse {
  return { status: 200, headers: [["Content-Type", "application/json"]], body };
}

export function methodNotAllowed(allow: string): HttpResponse {
  const response = plainText(405, "Method Not Allowed\n");
  return { ...response, headers: [["Allow", allow], ...response.headers] };
}
