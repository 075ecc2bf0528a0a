// Reads keys, history and usage by running the server's code on a snapshot, which is either a file
// that the user names or a download from an etcd cluster. etcd streams a snapshot with constant
// memory, whereas a watch from an old revision makes it load the whole history at once.
// etcd-member.ts says when a download is safe.

import { randomUUID } from "node:crypto";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type UsageSource, usageParts } from "../../../../additions/admin/admin.ts";
import { findChanges, findDeletedKeys } from "../../../../additions/admin/changes.ts";
import { TopKeysScan } from "../../../../additions/usage/usage.ts";
import { assert } from "../../../../base/assert.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { Job } from "../../../../base/job.ts";
import { latin1 } from "../../../../base/latin1.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { Maintenance } from "../../../../client/rpc/generated/maintenance.ts";
import { withinAnnouncedSize } from "../../../../client/rpc/snapshot-size.ts";
import type { File } from "../../../../io/io.ts";
import { NodeDisk } from "../../../../io/node-disk.ts";
import { NodeRandom, randomHashKey } from "../../../../io/node-random.ts";
import { COLUMN_COUNT, Column } from "../../../../state/accounting/prefix-tree.ts";
import { loadMvccFromFile } from "../../../../state/mvcc/content-summary.ts";
import type { Mvcc } from "../../../../state/mvcc/mvcc.ts";
import { endsWithLease } from "../../../../state/mvcc/space-usage.ts";
import { countKeys, readChunks } from "../../../../state/range/read-keys.ts";
import {
  findHashMismatch,
  hasBackupHash,
  openDatabase,
  verifyDatabase,
} from "../../../../storage/backup/backup.ts";
import { ReusedMemory } from "../../../../storage/bolt/scan.ts";
import { checkDiskSpace, WAL_RESERVE_BYTES } from "../../../../storage/disk-space.ts";
import type { RecordVisitor } from "../../../../storage/overlay.ts";
import type { KeyValue } from "../../../../wire/generated/messages/kv.ts";
import {
  type ChangesRequest,
  type ChangesResponse,
  type DeletedKeysRequest,
  type DeletedKeysResponse,
  decodeUsageResponse,
  encodeUsageResponse,
  newChangesRequest,
  newDeletedKeysRequest,
  type RangeChecksumRequest,
  type UsageRequest,
  type UsageResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import {
  encodeResponseHeader,
  newResponseHeader,
} from "../../../../wire/generated/messages/rpc.ts";
import type { StatusResponse } from "../../../../wire/generated/messages/rpc-maintenance.ts";
import { KeyValueView, viewKeyValue } from "../../../../wire/key-value.ts";
import { RpcError } from "../../../../wire/status.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import { openSnapshot } from "../../../common/open-snapshot.ts";
import { ProgressLine } from "../../../common/progress-line.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { EndpointClient } from "./endpoints.ts";
import { type EtcdMember, isSnapshotSafe } from "./etcd-member.ts";

/** etcd's file can grow with each commit, which is this often by default. */
const ALARM_CHECK_MS = 100;

/**
 * A snapshot has no times, so the newest 5% of the revisions, and at least 1,000, count as recent.
 */
const RECENT_FRACTION = 0.05;
const MIN_RECENT_REVISIONS = 1000;

export class EtcdSnapshot {
  readonly #mvcc: Mvcc;

  /** Requires root, and a member for which `isSnapshotSafe` holds. @throws Exit */
  static async download(
    session: CtlSession,
    { client, status }: EtcdMember,
  ): Promise<EtcdSnapshot> {
    assert(isSnapshotSafe(status), "a snapshot of etcd is not safe", client.endpoint);
    session.console.err(
      `${client.endpoint} runs etcd, so this reads its whole database (${humanSize(status.dbSize)}) into a temporary file.\n`,
    );
    let file: File | undefined;
    try {
      const disk = new NodeDisk();
      // The member may be on the same file system.
      checkDiskSpace(disk, tmpdir(), "the snapshot", status.dbSize, WAL_RESERVE_BYTES);
      const path = join(tmpdir(), `etcdctl-${randomUUID()}.db`);
      file = disk.open(path, { mode: "create" });
      // The file holds secrets. Without a name, it disappears however the process ends.
      disk.remove(path);
      await copySnapshot(session, client, file);
      return new EtcdSnapshot(file);
    } catch (error) {
      file?.close();
      throw readFailure(error);
    }
  }

  /** @throws Exit */
  static async open(path: string): Promise<EtcdSnapshot> {
    let file: File | undefined;
    try {
      file = await openSnapshot(new NodeDisk(), path);
      const mismatch = findHashMismatch(file);
      if (mismatch !== undefined) throw new Error(mismatch);
      if (!hasBackupHash(file)) verifyDatabase(file, path);
      return new EtcdSnapshot(file);
    } catch (error) {
      file?.close();
      throw readFailure(error);
    }
  }

  private constructor(file: File) {
    this.#mvcc = loadMvccFromFile(openDatabase(file), randomHashKey(new NodeRandom())).mvcc;
  }

  /** Omits the findings that need the lease table or the times of writes. @throws RpcError */
  usage({ prefix, depth }: UsageRequest, status: StatusResponse): UsageResponse {
    const { header, dbSize, dbSizeInUse, dbSizeQuota } = status;
    const recentLockAttempts = this.#countPastWrites();
    const source: UsageSource = {
      mvcc: this.#mvcc,
      headers: { encode: () => encodeResponseHeader(header!) },
      backend: { sizeBytes: dbSize, sizeInUseBytes: dbSizeInUse },
      usage: { uptimeMs: 0, consecutiveGrowthMinutes: () => 0, recentLockAttempts },
      state: {
        quota: { reportedQuotaBytes: dbSizeQuota, countsFile: true },
        leases: { count: 0, emptyCount: 0 },
      },
    };
    const scan = new TopKeysScan(this.#mvcc);
    Job.runSync(scan.run());
    const usage = usageParts(source, latin1(prefix), depth, scan);
    if (usage instanceof RpcError) throw usage;
    return decodeUsageResponse(
      Buffer.concat(usage.parts.map((part) => encodeUsageResponse(part()))),
    );
  }

  /**
   * Fills the write counters from the history, because a member counts only as it applies writes.
   * Returns the number of lock keys that the latest revisions have created under a prefix tree
   * node.
   */
  #countPastWrites(): (node: number) => number {
    const { index, spaceUsage, compactRevision, currentRevision } = this.#mvcc;
    const records = this.#mvcc.unverifiedRecords;
    const recentFrom =
      currentRevision - Math.max(MIN_RECENT_REVISIONS, RECENT_FRACTION * currentRevision);
    const recentLockAttempts = new Map<number, number>();
    const view = new KeyValueView();
    const visit: RecordVisitor = (main, _sub, isTombstone, bytes, start, end) => {
      viewKeyValue(bytes, start, end, view);
      const slot = index.find(bytes, view.keyStart, view.keyEnd);
      const node = spaceUsage.nodeOf(slot);
      const count = (column: number) => spaceUsage.tree.counters[node * COLUMN_COUNT + column]!++;
      const isCreation = view.createRevision === main;
      count(isTombstone ? Column.Deletes : isCreation ? Column.Creates : Column.Updates);
      if (isCreation && view.lease !== 0n && endsWithLease(index.keyOf(slot), view.lease)) {
        count(Column.LockCreates);
        if (main >= recentFrom)
          recentLockAttempts.set(node, (recentLockAttempts.get(node) ?? 0) + 1);
      }
      return true;
    };
    records.scanRecords(Math.max(1, compactRevision + 1), 0, visit, new ReusedMemory());
    return (node) => recentLockAttempts.get(node) ?? 0;
  }

  get revision(): number {
    return this.#mvcc.currentRevision;
  }

  /**
   * Returns the keys of a range at its revision, which is 0 for the newest one.
   * @throws RpcError if the revision is not in the snapshot
   */
  range(request: RangeChecksumRequest): {
    revision: number;
    count: number;
    chunks: Iterable<{ kvs: KeyValue[] }>;
  } {
    const revision = this.#readableRevision(request.revision);
    const range = { ...request, revision };
    return { revision, count: countKeys(this.#mvcc, range), chunks: readChunks(this.#mvcc, range) };
  }

  #readableRevision(requested: number | undefined): number {
    const revision = requested || this.#mvcc.currentRevision;
    const error = this.#mvcc.revisionError(revision);
    if (error !== null) throw error;
    return revision;
  }

  /** @throws RpcError if the revision is not in the snapshot */
  changes(request: Partial<ChangesRequest>): ChangesResponse {
    const revision = this.#readableRevision(request.revision);
    const list = Job.runSync(
      findChanges(this.#mvcc, { ...newChangesRequest(), ...request, revision }),
    );
    return { ...list, header: { ...newResponseHeader(), revision: this.revision } };
  }

  deletedKeys(request: Partial<DeletedKeysRequest>): DeletedKeysResponse {
    const list = Job.runSync(
      findDeletedKeys(this.#mvcc, { ...newDeletedKeysRequest(), ...request }),
    );
    return { ...list, header: { ...newResponseHeader(), revision: this.revision } };
  }
}

function readFailure(cause: unknown): Exit {
  return new Exit(ExitCode.Error, `failed to read a snapshot: ${errorText(cause)}`, { cause });
}

/** Gives up if an operator disarms the alarm meanwhile. */
async function copySnapshot(
  session: CtlSession,
  client: EndpointClient,
  file: File,
): Promise<void> {
  const { nowMs } = session.deps;
  // On the snapshot's connection, a status response would wait behind the buffered chunks.
  const monitor = new EndpointClient(session, client.endpoint);
  const maintenance = await client.call(async (_, connection) => new Maintenance(connection));
  const progress = new ProgressLine(session.console, nowMs);
  let [receivedBytes, checkedAtMs] = [0, nowMs()];
  try {
    const chunks = withinAnnouncedSize(maintenance.snapshot(session.longRunningOptions));
    for await (const { blob, remainingBytes } of chunks) {
      file.writeBlocking(blob, receivedBytes);
      receivedBytes += blob.length;
      const total = receivedBytes + remainingBytes;
      progress.update(receivedBytes, total, `${humanSize(receivedBytes)} of ${humanSize(total)}`);
      if (nowMs() - checkedAtMs < ALARM_CHECK_MS) continue;
      const status = await monitor.call((_, connection) =>
        new Maintenance(connection).status(session.callOptions),
      );
      if (!isSnapshotSafe(status)) {
        throw new Error("stopped because etcd accepts writes again; repeat the command");
      }
      checkedAtMs = nowMs();
    }
  } finally {
    progress.end();
  }
}
