// The quoratepb.Admin service: cluster health, storage usage and auto-maintenance activity.
//
// This service is a Quorate extension. etcd members return Unimplemented, and etcd's clients never
// call it. Each response describes the responding member, although statistics derived from
// replicated data are the same on all members.

import type { ServiceContext } from "../../api/common/context.ts";
import { afterReadBarrier, unaryRpc } from "../../api/common/send.ts";
import { inGivenOrder, itemEncoder, sendList } from "../../api/kv/list-sender.ts";
import { shortDurationText } from "../../base/duration-text.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import type { PrefixQuotas } from "../../server/admission/prefix-quotas.ts";
import { rangeEndOfPrefix } from "../../server/admission/prefix-scan.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import type { AutoMaintenance } from "../../server/maintenance/auto-maintenance.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import { type Access, OPEN_END } from "../../state/auth/role-permissions.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { Errors } from "../../wire/errors.ts";
import type {
  FindingInit,
  ForecastResponseInit,
  KeyUsageInit,
  PrefixUsageInit,
  QuotaUsageInit,
  RevisionAtRequest,
  RevisionAtResponseInit,
  UsageResponseInit,
  WriterInit,
  WritersResponseInit,
} from "../../wire/generated/messages/quorate.ts";
import { sizeUsageResponse, writeUsageResponse } from "../../wire/generated/messages/quorate.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { Method, UnaryCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { Health } from "../health/health.ts";
import type { Audience } from "../health/redaction.ts";
import {
  findPatterns,
  type PrefixRow,
  prefixRows,
  type ScannedKey,
  type TopKeysScan,
  timeToLimitMs,
} from "../usage/usage.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";

/**
 * What the Admin service needs from the member. The service's throttle RPCs are implemented in
 * throttles.ts.
 */
interface AdminDeps extends ServiceContext {
  readonly auth: Authentication;
  readonly reads: ReadBarrier;
  readonly state: Pick<State, "leases" | "mvcc" | "quota">;
  readonly backend: Pick<Backend, "sizeBytes" | "sizeInUseBytes">;
  readonly usage: UsageMonitor;
  readonly health: Pick<Health, "report">;
  readonly autoMaintenance: AutoMaintenance;
  readonly prefixQuotas: Pick<PrefixQuotas, "states">;
  /** False while the member's users and roles may be stale or corrupted. */
  readonly canAuthenticate: () => boolean;
}

const DEFAULT_WRITER_LIMIT = 20;
/** The memory of a `PrefixRow` without its prefix and its largest key. */
const USAGE_ROW_BYTES = 400;
const HOUR_MS = 3600_000;

export function adminMethods(member: AdminDeps): [string, Method][] {
  return [
    usageMethod(member),
    unaryRpc(Paths.Admin.Writers, (_call, { limit }, respond) =>
      respond(writersResponse(member, limit)),
    ),
    unaryRpc(Paths.Admin.RevisionAt, (call, request, respond) => {
      // The current revision ends the last interval, so it must not lag either.
      afterReadBarrier(member, call, () => {
        const response = revisionAt(member, request);
        if (response instanceof RpcError) call.fail(response);
        else respond(response);
      });
    }),
    unaryRpc(Paths.Admin.Forecast, (_call, _request, respond) => respond(forecast(member))),
    unaryRpc(Paths.Admin.Quotas, (call, _request, respond) => {
      respond({ header: member.headers.encode(), quotas: quotaUsage(member, call) });
    }),
    unaryRpc(Paths.Admin.Status, (call, _request, respond) => {
      member.health.report(callerAudience(member, call), (report) => {
        if (report instanceof RpcError) call.fail(report);
        else respond({ ...report, header: member.headers.encode() });
      });
    }),
  ];
}

const usageEncoder = itemEncoder(
  { size: sizeUsageResponse, write: writeUsageResponse },
  (part: () => UsageResponseInit) => part(),
);

function usageMethod(member: AdminDeps): [string, Method] {
  const method = Paths.Admin.Usage;
  const maxHeldBytes = memoryPlan(member.options.memoryBytes).usageResponses;
  /** The rows of all responses that are being sent. */
  let totalHeldBytes = 0;
  return unaryRpc(method, (call, { prefix, depth }) => {
    const open = (scan: TopKeysScan) => {
      const usage =
        totalHeldBytes > maxHeldBytes
          ? Errors.RequestTooManyRequests
          : usageParts(member, latin1(prefix), depth, scan);
      if (usage instanceof RpcError) {
        call.fail(usage);
        return undefined;
      }
      const { parts, heldBytes } = usage;
      totalHeldBytes += heldBytes;
      return {
        method,
        head: new Uint8Array(0),
        heldBytes,
        select: inGivenOrder(parts),
        encoder: usageEncoder,
        onClosed: () => (totalHeldBytes -= heldBytes),
      };
    };
    member.usage.scanTopKeys((scan) => sendList(member, call, () => open(scan)));
  });
}

/**
 * Reads the counters in one step, so that they are consistent. Returns functions that build the
 * consecutive parts of the response, which repeats each prefix's largest key at every level.
 */
export function usageParts(
  member: UsageSource,
  prefix: string,
  depth: number,
  scan: TopKeysScan,
): { readonly parts: (() => UsageResponseInit)[]; readonly heldBytes: number } | RpcError {
  const { mvcc, backend, usage } = member;
  const maxDepth = depth <= 0 ? Number.POSITIVE_INFINITY : depth;
  const rows = prefixRows(mvcc.spaceUsage, prefix, maxDepth, scan);
  if (rows === undefined) {
    const trackedPrefix = mvcc.spaceUsage.tree.pathOf(mvcc.spaceUsage.tree.find(prefix));
    const message =
      `usage of ${JSON.stringify(prefix)} is not tracked separately; ` +
      `it is included in ${JSON.stringify(trackedPrefix)}`;
    return new RpcError(Code.NotFound, `etcdserver: ${message}`);
  }
  const head = {
    header: member.headers.encode(),
    uptimeMs: Math.round(usage.uptimeMs),
  };
  const tail = {
    largest: scan.largest().map(keyUsage),
    mostWritten: scan.mostWritten().map(keyUsage),
    findings: findings(member, scan),
    dbSize: backend.sizeBytes,
    dbSizeInUse: backend.sizeInUseBytes,
    dbSizeQuota: member.state.quota.reportedQuotaBytes,
    compactRevision: Math.max(0, mvcc.compactRevision),
  };
  const prefixes = rows.map((row) => () => ({ prefixes: [prefixUsage(row)] }));
  const heldBytes = rows.reduce(
    (sum, row) => sum + USAGE_ROW_BYTES + row.prefix.length + row.largestKey.length,
    sizeUsageResponse(tail),
  );
  return { parts: [() => head, ...prefixes, () => tail], heldBytes };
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

function keyUsage({ key, bytes, version, createRevision, modRevision }: ScannedKey): KeyUsageInit {
  return { key: latin1Bytes(key), bytes, version, createRevision, modRevision };
}

function findings(member: UsageSource, scan: TopKeysScan): FindingInit[] {
  const { mvcc, state, usage } = member;
  return findPatterns({
    space: mvcc.spaceUsage,
    currentRevision: mvcc.currentRevision,
    compactRevision: mvcc.compactRevision,
    isAutoCompacted: !state.quota.countsFile,
    mostWritten: scan.mostWritten(),
    largestHistory: scan.largestHistory,
    leaseCount: state.leases.count,
    emptyLeaseCount: state.leases.emptyCount,
    consecutiveGrowthMinutes: usage.consecutiveGrowthMinutes,
    recentLockAttempts: usage.recentLockAttempts,
  }).map((finding) => ({ ...finding, subject: latin1Bytes(finding.subject) }));
}

function writersResponse(member: AdminDeps, limit: number): WritersResponseInit {
  const { usage, state } = member;
  const nowMs = member.clock.monotonicMs();
  const rows = usage.clients.topWriters(limit > 0 ? limit : DEFAULT_WRITER_LIMIT);
  return {
    header: member.headers.encode(),
    uptimeMs: Math.round(usage.uptimeMs),
    writers: rows.map((row): WriterInit => {
      // `row.counts` is indexed by `WriteKind`.
      const [puts = 0, txns = 0, deletes = 0, leaseWrites = 0] = row.counts;
      const idleMs = Math.max(0, Math.round(nowMs - row.lastMs));
      return { ...row.client, ...row, puts, txns, deletes, leases: leaseWrites, idleMs };
    }),
    writes: usage.clients.totalWrites,
    bytes: usage.clients.writtenBytes,
    leaseCount: state.leases.count,
    emptyLeaseCount: state.leases.emptyCount,
  };
}

function revisionAt(
  member: AdminDeps,
  request: RevisionAtRequest,
): RevisionAtResponseInit | RpcError {
  const { clock, usage, mvcc } = member;
  const nowUnixMs = Math.floor(clock.wallMs());
  const unixMs = request.ageMs === 0 ? request.unixMs : nowUnixMs - request.ageMs;
  if (unixMs > nowUnixMs) {
    const message = `the time is ${shortDurationText(unixMs - nowUnixMs)} in the future on the member's clock`;
    return new RpcError(Code.OutOfRange, `etcdserver: ${message}`);
  }
  // The member periodically samples its current revision. The samples carry monotonic times, so
  // that they stay valid when the wall clock is corrected. This offset converts them to Unix time.
  const offsetMs = nowUnixMs - clock.monotonicMs();
  const samples = usage.timeSeries.readings("revision");
  const index = samples.findLastIndex(({ atMs, value }) =>
    request.revision === 0 ? atMs + offsetMs <= unixMs : value < request.revision,
  );
  const [sample, next] = [samples[index], samples[index + 1]];
  if (sample === undefined && (request.revision === 0 || next === undefined)) {
    const first = samples[0];
    const message =
      "the revision at that time is unknown: " +
      (first === undefined
        ? "the member has taken no sample since it started"
        : `the member's oldest sample is ${shortDurationText(clock.monotonicMs() - first.atMs)} old`);
    return new RpcError(Code.NotFound, `etcdserver: ${message}`);
  }
  return {
    header: member.headers.encode(),
    unixMs,
    revision: sample?.value ?? 0,
    sampleUnixMs: sample === undefined ? 0 : Math.round(sample.atMs + offsetMs),
    nextRevision: next?.value ?? mvcc.currentRevision,
    nextSampleUnixMs: next === undefined ? nowUnixMs : Math.round(next.atMs + offsetMs),
    nowUnixMs,
  };
}

function forecast(member: AdminDeps): ForecastResponseInit {
  const { usage, state } = member;
  const sizes = usage.currentSizes();
  const rates = usage.timeSeries.rates(sizes);
  const { quotaBytes } = state.quota;
  const perHour = (perMs: number): number => Math.round(perMs * HOUR_MS);
  return {
    header: member.headers.encode(),
    windowMs: Math.round(rates.windowMs),
    dbSize: sizes.fileBytes,
    dbSizeInUse: sizes.inUseBytes,
    dbSizeQuota: member.state.quota.reportedQuotaBytes,
    liveBytes: sizes.liveBytes,
    historyBytes: sizes.historyBytes,
    inUseBytesPerHour: perHour(rates.inUseBytesPerMs),
    liveBytesPerHour: perHour(rates.liveBytesPerMs),
    historyBytesPerHour: perHour(rates.historyBytesPerMs),
    revisionsPerHour: perHour(rates.revisionsPerMs),
    exhaustedInMs: state.quota.countsFile
      ? timeToLimitMs(sizes.inUseBytes, rates.inUseBytesPerMs, quotaBytes)
      : timeToLimitMs(
          sizes.liveBytes + sizes.historyBytes,
          rates.liveBytesPerMs + rates.historyBytesPerMs,
          quotaBytes,
        ),
    liveExhaustedInMs: timeToLimitMs(sizes.liveBytes, rates.liveBytesPerMs, quotaBytes),
    autoMaintenance: member.autoMaintenance.mode,
    nextAction: member.autoMaintenance.nextAction(),
  };
}

/** Permission to write is enough, because a rejected write reports the usage too. */
function quotaUsage({ prefixQuotas, auth }: AdminDeps, call: UnaryCall): QuotaUsageInit[] {
  const visible = prefixQuotas.states.filter(({ prefix }) => {
    const end = rangeEndOfPrefix(prefix) ?? OPEN_END;
    const mayAccess = (access: Access) => auth.checkKeys(call, access, prefix, end) === null;
    return mayAccess("read") || mayAccess("write");
  });
  const limit = (value: number): number => (Number.isFinite(value) ? value : -1);
  return visible.map(({ prefix, quota, tracker }) => {
    const used = { prefix: latin1Bytes(prefix), bytes: tracker.bytes(), keys: tracker.keys() };
    // A string is the reason why the quota is not enforced.
    if (quota instanceof Error) return { ...used, problem: quota.message };
    return { ...used, maxBytes: limit(quota.maxBytes), maxKeys: limit(quota.maxKeys) };
  });
}

/** Classifies the caller, which determines how much of the health report the caller may see. */
function callerAudience({ auth, canAuthenticate }: AdminDeps, call: UnaryCall): Audience {
  if (!canAuthenticate()) return "unauthenticated";
  if (auth.checkAdminCall(call) === null) return "admin";
  return auth.checkUser(auth.authInfoOf(call)) === null ? "user" : "unauthenticated";
}

/** A member, or a snapshot of an etcd member that etcdctl has downloaded. */
export interface UsageSource extends Pick<AdminDeps, "mvcc"> {
  readonly headers: Pick<AdminDeps["headers"], "encode">;
  readonly backend: Pick<Backend, "sizeBytes" | "sizeInUseBytes">;
  readonly usage: Pick<
    UsageMonitor,
    "uptimeMs" | "consecutiveGrowthMinutes" | "recentLockAttempts"
  >;
  readonly state: {
    readonly quota: Pick<State["quota"], "reportedQuotaBytes" | "countsFile">;
    readonly leases: Pick<State["leases"], "count" | "emptyCount">;
  };
}
