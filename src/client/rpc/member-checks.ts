// Finds out which members are of use, while calls are open.
//
// A connection may work although the member behind it is of no use: it is cut off from its peers,
// or the network has swallowed what it said. Calls would wait there for their deadlines, and
// watches for ever. So three times a second the client asks all members whether they have a
// leader, and looks for a better one if not:
//
//   useful ── no leader, or no response within a second ──► useless: new calls avoid it, and once
//     ▲                                                     │ another member has a leader, the
//     └──────────────────── has a leader ◄──────────────────┘ open ones that may move go there
//
// A question travels behind the calls of its connection. So the second counts from the last time
// that data moved (`Connection.progress`), and a slow link is not mistaken for a dead member.
//
// The times add up to less than two election timeouts of one second. The next question comes within
// 0.3 s. After 1 s the member is silent, or says that it hears no leader. Reads and watches move
// then, and other writes fail 0.25 s later.

import type { Clock } from "../../io/io.ts";
import type { Connection } from "../../net/grpc/client.ts";
import type { OpenCall } from "../../net/grpc/client-call.ts";
import { CONTEXT_CANCELED } from "../../net/grpc/client-errors.ts";
import { Errors } from "../../wire/errors.ts";
import { HealthPaths } from "../../wire/generated/paths/health.ts";
import { Code, isError, RpcError } from "../../wire/status.ts";

/** How often to look for questions that are due or overdue. */
const LOOK_MS = 100;
/** How often members are asked. A question costs a member some 20 µs. */
const CHECK_MS = 300;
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
const GRACE_MS = 250;
/** How long calls that cannot move wait for the only member. It gives writes up after 7 s. */
const GRACE_ALONE_MS = 5_000;

const SILENT = new RpcError(Code.Unavailable, "the member does not respond");
const RETIRED = new RpcError(Code.Unavailable, "the server is going away");
const LEADER_REQUIRED = { hasleader: "true" };

/** A connection, and what the balancer knows of the member behind it. */
export class Route {
  readonly connection: Connection;
  readonly calls: Set<OpenCall> = new Set();
  /** Why the member is useless. */
  fault: RpcError | undefined;

  constructor(connection: Connection) {
    this.connection = connection;
  }

  get isReady(): boolean {
    return this.connection.state === "ready";
  }
}

/** What is known of the member behind a connection. */
class Health {
  /** The question that the member has not answered yet. */
  readonly checks: Set<OpenCall> = new Set();
  askedMs: number = Number.NEGATIVE_INFINITY;
  /** The last value of `Connection.progress`, and when it was first seen. */
  progress: number | undefined;
  progressMs = 0;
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

  /**
   * Asks the members that are due, also those without calls: calls may have to move there. Returns
   * when to do so again; undefined if no call is open.
   */
  run(): number | undefined {
    const isIdle = this.#routes.every(({ calls }) => calls.size === 0);
    const hasFault = this.#routes.some(({ fault }) => fault !== undefined);
    for (const route of this.#routes) {
      // An open question would keep the process alive.
      if (isIdle) end(this.#healthOf(route).checks, CONTEXT_CANCELED);
      else this.#check(route, hasFault ? CHECK_AGAIN_MS : CHECK_MS);
      if (!isIdle && route.fault !== undefined) this.#leave(route, this.#clock.monotonicMs());
    }
    return isIdle ? undefined : LOOK_MS;
  }

  /** See `CallEngine.uselessMs`. */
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
   * Moves the calls of a connection that takes no new ones, as after GOAWAY. No question reaches
   * their member any more, and a watch would make a member that stops wait for its end.
   */
  #leaveRetired({ connection, calls }: Route): void {
    if (connection.state !== "failed" || calls.size === 0) return;
    const movable = new Set([...calls].filter(({ isMovable }) => isMovable));
    this.#clock.after(GRACE_MS, () => end(movable, RETIRED)).unref?.();
  }

  /** Asks the member if its last question is `pauseMs` old, or looks whether it is silent. */
  #check(route: Route, pauseMs: number): void {
    if (!route.isReady) return;
    const health = this.#healthOf(route);
    if (health.checks.size === 0) {
      if (this.#ageMs(health.askedMs) >= pauseMs) void this.#ask(route);
    } else if (this.#isSilent(route)) {
      // After a long task of this thread, the response may be waiting in the socket.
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

  /** Rounds up, because timers are not exact and one millisecond must not cost another look. */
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
      // The connection is lost, or the client is idle: this says nothing about the member.
      if (error === CONTEXT_CANCELED || !route.isReady) return;
      // Any other error is a response, too.
      if (error === SILENT || isError(error, Errors.NoLeader)) fault = error as RpcError;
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
      health.patienceMs = isForgotten ? LOOK_MS / 2 : ALONE_MS;
    }
    const isNew = route.fault !== fault;
    route.fault = fault;
    for (const other of this.#routes) {
      if (other.fault !== undefined) this.#leave(other, nowMs);
      // Nothing moves before another member is known to be better.
      else if (fault !== undefined && isNew) this.#check(other, 0);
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
