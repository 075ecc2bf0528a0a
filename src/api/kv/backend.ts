import type { WriteAdmission } from "../../server/admission/admission.ts";
import type { ActivityRecorder, ClientCounter } from "../../server/recorders.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { ServerMetrics } from "../../server/server-metrics.ts";
import type { Leases } from "../../state/lease/leases.ts";
import { Errors } from "../../wire/errors.ts";
import type { Caller, UnaryCall } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import type { ServiceContext } from "../common/context.ts";
import type { SlowRequests } from "./slow-requests.ts";

/** What the KV service needs from the member (etcd: RaftKV). */
export interface KvBackend extends ServiceContext {
  readonly metrics: ServerMetrics;
  readonly slowRequests: SlowRequests;
  readonly clients: Pick<ClientCounter, "addResponse">;
  readonly activity: ActivityRecorder;
  readonly reads: ReadBarrier;
  readonly admission: WriteAdmission;
  /**
   * Returns the reason why the caller may not run the read-only request `bytes[start, end)`, or
   * null if there is none. `field` is the request's type, as a `RequestField` (its field number in
   * InternalRaftRequest).
   */
  authorizeRead(
    call: Caller,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): RpcError | null;
  /**
   * Records that a client has read `revision`, so that automatic compaction keeps it for a while.
   */
  recordRead(revision: number): void;
  /** See `PeerStatus.mayHaveEtcdPeer`. */
  mayHaveEtcdPeer(): boolean;
  readonly leaseExists: Leases["exists"];
  /** See `MemberStatus.learnerRejection`. */
  learnerRejection(): RpcError | null;
  /** See `Compactor.awaitDurable`. */
  awaitCompaction(done: (error: RpcError | null) => void): void;
}

/** Fails a write. A NOSPACE error is recorded as a rejection in the client's statistics. */
export function failWrite(member: KvBackend, call: UnaryCall, error: RpcError): void {
  if (error === Errors.NoSpace) member.admission.recordRejectedWrite(call);
  call.fail(error);
}
