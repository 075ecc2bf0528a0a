import type { WriteAdmission } from "../../server/admission/admission.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import type { LeaseClock } from "../../server/leases/clock.ts";
import type { LeaseForwarding } from "../../server/leases/forwarding.ts";
import type { LeaseRecords } from "../../server/leases/records.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { Leases } from "../../state/lease/leases.ts";
import type { ServiceContext } from "../common/context.ts";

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
  readonly leaseRecords: LeaseRecords;
  /** Returns an unused positive lease ID. */
  nextLeaseId(): bigint;
}
