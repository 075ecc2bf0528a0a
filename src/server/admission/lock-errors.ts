// In etcd, the lock and election services are in-process clients of the member. They forward the
// message of an error but not its code, so all their errors have the code Unknown.

import { Code, RpcError } from "../../wire/status.ts";

const LOCK_SERVICES = /^\/(v3lockpb\.Lock|v3electionpb\.Election)\//;

/** Returns the error with the code Unknown. */
export function withUnknownCode(error: RpcError): RpcError {
  return error.code === Code.Unknown ? error : new RpcError(Code.Unknown, error.message);
}

/** Returns the error in the form in which the method's service reports it. */
export function errorForMethod(path: string, error: RpcError): RpcError {
  return LOCK_SERVICES.test(path) ? withUnknownCode(error) : error;
}
