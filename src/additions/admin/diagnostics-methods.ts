// The methods of quoratepb.Admin that can report on other members. See diagnostics.ts.

import type { ServiceContext } from "../../api/common/context.ts";
import { sendBytes, unaryRpc } from "../../api/common/send.ts";
import { encodeEventsResponse } from "../../wire/generated/messages/quorate.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { Method, UnaryCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { DiagnosticReport, Diagnostics } from "./diagnostics.ts";

export function diagnosticsMethods(
  { headers }: Pick<ServiceContext, "headers">,
  diagnostics: Pick<Diagnostics, "fetch" | "inspectLeases">,
): [string, Method][] {
  const respond = (call: UnaryCall, report: DiagnosticReport, memberId: bigint): void => {
    diagnostics.fetch({ report, memberId, ...credentialsOf(call) }, (response) => {
      if (response instanceof RpcError) {
        call.fail(response);
        return;
      }
      // `response` has no header, so prepend a message that contains only the header. Concatenated
      // protobuf messages merge, and the header is field 1 of all these response types, so an
      // EventsResponse works for each of them.
      sendBytes(
        call,
        Buffer.concat([encodeEventsResponse({ header: headers.encode() }), response]),
      );
    });
  };
  return [
    unaryRpc(Paths.Admin.TimeSeries, (call, { window, memberId }) => {
      if (window === "" || window === "hour" || window === "day") {
        respond(call, window || "hour", memberId);
        return;
      }
      const message = `etcdserver: invalid window ${JSON.stringify(window)}: must be "hour" or "day"`;
      call.fail(new RpcError(Code.InvalidArgument, message));
    }),
    unaryRpc(Paths.Admin.Events, (call, { memberId }) => respond(call, "events", memberId)),
    unaryRpc(Paths.Admin.Activity, (call, { memberId }) => respond(call, "activity", memberId)),
    unaryRpc(Paths.Admin.MaintenanceLog, (call, { memberId }) =>
      respond(call, "maintenance", memberId),
    ),
    unaryRpc(Paths.Admin.BackupList, (call, { memberId }) => respond(call, "backups", memberId)),
    unaryRpc(Paths.Admin.Leases, (call, request, send) => {
      diagnostics.inspectLeases(request, credentialsOf(call), (response) => {
        if (response instanceof RpcError) call.fail(response);
        else send({ ...response, header: headers.encode() });
      });
    }),
  ];
}

function credentialsOf(call: UnaryCall) {
  const token = call.metadata("token") ?? call.metadata("authorization");
  return { token, certificateName: call.clientInfo.commonName };
}
