// HTTP client for all peer traffic except rafthttp's long-lived streams: Raft messages sent as
// individual POSTs (etcd's "pipeline"), snapshots, probes and other requests. Connections are
// pooled, with a shorter idle timeout than etcd's server has. In an idle cluster, the periodic
// requests keep one connection to each peer open (periodic-queue.ts).

import type { Agent, ClientRequest, IncomingMessage, RequestOptions } from "node:http";
import type { ConnectionOptions, SecureContext } from "node:tls";
import type { PeerRequest, PeerResponse } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { attempt, type Task, waitFor } from "../../io/task.ts";
import { nodeHttp, nodeHttps } from "../lazy-node.ts";
import { tcpOptions } from "../tcp.ts";
import { type DialOptions, peerAddress } from "./dial.ts";
import { peerErrorOf } from "./network-error.ts";
import type { PeerTls } from "./peer-tls.ts";
import { PeriodicQueue } from "./periodic-queue.ts";

/**
 * Limits how long a connection may be idle. etcd's server closes idle connections after 5 s;
 * closing them earlier avoids sending a request to a connection that is being closed.
 */
const IDLE_TIMEOUT_MS = 4000;
/**
 * A follower forwards lease renewals to an etcd leader over many connections. This limit is large
 * enough to keep them in the pool.
 */
const MAX_IDLE_CONNECTIONS = 512;
const AGENT_OPTIONS = {
  keepAlive: true,
  timeout: IDLE_TIMEOUT_MS,
  maxFreeSockets: MAX_IDLE_CONNECTIONS,
};
/** Large enough for a member list and similar responses. */
const MAX_RESPONSE_BYTES = 16 * 1024 * 1024;

interface HttpCall extends PeerRequest {
  /** A peer URL. */
  readonly url: string;
  /** Timeout for the whole call. */
  readonly timeoutMs: number;
}

interface SecurePool {
  readonly agent: Agent;
  readonly context: SecureContext | undefined;
}

export class HttpClient implements DialOptions {
  readonly tls: PeerTls | undefined;
  readonly localAddress: string | undefined;
  readonly #periodicQueue = new PeriodicQueue();
  #isClosed = false;
  #plainPool: Agent | null = null;
  /** By host. Adding a pool removes those without connections. */
  readonly #securePools = new Map<string, SecurePool>();

  constructor({ tls, localAddress }: DialOptions) {
    this.tls = tls;
    this.localAddress = localAddress;
  }

  /** Calls `done` once. Returns a function that cancels the call without calling `done`. */
  call(call: HttpCall, done: (response: PeerResponse | PeerError) => void): () => void {
    let request: ClientRequest | undefined;
    let leaveQueue: (() => void) | undefined;
    let isDone = false;
    const cancel = (): void => {
      isDone = true;
      clearTimeout(timer);
      leaveQueue?.();
      request?.destroy();
    };
    const finish = (response: PeerResponse | Error): void => {
      if (isDone) return;
      // The connection of a complete response returns to the pool.
      if (!(response instanceof Error)) request = undefined;
      cancel();
      done(response instanceof Error ? peerErrorOf(response, peerAddress(call.url)) : response);
    };
    const timer = setTimeout(() => finish(new PeerError("timeout", "i/o timeout")), call.timeoutMs);
    const send = (canRetry: boolean): void => {
      const { body, headers } = call;
      // Set Content-Length explicitly, because a GET request can have a body only with this header.
      const length = body === undefined ? {} : { "Content-Length": String(body.length) };
      try {
        // A request that was queued or is being retried would otherwise reopen the pool.
        if (this.#isClosed) throw new Error("use of closed network connection");
        const opened = this.open(call, { ...headers, ...length });
        request = opened;
        opened.on("response", (response) => readResponse(response, finish));
        opened.on("error", (error: Error & { code?: string }) => {
          const isPooledConnectionReset = opened.reusedSocket && error.code === "ECONNRESET";
          if (isPooledConnectionReset && canRetry && !isDone) send(/* canRetry */ false);
          else finish(error);
        });
        opened.end(body);
      } catch (error) {
        // Never call `done` synchronously.
        process.nextTick(finish, new PeerError("local", (error as Error).message));
      }
    };
    // If a pooled connection is reset, an idempotent request is retried once. No other is, because
    // the peer may have processed it, and a proposal would then be applied twice.
    const start = (): void => send(/* canRetry */ call.isIdempotent ?? call.method === "GET");
    if (call.isPeriodic === true) leaveQueue = this.#periodicQueue.add(call.url, start);
    else start();
    return cancel;
  }

  /** The task form of `call`. It returns an error instead of throwing it. */
  fetch(call: HttpCall): Task<PeerResponse | Error> {
    return attempt(waitFor<PeerResponse>((resume) => this.call(call, resume)));
  }

  /**
   * Starts the request. The caller sends the body and listens for the response.
   * @throws Error for an invalid URL or unreadable certificate files
   */
  open(call: HttpCall, headers: Readonly<Record<string, string>>): ClientRequest {
    const address = peerAddress(call.url);
    if (address.invalidReason !== null) throw new Error(address.invalidReason);
    const destination =
      address.socketPath === null
        ? { ...tcpOptions(address.host, address.port, this.localAddress), headers: {} }
        : { socketPath: address.socketPath, headers: { Host: address.authority } };
    const options: RequestOptions = {
      ...destination,
      method: call.method,
      path: call.path,
      headers: { ...destination.headers, ...headers },
    };
    const bypassesPool = call.bypassesPool === true;
    if (!address.isSecure) {
      return nodeHttp().request({ ...options, agent: bypassesPool ? false : this.#plainAgent() });
    }
    const tls = this.tls?.clientOptions(address.host);
    const agent = bypassesPool ? false : this.#secureAgent(address.host, tls);
    return nodeHttps().request({ ...options, ...tls, agent });
  }

  close(): void {
    this.#isClosed = true;
    this.#plainPool?.destroy();
    for (const { agent } of this.#securePools.values()) agent.destroy();
  }

  #plainAgent(): Agent {
    this.#plainPool ??= new (nodeHttp().Agent)(AGENT_OPTIONS);
    return this.#plainPool;
  }

  /**
   * Returns an agent for the host and the current certificates. After a rotation, old connections
   * and sessions are not reused, but requests in flight on them still finish.
   *
   * Each host has its own agent, because Node.js 24 reuses no connection whose
   * `checkServerIdentity` is an option of the request only.
   */
  #secureAgent(host: string, tls: ConnectionOptions | undefined): Agent {
    const pools = this.#securePools;
    const pool = pools.get(host);
    const context = tls?.secureContext;
    if (pool !== undefined && pool.context === context) return pool.agent;
    for (const [otherHost, { agent }] of pools) {
      if (Object.keys({ ...agent.sockets, ...agent.freeSockets }).length === 0)
        pools.delete(otherHost);
    }
    const agent = new (nodeHttps().Agent)({ ...AGENT_OPTIONS, ...tls });
    pools.set(host, { agent, context });
    return agent;
  }
}

/** Collects the whole response. */
export function readResponse(
  response: IncomingMessage,
  done: (response: PeerResponse | Error) => void,
): void {
  const chunks: Buffer[] = [];
  let bytes = 0;
  response.on("data", (chunk: Buffer) => {
    bytes += chunk.length;
    if (bytes > MAX_RESPONSE_BYTES)
      response.destroy(new PeerError("invalid-response", "response too large"));
    else chunks.push(chunk);
  });
  response.on("end", () => {
    const headers: Record<string, string> = {};
    for (const [name, value] of Object.entries(response.headers)) headers[name] = String(value);
    done({ status: response.statusCode ?? 0, headers, body: Buffer.concat(chunks) });
  });
  response.on("error", (error) => done(error));
}
