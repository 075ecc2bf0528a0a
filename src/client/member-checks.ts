// Finds out which members are of use, while calls are open.
//
// A connection may work although the member behind it is of no use: it is cut off from its peers,
// or the network has swallowed what it said. Calls would wait there for their deadlines, and
// watches for ever. So twice a second the client asks the members that it uses whether they have a
// leader, and looks for a better one if not:
//
//   useful ── no leader, or no response within a second ──► useless: new calls avoid it, and once
//     ▲                                                     │ another member has a leader, the
//     └──────────────────── has a leader ◄──────────────────┘ open ones that may move go there

import type { Clock } from "../io/io.ts";
import type { OpenCall } from "../net/grpc/client-call.ts";
import { CONTEXT_CANCELED } from "../net/grpc/client-errors.ts";
import { ActedErrors } from "../wire/acted-errors.ts";
import { HealthPaths } from "../wire/generated/paths/health.ts";
import { Code, isError, RpcError } from "../wire/status.ts";
import type { Route } from "./balancer.ts";

/** How often members are asked. A question costs a member some 20 µs. */
const CHECK_MS = 500;
/** How often members are asked while one of them is useless: another may soon have a leader. */
const CHECK_AGAIN_MS = 200;
/** A member that does not answer for this long is useless. Pauses of a healthy one are shorter. */
const SILENCE_MS = 1_000;
/**
 * How long to wait for a useless member if there is no other: longer than an election takes, and
 * twice as long each time, because a new connection rarely helps then.
 */
const ALONE_MS = 3_000;
const ALONE_MAX_MS = 60_000;
/** A member that is silent again after so short a time has too much to do for new connections. */
const OVERLOAD_MS = 10_000;
/** How long calls that cannot move may still wait for a useless member: it may only be busy. */
const GRACE_MS = 500;
/** How long calls that cannot move wait for the only member. It gives writes up after 7 s. */
const GRACE_ALONE_MS = 5_000;

const SILENT = new RpcError(Code.Unavailable, "the member does not respond");
const LEADER_REQUIRED = { hasleader: "true" };

/** What is known of the member behind a connection. */
class Health {
  /** The question that the member has not answered yet. */
  readonly checks: Set<OpenCall> = new Set();
  askedMs = 0;
  /** Since when the member is useless. */
  faultMs = 0;
  /** When the member last said that it has a leader. */
  usefulMs: number = Number.NEGATIVE_INFINITY;
  /** When it last answered, or was found silent. */
  judgedMs = 0;
  renewedMs: number = Number.NEGATIVE_INFINITY;
  /** How long to wait for the member while no other one is better. */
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

  /** Asks the members that have calls. Returns when to do so again; undefined if there is none. */
  run(): number | undefined {
    const isIdle = this.#routes.every(({ calls }) => calls.size === 0);
    const hasFault = this.#routes.some(({ fault }) => fault !== undefined);
    for (const route of this.#routes) {
      // An open question would keep the process alive.
      if (isIdle) end(this.#healthOf(route).checks, CONTEXT_CANCELED);
      else if (route.calls.size > 0 || hasFault) this.#check(route);
      if (!isIdle && route.fault !== undefined) this.#leave(route, this.#clock.monotonicMs());
    }
    if (isIdle) return undefined;
    return hasFault ? CHECK_AGAIN_MS : CHECK_MS;
  }

  #healthOf(route: Route): Health {
    const health = this.#healths.get(route) ?? new Health();
    this.#healths.set(route, health);
    return health;
  }

  /** Asks the member whether it has a leader, or looks how long it has not answered. */
  #check(route: Route): void {
    if (!route.isReady) return;
    const { checks, askedMs } = this.#healthOf(route);
    if (checks.size === 0) void this.#ask(route);
    else if (this.#clock.monotonicMs() - askedMs >= SILENCE_MS) {
      // After a long task of this thread, the response may be waiting in the socket.
      this.#clock.endOfTurn(() => end(checks, SILENT));
    }
  }

  async #ask(route: Route): Promise<void> {
    const health = this.#healthOf(route);
    const options = { metadata: LEADER_REQUIRED, openCalls: health.checks };
    health.askedMs = this.#clock.monotonicMs();
    let fault: RpcError | undefined;
    try {
      await route.connection.unary(HealthPaths.Check, new Uint8Array(0), options);
    } catch (error) {
      // The connection is lost, or the client is idle: this says nothing about the member.
      if (error === CONTEXT_CANCELED || !route.isReady) return;
      // Any other error is a response, too.
      if (error === SILENT || isError(error, ActedErrors.NoLeader)) fault = error as RpcError;
    }
    const nowMs = this.#clock.monotonicMs();
    health.judgedMs = nowMs;
    if (fault === undefined) {
      health.usefulMs = nowMs;
      // Only the connection before was at fault.
      if (route.fault === SILENT) route.connection.endRenewed?.();
    } else if (route.fault === undefined) {
      health.faultMs = nowMs;
      // The network may have forgotten the connection: then a new one helps at once.
      const isForgotten = fault === SILENT && nowMs - health.renewedMs > OVERLOAD_MS;
      health.patienceMs = isForgotten ? CHECK_AGAIN_MS : ALONE_MS;
    }
    const isNew = route.fault !== fault;
    route.fault = fault;
    for (const other of this.#routes) {
      if (other.fault !== undefined) this.#leave(other, nowMs);
      // Nothing moves before another member is known to be better.
      else if (fault !== undefined && isNew) this.#check(other);
    }
  }

  /** Moves the calls of a useless member, and replaces the connection if it may help. */
  #leave(route: Route, nowMs: number): void {
    const { connection, calls, fault } = route;
    const health = this.#healthOf(route);
    const { checks, faultMs, renewedMs, judgedMs, patienceMs } = health;
    const isBetter = (other: Route): boolean =>
      other.isReady && other.fault === undefined && this.#healthOf(other).usefulMs >= faultMs;
    const isAlone = !this.#routes.some(isBetter);
    const sinceMs = Math.max(faultMs, renewedMs);
    // The fault may be that of the connection before.
    if (!route.isReady || judgedMs < renewedMs) return;
    if (isAlone && nowMs - sinceMs < patienceMs) return;
    if (isAlone) {
      health.patienceMs = Math.min(Math.max(ALONE_MS, 2 * patienceMs), ALONE_MAX_MS);
    }
    for (const call of [...calls]) if (call.isMovable) call.abandon(fault!);
    // Behind a single address there may be several members, so a new connection may find a leader.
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
