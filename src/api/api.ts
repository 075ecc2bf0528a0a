// All methods that a member serves, each behind the guard. The transport answers Unimplemented for
// all others.

import type { Logger } from "../base/log.ts";
import type { Member } from "../server/member.ts";
import type { Method, MethodTable } from "../wire/rpc.ts";
import { adminMethods } from "./admin.ts";
import { type FailWith, withRights } from "./auth/admission.ts";
import { authMethods } from "./auth/auth-service.ts";
import { JudgedCalls } from "./auth/judged-calls.ts";
import { type CallerLimits, LimitedCallers, NO_LIMITS } from "./caller-limits.ts";
import { clusterMethods } from "./cluster.ts";
import { healthMethods } from "./grpc-health.ts";
import { Guard } from "./guard.ts";
import { HealthChecks } from "./http/health-checks.ts";
import { KvService } from "./kv/kv.ts";
import { leaseMethods } from "./leases/lease.ts";
import { electionMethods } from "./locks/election.ts";
import { LockQueue, lockMethods } from "./locks/lock-queue.ts";
import { maintenanceMethods } from "./maintenance.ts";
import { throttleMethods, withThrottles } from "./throttles.ts";
import { watchMethods } from "./watches/watch.ts";

/** The limits that the flags give. */
interface ApiLimits {
  readonly perConnection: CallerLimits;
  readonly perUser: CallerLimits;
}

export class Api {
  readonly methods: MethodTable;
  readonly health: HealthChecks;
  readonly guard: Guard;
  readonly limited: LimitedCallers;

  constructor(
    member: Member,
    log: Logger,
    limits: ApiLimits = { perConnection: NO_LIMITS, perUser: NO_LIMITS },
  ) {
    this.health = new HealthChecks(member, log);
    this.guard = new Guard(member);
    const { auth, clock } = member;
    this.limited = new LimitedCallers({ ...limits, auth, clock, writers: member.care.writers });
    const judged = new JudgedCalls(member);
    const locks = new LockQueue(member, judged);
    const methods: [string, Method][] = [
      ...new KvService(member).methods,
      ...watchMethods(member, judged),
      ...leaseMethods(member),
      ...lockMethods(member, locks),
      ...electionMethods(member, locks),
      ...maintenanceMethods(member),
      ...clusterMethods(member),
      ...adminMethods(member, this.guard),
      ...throttleMethods(member),
      ...authMethods(member),
      ...healthMethods(member),
    ];
    const guarded = methods.map(([path, method]) => {
      const failWith: FailWith = (call, error) => this.guard.failWith(path, call, error);
      const authorized = withRights(member, path, withThrottles(member, path, method), failWith);
      return [path, this.guard.wrap(path, authorized)] as const;
    });
    this.methods = this.limited.limit(new Map(guarded));
  }
}
