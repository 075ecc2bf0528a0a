// The Maintenance service. Most calls apply only to the member that receives them, so create the
// client with a single endpoint.

import type {
  AlarmRequestInit,
  AlarmResponse,
  DefragmentResponse,
  DowngradeRequestInit,
  DowngradeResponse,
  HashKVRequestInit,
  HashKVResponse,
  HashResponse,
  MoveLeaderRequestInit,
  MoveLeaderResponse,
  SnapshotResponse,
  StatusResponse,
} from "../../wire/generated/codecs/rpc-maintenance.ts";
import {
  AlarmRequest_DESCRIPTOR,
  AlarmResponse_DESCRIPTOR,
  DefragmentRequest_DESCRIPTOR,
  DefragmentResponse_DESCRIPTOR,
  DowngradeRequest_DESCRIPTOR,
  DowngradeResponse_DESCRIPTOR,
  HashKVRequest_DESCRIPTOR,
  HashKVResponse_DESCRIPTOR,
  HashRequest_DESCRIPTOR,
  HashResponse_DESCRIPTOR,
  MoveLeaderRequest_DESCRIPTOR,
  MoveLeaderResponse_DESCRIPTOR,
  SnapshotRequest_DESCRIPTOR,
  SnapshotResponse_DESCRIPTOR,
  StatusRequest_DESCRIPTOR,
  StatusResponse_DESCRIPTOR,
} from "../../wire/generated/descriptors/rpc-maintenance.ts";
import { MaintenancePaths } from "../../wire/generated/paths/maintenance.ts";
import type { CallOptions, Calls } from "./call-engine.ts";
import { serverStream, streamMethod, unaryMethod } from "./methods.ts";

const alarm = unaryMethod(
  MaintenancePaths.Alarm,
  "write",
  AlarmRequest_DESCRIPTOR,
  AlarmResponse_DESCRIPTOR,
);
const status = unaryMethod(
  MaintenancePaths.Status,
  "read",
  StatusRequest_DESCRIPTOR,
  StatusResponse_DESCRIPTOR,
);
const defragment = unaryMethod(
  MaintenancePaths.Defragment,
  "write",
  DefragmentRequest_DESCRIPTOR,
  DefragmentResponse_DESCRIPTOR,
);
const hash = unaryMethod(
  MaintenancePaths.Hash,
  "read",
  HashRequest_DESCRIPTOR,
  HashResponse_DESCRIPTOR,
);
const hashKV = unaryMethod(
  MaintenancePaths.HashKV,
  "read",
  HashKVRequest_DESCRIPTOR,
  HashKVResponse_DESCRIPTOR,
);
const moveLeader = unaryMethod(
  MaintenancePaths.MoveLeader,
  "write",
  MoveLeaderRequest_DESCRIPTOR,
  MoveLeaderResponse_DESCRIPTOR,
);
const downgrade = unaryMethod(
  MaintenancePaths.Downgrade,
  "write",
  DowngradeRequest_DESCRIPTOR,
  DowngradeResponse_DESCRIPTOR,
);
const snapshot = streamMethod(
  MaintenancePaths.Snapshot,
  SnapshotRequest_DESCRIPTOR,
  SnapshotResponse_DESCRIPTOR,
);

/** The Maintenance service: alarms, snapshots, defragmentation and member status. */
export class Maintenance {
  readonly #engine: Calls;

  constructor(engine: Calls) {
    this.#engine = engine;
  }

  /** Lists, raises or disarms alarms; without a request it lists them. */
  alarm(request: AlarmRequestInit = {}, options?: CallOptions): Promise<AlarmResponse> {
    return this.#engine.unary(alarm, request, options);
  }

  /** Returns the responding member's version, database size, raft state and errors. */
  status(options?: CallOptions): Promise<StatusResponse> {
    return this.#engine.unary(status, {}, options);
  }

  /**
   * Defragments the member's database to reclaim free space. Stock etcd blocks requests meanwhile.
   */
  defragment(options?: CallOptions): Promise<DefragmentResponse> {
    return this.#engine.unary(defragment, {}, options);
  }

  /** Returns a checksum of the member's whole database; for tests. */
  hash(options?: CallOptions): Promise<HashResponse> {
    return this.#engine.unary(hash, {}, options);
  }

  /**
   * Returns a checksum of the history up to a revision, or of all of it. It is equal on all healthy
   * members.
   */
  hashKV(request: HashKVRequestInit = {}, options?: CallOptions): Promise<HashKVResponse> {
    return this.#engine.unary(hashKV, request, options);
  }

  /** Transfers leadership to another member; only the leader accepts this call. */
  moveLeader(request: MoveLeaderRequestInit, options?: CallOptions): Promise<MoveLeaderResponse> {
    return this.#engine.unary(moveLeader, request, options);
  }

  /** Validates, starts or cancels a downgrade by one minor version. */
  downgrade(request: DowngradeRequestInit, options?: CallOptions): Promise<DowngradeResponse> {
    return this.#engine.unary(downgrade, request, options);
  }

  /** Streams the member's database in chunks. The last chunk is the SHA-256 of all the others. */
  snapshot(options?: CallOptions): AsyncGenerator<SnapshotResponse, void, undefined> {
    return serverStream(this.#engine, snapshot, {}, options);
  }
}
