// The Watch service.

import {
  decodeWatchResponse,
  encodeWatchRequest,
  type WatchRequestInit,
  type WatchResponse,
} from "../../wire/generated/codecs/rpc-watch.ts";
import { WatchPaths } from "../../wire/generated/paths/watch.ts";
import type { RpcError } from "../../wire/status.ts";
import {
  type CallOptions,
  type Calls,
  type MessageStream,
  type StreamMethod,
  TOKEN_ERRORS,
} from "./call-engine.ts";

export const watchMethod: StreamMethod<WatchRequestInit, WatchResponse> = {
  path: WatchPaths.Watch,
  isRetryable: true,
  encode: encodeWatchRequest,
  decode: decodeWatchResponse,
};

/** A WatchCreateRequest: the key or range, the start revision and the watch options. */
export type WatchCreate = NonNullable<Exclude<WatchRequestInit["createRequest"], Uint8Array>>;

export type WatchStream = MessageStream<WatchRequestInit, WatchResponse>;

/**
 * Returns the auth token error that a watcher's cancel reason describes, or undefined if the
 * watcher was canceled for another reason.
 */
export function parseTokenError(reason: string): RpcError | undefined {
  return TOKEN_ERRORS.find((error) => reason.endsWith(` desc = ${error.message}`));
}

/** The Watch service. See `Store.watch` for a watch that survives lost connections. */
export class Watch {
  readonly #engine: Calls;

  constructor(engine: Calls) {
    this.#engine = engine;
  }

  /** Opens a stream that carries any number of watchers, each created by a message. */
  watch(options?: CallOptions): Promise<MessageStream<WatchRequestInit, WatchResponse>> {
    return this.#engine.stream(watchMethod, options);
  }
}
