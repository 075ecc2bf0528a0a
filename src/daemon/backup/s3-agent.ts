// Connects the AWS SDK to an object store, directly or through the proxy in HTTP_PROXY or
// HTTPS_PROXY. Unlike the aws CLI, the SDK for JavaScript ignores those variables.

import type { X509Certificate } from "node:crypto";
import { type ClientRequest, Agent as HttpAgent } from "node:http";
import { Agent as HttpsAgent } from "node:https";
import type { Socket } from "node:net";
import {
  checkServerIdentity,
  type PeerCertificate,
  type SecureContext,
  type TLSSocket,
} from "node:tls";
import { Agent, type AgentConnectOpts } from "agent-base";
import { HttpProxyAgent } from "http-proxy-agent";
import { HttpsProxyAgent } from "https-proxy-agent";
import { socketLookup } from "../../net/connect.ts";
import { serverChainError } from "../../net/tls/chains.ts";
import { makeContext, parseCas } from "../../net/tls/context.ts";
import { limitRequest, TimeoutError } from "./s3-limits.ts";

/** Includes a proxy's response to CONNECT. */
export const CONNECT_TIMEOUT_MS = 5000;

/** Verifies both the store and an HTTPS proxy. */
interface S3Trust {
  readonly secureContext: SecureContext;
  /** The CAs in `secureContext`. */
  readonly cas: readonly X509Certificate[];
}

/** As for every other connection, an intermediate CA in `ca` is a trust anchor too. */
export function s3Trust(ca: Buffer[]): S3Trust {
  const options = { ca, allowPartialTrustChain: true };
  return { secureContext: makeContext(options), cas: parseCas(ca) };
}

/**
 * Chooses the route for each request, because the SDK also sends its requests for credentials
 * through this agent, and NO_PROXY may list only one of the two hosts.
 */
export class S3Agent extends Agent {
  readonly #trust: S3Trust;
  /** The agents that hold the connections, by proxy URL. */
  readonly #routes = new Map<string | undefined, HttpAgent>();

  constructor(protocol: "http:" | "https:", trust: S3Trust) {
    super({ keepAlive: true });
    this.protocol = protocol;
    this.#trust = trust;
  }

  /** The base class would guess this from a stack trace. */
  override isSecureEndpoint(): boolean {
    return this.protocol === "https:";
  }

  /** Returns the agent that sends the request. That agent receives `options`. */
  override connect(request: ClientRequest, options: AgentConnectOpts): HttpAgent {
    limitRequest(request);
    const proxy = proxyFor(new URL(`${this.protocol}//${request.getHeader("host")}`), process.env);
    if (options.secureEndpoint) {
      // HttpsProxyAgent applies its own TLS options only to the proxy. And in a tunnel to an IP
      // address, Node would check the certificate against the proxy's name.
      options.secureContext = this.#trust.secureContext;
      options.checkServerIdentity = (_name, linked) =>
        this.#verify(request.host, linked, (request.socket ?? undefined) as TLSSocket | undefined);
    }
    if (!this.#routes.has(proxy)) this.#routes.set(proxy, this.#createRoute(proxy));
    return this.#routes.get(proxy)!;
  }

  #verify(host: string, linked: PeerCertificate, socket?: TLSSocket): Error | undefined {
    const reason = serverChainError({ linked, socket, cas: this.#trust.cas });
    return reason === null ? checkServerIdentity(host, linked) : new Error(reason);
  }

  #createRoute(proxy: string | undefined): HttpAgent {
    const direct = { keepAlive: true, lookup: socketLookup() };
    if (proxy === undefined)
      return this.isSecureEndpoint() ? new HttpsAgent(direct) : new HttpAgent(direct);
    const options = {
      ...direct,
      secureContext: this.#trust.secureContext,
      checkServerIdentity: (host: string, linked: PeerCertificate) => this.#verify(host, linked),
    };
    if (this.isSecureEndpoint()) return new TunnelAgent(proxy, options);
    // This agent rewrites an already buffered request for the proxy only on a new connection.
    return new HttpProxyAgent(proxy, { ...options, keepAlive: false });
  }
}

/** The base class waits for the response to CONNECT forever, even if the request has failed. */
class TunnelAgent extends HttpsProxyAgent<string> {
  override async connect(request: ClientRequest, options: AgentConnectOpts): Promise<Socket> {
    const controller = new AbortController();
    const timer = setTimeout(() => controller.abort(), CONNECT_TIMEOUT_MS);
    // The base class opens the connection with these options before it first yields.
    this.connectOpts.signal = controller.signal;
    try {
      return await super.connect(request, options);
    } catch (error) {
      throw controller.signal.aborted
        ? new TimeoutError("the proxy has not opened a tunnel")
        : error;
    } finally {
      clearTimeout(timer);
    }
  }
}

/**
 * Returns the URL of the proxy for `target`, or undefined for a direct connection. The rules are
 * the aws CLI's: lowercase variables take precedence, and NO_PROXY is either "*" or a list of
 * hosts, with optional ports, that also match their subdomains.
 *
 * @throws Error if the proxy's URL is invalid
 */
export function proxyFor(target: URL, env: NodeJS.ProcessEnv): string | undefined {
  const variable = (name: string): string => env[name] ?? env[name.toUpperCase()] ?? "";
  const name = `${target.protocol.slice(0, -1)}_proxy`;
  const proxy = variable(name);
  const exclusions = variable("no_proxy").toLowerCase().split(",");
  const isExcluded = exclusions.some((entry) => {
    const suffix = `.${entry.trim().replace(/^\./, "")}`;
    return (
      suffix === ".*" || [target.hostname, target.host].some((host) => `.${host}`.endsWith(suffix))
    );
  });
  if (proxy === "" || isExcluded) return undefined;
  const url = proxy.includes("://") ? proxy : `http://${proxy}`;
  if (/^https?:/.test(url) && URL.canParse(url)) return url;
  // The message omits the value, because it may contain a password.
  throw new Error(`${name.toUpperCase()} is not a valid http:// or https:// URL`);
}
