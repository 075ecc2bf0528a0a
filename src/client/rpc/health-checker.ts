// Active health checking and failover, which run only while the client has calls in progress.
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
// If no member has a leader, no calls fail over, so that an election does not make the client
// recreate every watch.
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
const TICK_MS = 100;
/** The interval between probes of one member. A probe costs the member about 20 µs. */
const PROBE_INTERVAL_MS = 300;
/** The shorter probe interval while any member is unhealthy, to detect a new leader sooner. */
const FAST_PROBE_INTERVAL_MS = 200;
/** A probe times out after this delay, which exceeds any pause expected of a healthy member. */
const PROBE_TIMEOUT_MS = 1_000;
/**
 * How long to wait before reconnecting to an unhealthy member when there is no healthy alternative.
 * Reconnecting rarely helps in that case, so the delay is longer than an election and doubles after
 * each attempt.
 */
const RECONNECT_BACKOFF_MS = 3_000;
const MAX_RECONNECT_BACKOFF_MS = 60_000;
/**
 * A member that times out again within this interval after a reconnect is presumed to be
 * overloaded, so the client does not reconnect again immediately.
 */
const OVERLOAD_WINDOW_MS = 10_000;
/** How long non-retryable calls keep waiting for an unhealthy member, which may only be busy. */
const GRACE_MS = 250;
/**
 * Replaces `GRACE_MS` when no other member is healthy. For comparison, the server's own timeout for
 * writes is 7 s.
 */
const LAST_MEMBER_GRACE_MS = 5_000;

const UNRESPONSIVE = new RpcError(Code.Unavailable, "the member is not responding");
const DRAINING = new RpcError(Code.Unavailable, "the server is going away");
const LEADER_REQUIRED = { hasleader: "true" };

/** A connection, its open calls and its member's health. */
export class Route {
  readonly connection: Connection;
  readonly openCalls: Set<OpenCall> = new Set();
  /** Why the member is unhealthy, or undefined if it is healthy. */
  healthError: RpcError | undefined;

  constructor(connection: Connection) {
    this.connection = connection;
  }

  get isReady(): boolean {
    return this.connection.state === "ready";
  }
}

/** Probe state for one route. */
class ProbeState {
  /** Holds at most one probe. It is a set because `Connection.unary` registers calls in a set. */
  readonly probes: Set<OpenCall> = new Set();
  lastProbeSentMs: number = Number.NEGATIVE_INFINITY;
  /** The last value of `Connection.progress`, and when it was first seen. */
  progress: number | undefined;
  lastProgressMs = 0;
  /** When the member became unhealthy. */
  unhealthySinceMs = 0;
  /** When the member last reported that it has a leader. */
  lastHealthyMs: number = Number.NEGATIVE_INFINITY;
  /** When the last probe completed or timed out. */
  lastProbeEndedMs = 0;
  lastReconnectMs: number = Number.NEGATIVE_INFINITY;
  /** How long to wait before reconnecting to this member while no other member is healthy. */
  backoffMs = 0;
}

export class HealthChecker {
  readonly #probeStates = new WeakMap<Route, ProbeState>();
  readonly #routes: readonly Route[];
  readonly #clock: Clock;

  constructor(routes: readonly Route[], clock: Clock) {
    this.#routes = routes;
    this.#clock = clock;
  }

  /**
   * Sends the probes that are due. Members without open calls are probed too, because they are
   * failover targets. Returns the delay until the next run, or undefined if no call is open.
   */
  run(): number | undefined {
    const isIdle = this.#routes.every(({ openCalls }) => openCalls.size === 0);
    const hasUnhealthy = this.#routes.some(({ healthError }) => healthError !== undefined);
    for (const route of this.#routes) {
      // Cancel the probes of an idle client, because they would keep the process from exiting.
      if (isIdle) abortAll(this.#probeState(route).probes, CONTEXT_CANCELED);
      else this.#probeIfDue(route, hasUnhealthy ? FAST_PROBE_INTERVAL_MS : PROBE_INTERVAL_MS);
      if (!isIdle && route.healthError !== undefined)
        this.#failOver(route, this.#clock.monotonicMs());
    }
    return isIdle ? undefined : TICK_MS;
  }

  /** How long all reachable members have been unhealthy, or 0 if any member is healthy. */
  get unhealthyMs(): number {
    const candidates = this.#routes.filter(({ isReady, healthError }) => isReady || healthError);
    if (candidates.length === 0 || candidates.some(({ healthError }) => !healthError)) return 0;
    const lastMs = candidates.reduce(
      (ms, route) => Math.max(ms, this.#probeState(route).unhealthySinceMs),
      0,
    );
    return this.#clock.monotonicMs() - lastMs;
  }

  #probeState(route: Route): ProbeState {
    let state = this.#probeStates.get(route);
    if (state === undefined) {
      state = new ProbeState();
      this.#probeStates.set(route, state);
      route.connection.onChange(() => this.#failOverDraining(route));
    }
    return state;
  }

  /**
   * Fails over the retryable calls on a connection that is draining, for example after GOAWAY. Such
   * a connection is in state "failed" but still has open calls. It is no longer probed, so nothing
   * else would move those calls, and an open watch would delay the member's shutdown.
   */
  #failOverDraining({ connection, openCalls }: Route): void {
    if (connection.state !== "failed" || openCalls.size === 0) return;
    const retryableCalls = new Set([...openCalls].filter(({ isRetryable }) => isRetryable));
    this.#clock.after(GRACE_MS, () => abortAll(retryableCalls, DRAINING)).unref?.();
  }

  /**
   * Sends a probe if the previous one was sent at least `intervalMs` ago. If a probe is still
   * pending, checks whether it has timed out instead.
   */
  #probeIfDue(route: Route, intervalMs: number): void {
    if (!route.isReady) return;
    const state = this.#probeState(route);
    if (state.probes.size === 0) {
      if (this.#ageMs(state.lastProbeSentMs) >= intervalMs) void this.#probe(route);
    } else if (this.#hasTimedOut(route)) {
      // If the event loop was blocked, the response may already be in the socket buffer.
      this.#clock.setImmediate(() => {
        if (this.#hasTimedOut(route)) abortAll(state.probes, UNRESPONSIVE);
      });
    }
  }

  #hasTimedOut(route: Route): boolean {
    const state = this.#probeState(route);
    if (state.progress !== route.connection.progress) this.#recordProgress(route);
    return this.#ageMs(state.lastProgressMs) >= PROBE_TIMEOUT_MS;
  }

  #recordProgress(route: Route): void {
    const state = this.#probeState(route);
    state.progress = route.connection.progress;
    state.lastProgressMs = this.#clock.monotonicMs();
  }

  /**
   * Returns the time since `sinceMs`. Adds half a tick, so that timer imprecision does not delay an
   * action by a whole tick.
   */
  #ageMs(sinceMs: number): number {
    return this.#clock.monotonicMs() - sinceMs + TICK_MS / 2;
  }

  async #probe(route: Route): Promise<void> {
    const state = this.#probeState(route);
    const options = { metadata: LEADER_REQUIRED, openCalls: state.probes };
    state.lastProbeSentMs = this.#clock.monotonicMs();
    this.#recordProgress(route);
    let healthError: RpcError | undefined;
    try {
      await route.connection.unary(HealthPaths.Check, new Uint8Array(0), options);
    } catch (error) {
      // A probe that we canceled, or whose connection was lost, says nothing about the member's
      // health.
      if (error === CONTEXT_CANCELED || !route.isReady) return;
      // Only these two errors make the member unhealthy. Any other error proves that it is
      // responding.
      if (error === UNRESPONSIVE || isError(error, Errors.NoLeader))
        healthError = error as RpcError;
    }
    const nowMs = this.#clock.monotonicMs();
    state.lastProbeEndedMs = nowMs;
    if (healthError === undefined) {
      state.lastHealthyMs = nowMs;
      // After a timeout, `#failOver` reconnects but leaves the old socket open. The member is now
      // responding, so the old socket caused the timeout. Close it.
      if (route.healthError === UNRESPONSIVE) route.connection.closeReplaced?.();
    } else if (route.healthError === undefined) {
      state.unhealthySinceMs = nowMs;
      // The connection may be half-open, in which case reconnecting helps immediately. A backoff of
      // half a tick postpones the reconnect only until about the next tick.
      const mayBeHalfOpen =
        healthError === UNRESPONSIVE && nowMs - state.lastReconnectMs > OVERLOAD_WINDOW_MS;
      state.backoffMs = mayBeHalfOpen ? TICK_MS / 2 : RECONNECT_BACKOFF_MS;
    }
    const hasChanged = route.healthError !== healthError;
    route.healthError = healthError;
    for (const other of this.#routes) {
      if (other.healthError !== undefined) this.#failOver(other, nowMs);
      // Probe the others now, because failover needs a member that is known to be healthy.
      else if (healthError !== undefined && hasChanged) this.#probeIfDue(other, 0);
    }
  }

  /** Fails over the calls to an unhealthy member, and reconnects if that may help. */
  #failOver(route: Route, nowMs: number): void {
    const { connection, openCalls, healthError } = route;
    const state = this.#probeState(route);
    const { probes, unhealthySinceMs, lastReconnectMs, lastProbeEndedMs, backoffMs } = state;
    const isAlternative = (other: Route): boolean =>
      other.isReady &&
      other.healthError === undefined &&
      this.#probeState(other).lastHealthyMs >= unhealthySinceMs;
    const hasNoAlternative = !this.#routes.some(isAlternative);
    const sinceMs = Math.max(unhealthySinceMs, lastReconnectMs);
    // Do nothing until the connection is ready and a probe has ended since the last reconnect.
    // Until then, `healthError` describes the previous connection.
    if (!route.isReady || lastProbeEndedMs < lastReconnectMs) return;
    if (hasNoAlternative && nowMs - sinceMs < backoffMs) return;
    if (hasNoAlternative) {
      state.backoffMs = Math.min(
        Math.max(RECONNECT_BACKOFF_MS, 2 * backoffMs),
        MAX_RECONNECT_BACKOFF_MS,
      );
    }
    for (const call of [...openCalls]) if (call.isRetryable) call.abort(healthError!);
    // Reconnect if the socket may be dead, if there is no other member to use, or if non-retryable
    // calls remain (they fail after the grace period). The address may be a load balancer, so a new
    // connection may reach a healthy member.
    if (
      (healthError === UNRESPONSIVE || hasNoAlternative || openCalls.size > 0) &&
      nowMs - lastReconnectMs >= RECONNECT_BACKOFF_MS
    ) {
      state.lastReconnectMs = nowMs;
      abortAll(probes, CONTEXT_CANCELED);
      connection.reconnect?.(
        healthError!.message,
        hasNoAlternative ? LAST_MEMBER_GRACE_MS : GRACE_MS,
      );
    }
  }
}

function abortAll(openCalls: Set<OpenCall>, error: RpcError): void {
  for (const call of [...openCalls]) call.abort(error);
}
