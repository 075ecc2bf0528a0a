// Builds a member's gRPC method table. Each service receives only the operations that its interface
// declares, and every method is wrapped by the `Guard` interceptor. The transport returns
// Unimplemented for methods that are not in the table.

import { KeyedMap } from "../base/keyed-map.ts";
import type { Logger } from "../base/log.ts";
import type { RequestBudget } from "../server/auth/held-request.ts";
import { readWatchLead } from "../server/bootstrap/restored.ts";
import { hashKv } from "../server/integrity/hash-kv.ts";
import type { Member } from "../server/member/member.ts";
import { RequestField } from "../wire/internal-raft-request.ts";
import { policyOf } from "../wire/method-policy.ts";
import { withRequestLoans } from "../wire/request-loans.ts";
import type { Caller, Method, MethodTable } from "../wire/rpc.ts";
import { adminMethods } from "./admin.ts";
import { authMethods } from "./auth/auth-service.ts";
import { logoutMethod } from "./auth/logout.ts";
import { backupMethod } from "./backup.ts";
import { changesMethod } from "./changes.ts";
import { clusterMethods } from "./cluster.ts";
import { ResponseHeaders, type ServiceContext } from "./common/context.ts";
import { diagnosticsMethods } from "./diagnostics.ts";
import { healthMethods } from "./grpc-health.ts";
import { Guard } from "./guard.ts";
import { HealthChecks } from "./http/health-checks.ts";
import { KvService } from "./kv/kv.ts";
import { SlowRequests } from "./kv/slow-requests.ts";
import { leaseMethods } from "./leases/lease.ts";
import { electionMethods } from "./locks/election.ts";
import { type LockBackend, LockQueue, lockMethods } from "./locks/lock-queue.ts";
import { maintenanceMethods } from "./maintenance.ts";
import { rangeChecksumMethod } from "./range-checksum.ts";
import { throttleMethods } from "./throttles.ts";
import { watchMethods } from "./watches/watch.ts";

export class Api {
  readonly methods: MethodTable;
  readonly health: HealthChecks;
  readonly guard: Guard;

  /** `budget` limits the memory that is held on behalf of clients. */
  constructor(member: Member, log: Logger, budget: RequestBudget) {
    const { clock, tasks, options, status, reads, admission, diskHealth } = member;
    this.health = new HealthChecks({ status, reads, diskHealth }, log);
    this.guard = new Guard({
      clock,
      tasks,
      log: member.log,
      options,
      status,
      reads,
      admission,
      budget,
    });
    this.methods = new KeyedMap(
      serviceMethods(member, budget).map(([path, method]) => {
        const counted = policyOf(path).isAdminRead ? countAsRead(member, method) : method;
        return [path, withRequestLoans(this.guard.wrap(path, counted))];
      }),
    );
  }
}

/** Attributes each call to its client, for `etcdctl top`. */
function countAsRead({ usage, auth }: Member, method: Method): Method {
  const counted = <Call extends Caller>(call: Call): Call => {
    usage.clients.beginRead(call.clientInfo, auth.authInfoOf(call).username);
    return call;
  };
  switch (method.kind) {
    case "unary":
      return {
        kind: "unary",
        handle: (call, ...request) => method.handle(counted(call), ...request),
      };
    case "server-stream":
      return {
        kind: "server-stream",
        handle: (call, ...request) => method.handle(counted(call), ...request),
      };
    case "bidi-stream":
      return { kind: "bidi-stream", open: (call) => method.open(counted(call)) };
  }
}

function serviceMethods(member: Member, budget: RequestBudget): [string, Method][] {
  const { clock, log, options, mvcc, state, backend, status, reads, admission, auth } = member;
  const { membership, promotion, reauthorizer, nextLeaseId } = member;
  const headers = new ResponseHeaders(member.headerTemplate, status);
  const context: ServiceContext = { clock, log, options, mvcc, headers };

  const { activity, clients } = member.usage;

  const kv = new KvService({
    ...context,
    metrics: member.metrics,
    slowRequests: new SlowRequests(context, member.cachedTime, activity),
    reads,
    admission,
    authorizeRead: (call, field, bytes, start, end) => {
      clients.beginRead(call.clientInfo, auth.authInfoOf(call).username);
      return auth.checkRequest(call, field, bytes, start, end);
    },
    clients,
    activity,
    recordRead: (revision) => member.maintenance.needs.recordRead(revision),
    mayHaveEtcdPeer: () => member.peerStatus.mayHaveEtcdPeer,
    leaseExists: state.leases.exists,
    learnerRejection: () => status.learnerRejection,
    awaitCompaction: (done) => member.compactor.awaitDurable(done),
  });
  const lockBackend: LockBackend = {
    ...context,
    reads,
    admission,
    auth,
    nextLeaseId,
    tasks: member.tasks,
    listen: (from, to, listener) => member.watch.listen(from, to, listener),
    deleteAsRoot: (request, waiter) =>
      admission.writeInternal(RequestField.DeleteRange, request, waiter, auth.systemUser),
  };
  const locks = new LockQueue(lockBackend, reauthorizer);

  return [
    ...kv.methods,
    ...watchMethods(
      {
        ...context,
        reads,
        auth,
        permissions: state.permissions,
        watch: member.watch,
        watchScheduler: member.watchScheduler,
        memory: member.memory,
        maxWatchLead: () => readWatchLead(member.backend),
        activity,
      },
      reauthorizer,
    ),
    ...leaseMethods({
      ...context,
      reads,
      admission,
      auth,
      leases: state.leases,
      leaseClock: member.leaseClock,
      leaseRecords: member.leaseRecords,
      leaseForwarding: member.leaseForwarding,
      nextLeaseId,
    }),
    ...lockMethods(lockBackend, locks),
    ...electionMethods(lockBackend, locks),
    ...maintenanceMethods({
      ...context,
      reads,
      auth,
      admission,
      status,
      state,
      backend,
      tasks: member.tasks,
      defragmenter: member.defragmenter,
      isLeader: () => status.raftStatus().lead === member.id,
      moveLeader: (to, done) => member.leadership.move(to, done),
      hashKv: (revision, pacing) => hashKv(member, revision, pacing),
    }),
    ...clusterMethods({
      headers,
      reads,
      members: state.members,
      add: (urls, isLearner, done, call) => membership.add(urls, isLearner, done, call),
      remove: (id, done, call) => membership.remove(id, done, call),
      update: (id, urls, done, call) => membership.update(id, urls, done, call),
      promote: (id, done, token) => promotion.promote(id, done, token),
      promotionNeedsToken: () => auth.isEnabled && status.raftStatus().lead !== member.id,
    }),
    ...adminMethods({
      ...context,
      reads,
      auth,
      state,
      backend,
      usage: member.usage,
      health: member.health,
      autoMaintenance: member.maintenance.auto,
      prefixQuotas: member.prefixQuotas,
      canAuthenticate: () => !status.isJoining && !status.isQuarantined,
    }),
    rangeChecksumMethod({ ...context, reads, auth, backend, activity, tasks: member.tasks }),
    changesMethod({ ...context, reads, auth, usage: member.usage }),
    backupMethod({ ...context, backups: member.backups, tasks: member.tasks }),
    ...diagnosticsMethods(context, member.diagnostics),
    ...throttleMethods({
      ...context,
      reads,
      admission,
      throttles: member.throttles,
    }),
    ...authMethods({ ...context, reads, auth, admission, budget, authStore: state.authStore }),
    logoutMethod(context, auth),
    ...healthMethods(status, member.diskHealth),
  ];
}
