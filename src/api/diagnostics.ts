// The methods of quoratepb.Admin that can report on any member: TimeSeries, Events and Activity.
// See server/health/diagnostics.ts.

import type { DiagnosticReport, Diagnostics } from "../server/health/diagnostics.ts";
import {
  decodeActivityRequest,
  decodeEventsRequest,
  decodeTimeSeriesRequest,
  encodeEventsResponse,
} from "../wire/generated/messages/quorate.ts";
import { Paths } from "../wire/generated/services.ts";
import { type Method, type UnaryCall, unary } from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";
import type { ServiceContext } from "./common/context.ts";
import { sendBytes } from "./common/send.ts";

export function diagnosticsMethods(
  { headers }: Pick<ServiceContext, "headers">,
  diagnostics: Pick<Diagnostics, "fetch">,
): [string, Method][] {
  const respond = (call: UnaryCall, report: DiagnosticReport, memberId: bigint): void => {
    const token = call.metadata("token") ?? call.metadata("authorization");
    diagnostics.fetch({ report, memberId, token }, (response) => {
      if (response instanceof RpcError) {
        call.fail(response);
        return;
      }
      // The header is field 1 of all three responses, and concatenated protobuf messages merge.
      sendBytes(call, Buffer.concat([encodeEventsResponse({ header: headers.at() }), response]));
    });
  };
  return [
    [
      Paths.Admin.TimeSeries,
      unary((call, bytes, start, end) => {
        const { window, memberId } = decodeTimeSeriesRequest(bytes, start, end);
        if (window === "" || window === "hour" || window === "day") {
          respond(call, window || "hour", memberId);
          return;
        }
        const message = `etcdserver: invalid window ${JSON.stringify(window)}: must be "hour" or "day"`;
        call.fail(new RpcError(Code.InvalidArgument, message));
      }),
    ],
    [
      Paths.Admin.Events,
      unary((call, bytes, start, end) => {
        respond(call, "events", decodeEventsRequest(bytes, start, end).memberId);
      }),
    ],
    [
      Paths.Admin.Activity,
      unary((call, bytes, start, end) => {
        respond(call, "activity", decodeActivityRequest(bytes, start, end).memberId);
      }),
    ],
  ];
}
