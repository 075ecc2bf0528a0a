// The grpc.health.v1.Health service (github.com/grpc/grpc/blob/master/doc/health-checking.md). As
// in etcd, only the empty service name is supported. A member that can respond is SERVING, unless
// its disk is hung or its files have been deleted.

import type { DiskHealthSubsystem } from "../server/disk/subsystem.ts";
import type { MemberStatus } from "../server/member/status.ts";
import { Errors } from "../wire/errors.ts";
import {
  decodeHealthCheckRequest,
  type HealthCheckResponseInit,
  ServingStatus,
  sizeHealthCheckResponse,
  writeHealthCheckResponse,
} from "../wire/generated/messages/health.ts";
import { Paths } from "../wire/generated/services.ts";
import type { Method } from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";
import { type Encoder, sendStreamMessage, unaryRpc } from "./common/send.ts";

const encoder: Encoder<HealthCheckResponseInit> = {
  size: sizeHealthCheckResponse,
  write: writeHealthCheckResponse,
};
const unknownService = new RpcError(Code.NotFound, "unknown service");

type DiskHealth = Pick<DiskHealthSubsystem, "failsHealthChecks" | "subscribe">;

function servingStatus(diskHealth: DiskHealth): ServingStatus {
  return diskHealth.failsHealthChecks ? ServingStatus.NOT_SERVING : ServingStatus.SERVING;
}

/** Sends the status, and then each change. The stream stays open until the client cancels it. */
function watchMethod(diskHealth: DiskHealth): Method {
  return {
    kind: "server-stream",
    handle: (call, bytes, start, end) => {
      const { service } = decodeHealthCheckRequest(bytes, start, end);
      let sent: ServingStatus | undefined;
      const sendIfChanged = (): void => {
        const status = service === "" ? servingStatus(diskHealth) : ServingStatus.SERVICE_UNKNOWN;
        if (status !== sent) sendStreamMessage(call, encoder, { status });
        sent = status;
      };
      sendIfChanged();
      return { onCancel: diskHealth.subscribe(sendIfChanged) };
    },
  };
}

export function healthMethods(
  memberStatus: Pick<MemberStatus, "hasActiveLeader">,
  diskHealth: DiskHealth,
): readonly [string, Method][] {
  return [
    // Clients use Check to detect unhealthy members (client/rpc/health-checker.ts). A Check with
    // the "hasleader" metadata fails unless this member has had recent contact with the leader.
    unaryRpc(Paths.Health.Check, (call, { service }, respond) => {
      const needsLeader = call.metadata("hasleader") === "true";
      if (service !== "") call.fail(unknownService);
      else if (needsLeader && !memberStatus.hasActiveLeader) call.fail(Errors.NoLeader);
      else respond({ status: servingStatus(diskHealth) });
    }),
    [Paths.Health.Watch, watchMethod(diskHealth)],
  ];
}
