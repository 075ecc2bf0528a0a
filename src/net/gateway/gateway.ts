// The JSON gateway, over HTTP and WebSocket, for clients without gRPC. Each path maps to one method
// in the same MethodTable that gRPC serves, and all paths share one generic transcoder.
//
//   POST /v3/kv/put ──► GatewayRequest ──► methods.get("/etcdserverpb.KV/Put")
//                       JSON → protobuf         │ GatewayCall
//   HttpOutput ◄──────── protobuf → JSON ◄──────┘
//
// Status codes, headers and error messages match etcd's grpc-gateway, except for the code with
// which a learner rejects a request. etcd 3.6 changed the format of errors, so each call has the
// dialect of its cluster's version. CORS and Host checks are in http1/web-requests.ts.

import { KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Timer } from "../../io/io.ts";
import type { SharedBudget } from "../../io/shared-budget.ts";
import { METHODS, type ServiceMethod } from "../../wire/generated/services.ts";
import type { JsonDialect } from "../../wire/json/message-reader.ts";
import { METHOD_DECLARATIONS } from "../../wire/method-policy.ts";
import { ClientInfo, type MethodTable } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { GatewayCallMetrics, type GrpcMetrics } from "../grpc/metrics.ts";
import { deadlineExceeded, unknownMethod } from "../grpc/text.ts";
import type { Http1Exchange } from "../http1/connection.ts";
import type { HttpExchange } from "../http1/exchange.ts";
import { type Limits, STREAM_MEMORY_BYTES } from "../limits.ts";
import { GatewayCall, type GatewayPeer, GatewayRequest } from "./call.ts";
import {
  type GatewayOutput,
  gatewayMetadata,
  HttpOutput,
  methodNotAllowed,
  notFound,
  parseGatewayTimeout,
} from "./http-output.ts";
import type { GatewayContext } from "./messages.ts";
import { acceptWebSocket, bearerAuthorization, type WebSocketOutput } from "./websocket.ts";

/**
 * The error for calls that are open at shutdown. etcd's gateway returns the same error, because it
 * is a gRPC client of its own server and loses that connection.
 */
const serverStopping: RpcError = new RpcError(Code.Unavailable, "error reading from server: EOF");

interface JsonGatewayOptions {
  readonly clock: Clock;
  readonly log: Logger;
  readonly methods: MethodTable;
  readonly limits: Pick<Limits, "maxMessageBytes">;
  readonly metrics: GrpcMetrics;
  /** The budget for memory held on behalf of clients. */
  readonly budget: SharedBudget;
  /** Reports whether the cluster comes from etcd 3.4 or 3.5. Default: it does not. */
  readonly hasOldClients?: () => boolean;
}

export class JsonGateway {
  readonly #options: JsonGatewayOptions;
  readonly #services: ReadonlySet<string>;
  readonly #context: GatewayContext;

  constructor(options: JsonGatewayOptions) {
    const { clock, log, budget, methods } = options;
    this.#options = options;
    const { limitReports } = options.metrics;
    this.#context = { clock, log, budget, calls: new Set(), limitReports };
    this.#services = new KeyedSet([...methods.keys()].map((path) => path.split("/")[1]!));
  }

  /** Returns false if the path does not belong to the gateway. */
  handle(exchange: HttpExchange, isCertificateLogin: boolean): boolean {
    const path = gatewayPath(exchange.url);
    if (path === undefined) return false;
    const output = new HttpOutput(exchange, this.#dialect);
    const route = gatewayRoutes.get(path);
    if (route === undefined) {
      output.failRouting(notFound);
      return true;
    }
    if (exchange.method !== "POST") {
      output.failRouting(methodNotAllowed);
      return true;
    }
    const peer: GatewayPeer = {
      clientInfo: requestClientInfo(exchange),
      network: exchange.network,
      metadata: (name) => gatewayMetadata(exchange.headers, name),
    };
    peer.clientInfo.isCertificateLogin = isCertificateLogin;
    const opened = this.#startCall(route, output, peer, /* isEager */ false);
    if (opened === undefined) return true;
    const { call, incoming } = opened;
    exchange.body = {
      onData: (bytes) => incoming.push(bytes),
      onEnd: () => incoming.end(),
      onClosed: () => call.close(),
    };
    return true;
  }

  /** Fails all open calls during shutdown. */
  abortAll(): void {
    for (const call of this.#context.calls) call.abort(serverStopping);
  }

  acceptsWebSocket({ url }: HttpExchange): boolean {
    return gatewayPath(url) !== undefined;
  }

  /** Serves a WebSocket on a gateway path. Each WebSocket message is one JSON message. */
  handleWebSocket(exchange: Http1Exchange): void {
    acceptWebSocket(exchange, this.#options.clock.jobs.clients, this.#dialect, (webSocket) =>
      this.#serveWebSocket(exchange, webSocket),
    );
  }

  get #dialect(): JsonDialect {
    return this.#options.hasOldClients?.() === true ? "3.5" : "3.7";
  }

  #serveWebSocket(exchange: HttpExchange, webSocket: WebSocketOutput): void {
    const { headers } = exchange;
    const route = gatewayRoutes.get(gatewayPath(exchange.url) ?? "");
    if (route === undefined) {
      webSocket.fail(notFound.rpcError);
      return;
    }
    const bearer = bearerAuthorization(headers["sec-websocket-protocol"]);
    const peer: GatewayPeer = {
      clientInfo: requestClientInfo(exchange),
      network: exchange.network,
      metadata: (name) =>
        name === "authorization" && bearer !== undefined ? bearer : gatewayMetadata(headers, name),
    };
    const opened = this.#startCall(route, webSocket, peer, /* isEager */ true);
    if (opened === undefined) return;
    const { call, incoming } = opened;
    const sink = {
      onText: (bytes: Uint8Array): void => incoming.push(bytes),
      onClose: (): void => call.close(),
    };
    webSocket.listen(sink, call.memoryAccount, this.#options.clock.jobs.clients, peer.clientInfo);
  }

  /**
   * Starts a call, or returns undefined if it failed before it could start. If `isEager` is true,
   * each request message is delivered as soon as it is parsed, instead of when the input ends.
   */
  #startCall(
    route: ServiceMethod,
    output: GatewayOutput,
    peer: GatewayPeer,
    isEager: boolean,
  ): { readonly call: GatewayCall; readonly incoming: GatewayRequest } | undefined {
    const { clock, methods, metrics, limits } = this.#options;
    let timer: Timer | undefined;
    let incoming: GatewayRequest | undefined;
    const call = new GatewayCall({
      metrics: new GatewayCallMetrics(metrics, route.path, () => clock.monotonicMs()),
      peer,
      output,
      context: this.#context,
      response: route.response,
      isUnary: route.kind === "unary",
      onDone: (endedByMethod) => {
        this.#context.calls.delete(call);
        timer?.cancel();
        incoming?.onDone(endedByMethod);
      },
    });
    // The default "0n" (zero nanoseconds) means no timeout.
    const timeout = parseGatewayTimeout(peer.metadata("grpcgateway-grpc-timeout") ?? "0n");
    if (typeof timeout !== "number") {
      output.fail(timeout);
      return undefined;
    }
    if (timeout !== 0 && timeout < MIN_DEADLINE_MS) {
      call.fail(deadlineExceeded);
      return undefined;
    }
    const method = methods.get(route.path);
    if (method === undefined) {
      call.fail(unknownMethod(route.path, this.#services));
      return undefined;
    }
    incoming = new GatewayRequest({ call, method, route, limits, isEager, dialect: this.#dialect });
    incoming.open();
    if (timeout !== 0 && !call.isCanceled) {
      timer = clock.after(Math.max(timeout, 0), () => call.abort(deadlineExceeded));
    }
    if (!call.isCanceled) {
      this.#context.calls.add(call);
      // A call's JSON reader and printer use about as much memory as an HTTP/2 stream.
      call.memoryAccount.setLongLivedBytes(STREAM_MEMORY_BYTES);
    }
    return { call, incoming };
  }
}

/** Shorter timeouts fail immediately, because no method could respond in time. */
const MIN_DEADLINE_MS = 0.01;

/** Returns the URL's path if it is a gateway path. /v3beta is the legacy name of /v3. */
function gatewayPath(url: string): string | undefined {
  const queryStart = url.indexOf("?");
  let path = queryStart < 0 ? url : url.slice(0, queryStart);
  if (path.startsWith("/v3beta/")) path = `/v3/${path.slice("/v3beta/".length)}`;
  if (!path.startsWith("/v3/")) return undefined;
  try {
    return path.includes("%") ? decodeURIComponent(path) : path;
  } catch {
    return path;
  }
}

/**
 * Returns the client's identity. The certificate's common name is kept for throttling and logging,
 * but as in etcd, authentication ignores it by default.
 */
function requestClientInfo({ clientInfo, headers }: HttpExchange): ClientInfo {
  const info = new ClientInfo(
    clientInfo.remoteAddress,
    clientInfo.commonName,
    headers["user-agent"] ?? "",
  );
  // Per-connection state is keyed by the connection's ClientInfo, not by this request's copy.
  info.connection = clientInfo;
  return info;
}

/** The methods by HTTP path. */
export const gatewayRoutes: ReadonlyMap<string, ServiceMethod> = new Map(
  Object.entries(METHOD_DECLARATIONS).flatMap(([path, { routes }]) =>
    routes.map((route) => [route, METHODS.get(path)!]),
  ),
);
