// Routes non-gRPC requests on the client port. After the access checks, a request goes to the JSON
// gateway or to the plain HTTP endpoints (health, metrics, version).
//
// Rendering the metrics takes milliseconds, and thousands of requests may arrive together. Requests
// to the plain endpoints are therefore queued and served for a limited time in each event-loop
// iteration. Client networks (an IPv4 address or an IPv6 /64 prefix) take turns.

import { isIP } from "node:net";
import { FairQueue } from "../../base/fair-queue.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import type { HttpHandler, HttpRequest, HttpResponse } from "../../wire/rpc.ts";
import { Http1Exchange } from "./connection.ts";
import { type HttpExchange, sendPlainError } from "./exchange.ts";

/** JSON over HTTP (gateway/gateway.ts). */
export interface Gateway {
  /**
   * Returns false if the path does not belong to the gateway. If `isCertificateLogin` is true, the
   * client's certificate authenticates the request.
   */
  handle(exchange: HttpExchange, isCertificateLogin: boolean): boolean;
  /** Reports whether the request's path accepts a WebSocket. */
  acceptsWebSocket?(exchange: HttpExchange): boolean;
  /** Serves a WebSocket on a path that `acceptsWebSocket` has accepted. */
  handleWebSocket?(exchange: Http1Exchange): void;
  /** Fails all open calls. Called during shutdown, before the connections are destroyed. */
  abortAll?(): void;
}

interface WebOptions {
  readonly clock: Pick<Clock, "setImmediate" | "jobs" | "monotonicMs">;
  readonly log: Logger;
  readonly handler: HttpHandler;
  readonly gateway: Gateway | undefined;
  readonly access: AccessRules;
}

/** Go's server sends Content-Length for responses up to this size, and chunks larger responses. */
const GO_BUFFER_BYTES = 2048;

export class WebRequests {
  readonly #options: WebOptions;
  /** Queued requests to the plain endpoints, by client network. */
  readonly #waiting = new FairQueue<() => void>();
  #isScheduled = false;

  constructor(options: WebOptions) {
    this.#options = options;
  }

  handle(exchange: HttpExchange): void {
    const { access, gateway } = this.#options;
    if (exchange instanceof Http1Exchange && this.#isWebSocket(exchange)) {
      // Close the connection if the WebSocket upgrade is rejected.
      exchange.closesConnection = true;
      if (admit(access, exchange)) gateway?.handleWebSocket?.(exchange);
      return;
    }
    if (!admit(access, exchange)) return;
    const isLogin = isCertificateLogin(access, exchange);
    if (isLogin) {
      // A page has no other way to learn which certificate its browser has sent.
      const name = Buffer.from(exchange.clientInfo.commonName).toString("base64");
      exchange.setHeader("Quorate-Certificate-Name", name);
    }
    if (gateway?.handle(exchange, isLogin) === true) return;
    if (!exchange.url.startsWith("/")) {
      sendPlainError(exchange, 400, "400 Bad Request");
      return;
    }
    const respond = (): void => {
      const request = plainRequest(exchange, access);
      // If this request stalls the event loop, attribute the stall to its path and client.
      stallMeter.label(request.path, request);
      this.#respond(request, exchange);
    };
    // No endpoint reads a body, so discard it. The request is queued once the body has ended.
    exchange.body = {
      onData() {},
      onEnd: () => {
        this.#waiting.add(exchange.network, respond);
        this.#schedule();
      },
      onClosed: () => this.#waiting.delete(exchange.network, respond),
    };
  }

  #schedule(): void {
    if (this.#isScheduled || this.#waiting.size === 0) return;
    this.#isScheduled = true;
    this.#options.clock.jobs.clients.enqueue((untilMs) =>
      stallMeter.run(() => this.#serve(untilMs)),
    );
  }

  #serve(untilMs: number): void {
    this.#isScheduled = false;
    // The networks take turns, and `popOldest` returns the oldest request of the next network.
    do this.#waiting.popOldest()?.();
    while (this.#waiting.size > 0 && this.#options.clock.monotonicMs() < untilMs);
    this.#schedule();
  }

  /**
   * Reports whether the request is a WebSocket upgrade on a gateway path. All other upgrade offers
   * are ignored, as RFC 9110 permits. Java's HttpClient and `curl --http2` offer h2c on every
   * plaintext request.
   */
  #isWebSocket(exchange: HttpExchange): boolean {
    const isOffered = exchange.headers["upgrade"]?.toLowerCase() === "websocket";
    return isOffered && this.#options.gateway?.acceptsWebSocket?.(exchange) === true;
  }

  #respond(request: HttpRequest, exchange: HttpExchange): void {
    const fail = (error: unknown): void => {
      this.#options.log.warn("failed to handle HTTP request", { path: request.path, error });
      if (exchange.hasResponseBegun) exchange.abort();
      else sendPlainError(exchange, 500, "internal server error");
    };
    try {
      const response = this.#options.handler(request);
      if (response === undefined) sendPlainError(exchange, 404, "404 page not found");
      else if (response instanceof Promise)
        response.then((resolved) => send(resolved, exchange)).catch(fail);
      else send(response, exchange);
    } catch (error) {
      fail(error);
    }
  }
}

function send({ status, headers, body }: HttpResponse, exchange: HttpExchange): void {
  const bytes = typeof body === "string" ? Buffer.from(body) : body;
  if (bytes.length <= GO_BUFFER_BYTES) {
    exchange.respond(status, headers, bytes);
    return;
  }
  exchange.begin(status, headers);
  exchange.write([bytes]);
  exchange.end();
}

function plainRequest(exchange: HttpExchange, rules: AccessRules): HttpRequest {
  const { method, url, headers, clientInfo } = exchange;
  const queryAt = url.indexOf("?");
  return {
    method,
    path: queryAt < 0 ? url : url.slice(0, queryAt),
    query: new URLSearchParams(queryAt < 0 ? "" : url.slice(queryAt + 1)),
    header: (name) => headers[name.toLowerCase()],
    remoteAddress: clientInfo.remoteAddress,
    mayBeDnsRebinding: mayBeRebindingRead(rules, exchange),
  };
}

// Access control for requests from browsers: --cors and --host-whitelist, with etcd's messages.
//
// Any web page can send requests to any address that its visitor's host can reach, including a
// member on localhost (CSRF). The browser hides the response from the page, but it sends a simple
// POST or opens a WebSocket without a preflight. The browser does identify the page, in headers
// that scripts cannot modify:
//
//   Origin           the page's scheme, host and port; in all requests but simple GETs
//   Sec-Fetch-Site   how the page's site relates to this server; sent only over TLS or to localhost
//
// Non-browser clients pass these checks. They send neither header, except for WebSocket libraries,
// which make up an Origin (see `pageOriginOf`).

export interface AccessRules {
  /**
   * --cors: the origins whose pages may use the API; "*" allows all. An empty list allows same-site
   * and localhost pages. null sends no CORS headers, so no other page can read responses.
   */
  readonly cors: readonly string[] | null;
  /**
   * --host-whitelist: the Host names allowed for requests without TLS. An empty list or "*" allows
   * all.
   */
  readonly hostWhitelist: readonly string[];
  /**
   * Host names under which clients reach this member. A page that was loaded from one of these
   * names, such as the console, is not treated as DNS rebinding.
   */
  readonly ownHostnames?: readonly string[] | undefined;
  /**
   * Reports whether clients are authenticated by the common name in their certificate. The gateway
   * supports that only for the console.
   */
  readonly usesCommonNameAuth?: (() => boolean) | undefined;
  /** --console-cert-login, on a server that has a web console. Default: false. */
  readonly allowsCertificateLogin?: boolean | undefined;
}

export const openToAll: AccessRules = { cors: ["*"], hostWhitelist: [] };

/**
 * The gateway does not authenticate by client certificate, so a call that relies on its certificate
 * would be anonymous. Like etcd, the gateway returns this error instead. The web console is exempt,
 * because it logs in with a password or passes `isCertificateLogin`.
 */
const COMMON_NAME_IGNORED =
  "CommonName of client sending a request against gateway will be ignored and not used as expected";

function isGatewayCallWithCommonName({ url, clientInfo, headers }: HttpExchange): boolean {
  if (headers["quorate-console"] !== undefined) return false;
  return /^\/v3(beta)?\//.test(url) && clientInfo.commonName !== "";
}

/**
 * Reports whether the request comes from this member's console, so that the client's certificate
 * may authenticate it. A browser sends its certificate on behalf of any page, as it would a cookie,
 * so --cors is deliberately not consulted. Each of three headers rules out other pages by itself:
 *
 *   Quorate-Console   another origin needs a preflight to send it, and no preflight allows it
 *   Sec-Fetch-Site    set by the browser
 *   Origin            set by the browser
 *
 * The headers bind only browsers. Any client of a reverse proxy can send them, and would then act
 * with the proxy's certificate. Only the operator can rule out such a proxy, hence the flag.
 */
function isCertificateLogin(rules: AccessRules, { headers, clientInfo }: HttpExchange): boolean {
  return (
    rules.allowsCertificateLogin === true &&
    clientInfo.commonName !== "" &&
    headers["quorate-console"] !== undefined &&
    headers["sec-fetch-site"] === "same-origin" &&
    headers["origin"] === `https://${headers["host"]}` &&
    rules.usesCommonNameAuth?.() === true
  );
}

/**
 * Applies the access rules and sets the CORS headers. Returns true if the caller should serve the
 * request, and false if this function has already responded, with a rejection or to an OPTIONS
 * request.
 */
function admit(rules: AccessRules, exchange: HttpExchange): boolean {
  const { headers, isSecure } = exchange;
  const host = hostName(headers["host"] ?? "");
  if (!isSecure && !allows(rules.hostWhitelist, host)) {
    sendPlainError(exchange, 421, unknownHost(host));
    return false;
  }
  if (isSecure && rules.usesCommonNameAuth?.() === true && isGatewayCallWithCommonName(exchange)) {
    sendPlainError(exchange, 400, COMMON_NAME_IGNORED);
    return false;
  }
  if (rules.cors === null) return true;
  const origin = pageOriginOf(exchange);
  if (!isPageAllowed(rules.cors, exchange, origin) || mayBeDnsRebinding(rules, exchange, origin)) {
    sendPlainError(exchange, 403, crossOriginError(origin));
    return false;
  }
  // As in etcd, non-browser clients receive these headers too.
  if (rules.cors.length === 0 || rules.cors.includes("*")) allowOrigin(exchange, "*");
  else if (origin !== undefined && isListed(rules.cors, origin)) allowOrigin(exchange, origin);
  if (exchange.method === "OPTIONS") {
    exchange.end();
    return false;
  }
  return true;
}

/**
 * Returns the origin of the web page that sent a request, or undefined if no page did.
 *
 * WebSocket libraries such as Python's websocket-client send an Origin too. A page cannot add or
 * remove handshake headers, so a handshake that lacks the usual browser headers is from a library.
 */
function pageOriginOf({ headers, method }: HttpExchange): string | undefined {
  const isHandshake = method === "GET" && headers["sec-websocket-key"] !== undefined;
  const isBrowser =
    headers["user-agent"]?.startsWith("Mozilla/") === true ||
    headers["accept-language"] !== undefined;
  return isHandshake && !isBrowser ? undefined : headers["origin"];
}

/** Reports whether the requesting page is allowed. Always true for non-browser clients. */
function isPageAllowed(
  cors: readonly string[],
  { headers, isSecure }: HttpExchange,
  origin: string | undefined,
): boolean {
  const { host = "" } = headers;
  const site = headers["sec-fetch-site"];
  if (cors.includes("*")) return true;
  // Following a link is safe, because the linking page cannot read the response.
  if (origin === undefined)
    return site !== "cross-site" || headers["sec-fetch-mode"] === "navigate";
  const isSameOrigin =
    site === "same-origin" || origin === `${isSecure ? "https" : "http"}://${host}`;
  if (isSameOrigin || isListed(cors, origin)) return true;
  if (cors.length > 0) return false;
  // Browser extensions and desktop applications use schemes that websites cannot have.
  if (origin !== "null" && !/^https?:/.test(origin)) return true;
  const pageHost = pageHostOf(origin);
  return site === "same-site" || isLoopbackName(pageHost) || pageHost === hostName(host);
}

// DNS rebinding: an attacker serves a page from a name that they control, then points the name at
// the member. The browser treats the member as the page's own origin, so the request looks exactly
// like one from /console. Only the host name differs. The port cannot be checked, because port
// mappings change it. A page is therefore accepted only under a name that an attacker cannot
// control.

/** Names that public DNS cannot resolve: single labels, Kubernetes names and private-use zones. */
const PRIVATE_NAME = /^[^.]*$|\.(?:svc|cluster\.local|internal|home\.arpa)\.?$/;

/** Reports whether an attacker could have pointed the request's Host at this member. */
function isRebindableHost(rules: AccessRules, { headers, isSecure }: HttpExchange): boolean {
  // The browser would have rejected the member's certificate for the attacker's name.
  if (isSecure) return false;
  const name = hostName(headers["host"] ?? "");
  if (isIP(name) !== 0 || isLoopbackName(name) || PRIVATE_NAME.test(name)) return false;
  return rules.ownHostnames?.includes(name) !== true && !rules.hostWhitelist.includes(name);
}

/**
 * Reports whether the request may be a DNS rebinding attack: the page calls the host that it was
 * loaded from, and an attacker could control that host name.
 */
function mayBeDnsRebinding(
  rules: AccessRules,
  exchange: HttpExchange,
  origin: string | undefined,
): boolean {
  if (origin === undefined || isListed(rules.cors ?? [], origin)) return false;
  const { headers } = exchange;
  // A proxy terminated TLS, so the browser has verified a certificate for the name.
  const isViaTls =
    headers["sec-fetch-site"] === "same-origin" || headers["x-forwarded-proto"] === "https";
  if (isViaTls && origin.startsWith("https://")) return false;
  const callsPageHost = pageHostOf(origin) === hostName(headers["host"] ?? "");
  return callsPageHost && isRebindableHost(rules, exchange);
}

/**
 * Reports whether a request without Origin, that is, a simple GET, may come from a DNS rebinding
 * attack. Browsers always send Accept-Language, and never send Sec-Fetch-Mode to a rebindable host.
 * A health probe or an operator's browser can look the same, so the handler redacts its response
 * instead of rejecting the request.
 */
function mayBeRebindingRead(rules: AccessRules, exchange: HttpExchange): boolean {
  const { headers } = exchange;
  if (headers["accept-language"] === undefined || headers["sec-fetch-mode"] !== undefined) {
    return false;
  }
  return isRebindableHost(rules, exchange);
}

function pageHostOf(origin: string): string {
  return hostName(origin.slice(origin.indexOf("://") + 3));
}

function isLoopbackName(name: string): boolean {
  return name === "localhost" || name === "::1" || /^127\.[\d.]+$|\.localhost$/.test(name);
}

/**
 * Reports whether --cors allows an origin. The flag requires a port, but browsers omit default
 * ports.
 */
function isListed(cors: readonly string[], origin: string): boolean {
  return cors.some(
    (allowed) => allowed === "*" || allowed === origin || originOf(allowed) === origin,
  );
}

/**
 * Returns why a gRPC request from a page of `origin` is rejected, or null. The console does not use
 * gRPC, so only an origin that --cors lists is allowed.
 */
export function grpcOriginError({ cors }: AccessRules, origin: string): string | null {
  return isListed(cors ?? [], origin) ? null : crossOriginError(origin);
}

function originOf(url: string): string | undefined {
  return URL.canParse(url) ? new URL(url).origin : undefined;
}

function crossOriginError(origin: string | undefined): string {
  const from = origin !== undefined && URL.canParse(origin) ? new URL(origin) : undefined;
  if (from === undefined) return "cross-origin request rejected; see --cors";
  const port = from.port || (from.protocol === "https:" ? 443 : 80);
  const flag = `--cors=${from.protocol}//${from.hostname}:${port}`;
  return `cross-origin request from ${from.origin} rejected; start the member with ${flag} to allow it`;
}

function allows(list: readonly string[], value: string): boolean {
  return list.length === 0 || list.includes("*") || list.includes(value);
}

function allowOrigin(exchange: HttpExchange, origin: string): void {
  exchange.setHeader("Access-Control-Allow-Headers", "accept, content-type, authorization");
  exchange.setHeader("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE");
  exchange.setHeader("Access-Control-Allow-Origin", origin);
}

/** Returns a Host header without its port. */
function hostName(host: string): string {
  if (host.startsWith("[")) return host.slice(1, host.indexOf("]"));
  const colon = host.lastIndexOf(":");
  return colon < 0 ? host : host.slice(0, colon);
}

function unknownHost(host: string): string {
  return `
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist ${JSON.stringify(host)}

This requirement has been added to help prevent "DNS Rebinding" attacks (CVE-2018-5702).
`;
}
