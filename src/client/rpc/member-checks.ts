// Active health checking and failover, which run only while calls are open.
//
// A connection can look fine although its member cannot serve requests, because the member is
// partitioned from its peers or the network is dropping its responses. Calls would then wait for
// their deadlines, and watches would wait forever. The client therefore probes every member about
// three times per second to check that it has a leader:
//
//   healthy ── no leader, or no response for 1 s ──► unhealthy: new calls avoid it, and retryable
//     ▲                                               │ calls fail over as soon as another member
//     └──────────────── has a leader ◄────────────────┘ reports a leader
//
// A probe queues behind other calls on its connection. Its timeout is therefore measured from the
// last data transfer (`Connection.progress`), so that a slow link is not mistaken for a dead
// member.
//
// Failover takes less than two default election timeouts (2 s): up to 0.3 s until the next probe,
// plus 1 s until it times out or the member notices that it has no leader. Reads and watches fail
// over at that point, and non-retryable writes fail 0.25 s later.

import type { Clock } from "../../io/io.ts";
import type { Connection } from "../../net/grpc/client.ts";
import type { OpenCall } from "../../net/grpc/client-call.ts";
import { CONTEXT_CANCELED } from "../../net/grpc/client-errors.ts";
import { Errors } from "../../wire/errors.ts";
import { HealthPaths } from "../../wire/generated/paths/health.ts";
import { Code, isError, RpcError } from "../../wire/status.ts";

/** How often to check for probes that are due or have timed out. */
const LOOK_MS = 100;
/** A probe costs a member about 20 µs. */
const CHECK_MS = 300;
/** The shorter probe interval while any member is unhealthy, to detect a new leader sooner. */
const CHECK_AGAIN_MS = 200;
/** Longer than any pause that a healthy member is expected to have. */
const SILENCE_MS = 1_000;
/**
 * How long to stay with an unhealthy member when there is no alternative. Longer than an election,
 * and doubled each time, because reconnecting rarely helps in that case.
 */
const ALONE_MS = 3_000;
const ALONE_MAX_MS = 60_000;
/** A member that times out again this soon after a reconnect is presumed to be overloaded. */
const OVERLOAD_MS = 10_000;
/** How long non-retryable calls keep waiting for an unhealthy member, which may only be busy. */
const GRACE_MS = 250;
/** The grace period when there is no alternative. The server itself times out writes after 7 s. */
const GRACE_ALONE_MS = 5_000;

const SILENT = new RpcError(Code.Unavailable, "the member is not responding");
const RETIRED = new RpcError(Code.Unavailable, "the server is going away");
const LEADER_REQUIRED = { hasleader: "true" };

/** A connection, its open calls and its member's health. */
export class Route {
  readonly connection: Connection;
  readonly calls: Set<OpenCall> = new Set();
  /** Why the member is unhealthy, or undefined if it is healthy. */
  fault: RpcError | undefined;

  constructor(connection: Connection) {
    this.connection = connection;
  }

  get isReady(): boolean {
    return this.connection.state === "ready";
  }
}

/** Probe state for one route. */
class Health {
  /** The pending probe, if any. */
  readonly checks: Set<OpenCall> = new Set();
  askedMs: number = Number.NEGATIVE_INFINITY;
  /** The last value of `Connection.progress`, and when it was first seen. */
  progress: number | undefined;
  progressMs = 0;
  /** When the member became unhealthy. */
  faultMs = 0;
  /** When the member last reported that it has a leader. */
  usefulMs: number = Number.NEGATIVE_INFINITY;
  /** When the last probe completed or timed out. */
  judgedMs = 0;
  renewedMs: number = Number.NEGATIVE_INFINITY;
  /** How long to stay with the member while there is no healthy alternative. */
  patienceMs = 0;
}

export class MemberChecks {
  readonly #healths = new WeakMap<Route, Health>();
  readonly #routes: readonly Route[];
  readonly #clock: Clock;

  constructor(routes: readonly Route[], clock: Clock) {
    this.#routes = routes;
    this.#clock = clock;
  }

  /**
   * Sends the probes that are due, including to idle members, which are failover targets. Returns the
   * delay until the next run, or undefined if no call is open.
   */
  run(): number | undefined {
    const isIdle = this.#routes.every(({ calls }) => calls.size === 0);
    const hasFault = this.#routes.some(({ fault }) => fault !== undefined);
    for (const route of this.#routes) {
      // A pending probe would keep the process alive.
      if (isIdle) end(this.#healthOf(route).checks, CONTEXT_CANCELED);
      else this.#check(route, hasFault ? CHECK_AGAIN_MS : CHECK_MS);
      if (!isIdle && route.fault !== undefined) this.#leave(route, this.#clock.monotonicMs());
    }
    return isIdle ? undefined : LOOK_MS;
  }

  /** See `CallEngine.unhealthyMs`. */
  get uselessMs(): number {
    const known = this.#routes.filter(({ isReady, fault }) => isReady || fault);
    if (known.length === 0 || known.some(({ fault }) => !fault)) return 0;
    const lastMs = known.reduce((ms, route) => Math.max(ms, this.#healthOf(route).faultMs), 0);
    return this.#clock.monotonicMs() - lastMs;
  }

  #healthOf(route: Route): Health {
    let health = this.#healths.get(route);
    if (health === undefined) {
      health = new Health();
      this.#healths.set(route, health);
      route.connection.onChange(() => this.#leaveRetired(route));
    }
    return health;
  }

  /**
   * Fails over the calls on a draining connection, as after GOAWAY. Probes no longer reach its
   * member, and an open watch would delay that member's shutdown.
   */
  #leaveRetired({ connection, calls }: Route): void {
    if (connection.state !== "failed" || calls.size === 0) return;
    const movable = new Set([...calls].filter(({ isMovable }) => isMovable));
    this.#clock.after(GRACE_MS, () => end(movable, RETIRED)).unref?.();
  }

  /**
   * Sends a probe if the last is `pauseMs` old, or checks whether the pending probe has timed out.
   */
  #check(route: Route, pauseMs: number): void {
    if (!route.isReady) return;
    const health = this.#healthOf(route);
    if (health.checks.size === 0) {
      if (this.#ageMs(health.askedMs) >= pauseMs) void this.#ask(route);
    } else if (this.#isSilent(route)) {
      // If the event loop was blocked, the response may already be in the socket buffer.
      this.#clock.endOfTurn(() => {
        if (this.#isSilent(route)) end(health.checks, SILENT);
      });
    }
  }

  #isSilent(route: Route): boolean {
    const health = this.#healthOf(route);
    if (health.progress !== route.connection.progress) this.#noteProgress(route);
    return this.#ageMs(health.progressMs) >= SILENCE_MS;
  }

  #noteProgress(route: Route): void {
    const health = this.#healthOf(route);
    health.progress = route.connection.progress;
    health.progressMs = this.#clock.monotonicMs();
  }

  /** Rounds up by half a tick, so that timer imprecision does not delay an action by a whole tick. */
  #ageMs(sinceMs: number): number {
    return this.#clock.monotonicMs() - sinceMs + LOOK_MS / 2;
  }

  async #ask(route: Route): Promise<void> {
    const health = this.#healthOf(route);
    const options = { metadata: LEADER_REQUIRED, openCalls: health.checks };
    health.askedMs = this.#clock.monotonicMs();
    this.#noteProgress(route);
    let fault: RpcError | undefined;
    try {
      await route.connection.unary(HealthPaths.Check, new Uint8Array(0), options);
    } catch (error) {
      // A lost connection or an idle client says nothing about the member's health.
      if (error === CONTEXT_CANCELED || !route.isReady) return;
      // Any other error still proves that the member is responding.
      if (error === SILENT || isError(error, Errors.NoLeader)) fault = error as RpcError;
    }
    const nowMs = this.#clock.monotonicMs();
    health.judgedMs = nowMs;
    if (fault === undefined) {
      health.usefulMs = nowMs;
      // The member is healthy, so the problem was the previous connection.
      if (route.fault === SILENT) route.connection.endRenewed?.();
    } else if (route.fault === undefined) {
      health.faultMs = nowMs;
      // The connection may be half-open, in which case reconnecting helps immediately.
      const isForgotten = fault === SILENT && nowMs - health.renewedMs > OVERLOAD_MS;
      health.patienceMs = isForgotten ? LOOK_MS / 2 : ALONE_MS;
    }
    const isNew = route.fault !== fault;
    route.fault = fault;
    for (const other of this.#routes) {
      if (other.fault !== undefined) this.#leave(other, nowMs);
      // Probe the others now, because failover needs a member that is known to be healthy.
      else if (fault !== undefined && isNew) this.#check(other, 0);
    }
  }

  /** Fails over the calls to an unhealthy member, and reconnects if that may help. */
  #leave(route: Route, nowMs: number): void {
    const { connection, calls, fault } = route;
    const health = this.#healthOf(route);
    const { checks, faultMs, renewedMs, judgedMs, patienceMs } = health;
    const isBetter = (other: Route): boolean =>
      other.isReady && other.fault === undefined && this.#healthOf(other).usefulMs >= faultMs;
    const isAlone = !this.#routes.some(isBetter);
    const sinceMs = Math.max(faultMs, renewedMs);
    // Skip if the error was observed on the previous connection.
    if (!route.isReady || judgedMs < renewedMs) return;
    if (isAlone && nowMs - sinceMs < patienceMs) return;
    if (isAlone) {
      health.patienceMs = Math.min(Math.max(ALONE_MS, 2 * patienceMs), ALONE_MAX_MS);
    }
    for (const call of [...calls]) if (call.isMovable) call.abandon(fault!);
    // The address may be a load balancer, so a new connection may reach a healthy member.
    if ((fault === SILENT || isAlone || calls.size > 0) && nowMs - renewedMs >= ALONE_MS) {
      health.renewedMs = nowMs;
      end(checks, CONTEXT_CANCELED);
      connection.renew?.(fault!.message, isAlone ? GRACE_ALONE_MS : GRACE_MS);
    }
  }
}

function end(calls: Set<OpenCall>, error: RpcError): void {
  for (const call of [...calls]) call.abandon(error);
}
