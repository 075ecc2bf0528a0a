// Builds the definitions of RPC methods that are not on a hot path. Their messages are encoded and
// decoded through protobuf descriptors instead of generated code.

import type { MessageDescriptor } from "../../wire/protobuf/descriptor.ts";
import { decodeMessage, encodeMessage } from "../../wire/protobuf/message-codec.ts";
import {
  type CallOptions,
  type Calls,
  MAX_TOKEN_RENEWALS,
  type StreamMethod,
  type UnaryMethod,
} from "./call-engine.ts";

/** Returns the definition of a streaming method. */
export function streamMethod<Request, Response>(
  path: string,
  request: MessageDescriptor<unknown, Request>,
  response: MessageDescriptor<Response>,
): StreamMethod<Request, Response> {
  return {
    path,
    encode: (message) => encodeMessage(request, message),
    decode: (bytes) => decodeMessage(response, bytes),
  };
}

/**
 * Returns the definition of a method with one request and one response. A method whose `effect` is
 * "read" is always safe to retry.
 */
export function unaryMethod<Request, Response>(
  path: string,
  effect: "read" | "write",
  request: MessageDescriptor<unknown, Request>,
  response: MessageDescriptor<Response>,
): UnaryMethod<Request, Response> {
  return { ...streamMethod(path, request, response), effect };
}

/**
 * Makes a server-streaming call through `engine`, the client's `CallEngine`. If the auth token is
 * rejected before the first response, the call is retried.
 * @throws RpcError
 */
export async function* serverStream<Request, Response>(
  engine: Calls,
  method: StreamMethod<Request, Response>,
  request: Request,
  options?: CallOptions,
): AsyncGenerator<Response, void, undefined> {
  for (let renewals = 0; ; renewals++) {
    const stream = await engine.stream(method, options);
    let hasBegun = false;
    try {
      stream.send(request);
      stream.end();
      for (let m = await stream.next(); m !== undefined; m = await stream.next()) {
        hasBegun = true;
        yield m;
      }
      return;
    } catch (error) {
      if (hasBegun || renewals === MAX_TOKEN_RENEWALS || !engine.discardTokenIfRejected(error))
        throw error;
    } finally {
      stream.cancel();
    }
  }
}
