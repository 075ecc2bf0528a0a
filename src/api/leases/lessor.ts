import type { WriteAdmission } from "../../server/admission/admission.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import type { LeaseClock } from "../../server/leases/clock.ts";
import type { LeaseForwarding } from "../../server/leases/forwarding.ts";
import type { Waiter } from "../../server/replication/proposals.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { Leases } from "../../state/lease/leases.ts";
import type { ServiceContext } from "../common/context.ts";
import type { EmptyLeaseLimit } from "./empty-lease-limit.ts";

/** What the Lease service needs from the member (etcd: Lessor). */
export interface Lessor extends ServiceContext {
  readonly reads: ReadBarrier;
  readonly admission: WriteAdmission;
  readonly auth: Authentication;
  /** The replicated table of leases. */
  readonly leases: Leases;
  /** Tracks remaining TTLs, which only the leader knows. */
  readonly leaseClock: LeaseClock;
  /** Sends renewals and TTL queries to the leader. */
  readonly leaseForwarding: LeaseForwarding;
  readonly emptyLeases: EmptyLeaseLimit;
  /** Returns an unused positive lease ID. */
  nextLeaseId(): bigint;
  /** Proposes the encoded LeaseGrantRequest in `bytes[start, end)`. `waiter` gets the result. */
  grant(bytes: Uint8Array, start: number, end: number, waiter: Waiter): void;
}
