// Protobuf gives absent fields their zero values, so an empty message decodes as a response to any
// call. Nearly every real response has a header. The member list of etcd's gRPC proxy has none, but
// it has members, so any field that is set counts as evidence that a server handled the call.

import { Code, RpcError } from "../../wire/status.ts";

/** The only calls whose successful response can be empty in etcd. */
const EMPTY_IN_ETCD: readonly string[] = [
  // In etcd 3.4, if there is no alarm.
  "/etcdserverpb.Maintenance/Alarm",
  "/etcdserverpb.Maintenance/Defragment",
  "/etcdserverpb.Maintenance/MoveLeader",
];

export function missingHeader(): RpcError {
  return new RpcError(Code.Unknown, "the server's response has no header");
}

function isSet(field: unknown): boolean {
  return Array.isArray(field) || field instanceof Uint8Array ? field.length > 0 : Boolean(field);
}

/** For `ClientOptions.checkResponse`. @throws RpcError if no field of the response is set */
export function rejectEmptyResponse(path: string, response: unknown): void {
  if (EMPTY_IN_ETCD.includes(path) || Object.values(response as object).some(isSet)) return;
  throw missingHeader();
}
