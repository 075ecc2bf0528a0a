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
import { HeaderTemplate } from "../wire/kv-responses.ts";
import { withRequestLoans } from "../wire/request-loans.ts";
import type { Method, MethodTable } from "../wire/rpc.ts";
import { authMethods } from "./auth/auth-service.ts";
import { clusterMethods } from "./cluster.ts";
import { ResponseHeaders, type ServiceContext } from "./common/context.ts";
import { healthMethods } from "./grpc-health.ts";
import { Guard } from "./guard.ts";
import { HealthChecks } from "./http/health-checks.ts";
import { KvService } from "./kv/kv.ts";
import { SlowRequests } from "./kv/slow-requests.ts";
import { leaseMethods } from "./leases/lease.ts";
import { electionMethods } from "./locks/election.ts";
import { type LockBackend, LockQueue, lockMethods } from "./locks/lock-queue.ts";
import { maintenanceMethods } from "./maintenance.ts";
import { watchMethods } from "./watches/watch.ts";

export class Api {
  readonly methods: MethodTable;
  readonly health: HealthChecks;
  readonly guard: Guard;

  /**
   * @param budget limits the memory that is held on behalf of clients
   * @param addedMethods the methods that are not etcd's
   */
  constructor(
    member: Member,
    log: Logger,
    budget: RequestBudget,
    addedMethods: [string, Method][],
  ) {
    const { clock, tasks, options, status, diskHealth } = member;
    const { reads } = member.replication;
    this.health = new HealthChecks({ status, reads, diskHealth }, log);
    this.guard = new Guard({
      clock,
      tasks,
      log: member.log,
      options,
      status,
      reads,
      admission: member.admission.chain,
      budget,
    });
    this.methods = new KeyedMap(
      [...serviceMethods(member, budget), ...addedMethods].map(([path, method]) => [
        path,
        withRequestLoans(this.guard.wrap(path, method)),
      ]),
    );
  }
}

export function serviceContext(member: Member): ServiceContext {
  const { clock, log, options, mvcc, clusterId, id, status } = member;
  const headers = new ResponseHeaders(new HeaderTemplate(clusterId, id), status);
  return { clock, log, options, mvcc, headers };
}

function serviceMethods(member: Member, budget: RequestBudget): [string, Method][] {
  const { state, backend, status, auth, leases, maintenance } = member;
  const { reads, time } = member.replication;
  const { chain: admission, memory } = member.admission;
  const { membership, promotion, leadership, peerStatus } = member.cluster;
  const { activity, clients } = member.recorders;
  const context = serviceContext(member);

  const kv = new KvService({
    ...context,
    metrics: member.metrics,
    slowRequests: new SlowRequests(context, time, activity),
    reads,
    admission,
    authorizeRead: (call, field, bytes, start, end) => {
      clients.beginRead(call.clientInfo, auth.authInfoOf(call).username);
      return auth.checkRequest(call, field, bytes, start, end);
    },
    clients,
    activity,
    recordRead: (revision) => maintenance.scheduler.needs.recordRead(revision),
    mayHaveEtcdPeer: () => peerStatus.mayHaveEtcdPeer,
    leaseExists: state.leases.exists,
    learnerRejection: () => status.learnerRejection,
    awaitCompaction: (done) => maintenance.compactor.awaitDurable(done),
  });
  const lockBackend: LockBackend = {
    ...context,
    reads,
    admission,
    auth,
    nextLeaseId: leases.nextId,
    tasks: member.tasks,
    listen: (from, to, listener) => member.watch.listen(from, to, listener),
    deleteAsRoot: (request, waiter) =>
      admission.writeInternal(RequestField.DeleteRange, request, waiter, auth.systemUser),
  };
  const locks = new LockQueue(lockBackend, auth.reauthorizer);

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
        memory,
        maxWatchLead: () => readWatchLead(member.backend),
        activity,
      },
      auth.reauthorizer,
    ),
    ...leaseMethods({
      ...context,
      reads,
      admission,
      auth,
      leases: state.leases,
      leaseClock: leases.clock,
      leaseRecords: leases.records,
      leaseForwarding: leases.forwarding,
      nextLeaseId: leases.nextId,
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
      defragmenter: maintenance.defragmenter,
      isLeader: () => status.raftStatus().lead === member.id,
      moveLeader: (to, done) => leadership.move(to, done),
      hashKv: (revision, pacing) => hashKv(member, revision, pacing),
    }),
    ...clusterMethods({
      headers: context.headers,
      reads,
      members: state.members,
      add: (urls, isLearner, done, call) => membership.add(urls, isLearner, done, call),
      remove: (id, done, call) => membership.remove(id, done, call),
      update: (id, urls, done, call) => membership.update(id, urls, done, call),
      promote: (id, done, token) => promotion.promote(id, done, token),
      promotionNeedsToken: () => auth.isEnabled && status.raftStatus().lead !== member.id,
    }),
    ...authMethods({ ...context, reads, auth, admission, budget, authStore: state.authStore }),
    ...healthMethods(status, member.diskHealth),
  ];
}
