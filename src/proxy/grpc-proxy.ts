// A layer 7 proxy for etcd's gRPC API. It forwards each message with its client's auth token, over
// upstream connections that all clients share. Messages are decoded only when a feature requires
// it.
//
//   client ─► ClientServer ─► GrpcProxy ─► CallEngine ─► member
//
// Serializable reads are cached (read-cache.ts), and so are linearizable ones if leasing is enabled
// (leasing.ts). Watches and lease keep-alives are coalesced (watches.ts and keep-alives.ts). A
// forwarded call has no deadline of its own, and ends when its client cancels it.

import { hostname } from "node:os";
import { failWith, fitsInPlace, sendBytes } from "../api/common/send.ts";
import { counters, gauges, type Metric, renderMetrics } from "../api/http/exposition.ts";
import { json, notFound, plainText } from "../api/http/health-checks.ts";
import { ObservedStreamCall } from "../api/observed-calls.ts";
import { copyOf } from "../base/copy-bytes.ts";
import { KeyedMap } from "../base/keyed-map.ts";
import type { Logger } from "../base/log.ts";
import { fetchText } from "../cli/fetch-text.ts";
import { redactMessageJson } from "../cli/redact.ts";
import { withTimeout } from "../client/rpc/balancer.ts";
import type { CallEngine, CallOptions } from "../client/rpc/call-engine.ts";
import { dial } from "../client/rpc/dial.ts";
import { startEndpointSync } from "../client/rpc/endpoint-sync.ts";
import { failureLogger } from "../client/rpc/failure-logger.ts";
import { CheckedKv } from "../client/rpc/response-checks.ts";
import { grpcServerMetrics } from "../daemon/telemetry/metrics.ts";
import { processMetrics } from "../daemon/telemetry/process-info.ts";
import { memoryLimitBytes } from "../io/host-limits.ts";
import { NodeClock } from "../io/node-clock.ts";
import type { ClientTls } from "../net/grpc/client-tls.ts";
import { GrpcMetrics } from "../net/grpc/metrics.ts";
import { ReceiveMemory } from "../net/grpc/receive-memory.ts";
import type { Limits } from "../net/limits.ts";
import { bindAll } from "../net/server/listener.ts";
import { ClientServer } from "../net/server/server.ts";
import type { TlsOptions } from "../net/tls/options.ts";
import { Errors } from "../wire/errors.ts";
import { MemberListResponse_DESCRIPTOR } from "../wire/generated/descriptors/rpc-cluster.ts";
import { METHODS, Paths, type ServiceMethod } from "../wire/generated/services.ts";
import { toJson } from "../wire/json/to-json.ts";
import { encodeMessage } from "../wire/protobuf/message-codec.ts";
import type { UnaryCall } from "../wire/rpc.ts";
import {
  type Caller,
  type HttpHandler,
  type HttpRequest,
  type HttpResponse,
  type Method,
  type MethodTable,
  type StreamCall,
  type StreamHandler,
  unary,
} from "../wire/rpc.ts";
import { Code, isOutcomeUnknown, RpcError } from "../wire/status.ts";
import { KeepAliveCoalescer } from "./keep-alives.ts";
import { Leasing } from "./leasing.ts";
import { namespaceError, prefixStripper, type Translation, translationOf } from "./namespace.ts";
import { ReadCache, revisionOf } from "./read-cache.ts";
import { Registration } from "./registration.ts";
import { MAX_QUEUED_BYTES, WatchCoalescer } from "./watches.ts";

export interface GrpcProxyOptions {
  readonly log: Logger;
  readonly endpoints: readonly string[];
  readonly upstreamTls: ClientTls | undefined;
  /** TLS for the proxy's listener, or undefined for plaintext. */
  readonly tls: TlsOptions | undefined;
  /** The prefix to add to all keys, or "". */
  readonly namespace: string;
  /** Serves the Lock and Election services under `namespace`, instead of rejecting them. */
  readonly hasNamespaceLocks: boolean;
  /** The URL that MemberList reports. If it is "", MemberList is forwarded to the cluster. */
  readonly advertisedUrl: string;
  /** The prefix under which proxies register so that MemberList reports all of them, or "". */
  readonly resolverPrefix: string;
  readonly resolverTtlSeconds: number;
  /** How often to refresh the endpoints from the member list. 0 disables it. */
  readonly syncIntervalMs: number;
  /**
   * The prefix of the keys that record which proxy may cache a key for linearizable reads (etcd's
   * leasing protocol, see leasing.ts), or "" to disable that cache.
   */
  readonly leasingPrefix: string;
  /**
   * Guarantees monotonic reads: a read never returns an older revision than an earlier read did.
   */
  readonly isOrdered: boolean;
  readonly logsMessages: boolean;
  /** The handler for /debug/pprof/, or undefined if profiling is disabled. */
  readonly pprof: HttpHandler | undefined;
  readonly maxRequestBytes: number;
  readonly maxResponseBytes: number;
  readonly keepaliveTimeMs: number;
  readonly keepaliveTimeoutMs: number;
  readonly limits: Partial<Limits>;
}

/**
 * The total size of the large responses in transit, and so the largest one, as a fraction of the
 * memory limit. The rest is for waiting responses, rewritten copies and uncollected garbage.
 */
const MESSAGE_MEMORY_RATIO = 1 / 6;
const HEALTH_TIMEOUT_MS = 1000;
const CLOSE_TIMEOUT_MS = 5000;
/** How long a shutdown waits for the revocation of the proxy's leases. */
const REVOKE_TIMEOUT_MS = 2000;
/** How often to scan for requests that their clients have canceled. */
const SWEEP_INTERVAL_MS = 500;
/**
 * With `isOrdered`, a read is retried if it returns an older revision than an earlier read did. The
 * total number of attempts is this number times the number of endpoints.
 */
const ORDERED_ATTEMPTS = 5;
const NO_UP_TO_DATE_MEMBER = new RpcError(
  Code.Unknown,
  "etcdclient: no cluster members have a revision higher than the previously received revision",
);

const identity = (bytes: Uint8Array): Uint8Array => bytes;

/** Sends a large response in chunks, without a copy. Calls `done` once it is no longer needed. */
function sendResponse(call: UnaryCall, response: Uint8Array, done: () => void): void {
  if (fitsInPlace(call, response.length) || call.sendFrom === undefined) {
    sendBytes(call, response);
    done();
    return;
  }
  let at = 0;
  const next = (maxBytes: number): Uint8Array => {
    const chunk = response.subarray(at, at + maxBytes);
    at += chunk.length;
    return chunk;
  };
  call.sendFrom(response.length, { heldBytes: response.length, next, close: done });
}

export class GrpcProxy {
  readonly #options: GrpcProxyOptions;
  readonly #clock = new NodeClock();
  readonly #receiveMemory: ReceiveMemory;
  readonly #upstream: CallEngine;
  readonly #watches: WatchCoalescer;
  readonly #keepAlives: KeepAliveCoalescer;
  readonly #registration: Registration | undefined;
  readonly #leasing: Leasing | undefined;
  readonly #cache = new ReadCache(this.#clock);
  /** The highest revision returned to any client. */
  #highestRevision = 0;
  /** In-flight unary requests. */
  readonly #inFlight = new Set<{ readonly call: Caller; readonly controller: AbortController }>();
  readonly #servers: ClientServer[] = [];
  #sweepTimer: NodeJS.Timeout | undefined;

  constructor(options: GrpcProxyOptions) {
    const { log, namespace, resolverPrefix, leasingPrefix } = options;
    this.#options = options;
    const transitBytes = Math.floor(MESSAGE_MEMORY_RATIO * memoryLimitBytes());
    this.#receiveMemory = new ReceiveMemory(transitBytes);
    this.#upstream = dial({
      endpoints: options.endpoints,
      tls: options.upstreamTls,
      maxSendBytes: options.maxRequestBytes,
      maxReceiveBytes: Math.min(options.maxResponseBytes, transitBytes),
      receiveMemory: this.#receiveMemory,
      ...(options.keepaliveTimeMs === 0 ? {} : { keepaliveTimeMs: options.keepaliveTimeMs }),
      keepaliveTimeoutMs: options.keepaliveTimeoutMs,
      healthChecks: true,
      onFailure: failureLogger(log, options.endpoints),
    });
    this.#watches = new WatchCoalescer(this.#upstream, prefixStripper(namespace));
    this.#keepAlives = new KeepAliveCoalescer(this.#upstream);
    if (resolverPrefix !== "") {
      this.#registration = new Registration(this.#upstream, {
        prefix: namespace + resolverPrefix,
        address: options.advertisedUrl,
        ttlSeconds: options.resolverTtlSeconds,
        log,
      });
    }
    if (leasingPrefix !== "") {
      this.#leasing = new Leasing(this.#upstream, namespace, leasingPrefix, log);
    }
  }

  /** Starts serving. `metricsUrl` is an extra metrics listener, or "". @throws Error (rejects) */
  async serve(address: string, metricsUrl: string): Promise<void> {
    const methods: MethodTable = new KeyedMap(
      [...METHODS.values()].map((item) => [item.path, this.#proxyMethod(item)]),
    );
    const grpcMetrics = new GrpcMetrics(methods);
    const routes = this.#httpRoutes([
      ...processMetrics(),
      ...grpcServerMetrics(grpcMetrics),
      ...this.#proxyMetrics(),
    ]);
    const { log, tls, limits, syncIntervalMs, pprof } = this.#options;
    const common = { clock: this.#clock, log, tls, limits };
    const listen = async (
      url: string,
      table: MethodTable,
      fallback?: HttpHandler,
    ): Promise<void> => {
      const listeners = await bindAll([url]);
      const http: HttpHandler = (request) => routes(request) ?? fallback?.(request) ?? notFound();
      const server = new ClientServer({ ...common, http, methods: table, grpcMetrics });
      this.#servers.push(server);
      server.serve(listeners);
    };
    const scheme = tls === undefined ? "http" : "https";
    // As in etcd, the metrics port does not serve profiles, because it is often exposed without
    // TLS.
    await listen(`${scheme}://${address}`, methods, pprof);
    if (metricsUrl !== "") await listen(metricsUrl, new KeyedMap());
    void this.#registration?.run();
    void this.#leasing?.run();
    this.#sweepTimer = setInterval(() => this.#abortCanceledCalls(), SWEEP_INTERVAL_MS);
    if (syncIntervalMs > 0) {
      startEndpointSync(this.#upstream, {
        intervalMs: syncIntervalMs,
        tls: this.#options.upstreamTls,
        onChange: (endpoints) => log.info("set etcd endpoints by autoSync", { endpoints }),
        onError: (error) => log.warn("Auto sync endpoints failed.", { error }),
      });
    }
  }

  async close(): Promise<void> {
    clearInterval(this.#sweepTimer);
    const revoked = Promise.all([this.#registration?.close(), this.#leasing?.close()]);
    // If no member is reachable, the leases expire by themselves.
    await withTimeout(this.#clock, revoked, REVOKE_TIMEOUT_MS).catch(() => {});
    await Promise.all(this.#servers.map((server) => server.close(CLOSE_TIMEOUT_MS)));
    this.#upstream.close();
  }

  #proxyMethod({ path, kind }: ServiceMethod): Method {
    if (kind === "unary") return this.#unary(path);
    const open = (call: StreamCall): StreamHandler => this.#openLoggedStream(path, call);
    if (kind === "bidi-stream") return { kind, open };
    return {
      kind: "server-stream",
      handle: (call, bytes, start, end) => {
        const stream = open(call);
        stream.onMessage(bytes, start, end);
        stream.onEnd();
        return stream;
      },
    };
  }

  #unary(path: string): Method {
    return unary((call, bytes, start, end) => {
      const request = copyOf(bytes, start, end);
      this.#logMessage(path, call, "request", request);
      const inFlight = { call, controller: new AbortController() };
      this.#inFlight.add(inFlight);
      const release = (): void => this.#receiveMemory.release(call);
      const respond = async (): Promise<void> => {
        try {
          const response = await this.#handleUnary(path, request, call, inFlight.controller.signal);
          if (call.isCanceled) release();
          else {
            this.#logMessage(path, call, "response", response);
            sendResponse(call, response, release);
          }
        } catch (error) {
          release();
          if (!call.isCanceled) failWith(this.#options, path, call, error);
        }
        this.#inFlight.delete(inFlight);
      };
      void respond();
    });
  }

  async #handleUnary(
    path: string,
    bytes: Uint8Array,
    call: Caller,
    signal: AbortSignal,
  ): Promise<Uint8Array> {
    if (path === Paths.Cluster.MemberList && this.#options.advertisedUrl !== "") {
      return this.#memberList();
    }
    const rejection = namespaceError(path, this.#options);
    if (rejection !== undefined) throw rejection;
    const translate = translationOf(path, this.#options.namespace);
    const translated = translate.request(bytes);
    const { effect } = METHODS.get(path)!;
    const options = { ...upstreamOptions(call), signal };
    const method = {
      path,
      effect,
      encode: identity,
      decode: identity,
      responseOwner: call,
    } as const;
    const forward = async (): Promise<Uint8Array> =>
      (await this.#leasing?.handle(path, translated, options)) ??
      (await this.#upstream.unary(method, translated, options));
    if (effect === "write") return translate.response(await this.#write(call, forward));
    if (path !== Paths.KV.Range) return translate.response(await forward());
    if (this.#options.isOrdered) return translate.response(await this.#readMonotonically(forward));
    const read = async (): Promise<Uint8Array> => translate.response(await forward());
    return this.#cache.read(translated, options.token ?? "", read);
  }

  async #write(call: Caller, forward: () => Promise<Uint8Array>): Promise<Uint8Array> {
    call.mayHaveWritten = true;
    try {
      return await this.#cache.write(forward);
    } catch (error) {
      if (error instanceof RpcError) call.mayHaveWritten = isOutcomeUnknown(error);
      throw error;
    }
  }

  /** Retries a read until its revision is at least the highest that any client has seen. */
  async #readMonotonically(forward: () => Promise<Uint8Array>): Promise<Uint8Array> {
    const minRevision = this.#highestRevision;
    for (
      let remaining = ORDERED_ATTEMPTS * this.#upstream.endpoints.length;
      remaining > 0;
      remaining--
    ) {
      const result = await forward();
      const revision = revisionOf(result);
      this.#highestRevision = Math.max(this.#highestRevision, revision);
      if (revision >= minRevision) return result;
    }
    throw NO_UP_TO_DATE_MEMBER;
  }

  /** Aborts the upstream calls for requests that their clients have canceled. */
  #abortCanceledCalls(): void {
    for (const { call, controller } of this.#inFlight) if (call.isCanceled) controller.abort();
  }

  /** Opens a stream, and logs its messages if message logging is enabled. */
  #openLoggedStream(path: string, call: StreamCall): StreamHandler {
    if (!this.#options.logsMessages) return this.#stream(path, call);
    const observed = new ObservedStreamCall(
      call,
      /* onEnded */ () => {},
      (bytes, start, end) => this.#logMessage(path, call, "response", copyOf(bytes, start, end)),
    );
    const handler = this.#stream(path, observed);
    return {
      onMessage: (bytes, start, end) => {
        this.#logMessage(path, call, "request", copyOf(bytes, start, end));
        handler.onMessage(bytes, start, end);
      },
      onEnd: () => handler.onEnd(),
      onCancel: () => handler.onCancel(),
    };
  }

  #stream(path: string, call: StreamCall): StreamHandler {
    const options = upstreamOptions(call);
    const translation = translationOf(path, this.#options.namespace);
    if (path === Paths.Watch.Watch) return this.#watches.open(call, options, translation.request);
    if (path === Paths.Lease.LeaseKeepAlive) return this.#keepAlives.open(call, options);
    return this.#forwardStream(path, call, options, translation);
  }

  /** Forwards a stream's messages in both directions. */
  #forwardStream(
    path: string,
    call: StreamCall,
    callOptions: CallOptions,
    translate: Translation,
  ): StreamHandler {
    const controller = new AbortController();
    const options = { ...callOptions, signal: controller.signal };
    const rejection = namespaceError(path, this.#options);
    const stream =
      rejection === undefined
        ? this.#upstream.stream({ path, encode: identity, decode: identity }, options)
        : Promise.reject(rejection);
    const forwardResponses = async (): Promise<void> => {
      const upstream = await stream;
      for (let item = await upstream.next(); item !== undefined; item = await upstream.next()) {
        if (controller.signal.aborted) return;
        const message = translate.response(item);
        const offset = call.reserve(message.length);
        call.buffer.set(message, offset);
        call.sendMessage();
        if (call.queuedBytes <= MAX_QUEUED_BYTES) continue;
        await new Promise<void>((resolve) => call.whenDrained(MAX_QUEUED_BYTES / 2, resolve));
      }
      call.end();
    };
    forwardResponses().catch((error: unknown) => {
      if (!controller.signal.aborted) failWith(this.#options, path, call, error);
    });
    const withUpstream = (act: (upstream: Awaited<typeof stream>) => void): void => {
      stream.then(act).catch(() => {});
    };
    return {
      onMessage: (bytes, start, end) => {
        const message = translate.request(copyOf(bytes, start, end));
        withUpstream((upstream) => upstream.send(message));
      },
      onEnd: () => withUpstream((upstream) => upstream.end()),
      onCancel: () => controller.abort(),
    };
  }

  /** Logs a message as JSON, in etcd's format. */
  #logMessage(path: string, call: Caller, what: "request" | "response", bytes: Uint8Array): void {
    if (!this.#options.logsMessages) return;
    const [service, method] = path.slice(1).split("/");
    const verb = what === "request" ? "received payload" : "returned response payload";
    this.#options.log.info(`${verb} logged as grpc.${what}.content field`, {
      [`grpc.${what}.content`]: redactMessageJson(toJson(METHODS.get(path)![what], bytes)),
      "grpc.service": service,
      "grpc.method": method,
      "peer.address": call.remoteAddress,
    });
  }

  /** Lists the registered proxies as members, or only this proxy if none are registered. */
  async #memberList(): Promise<Uint8Array> {
    const members = (await this.#registration?.list()) ?? [];
    if (members.length === 0) {
      members.push({ name: hostname(), clientURLs: [this.#options.advertisedUrl] });
    }
    return encodeMessage(MemberListResponse_DESCRIPTOR, { members });
  }

  #proxyMetrics(): Metric[] {
    const { coalescedWatchers, coalescedResponses } = this.#watches;
    return [
      ...gauges({
        etcd_grpc_proxy_watchers_coalescing_total: [
          "Number of client watchers coalesced into a shared upstream watcher.",
          coalescedWatchers,
        ],
        etcd_grpc_proxy_cache_keys_total: ["Number of cached responses.", () => this.#cache.size],
        etcd_grpc_proxy_cache_hits_total: ["Total reads served from the cache.", this.#cache.hits],
        etcd_grpc_proxy_cache_misses_total: [
          "Total serializable reads that missed the cache.",
          this.#cache.misses,
        ],
      }),
      ...counters({
        etcd_grpc_proxy_events_coalescing_total: [
          "Total upstream watch responses saved by coalescing.",
          coalescedResponses,
        ],
      }),
    ];
  }

  #httpRoutes(
    metrics: readonly Metric[],
  ): (request: HttpRequest) => ReturnType<HttpHandler> | undefined {
    return (request) => {
      switch (request.path) {
        case "/health":
        case "/proxy/health":
          return this.#health();
        case "/metrics":
          return this.#memberMetrics();
        case "/proxy/metrics":
          return plainText(200, [...renderMetrics(metrics, /* includeNames */ true)].join(""));
        default:
          return undefined;
      }
    };
  }

  /** Returns the metrics of the first member that responds. */
  async #memberMetrics(): Promise<HttpResponse> {
    for (const endpoint of this.#upstream.endpoints) {
      const text = await fetchText(endpoint, "/metrics", this.#options.upstreamTls);
      if (text !== undefined) return plainText(200, text);
    }
    return plainText(500, "Internal server error\n");
  }

  /** Reports healthy if a read succeeds, or fails only for lack of credentials or permissions. */
  async #health() {
    try {
      await new CheckedKv(this.#upstream).range(
        { key: Buffer.from("a") },
        { timeoutMs: HEALTH_TIMEOUT_MS },
      );
      return json('{"health":"true","reason":""}');
    } catch (error) {
      const isDenied =
        error instanceof RpcError &&
        (error.code === Code.PermissionDenied || error.message === Errors.UserEmpty.message);
      if (isDenied) return json('{"health":"true","reason":""}');
      const reason = `GET ERROR:${(error as Error).message}`;
      const body = JSON.stringify({ health: "false", reason });
      return { ...json(body), status: 503 };
    }
  }
}

function upstreamOptions(call: Caller): CallOptions {
  return {
    token: call.metadata("token") ?? "",
    requireLeader: call.metadata("hasleader") === "true",
  };
}
