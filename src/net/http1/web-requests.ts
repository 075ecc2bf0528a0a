// Plain HTTP on the client port, over HTTP/1.1 and HTTP/2: each request passes the access rules,
// and then goes to the JSON gateway or to the plain endpoints (health, metrics, version).
//
// A page of metrics takes milliseconds, and thousands of requests may arrive together. So requests
// to the plain endpoints share a slice of each turn, and networks take turns in it.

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
  /** Returns false for a path that is not its own. */
  handle(exchange: HttpExchange): boolean;
  /** Reports whether the path of the request takes a WebSocket. */
  takesWebSocket?(exchange: HttpExchange): boolean;
  /** Serves a WebSocket on such a path. */
  handleWebSocket?(exchange: Http1Exchange): void;
  /** Called before the connections are cut. */
  cut?(): void;
}

interface WebOptions {
  readonly clock: Pick<Clock, "endOfTurn" | "jobs" | "monotonicMs">;
  readonly log: Logger;
  readonly handler: HttpHandler;
  readonly gateway: Gateway | undefined;
  readonly access: AccessRules;
}

/** Go's server sends the length of a response that fits into this buffer, and chunks others. */
const GO_BUFFER_BYTES = 2048;

export class WebRequests {
  readonly #options: WebOptions;
  /** Requests to the plain endpoints that wait for their turn, by network. */
  readonly #waiting = new FairQueue<() => void>();
  #isArmed = false;

  constructor(options: WebOptions) {
    this.#options = options;
  }

  handle(exchange: HttpExchange): void {
    const { access, gateway } = this.#options;
    if (exchange instanceof Http1Exchange && this.#isWebSocket(exchange)) {
      // A client whose WebSocket is refused does not go on with HTTP.
      exchange.isLast = true;
      if (admit(access, exchange)) gateway?.handleWebSocket?.(exchange);
      return;
    }
    if (!admit(access, exchange) || gateway?.handle(exchange) === true) return;
    if (!exchange.url.startsWith("/")) {
      sendPlainError(exchange, 400, "400 Bad Request");
      return;
    }
    const answer = (): void => {
      const request = plainRequest(exchange, access);
      stallMeter.about(request.path, request);
      this.#answer(request, exchange);
    };
    // No endpoint reads a body, so it is dropped.
    exchange.body = {
      onData() {},
      onEnd: () => {
        this.#waiting.add(exchange.network, answer);
        this.#arm();
      },
      onClosed: () => this.#waiting.delete(exchange.network, answer),
    };
  }

  #arm(): void {
    if (this.#isArmed || this.#waiting.size === 0) return;
    this.#isArmed = true;
    this.#options.clock.jobs.clients.take((untilMs) => stallMeter.run(() => this.#serve(untilMs)));
  }

  #serve(untilMs: number): void {
    this.#isArmed = false;
    do this.#waiting.nextOldest()?.();
    while (this.#waiting.size > 0 && this.#options.clock.monotonicMs() < untilMs);
    this.#arm();
  }

  /**
   * Every other offer to change the protocol is ignored, as RFC 9110 demands: Java's HttpClient and
   * `curl --http2` offer h2c with each plain request.
   */
  #isWebSocket(exchange: HttpExchange): boolean {
    const isOffered = exchange.headers["upgrade"]?.toLowerCase() === "websocket";
    return isOffered && this.#options.gateway?.takesWebSocket?.(exchange) === true;
  }

  #answer(request: HttpRequest, exchange: HttpExchange): void {
    const fail = (error: unknown): void => {
      this.#options.log.warn("failed to answer HTTP request", { path: request.path, error });
      if (exchange.hasBegun) exchange.abandon();
      else sendPlainError(exchange, 500, "internal server error");
    };
    try {
      const response = this.#options.handler(request);
      if (response === undefined) sendPlainError(exchange, 404, "404 page not found");
      else if (response instanceof Promise)
        response.then((later) => send(later, exchange)).catch(fail);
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
  const { method, url, headers, origin } = exchange;
  const question = url.indexOf("?");
  return {
    method,
    path: question < 0 ? url : url.slice(0, question),
    query: new URLSearchParams(question < 0 ? "" : url.slice(question + 1)),
    header: (name) => headers[name.toLowerCase()],
    remoteAddress: origin.remoteAddress,
    mayBeRebound: mayBeReboundRead(rules, exchange),
  };
}

// Restricts HTTP requests from browsers: --cors and --host-whitelist, with etcd's texts.
//
// Any web page can send requests to any address that its reader's machine reaches, such as a member
// on that machine. A browser only keeps the response from the page, and asks nobody before it sends
// a plain POST or opens a WebSocket. But it says which page asks, in headers that no page can
// change:
//
//   Origin           the page's scheme, host and port; in all requests but simple GETs
//   Sec-Fetch-Site   how the page's site is related to ours; only with TLS or on the same machine
//
// Other clients are never rejected here. They send neither header, except for WebSocket libraries,
// which make up an Origin (see `pageOriginOf`).

export interface AccessRules {
  /**
   * --cors: the origins whose pages may use the API; "*" allows all. An empty list allows pages of
   * the same site and of the browser's own machine. null sends no CORS headers, and no page can
   * read.
   */
  readonly cors: readonly string[] | null;
  /** --host-whitelist: the allowed Host names of plain HTTP; empty or "*" allows all. */
  readonly hostWhitelist: readonly string[];
  /** Names under which clients reach this member. Its own pages may call it there. */
  readonly ownNames?: readonly string[] | undefined;
  /** Reports whether names in certificates are users, which the JSON gateway does not know. */
  readonly namesAreUsers?: (() => boolean) | undefined;
}

export const openToAll: AccessRules = { cors: ["*"], hostWhitelist: [] };

/**
 * The gateway does not authenticate by the client's certificate, so a call would have no user.
 * Like etcd, it returns this error instead. The console knows that, and logs in with a password.
 */
const NAME_IGNORED =
  "CommonName of client sending a request against gateway will be ignored and not used as expected";

function isNamedAtGateway({ url, origin, headers }: HttpExchange): boolean {
  if (headers["quorate-console"] !== undefined) return false;
  return /^\/v3(beta)?\//.test(url) && origin.commonName !== "";
}

/** Checks Host and writes the CORS headers. Returns false when the request is answered. */
function admit(rules: AccessRules, exchange: HttpExchange): boolean {
  const { headers, isSecure } = exchange;
  const host = hostName(headers["host"] ?? "");
  if (!isSecure && !allows(rules.hostWhitelist, host)) {
    sendPlainError(exchange, 421, unknownHost(host));
    return false;
  }
  if (isSecure && rules.namesAreUsers?.() === true && isNamedAtGateway(exchange)) {
    sendPlainError(exchange, 400, NAME_IGNORED);
    return false;
  }
  if (rules.cors === null) return true;
  const origin = pageOriginOf(exchange);
  if (!mayAsk(rules.cors, exchange, origin) || isRebound(rules, exchange, origin)) {
    sendPlainError(exchange, 403, foreignPage(origin));
    return false;
  }
  // As in etcd, clients that are no browser see these headers as well.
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
 * remove headers in a WebSocket handshake, so the headers of every browser tell the two apart.
 */
function pageOriginOf({ headers, method }: HttpExchange): string | undefined {
  const isHandshake = method === "GET" && headers["sec-websocket-key"] !== undefined;
  const isBrowser =
    headers["user-agent"]?.startsWith("Mozilla/") === true ||
    headers["accept-language"] !== undefined;
  return isHandshake && !isBrowser ? undefined : headers["origin"];
}

/** Reports whether the page that has sent a request may do so. True for clients without a page. */
function mayAsk(
  cors: readonly string[],
  { headers, isSecure }: HttpExchange,
  origin: string | undefined,
): boolean {
  const { host = "" } = headers;
  const site = headers["sec-fetch-site"];
  if (cors.includes("*")) return true;
  // A user who follows a link leaves the page, which cannot read the response.
  if (origin === undefined)
    return site !== "cross-site" || headers["sec-fetch-mode"] === "navigate";
  const isOwn = site === "same-origin" || origin === `${isSecure ? "https" : "http"}://${host}`;
  if (isOwn || isListed(cors, origin)) return true;
  if (cors.length > 0) return false;
  // Extensions of browsers and desktop programs have schemes that no web site has.
  if (origin !== "null" && !/^https?:/.test(origin)) return true;
  const pageHost = pageHostOf(origin);
  return site === "same-site" || isThisMachine(pageHost) || pageHost === hostName(host);
}

// DNS rebinding: an attacker serves a page from a name that they control, then points the name at
// the member. The browser treats the member as the page's own origin, so the request looks exactly
// like one from /console. Only the name differs. Ports prove nothing, because any port mapping
// changes them. A page is therefore accepted only under a name that an attacker cannot control.

/** Names that public DNS cannot resolve: single labels, Kubernetes names and private-use zones. */
const PRIVATE_NAME = /^[^.]*$|\.(?:svc|cluster\.local|internal|home\.arpa)\.?$/;

/** Reports whether an attacker could have pointed the request's Host at this member. */
function isRebindableHost(rules: AccessRules, { headers, isSecure }: HttpExchange): boolean {
  // The browser would have rejected the member's certificate for the attacker's name.
  if (isSecure) return false;
  const name = hostName(headers["host"] ?? "");
  if (isIP(name) !== 0 || isThisMachine(name) || PRIVATE_NAME.test(name)) return false;
  return rules.ownNames?.includes(name) !== true && !rules.hostWhitelist.includes(name);
}

/** Reports whether a page is calling its own host under a name that may have been rebound. */
function isRebound(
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
  const isOwnHost = pageHostOf(origin) === hostName(headers["host"] ?? "");
  return isOwnHost && isRebindableHost(rules, exchange);
}

/**
 * Reports whether a rebound page may have sent a request without Origin, that is, a simple GET.
 * Browsers always send Accept-Language, and never send Sec-Fetch-Mode to such a host. A probe or an
 * operator's browser can look the same, so the handler redacts its response instead of rejecting.
 */
function mayBeReboundRead(rules: AccessRules, exchange: HttpExchange): boolean {
  const { headers } = exchange;
  if (headers["accept-language"] === undefined || headers["sec-fetch-mode"] !== undefined) {
    return false;
  }
  return isRebindableHost(rules, exchange);
}

function pageHostOf(origin: string): string {
  return hostName(origin.slice(origin.indexOf("://") + 3));
}

function isThisMachine(name: string): boolean {
  return name === "localhost" || name === "::1" || /^127\.[\d.]+$|\.localhost$/.test(name);
}

/** Reports whether --cors allows an origin. The flag needs a port, which browsers leave out. */
function isListed(cors: readonly string[], origin: string): boolean {
  return cors.some((one) => one === "*" || one === origin || originOf(one) === origin);
}

function originOf(url: string): string | undefined {
  return URL.canParse(url) ? new URL(url).origin : undefined;
}

function foreignPage(origin: string | undefined): string {
  const from = origin !== undefined && URL.canParse(origin) ? new URL(origin) : undefined;
  if (from === undefined) return "pages of other sites may not use this member: see --cors";
  const port = from.port || (from.protocol === "https:" ? 443 : 80);
  const flag = `--cors=${from.protocol}//${from.hostname}:${port}`;
  return `pages of ${from.origin} may not use this member: start it with ${flag} to allow them`;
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
