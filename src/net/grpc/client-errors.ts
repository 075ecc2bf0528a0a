// Errors that originate in the client rather than in a server response.

import { Code, RpcError } from "../../wire/status.ts";

/** Wraps an RpcError to signal that the server has not acted on the call, so a retry is safe. */
export class Unprocessed {
  readonly error: RpcError;
  constructor(error: RpcError) {
    this.error = error;
  }
}

/** The client's deadline has passed. The server may or may not have applied the request. */
export const CONTEXT_DEADLINE_EXCEEDED: RpcError = new RpcError(
  Code.DeadlineExceeded,
  "context deadline exceeded",
);
export const CONTEXT_CANCELED: RpcError = new RpcError(Code.Canceled, "context canceled");
/** The client was closed before the call had a connection. */
export const CLIENT_IS_CLOSING: RpcError = new RpcError(
  Code.Canceled,
  "grpc: the client connection is closing",
);

/** The client was given no endpoints. */
export const NO_AVAILABLE_ENDPOINTS: RpcError = new RpcError(
  Code.Unavailable,
  "etcdclient: no available endpoints",
);

/**
 * No member was reachable within the connect timeout, so the request was not sent. The client does
 * not retry after this error.
 */
export class Unreachable extends RpcError {}
