// The etcdserverpb.Maintenance service: status, hashes, snapshots, defragmentation, alarms,
// leadership transfer and downgrades.

import { copyBytes } from "../base/copy-bytes.ts";
import { ETCD_VERSION } from "../base/etcd-version.ts";
import { memoryPlan } from "../base/memory-plan.ts";
import { attempt, race, sleep, type Task, type TaskScope, waitFor } from "../io/task.ts";
import type { WriteAdmission } from "../server/admission/admission.ts";
import type { Authentication } from "../server/auth/authentication.ts";
import { majorMinor, needsFullStop } from "../server/cluster/version-monitor.ts";
import type { Defragmenter } from "../server/maintenance/defragmenter.ts";
import type { MemberStatus } from "../server/member/status.ts";
import { debtAllowanceBytes } from "../server/options.ts";
import { toInternalError } from "../server/replication/internal-error.ts";
import type { ReadBarrier } from "../server/replication/reads.ts";
import type { KeyValueHash } from "../state/mvcc/hash.ts";
import type { State } from "../state/state.ts";
import type { Backend } from "../storage/backend.ts";
import type { BackendSnapshot } from "../storage/backend-snapshot.ts";
import { Errors } from "../wire/errors.ts";
import { encodeDowngradeInfoSetRequest } from "../wire/generated/messages/membership.ts";
import {
  AlarmAction,
  DowngradeAction,
  decodeAlarmRequest,
  encodeAlarmResponse,
  encodeDowngradeResponse,
  type SnapshotResponseInit,
  type StatusResponseInit,
  sizeSnapshotResponse,
  writeSnapshotResponse,
} from "../wire/generated/messages/rpc-maintenance.ts";
import { Paths } from "../wire/generated/services.ts";
import { RequestField } from "../wire/internal-raft-request.ts";
import { type Method, type StreamCall, type UnaryCall, unary } from "../wire/rpc.ts";
import { Code, RpcError, RpcFailure } from "../wire/status.ts";
import { alarmName } from "./common/alarm-name.ts";
import type { ServiceContext } from "./common/context.ts";
import { type CallPacing, runBulkForCall } from "./common/run-for-call.ts";
import {
  afterReadBarrier,
  type Encoder,
  ProposalWaiter,
  sendBytes,
  sendStreamMessage,
  unaryRpc,
} from "./common/send.ts";

/** What the Maintenance service needs from the member. */
interface MaintenanceContext extends ServiceContext {
  readonly admission: WriteAdmission;
  readonly reads: ReadBarrier;
  readonly auth: Pick<Authentication, "checkAdminCall">;
  readonly status: MemberStatus;
  readonly state: Pick<State, "alarms" | "members" | "quota" | "storageVersion">;
  readonly backend: Backend;
  readonly tasks: TaskScope;
  readonly defragmenter: Pick<Defragmenter, "request">;
  isLeader(): boolean;
  moveLeader(to: bigint, done: (error: RpcError | null) => void): void;
  hashKv(revision: number, pacing: CallPacing): Task<KeyValueHash>;
}

/**
 * The maximum number of active alarms. A limit is needed because clients can raise alarms for
 * nonexistent member IDs, and every Status response lists them all. A real cluster has at most a
 * few dozen.
 * @atLeast 16 Every member must be able to raise both kinds of alarm.
 */
const MAX_ALARMS = 1000;

export function maintenanceMethods(member: MaintenanceContext): [string, Method][] {
  return [
    unaryRpc(Paths.Maintenance.Status, (_call, _request, respond) => respond(status(member))),
    unaryRpc(Paths.Maintenance.Hash, (call, _request, respond) => {
      runBulkForCall(member, call, Paths.Maintenance.Hash, function* (pacing) {
        const hash = yield* member.backend.hash(pacing);
        respond({ header: member.headers.encode(), hash });
      });
    }),
    unaryRpc(Paths.Maintenance.HashKV, (call, { revision }, respond) => {
      runBulkForCall(member, call, Paths.Maintenance.HashKV, function* (pacing) {
        const result = yield* member.hashKv(revision, pacing);
        respond({ ...result, header: member.headers.encode(), hashRevision: result.revision });
      });
    }),
    unaryRpc(Paths.Maintenance.Defragment, (call, _request, respond) => {
      member.log.info("starting defragment");
      member.defragmenter.request((error) => {
        member.log.info("finished defragment");
        // etcd sends no header here.
        if (error === null) respond({});
        else call.fail(error);
      });
    }),
    [Paths.Maintenance.Snapshot, snapshotMethod(member)],
    unaryRpc(Paths.Maintenance.Downgrade, (call, { action, version }) => {
      afterReadBarrier(member, call, () => runDowngrade(member, call, action, version));
    }),
    unaryRpc(Paths.Maintenance.MoveLeader, (call, { targetID }, respond) => {
      // As in etcd, the response has no header.
      if (!member.isLeader()) call.fail(Errors.NotLeader);
      else
        member.moveLeader(targetID, (error) => (error === null ? respond({}) : call.fail(error)));
    }),
    [
      Paths.Maintenance.Alarm,
      unary((call, bytes, start, end) => {
        // Validate first, because every member must be able to decode the log entry.
        const { action } = decodeAlarmRequest(bytes, start, end);
        const isGet = action === AlarmAction.GET;
        const rejection = isGet ? null : member.auth.checkAdminCall(call);
        if (rejection !== null) {
          call.fail(rejection);
          return;
        }
        if (action === AlarmAction.ACTIVATE && member.state.alarms.count >= MAX_ALARMS) {
          call.fail(Errors.RequestTooManyRequests);
          return;
        }
        member.admission.writeMessage(
          call,
          RequestField.Alarm,
          bytes.subarray(start, end),
          alarmWaiter(member, call),
        );
      }),
    ],
  ];
}

function status(member: MaintenanceContext): StatusResponseInit {
  const raft = member.status.raftStatus();
  return {
    header: member.headers.encode(),
    version: ETCD_VERSION,
    dbSize: member.backend.sizeBytes,
    leader: raft.lead,
    raftIndex: raft.commit,
    raftTerm: raft.term,
    raftAppliedIndex: member.status.appliedIndex,
    errors: statusErrors(member, raft.lead),
    dbSizeInUse: member.backend.sizeInUseBytes,
    isLearner: member.status.isLearner,
    storageVersion: member.state.storageVersion ?? "",
    dbSizeQuota: member.state.quota.reportedQuotaBytes,
    downgradeInfo: member.state.members.downgrade,
  };
}

/** Returns the errors that `etcdctl endpoint status` shows in its ERRORS column. */
function statusErrors(member: MaintenanceContext, leader: bigint): string[] {
  const errors = leader === 0n ? [Errors.NoLeader.message] : [];
  for (const { memberID, alarm: type } of member.status.alarms) {
    errors.push(`memberID:${memberID}  alarm:${alarmName(type)}`);
  }
  return errors;
}

function alarmWaiter(member: MaintenanceContext, call: UnaryCall): ProposalWaiter {
  return new ProposalWaiter(call, (outcome) => {
    sendBytes(
      call,
      encodeAlarmResponse({ header: member.headers.encode(), alarms: outcome.alarms }),
    );
  });
}

// Maintenance.Snapshot streams the database in 32 KiB blobs, followed by a message with their
// SHA-256. It reads from a point-in-time snapshot, so writes continue meanwhile, and it pauses when
// the client reads slowly.

const BLOB_BYTES = 32 * 1024;
/** The stream stops reading the snapshot while its unsent messages exceed this size. */
const MAX_QUEUED_BYTES = 512 * 1024;
/**
 * The maximum number of blobs to send before yielding to other requests. Sending them usually takes
 * under 1 ms. The stream also checks the elapsed time after each blob and may yield earlier,
 * because any blob may trigger a garbage collection.
 */
const BLOBS_PER_SLICE = 16;
/** See `limitPinnedBytes`. A snapshot transfer to a peer has the same timeout. */
const STALL_TIMEOUT_MS = 60_000;
const MAX_PINNED_MULTIPLE = 2;
const PIN_CHECK_INTERVAL_MS = 1000;

/** Each download holds a chunk of at least this size. */
const DOWNLOAD_OVERHEAD_BYTES = 1 << 20;

const tooManyDownloads = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: too many snapshots are being downloaded: retry when one has finished",
);

const snapshotTooSlow = new RpcError(
  Code.Aborted,
  "etcdserver: the snapshot was aborted, because it was read so slowly that the database could not reuse its free space; retry with a faster connection",
);

const encoder: Encoder<SnapshotResponseInit> = {
  size: sizeSnapshotResponse,
  write: writeSnapshotResponse,
};

function snapshotMethod(member: MaintenanceContext): Method {
  const downloads = new Set<StreamCall>();
  return {
    kind: "server-stream",
    handle: (call) => {
      if (member.tasks.isCanceled) call.fail(Errors.Stopped);
      const task = member.tasks.spawn("snapshot stream", streamSnapshot(member, call, downloads));
      return { onCancel: () => task.cancel() };
    },
  };
}

function* streamSnapshot(
  member: MaintenanceContext,
  call: StreamCall,
  downloads: Set<StreamCall>,
): Task {
  if (
    downloads.size * DOWNLOAD_OVERHEAD_BYTES >=
    memoryPlan(member.options.memoryBytes).downloads
  ) {
    call.fail(tooManyDownloads);
    return;
  }
  downloads.add(call);
  try {
    // An error such as an unreadable page fails only this call.
    const error = yield* attempt(sendSnapshot(member, call));
    if (error instanceof RpcFailure) call.fail(error.rpcError);
    else if (error instanceof Error) call.fail(toInternalError(member.log, error));
    else call.end();
  } finally {
    downloads.delete(call);
    if (member.tasks.isCanceled) call.fail(Errors.Stopped);
  }
}

function* sendSnapshot(member: MaintenanceContext, call: StreamCall): Task {
  const { clock, log, backend } = member;
  const beganMs = clock.monotonicMs();
  const snapshot = yield* backend.openSnapshot();
  const fields = { "total-bytes": snapshot.sizeBytes };
  try {
    log.info("sending database snapshot to client", fields);
    const progress = { sentAtMs: clock.monotonicMs() };
    yield* race([
      sendBlobs(member, call, snapshot, progress),
      limitPinnedBytes(member, snapshot, progress),
    ]);
  } finally {
    snapshot.close();
  }
  const took = `${((clock.monotonicMs() - beganMs) / 1000).toFixed(3)}s`;
  log.info("successfully sent database snapshot to client", { ...fields, took });
}

/**
 * Throws an RpcFailure once the stream should give up its snapshot, whose pinned pages cannot be
 * reused. That happens if the pinned bytes exceed their allowance, and one of these is true:
 * - The client has stopped reading.
 * - All snapshots together pin several times the database's size, and this one is old enough to be
 * among the causes.
 *
 * One snapshot pins at most its own size, because pages that are written later are not pinned. A
 * single client that keeps reading may therefore take as long as it needs.
 */
function* limitPinnedBytes(
  { clock, log, backend, options, state }: MaintenanceContext,
  snapshot: BackendSnapshot,
  progress: { readonly sentAtMs: number },
): Task {
  const allowanceBytes = debtAllowanceBytes(options, state.quota.quotaBytes);
  const { writtenBytes } = backend;
  for (;;) {
    yield* sleep(clock, PIN_CHECK_INTERVAL_MS);
    const { pinnedBytes, sizeInUseBytes } = backend;
    const isStalled = clock.monotonicMs() - progress.sentAtMs >= STALL_TIMEOUT_MS;
    const isExcessive =
      pinnedBytes > MAX_PINNED_MULTIPLE * Math.max(sizeInUseBytes, snapshot.sizeBytes) &&
      backend.writtenBytes - writtenBytes > snapshot.sizeBytes;
    if (pinnedBytes > allowanceBytes && (isStalled || isExcessive)) {
      const fields = { "total-bytes": snapshot.sizeBytes };
      log.warn("aborted a database snapshot, because its client is too slow", fields);
      throw new RpcFailure(snapshotTooSlow);
    }
  }
}

function* sendBlobs(
  member: MaintenanceContext,
  call: StreamCall,
  snapshot: BackendSnapshot,
  progress: { sentAtMs: number },
): Task {
  const { clock, state } = member;
  const { sizeBytes } = snapshot;
  const send = (blob: Uint8Array, remainingBytes: number): void =>
    sendStreamMessage(call, encoder, { remainingBytes, blob, version: state.storageVersion ?? "" });
  const buffer = Buffer.alloc(BLOB_BYTES);
  const hash = yield* snapshot.readAll(function* (chunk, position) {
    for (let at = 0; at < chunk.length; ) {
      if (call.queuedBytes > MAX_QUEUED_BYTES) {
        yield* waitFor((resume) => call.whenDrained(MAX_QUEUED_BYTES / 2, resume));
      }
      const untilMs = yield* waitFor<number>((resume) => clock.jobs.clients.enqueue(resume));
      progress.sentAtMs = clock.monotonicMs();
      const end = Math.min(chunk.length, at + BLOBS_PER_SLICE * BLOB_BYTES);
      do {
        const blob = buffer.subarray(0, chunk.length - at);
        copyBytes(chunk.subarray(at, at + BLOB_BYTES), blob, /* at */ 0);
        at += blob.length;
        send(blob, sizeBytes - position - at);
      } while (at < end && call.queuedBytes <= MAX_QUEUED_BYTES && clock.monotonicMs() < untilMs);
    }
  });
  send(hash, 0);
}

// Maintenance.Downgrade allows a rollback by one minor version. Enabling it lowers the cluster
// version. Each member then updates its storage version, after which an older binary can start on
// its data (etcd.io/docs/v3.6/downgrades).

const unknownAction = new RpcError(Code.Unknown, "etcdserver: unknown method");

function runDowngrade(
  member: MaintenanceContext,
  call: UnaryCall,
  action: number,
  version: string,
): void {
  const { clusterVersion, downgrade } = member.state.members;
  const respond = (): void =>
    sendBytes(
      call,
      encodeDowngradeResponse({
        header: member.headers.encode(),
        version: majorMinor(clusterVersion ?? ""),
      }),
    );
  if (action === DowngradeAction.CANCEL) {
    // If there was nothing to cancel, etcd reports that in its log but not to the client.
    if (downgrade.enabled) setDowngrade(member, call, { enabled: false, ver: "" }, respond);
    else {
      const error = Errors.NoInflightDowngrade.message;
      member.log.warn("failed to cancel downgrade", { error });
      respond();
    }
    return;
  }
  if (action !== DowngradeAction.VALIDATE && action !== DowngradeAction.ENABLE) {
    call.fail(unknownAction);
    return;
  }
  const target = validateTarget(version, clusterVersion);
  if (target instanceof RpcError) rejectDowngrade(member, call, action, target);
  else if (downgrade.enabled) rejectDowngrade(member, call, action, Errors.DowngradeInProcess);
  else if (action === DowngradeAction.VALIDATE) respond();
  else setDowngrade(member, call, { enabled: true, ver: target }, respond);
}

function rejectDowngrade(
  member: MaintenanceContext,
  call: UnaryCall,
  action: number,
  error: RpcError,
): void {
  if (action === DowngradeAction.ENABLE) {
    member.log.warn("reject downgrade request", { error: error.message });
  }
  call.fail(error);
}

/**
 * Normalizes the target ("3.6" or "3.6.5" becomes "3.6.0"). Returns an error unless it is exactly
 * one minor version below the cluster version, and can share a cluster with this member.
 */
function validateTarget(version: string, clusterVersion: string | undefined): string | RpcError {
  const parts = /^(\d+)\.(\d+)(?:\.\d+(?:[-+].*)?)?$/.exec(version);
  if (parts === null) return Errors.WrongDowngradeVersionFormat;
  if (clusterVersion === undefined) return Errors.ClusterVersionUnavailable;
  const [major, minor] = clusterVersion.split(".").map(Number);
  const isAllowed = Number(parts[1]) === major && Number(parts[2]) === minor! - 1;
  const target = `${parts[1]}.${parts[2]}.0`;
  return isAllowed && !needsFullStop(target) ? target : Errors.InvalidDowngradeTargetVersion;
}

function setDowngrade(
  member: MaintenanceContext,
  call: UnaryCall,
  request: { readonly enabled: boolean; readonly ver: string },
  respond: () => void,
): void {
  const body = encodeDowngradeInfoSetRequest(request);
  // The version monitor lowers the cluster version at its next check.
  const waiter = new ProposalWaiter(call, respond);
  member.admission.writeMessage(call, RequestField.DowngradeInfoSet, body, waiter);
}
