// A layer 7 proxy for etcd's gRPC API. It forwards messages with the client's token, decoding them
// only when a feature requires it, over upstream connections that all clients share.
//
//   client ─► ClientServer ─► GrpcProxy ─► CallEngine ─► member
//
// Serializable reads are cached for one second. Watches and lease keep-alives are coalesced (see
// watches.ts and keep-alives.ts).

import { hostname } from "node:os";
import { failWith, sendBytes } from "../api/common/send.ts";
import { counters, gauges, type Metric, renderMetrics } from "../api/http/exposition.ts";
import { json, notFound, plainText } from "../api/http/health-checks.ts";
import { ObservedStreamCall } from "../api/observed-calls.ts";
import { latin1 } from "../base/latin1.ts";
import type { Logger } from "../base/log.ts";
import { Gauge } from "../base/metrics.ts";
import { fetchText } from "../cli/fetch-text.ts";
import { within } from "../client/rpc/balancer.ts";
import type { CallEngine, CallOptions } from "../client/rpc/call-engine.ts";
import { Cluster } from "../client/rpc/cluster.ts";
import { dial, usesTls } from "../client/rpc/dial.ts";
import { failureLogger } from "../client/rpc/failure-logger.ts";
import { grpcMetricRows } from "../daemon/telemetry/metric-rows.ts";
import { processMetrics } from "../daemon/telemetry/process-facts.ts";
import { NodeClock } from "../io/node-clock.ts";
import type { ClientTls } from "../net/grpc/client-tls.ts";
import { GrpcMetrics } from "../net/grpc/metrics.ts";
import type { Limits } from "../net/limits.ts";
import { bindAll } from "../net/server/listener.ts";
import { ClientServer } from "../net/server/server.ts";
import type { TlsOptions } from "../net/tls/options.ts";
import { Errors } from "../wire/errors.ts";
import { decodeRangeResponse } from "../wire/generated/codecs/rpc-kv.ts";
import { MemberListResponse_DESCRIPTOR } from "../wire/generated/descriptors/rpc-cluster.ts";
import { RangeRequest_DESCRIPTOR } from "../wire/generated/descriptors/rpc-kv.ts";
import { METHODS, Paths, type ServiceMethod } from "../wire/generated/services.ts";
import { toJson } from "../wire/json/to-json.ts";
import { RangeView, readRange } from "../wire/kv-requests.ts";
import { encodeMessage } from "../wire/protobuf/message-codec.ts";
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
import { Code, RpcError } from "../wire/status.ts";
import { Leasing } from "./leasing.ts";
import { hiderOf, rejectionOf, type Translation, translationOf } from "./namespace.ts";
import { Registration } from "./registration.ts";
import { JoinedRenewals } from "./renewals.ts";
import { JoinedWatches, QUEUED_BYTES_MAX } from "./watches.ts";

export interface GrpcProxyOptions {
  readonly log: Logger;
  readonly endpoints: readonly string[];
  readonly membersTls: ClientTls | undefined;
  /** TLS for the proxy's listener, or undefined for plaintext. */
  readonly tls: TlsOptions | undefined;
  /** The prefix to add to all keys, or "". */
  readonly namespace: string;
  /** The URL that MemberList reports. If it is "", MemberList is forwarded to the cluster. */
  readonly advertisedUrl: string;
  /** The prefix under which proxies register so that MemberList reports all of them, or "". */
  readonly resolverPrefix: string;
  readonly resolverTtlSeconds: number;
  /** How often to refresh the endpoints from the member list. 0 disables it. */
  readonly syncIntervalMs: number;
  /** The prefix for leasing keys (see leasing.ts), or "" to disable leasing. */
  readonly leasingPrefix: string;
  /** Guarantees monotonic reads: a range never returns an older revision than an earlier range. */
  readonly isOrdered: boolean;
  readonly logsMessages: boolean;
  /** The handler for /debug/pprof/, or undefined if profiling is disabled. */
  readonly pprof: HttpHandler | undefined;
  readonly requestBytesMax: number;
  readonly responseBytesMax: number;
  readonly keepaliveTimeMs: number;
  readonly keepaliveTimeoutMs: number;
  readonly limits: Partial<Limits>;
}

/** Read-only methods, which are safe to retry. */
const READS: ReadonlySet<string> = new Set([
  Paths.KV.Range,
  Paths.Lease.LeaseTimeToLive,
  Paths.Lease.LeaseLeases,
  Paths.Cluster.MemberList,
  Paths.Election.Leader,
  Paths.Auth.AuthStatus,
  Paths.Auth.UserGet,
  Paths.Auth.UserList,
  Paths.Auth.RoleGet,
  Paths.Auth.RoleList,
  Paths.Maintenance.Status,
  Paths.Maintenance.Hash,
  Paths.Maintenance.HashKV,
]);
const CACHED_MS = 1000;
const CACHED_MAX = 2048;
/** Larger responses are not cached, which bounds the cache's memory use. */
const CACHED_BYTES_MAX: number = 64 << 10;
const HEALTH_TIMEOUT_MS = 1000;
const CLOSE_MS = 5000;
/** How long a shutdown waits for the revocation of the proxy's leases. */
const REVOKE_MS = 2000;
/** How often to scan for requests that their clients have canceled. */
const SWEEP_MS = 500;
/** Attempts per member to get a read that satisfies the ordering guarantee. */
const ORDERED_ATTEMPTS = 5;
const NO_NEWER_STATE = new RpcError(
  Code.Unknown,
  "etcdclient: no cluster members have a revision higher than the previously received revision",
);

const range = new RangeView();
const same = (bytes: Uint8Array): Uint8Array => bytes;
/** Copies a response, because it is a view into the connection's read buffer. */
const copy = (bytes: Uint8Array): Uint8Array => bytes.slice();

export class GrpcProxy {
  readonly #options: GrpcProxyOptions;
  readonly #clock = new NodeClock();
  readonly #members: CallEngine;
  readonly #watches: JoinedWatches;
  readonly #renewals: JoinedRenewals;
  readonly #registration: Registration | undefined;
  readonly #leasing: Leasing | undefined;
  readonly #cache = new Map<string, { readonly response: Uint8Array; readonly atMs: number }>();
  readonly #cacheHits = new Gauge();
  readonly #cacheMisses = new Gauge();
  /** The highest revision returned to any client. */
  #revision = 0;
  /** In-flight unary requests. */
  readonly #open = new Set<{ readonly call: Caller; readonly ended: AbortController }>();
  readonly #servers: ClientServer[] = [];
  readonly #timers: NodeJS.Timeout[] = [];

  constructor(options: GrpcProxyOptions) {
    const { log, namespace, resolverPrefix, leasingPrefix } = options;
    this.#options = options;
    this.#members = dial({
      endpoints: options.endpoints,
      tls: options.membersTls,
      sendBytesMax: options.requestBytesMax,
      receiveBytesMax: options.responseBytesMax,
      ...(options.keepaliveTimeMs === 0 ? {} : { keepaliveTimeMs: options.keepaliveTimeMs }),
      keepaliveTimeoutMs: options.keepaliveTimeoutMs,
      checksMembers: true,
      onFailure: failureLogger(log, options.endpoints),
    });
    this.#watches = new JoinedWatches(this.#members, hiderOf(namespace));
    this.#renewals = new JoinedRenewals(this.#members);
    if (resolverPrefix !== "") {
      this.#registration = new Registration(this.#members, {
        prefix: namespace + resolverPrefix,
        address: options.advertisedUrl,
        ttlSeconds: options.resolverTtlSeconds,
        log,
      });
    }
    if (leasingPrefix !== "") {
      this.#leasing = new Leasing(this.#members, namespace, leasingPrefix, log);
    }
  }

  /** Starts serving. `metricsUrl` is an extra metrics listener, or "". @throws Error (rejects) */
  async serve(address: string, metricsUrl: string): Promise<void> {
    const methods: MethodTable = new Map(
      [...METHODS.values()].map((one) => [one.path, this.#methodOf(one)]),
    );
    const grpcMetrics = new GrpcMetrics(methods);
    const pages = this.#pages([
      ...processMetrics(),
      ...grpcMetricRows(grpcMetrics),
      ...this.#metricRows(),
    ]);
    const { log, tls, limits, syncIntervalMs, pprof } = this.#options;
    const common = { clock: this.#clock, log, tls, limits };
    const open = async (url: string, table: MethodTable, other?: HttpHandler): Promise<void> => {
      const listeners = await bindAll([url]);
      const http: HttpHandler = (request) => pages(request) ?? other?.(request) ?? notFound();
      const server = new ClientServer({ ...common, http, methods: table, grpcMetrics });
      this.#servers.push(server);
      server.serve(listeners);
    };
    const scheme = tls === undefined ? "http" : "https";
    // As in etcd, the metrics port does not serve profiles, because it is often exposed without TLS.
    await open(`${scheme}://${address}`, methods, pprof);
    if (metricsUrl !== "") await open(metricsUrl, new Map());
    void this.#registration?.run();
    void this.#leasing?.run();
    this.#timers.push(setInterval(() => this.#sweep(), SWEEP_MS));
    if (syncIntervalMs > 0) {
      this.#timers.push(setInterval(() => void this.#syncEndpoints(), syncIntervalMs));
    }
  }

  async close(): Promise<void> {
    for (const timer of this.#timers) clearInterval(timer);
    const revoked = Promise.all([this.#registration?.close(), this.#leasing?.close()]);
    // If no member is reachable, the leases expire by themselves.
    await within(this.#clock, revoked, REVOKE_MS).catch(() => {});
    await Promise.all(this.#servers.map((server) => server.close(CLOSE_MS)));
    this.#members.close();
  }

  #methodOf({ path, kind }: ServiceMethod): Method {
    if (kind === "unary") return this.#unary(path);
    const open = (call: StreamCall): StreamHandler => this.#observed(path, call);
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
      const request = bytes.slice(start, end);
      this.#note(path, call, "request", request);
      const open = { call, ended: new AbortController() };
      this.#open.add(open);
      const answer = async (): Promise<void> => {
        try {
          const response = await this.#answer(path, request, call, open.ended.signal);
          if (call.isCanceled) return;
          this.#note(path, call, "response", response);
          sendBytes(call, response);
        } catch (error) {
          if (!call.isCanceled) failWith(this.#options, path, call, error);
        }
        this.#open.delete(open);
      };
      void answer();
    });
  }

  async #answer(
    path: string,
    bytes: Uint8Array,
    call: Caller,
    signal: AbortSignal,
  ): Promise<Uint8Array> {
    if (path === Paths.Cluster.MemberList && this.#options.advertisedUrl !== "") {
      return this.#memberList();
    }
    const rejection = rejectionOf(path, this.#options.namespace);
    if (rejection !== undefined) throw rejection;
    const { request, response } = translationOf(path, this.#options.namespace);
    const asked = request(bytes);
    const key = path === Paths.KV.Range ? this.#cacheKey(call, asked) : "";
    const cached = key === "" ? undefined : this.#cache.get(key);
    if (cached !== undefined && this.#clock.monotonicMs() - cached.atMs < CACHED_MS) {
      this.#cacheHits.add(1);
      return cached.response;
    }
    const effect = READS.has(path) ? "read" : "write";
    if (effect === "write") this.#cache.clear();
    const options = { ...optionsOf(call), signal };
    const method = { path, effect, encode: same, decode: copy } as const;
    const ask = async (): Promise<Uint8Array> =>
      (await this.#leasing?.handle(path, asked, options)) ??
      (await this.#members.unary(method, asked, options));
    const isOrdered = this.#options.isOrdered && path === Paths.KV.Range;
    const answer = response(await (isOrdered ? this.#inOrder(ask) : ask()));
    if (key !== "") this.#remember(key, answer);
    return answer;
  }

  /** Retries a read until its revision is at least the highest that any client has seen. */
  async #inOrder(ask: () => Promise<Uint8Array>): Promise<Uint8Array> {
    const seen = this.#revision;
    for (let left = ORDERED_ATTEMPTS * this.#members.endpoints.length; left > 0; left--) {
      const answer = await ask();
      const { revision } = decodeRangeResponse(answer).header!;
      this.#revision = Math.max(this.#revision, revision);
      if (revision >= seen) return answer;
    }
    throw NO_NEWER_STATE;
  }

  /** Returns "" if the read is not cacheable. Includes the token, so users never share entries. */
  #cacheKey(call: Caller, request: Uint8Array): string {
    readRange(request, 0, request.length, range);
    if (!range.serializable || this.#options.isOrdered) return "";
    return `${call.metadata("token") ?? ""} ${latin1(request)}`;
  }

  #remember(key: string, response: Uint8Array): void {
    this.#cacheMisses.add(1);
    if (key.length + response.length > CACHED_BYTES_MAX) return;
    if (this.#cache.size >= CACHED_MAX) this.#cache.clear();
    this.#cache.set(key, { response, atMs: this.#clock.monotonicMs() });
  }

  /** Aborts the upstream calls for requests that their clients have canceled. */
  #sweep(): void {
    for (const { call, ended } of this.#open) if (call.isCanceled) ended.abort();
  }

  /** Opens a stream, and logs its messages if message logging is enabled. */
  #observed(path: string, call: StreamCall): StreamHandler {
    if (!this.#options.logsMessages) return this.#stream(path, call);
    const seen = new ObservedStreamCall(
      call,
      () => {},
      (bytes, start, end) => this.#note(path, call, "response", bytes.slice(start, end)),
    );
    const handler = this.#stream(path, seen);
    return {
      onMessage: (bytes, start, end) => {
        this.#note(path, call, "request", bytes.slice(start, end));
        handler.onMessage(bytes, start, end);
      },
      onEnd: () => handler.onEnd(),
      onCancel: () => handler.onCancel(),
    };
  }

  #stream(path: string, call: StreamCall): StreamHandler {
    const options = optionsOf(call);
    const translation = translationOf(path, this.#options.namespace);
    if (path === Paths.Watch.Watch) return this.#watches.open(call, options, translation.request);
    if (path === Paths.Lease.LeaseKeepAlive) return this.#renewals.open(call, options);
    return this.#passOn(path, call, options, translation);
  }

  /** Forwards a stream's messages in both directions. */
  #passOn(
    path: string,
    call: StreamCall,
    callOptions: CallOptions,
    { request, response }: Translation,
  ): StreamHandler {
    const ended = new AbortController();
    const options = { ...callOptions, signal: ended.signal };
    const rejection = rejectionOf(path, this.#options.namespace);
    const stream =
      rejection === undefined
        ? this.#members.stream({ path, encode: same, decode: copy }, options)
        : Promise.reject(rejection);
    const pass = async (): Promise<void> => {
      const member = await stream;
      for (let one = await member.next(); one !== undefined; one = await member.next()) {
        if (ended.signal.aborted) return;
        const message = response(one);
        const at = call.reserve(message.length);
        call.buffer.set(message, at);
        call.sendMessage();
        if (call.queuedBytes <= QUEUED_BYTES_MAX) continue;
        await new Promise<void>((resolve) => call.whenDrained(QUEUED_BYTES_MAX / 2, resolve));
      }
      call.end();
    };
    pass().catch((error: unknown) => {
      if (!ended.signal.aborted) failWith(this.#options, path, call, error);
    });
    const then = (act: (member: Awaited<typeof stream>) => void): void => {
      stream.then(act).catch(() => {});
    };
    return {
      onMessage: (bytes, start, end) => {
        const message = request(bytes.slice(start, end));
        then((member) => member.send(message));
      },
      onEnd: () => then((member) => member.end()),
      onCancel: () => ended.abort(),
    };
  }

  /** Logs a message as JSON, in etcd's format. */
  #note(path: string, call: Caller, what: "request" | "response", bytes: Uint8Array): void {
    if (!this.#options.logsMessages) return;
    const [service, method] = path.slice(1).split("/");
    const verb = what === "request" ? "received payload" : "returned response payload";
    this.#options.log.info(`${verb} logged as grpc.${what}.content field`, {
      [`grpc.${what}.content`]: toJson(METHODS.get(path)![what], bytes),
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

  /** Refreshes the endpoints from the cluster's member list. */
  async #syncEndpoints(): Promise<void> {
    try {
      const { members } = await new Cluster(this.#members).memberList({}, { timeoutMs: CLOSE_MS });
      const started = members.filter(({ name, isLearner }) => name !== "" && !isLearner);
      const { membersTls, endpoints: configured } = this.#options;
      // Tokens and passwords must not switch to plaintext because a member advertises such a URL.
      const requiresTls = configured.every((one) => usesTls(one, membersTls));
      const endpoints = started
        .flatMap(({ clientURLs }) => clientURLs)
        .filter((url) => !requiresTls || usesTls(url, membersTls));
      if (endpoints.length === 0 || `${endpoints}` === `${this.#members.endpoints}`) return;
      this.#members.setEndpoints(endpoints);
      this.#options.log.info("set etcd endpoints by autoSync", { endpoints });
    } catch (error) {
      this.#options.log.warn("Auto sync endpoints failed.", { error });
    }
  }

  #metricRows(): Metric[] {
    const { savedWatchers, savedResponses } = this.#watches;
    return [
      ...gauges({
        etcd_grpc_proxy_watchers_coalescing_total: [
          "Number of client watchers coalesced into a shared upstream watcher.",
          savedWatchers,
        ],
        etcd_grpc_proxy_cache_keys_total: ["Number of cached responses.", () => this.#cache.size],
        etcd_grpc_proxy_cache_hits_total: ["Total reads served from the cache.", this.#cacheHits],
        etcd_grpc_proxy_cache_misses_total: [
          "Total serializable reads that missed the cache.",
          this.#cacheMisses,
        ],
      }),
      ...counters({
        etcd_grpc_proxy_events_coalescing_total: [
          "Total upstream watch responses saved by coalescing.",
          savedResponses,
        ],
      }),
    ];
  }

  #pages(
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
          return plainText(200, [...renderMetrics(metrics, true)].join(""));
        default:
          return undefined;
      }
    };
  }

  /** Returns the metrics of the first member that responds. */
  async #memberMetrics(): Promise<HttpResponse> {
    for (const endpoint of this.#members.endpoints) {
      const text = await fetchText(endpoint, "/metrics", this.#options.membersTls);
      if (text !== undefined) return plainText(200, text);
    }
    return plainText(500, "Internal server error\n");
  }

  /** Reports healthy if a read succeeds, or fails only for lack of credentials or permissions. */
  async #health() {
    const method = { path: Paths.KV.Range, effect: "read", encode: same, decode: copy } as const;
    const request = encodeMessage(RangeRequest_DESCRIPTOR, { key: Buffer.from("a") });
    try {
      await this.#members.unary(method, request, { timeoutMs: HEALTH_TIMEOUT_MS });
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

function optionsOf(call: Caller): CallOptions {
  return {
    token: call.metadata("token") ?? "",
    requireLeader: call.metadata("hasleader") === "true",
  };
}
