// `etcd.raw`: thin wrappers around etcd's gRPC services. They throw EtcdErrors, and their responses
// work with JSON.stringify even though they contain bigints.

import {
  Auth,
  type CallEngine,
  type CallOptions,
  type Calls,
  Cluster,
  Kv,
  Lease,
  Maintenance,
  type MessageStream,
  Watch,
  type WatchCreate,
  Watcher,
} from "../../../src/client/index.ts";
import { toEtcdError } from "./error-mapping.ts";
import type { EtcdError } from "./etcd-error.ts";
import { checkOptions, RAW_OPTIONS } from "./options.ts";

/**
 * etcd's gRPC services. Requests and responses are protobuf messages, with keys and values as
 * bytes.
 */
export interface RawApi {
  /** Reads, writes and transactions. */
  readonly kv: Kv;
  /** Watch streams. */
  readonly watch: Watch;
  /** Lease grants, renewals and revocations. */
  readonly lease: Lease;
  /** Cluster membership. */
  readonly cluster: Cluster;
  /** Alarms, snapshots, defragmentation. */
  readonly maintenance: Maintenance;
  /** Users and roles. */
  readonly auth: Auth;
  /**
   * Watches a key or range and yields the server's responses unmodified. Resumes after a lost
   * connection.
   */
  watcher(create: WatchCreate, options?: CallOptions): Watcher;
}

export function rawApi(engine: CallEngine): RawApi {
  const calls = rawCalls(engine);
  return {
    kv: new Kv(calls),
    watch: new Watch(calls),
    lease: new Lease(calls),
    cluster: new Cluster(calls),
    maintenance: new Maintenance(calls),
    auth: new Auth(calls),
    watcher: (create, options) => {
      checkOptions("watcher", options, RAW_OPTIONS);
      return new Watcher(engine, create, options);
    },
  };
}

function rawCalls(engine: CallEngine): Calls {
  return {
    async unary(method, request, options) {
      checkOptions(method.path, options, RAW_OPTIONS);
      try {
        return withToJson(await engine.unary(method, request, options));
      } catch (thrown) {
        throw wrapError(thrown, method.path, method.effect, options?.signal);
      }
    },
    async stream(method, options) {
      checkOptions(method.path, options, RAW_OPTIONS);
      try {
        return wrapStream(await engine.stream(method, options), method.path, options?.signal);
      } catch (thrown) {
        throw wrapError(thrown, method.path, /* effect */ "read", options?.signal);
      }
    },
    // The engine needs the original error, which `wrapError` has stored as the `cause`.
    discardTokenIfRejected: (error) => engine.discardTokenIfRejected((error as EtcdError).cause),
  };
}

function wrapStream<Request, Response>(
  stream: MessageStream<Request, Response>,
  path: string,
  signal: AbortSignal | undefined,
): MessageStream<Request, Response> {
  return {
    send: (request) => stream.send(request),
    end: () => stream.end(),
    cancel: () => stream.cancel(),
    async next() {
      try {
        const response = await stream.next();
        return response === undefined ? undefined : withToJson(response);
      } catch (thrown) {
        throw wrapError(thrown, path, /* effect */ "read", signal);
      }
    },
  };
}

function wrapError(
  thrown: unknown,
  path: string,
  effect: "read" | "write",
  signal: AbortSignal | undefined,
): unknown {
  if (signal?.aborted === true) return signal.reason;
  return toEtcdError(thrown, path.slice(path.lastIndexOf("/") + 1), effect);
}

/** Adds a non-enumerable `toJSON` to the response. */
function withToJson<Result>(response: Result): Result {
  const toJSON = (): unknown => toJsonValue({ ...response });
  return Object.defineProperty(response, "toJSON", { value: toJSON, enumerable: false });
}

/**
 * Converts a value as the JSON gateway does: 64-bit integers become strings, bytes become base64.
 */
function toJsonValue(value: unknown): unknown {
  if (typeof value === "bigint") return value.toString();
  if (value instanceof Uint8Array) return Buffer.from(value).toString("base64");
  if (Array.isArray(value)) return value.map(toJsonValue);
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, field]) => [name, toJsonValue(field)]),
  );
}
