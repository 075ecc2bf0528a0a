// The quoratepb.Admin service: cluster health, storage usage and auto-maintenance activity.
//
// This service is a Quorate extension. etcd members return Unimplemented, and etcd's clients never
// call it. Each response describes the responding member, although statistics derived from
// replicated data are the same on all members.

import { spanText } from "../base/duration-text.ts";
import type { Job } from "../base/job.ts";
import { latin1, latin1Bytes } from "../base/latin1.ts";
import type { PrefixQuotas } from "../server/admission/prefix-quotas.ts";
import type { Authentication } from "../server/auth/authentication.ts";
import type { Audience, Health } from "../server/health/health.ts";
import type { AutoMaintenance } from "../server/maintenance/auto-maintenance.ts";
import { estimateDefragmentedBytes } from "../server/maintenance/policy.ts";
import {
  findPatterns,
  type KeySurvey,
  type PrefixRow,
  prefixRows,
  type SurveyedKey,
  timeToLimitMs,
} from "../server/usage/usage.ts";
import type { UsageMonitor } from "../server/usage/usage-monitor.ts";
import { Column } from "../state/accounting/prefix-tree.ts";
import type { Lease } from "../state/lease/leases.ts";
import type { State } from "../state/state.ts";
import type { Backend } from "../storage/backend.ts";
import {
  decodeRevisionAtRequest,
  decodeUsageRequest,
  decodeWritersRequest,
  encodeForecastResponse,
  encodeHealthReport,
  encodeMaintenanceLogResponse,
  encodeQuotasResponse,
  encodeRevisionAtResponse,
  encodeUsageResponse,
  encodeWritersResponse,
  type FindingInit,
  type KeyUsageInit,
  type PrefixUsageInit,
  type QuotaUsageInit,
  type RevisionAtRequest,
  type WriterInit,
} from "../wire/generated/messages/quorate.ts";
import { Paths } from "../wire/generated/services.ts";
import { type Method, type UnaryCall, unary } from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";
import type { ServiceContext } from "./common/context.ts";
import { runForCall } from "./common/run-for-call.ts";
import { emptyRequestMethod, sendBytes } from "./common/send.ts";

/** What the Admin service needs from the member. See throttles.ts for its throttle methods. */
interface AdminBackend extends ServiceContext {
  readonly auth: Authentication;
  readonly state: Pick<State, "leases" | "mvcc" | "quota">;
  readonly backend: Pick<Backend, "sizeBytes" | "sizeInUseBytes">;
  readonly usage: UsageMonitor;
  readonly health: Pick<Health, "report">;
  readonly autoMaintenance: AutoMaintenance;
  readonly prefixQuotas: Pick<PrefixQuotas, "states">;
  /** False while the member's users and roles may be stale or corrupted. */
  canAuthenticate(): boolean;
}

const DEFAULT_WRITER_LIMIT = 20;
const MAX_LEASES = 20;
const HOUR_MS = 3600_000;

export function adminMethods(member: AdminBackend): [string, Method][] {
  return [
    [
      Paths.Admin.Usage,
      unary((call, bytes, start, end) => {
        const { prefix, depth } = decodeUsageRequest(bytes, start, end);
        const prefixText = latin1(prefix);
        member.usage.survey((survey) => sendUsage(member, call, prefixText, depth, survey));
      }),
    ],
    [
      Paths.Admin.Writers,
      unary((call, bytes, start, end) => {
        const { limit } = decodeWritersRequest(bytes, start, end);
        const busiest = new BusiestLeases(member.state.leases.all(), MAX_LEASES);
        runForCall(member, call, Paths.Admin.Writers, busiest, () => {
          sendWriters(member, call, limit, busiest.leases);
        });
      }),
    ],
    [
      Paths.Admin.RevisionAt,
      unary((call, bytes, start, end) => {
        sendRevisionAt(member, call, decodeRevisionAtRequest(bytes, start, end));
      }),
    ],
    [Paths.Admin.Forecast, emptyRequestMethod((call) => sendForecast(member, call))],
    [Paths.Admin.MaintenanceLog, emptyRequestMethod((call) => sendMaintenanceLog(member, call))],
    [Paths.Admin.Quotas, emptyRequestMethod((call) => sendQuotas(member, call))],
    [Paths.Admin.Status, emptyRequestMethod((call) => sendStatus(member, call))],
  ];
}

function sendUsage(
  member: AdminBackend,
  call: UnaryCall,
  prefix: string,
  depth: number,
  survey: KeySurvey,
): void {
  const { mvcc, backend, usage } = member;
  const maxDepth = depth <= 0 ? Number.POSITIVE_INFINITY : depth;
  const rows = prefixRows(mvcc.space, prefix, maxDepth, survey);
  if (rows === undefined) {
    const trackedPrefix = mvcc.space.tree.pathOf(mvcc.space.tree.find(prefix));
    const message =
      `usage of ${JSON.stringify(prefix)} is not tracked separately; ` +
      `it is included in ${JSON.stringify(trackedPrefix)}`;
    call.fail(new RpcError(Code.NotFound, `etcdserver: ${message}`));
    return;
  }
  const mostWritten = survey.mostWritten();
  sendBytes(
    call,
    encodeUsageResponse({
      header: member.headers.at(),
      uptimeMs: Math.round(usage.uptimeMs),
      prefixes: rows.map(prefixUsage),
      largest: survey.largest().map(keyUsage),
      mostWritten: mostWritten.map(keyUsage),
      findings: findings(member, mostWritten),
      dbSize: backend.sizeBytes,
      dbSizeInUse: backend.sizeInUseBytes,
      dbSizeQuota: member.state.quota.reportedBytes,
      compactRevision: Math.max(0, mvcc.compactRevision),
    }),
  );
}

function prefixUsage(row: PrefixRow): PrefixUsageInit {
  const total = (column: number): number => row.sums[column]!;
  return {
    prefix: latin1Bytes(row.prefix),
    depth: row.depth,
    keys: total(Column.Keys),
    liveBytes: total(Column.LiveBytes),
    historyBytes: total(Column.HistoryBytes),
    historyRecords: total(Column.HistoryRecords),
    tombstones: total(Column.Tombstones),
    creates: total(Column.Creates),
    updates: total(Column.Updates),
    deletes: total(Column.Deletes),
    writtenBytes: total(Column.WrittenBytes),
    largestBytes: row.largestBytes,
    largestKey: latin1Bytes(row.largestKey),
    truncated: row.isTruncated,
  };
}

function keyUsage({ key, bytes, version, createRevision, modRevision }: SurveyedKey): KeyUsageInit {
  return { key: latin1Bytes(key), bytes, version, createRevision, modRevision };
}

function findings(member: AdminBackend, mostWritten: readonly SurveyedKey[]): FindingInit[] {
  const { mvcc, state, usage } = member;
  return findPatterns({
    space: mvcc.space,
    currentRevision: mvcc.currentRevision,
    compactRevision: mvcc.compactRevision,
    mostWritten,
    leaseCount: state.leases.count,
    emptyLeaseCount: state.leases.emptyCount,
    intervalsOf: usage.intervalsOf,
  }).map((finding) => ({ ...finding, subject: latin1Bytes(finding.subject) }));
}

function sendWriters(
  member: AdminBackend,
  call: UnaryCall,
  limit: number,
  leases: readonly Lease[],
): void {
  const { usage, state } = member;
  const nowMs = member.clock.monotonicMs();
  const rows = usage.writers.top(limit > 0 ? limit : DEFAULT_WRITER_LIMIT);
  sendBytes(
    call,
    encodeWritersResponse({
      header: member.headers.at(),
      uptimeMs: Math.round(usage.uptimeMs),
      writers: rows.map((row): WriterInit => {
        const [puts = 0, txns = 0, deletes = 0, leaseCount = 0] = row.counts;
        const { user, certificateName, address, agent, bytes, rejected, maxUncountedWrites } = row;
        const idleMs = Math.max(0, Math.round(nowMs - row.lastMs));
        return {
          user,
          certificateName,
          address,
          agent,
          puts,
          txns,
          deletes,
          leases: leaseCount,
          bytes,
          rejected,
          maxUncountedWrites,
          idleMs,
        };
      }),
      writes: usage.writers.writes,
      bytes: usage.writers.bytes,
      leases: leases.map(({ id, ttl, slots, writes, writtenBytes }) => ({
        lease: id,
        ttl,
        keys: slots.size,
        writes,
        bytes: writtenBytes,
      })),
      leaseCount: state.leases.count,
      emptyLeaseCount: state.leases.emptyCount,
    }),
  );
}

function sendForecast(member: AdminBackend, call: UnaryCall): void {
  const { usage, state } = member;
  const now = usage.now();
  const rates = usage.timeSeries.rates(now);
  const { quotaBytes } = state.quota;
  const inputs = member.autoMaintenance.inputs();
  const liveFileBytes = estimateDefragmentedBytes({
    ...inputs,
    historyBytes: 0,
    recordCount: state.mvcc.index.liveCount,
  });
  const next = member.autoMaintenance.next();
  const nextText = "reason" in next ? `${next.action}: ${next.reason}` : "";
  const perHour = (perMs: number): number => Math.round(perMs * HOUR_MS);
  sendBytes(
    call,
    encodeForecastResponse({
      header: member.headers.at(),
      windowMs: Math.round(rates.windowMs),
      dbSize: now.fileBytes,
      dbSizeInUse: now.inUseBytes,
      dbSizeQuota: member.state.quota.reportedBytes,
      liveBytes: now.liveBytes,
      historyBytes: now.historyBytes,
      inUseBytesPerHour: perHour(rates.inUseBytesPerMs),
      liveBytesPerHour: perHour(rates.liveBytesPerMs),
      historyBytesPerHour: perHour(rates.historyBytesPerMs),
      revisionsPerHour: perHour(rates.revisionsPerMs),
      exhaustedInMs: timeToLimitMs(now.inUseBytes, rates.inUseBytesPerMs, quotaBytes),
      liveExhaustedInMs: timeToLimitMs(liveFileBytes, rates.liveBytesPerMs, quotaBytes),
      autoMaintenance: member.autoMaintenance.mode,
      nextAction: nextText,
    }),
  );
}

function sendRevisionAt(member: AdminBackend, call: UnaryCall, request: RevisionAtRequest): void {
  const { clock, usage, mvcc } = member;
  const nowUnixMs = Math.floor(clock.wallMs());
  const unixMs = request.unixMs === 0 ? nowUnixMs - request.ageMs : request.unixMs;
  if (unixMs > nowUnixMs) {
    const message = `the time is ${spanText(unixMs - nowUnixMs)} in the future on the member's clock`;
    call.fail(new RpcError(Code.OutOfRange, `etcdserver: ${message}`));
    return;
  }
  // Samples carry monotonic times, so they stay valid when the wall clock is corrected.
  const offsetMs = nowUnixMs - clock.monotonicMs();
  const samples = usage.timeSeries.revisions();
  const index = samples.findLastIndex(({ atMs }) => atMs + offsetMs <= unixMs);
  const sample = samples[index];
  if (sample === undefined) {
    const first = samples[0];
    const message =
      "the revision at that time is unknown: " +
      (first === undefined
        ? "the member has taken no sample since it started"
        : `the member's oldest sample is ${spanText(clock.monotonicMs() - first.atMs)} old`);
    call.fail(new RpcError(Code.NotFound, `etcdserver: ${message}`));
    return;
  }
  sendBytes(
    call,
    encodeRevisionAtResponse({
      header: member.headers.at(),
      unixMs,
      revision: sample.revision,
      sampleUnixMs: Math.round(sample.atMs + offsetMs),
      nextRevision: samples[index + 1]?.revision ?? mvcc.currentRevision,
    }),
  );
}

function sendMaintenanceLog(member: AdminBackend, call: UnaryCall): void {
  const { autoMaintenance } = member;
  sendBytes(
    call,
    encodeMaintenanceLogResponse({
      header: member.headers.at(),
      autoMaintenance: autoMaintenance.mode,
      actions: autoMaintenance.events.map((event) => ({
        ...event,
        durationMs: Math.round(event.tookMs),
      })),
    }),
  );
}

function sendQuotas(member: AdminBackend, call: UnaryCall): void {
  const limit = (value: number): number => (Number.isFinite(value) ? value : -1);
  sendBytes(
    call,
    encodeQuotasResponse({
      header: member.headers.at(),
      quotas: member.prefixQuotas.states.map(({ prefix, quota, tracker }): QuotaUsageInit => {
        const used = {
          prefix: latin1Bytes(prefix),
          bytes: tracker.bytes(),
          keys: tracker.keys(),
        };
        if (typeof quota === "string") return { ...used, problem: quota };
        return { ...used, maxBytes: limit(quota.maxBytes), maxKeys: limit(quota.maxKeys) };
      }),
    }),
  );
}

function audienceOf({ auth }: AdminBackend, call: UnaryCall): Audience {
  if (auth.checkAdminCall(call) === null) return "admin";
  return auth.checkUser(auth.authInfoOf(call)) === null ? "user" : "unauthenticated";
}

function sendStatus(member: AdminBackend, call: UnaryCall): void {
  member.health.report(
    member.canAuthenticate() ? audienceOf(member, call) : "unauthenticated",
    (report) => {
      sendBytes(call, encodeHealthReport({ ...report, header: member.headers.at() }));
    },
  );
}

const LEASES_PER_STEP = 4000;

/**
 * Finds the leases with the most puts. Runs incrementally, because there may be a million leases.
 */
class BusiestLeases implements Job {
  /** The top leases among those visited so far, busiest first. */
  readonly leases: Lease[] = [];
  readonly #iterator: Iterator<Lease>;
  readonly #max: number;

  constructor(leases: Iterable<Lease>, max: number) {
    this.#iterator = leases[Symbol.iterator]();
    this.#max = max;
  }

  step(): boolean {
    for (let remaining = LEASES_PER_STEP; remaining > 0; remaining--) {
      const { value: lease, done } = this.#iterator.next();
      if (done === true) return true;
      const last = this.leases[this.#max - 1];
      if (lease.writes > (last?.writes ?? 0)) this.#insert(lease);
    }
    return false;
  }

  #insert(lease: Lease): void {
    const position = this.leases.findIndex(({ writes }) => writes < lease.writes);
    this.leases.splice(position < 0 ? this.leases.length : position, 0, lease);
    if (this.leases.length > this.#max) this.leases.pop();
  }
}
