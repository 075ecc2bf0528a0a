// Builds the method table of quoratepb.Admin, which `Api` serves along with etcd's services.

import { serviceContext } from "../api/api.ts";
import type { Member } from "../server/member/member.ts";
import { policyOf } from "../wire/method-policy.ts";
import type { Caller, Method } from "../wire/rpc.ts";
import { adminMethods } from "./admin/admin.ts";
import { backupMethod } from "./admin/backup.ts";
import { historyMethods } from "./admin/changes.ts";
import { diagnosticsMethods } from "./admin/diagnostics-methods.ts";
import { logoutMethod } from "./admin/logout.ts";
import { rangeChecksumMethod } from "./admin/range-checksum.ts";
import { throttleMethods } from "./admin/throttles.ts";
import type { FullMember } from "./member.ts";

export function adminApi(member: FullMember): [string, Method][] {
  const { tasks, state, backend, status, auth } = member;
  const { chain: admission, prefixQuotas, throttles } = member.admission;
  const { usage, health, backups, diagnostics } = member.additions;
  const context = { ...serviceContext(member), reads: member.replication.reads, auth };
  const methods = [
    ...adminMethods({
      ...context,
      state,
      backend,
      usage,
      health,
      autoMaintenance: member.maintenance.scheduler.auto,
      prefixQuotas,
      canAuthenticate: () => !status.isJoining && !status.isQuarantined,
    }),
    rangeChecksumMethod({ ...context, backend, activity: usage.activity, tasks }),
    ...historyMethods({ ...context, usage }),
    backupMethod({ ...context, backups, tasks }),
    ...diagnosticsMethods(context, diagnostics),
    ...throttleMethods({ ...context, admission, throttles }),
    logoutMethod(context, auth),
  ];
  return methods.map(([path, method]) => [
    path,
    policyOf(path).isAdminRead ? countAsRead(member, method) : method,
  ]);
}

/** Attributes each call to its client, for `etcdctl top`. */
function countAsRead({ recorders, auth }: Member, method: Method): Method {
  const counted = <Call extends Caller>(call: Call): Call => {
    recorders.clients.beginRead(call.clientInfo, auth.authInfoOf(call).username);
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
