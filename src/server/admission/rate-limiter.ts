// Limits the requests of a single client, so that it cannot use all of a member's capacity. A
// request that exceeds a limit fails with "too many requests", as it would if the whole member were
// overloaded.
//
// A rule selects an allowance for each request that it applies to. A request is admitted if all its
// allowances have capacity, and only then is it charged to them.
//
//   Rule                  One allowance for         Limits
//   --connection-limits   each connection           the rate, and the requests and bytes in flight
//   --user-limits         each authenticated user   the rate, and the requests and bytes in flight
//   a throttle            all matching clients      the rate of reads, or of writes
//
// The flags' rules are checked first, so that they also limit calls without valid credentials.
// Throttles (throttles.ts) are checked after the permission, so that a caller that would be denied
// anyway cannot use up a rate that it shares with others.
//
// An allowance is dropped only with its connection or its throttle, or while it is unused.
// No number of other clients can therefore reset a limit.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { Counter } from "../../base/metrics.ts";
import { TokenBucket } from "../../base/token-bucket.ts";
import type { CallerLimits } from "../../config/flags.ts";
import type { Clock } from "../../io/io.ts";
import type { ClientSelector } from "../../wire/generated/messages/quorate.ts";
import type { Caller, ClientInfo } from "../../wire/rpc.ts";
import type { Authentication } from "../auth/authentication.ts";
import { isSelected } from "../client-identity.ts";
import type { MemberOptions } from "../options.ts";
import type { RequestKind } from "./throttle-keys.ts";

/** Once this many users are tracked, adding another one first evicts all idle users. */
const MAX_TRACKED_USERS = 1000;

/** An omitted limit means unlimited. A rate of 0 blocks all requests. */
interface Limits {
  readonly ratePerSecond?: number | undefined;
  readonly maxRequests?: number | undefined;
  readonly maxBytes?: number | undefined;
}

/** The token bucket and the in-flight requests of the clients that share one set of limits. */
export class Allowance {
  /** The requests that were rejected because this allowance was exhausted. */
  rejected = 0;
  readonly #bucket: TokenBucket | undefined;
  readonly #maxRequests: number;
  readonly #maxBytes: number;
  #requests = 0;
  #bytes = 0;

  constructor({ ratePerSecond, maxRequests, maxBytes }: Limits, nowMs: number) {
    this.#bucket = ratePerSecond === undefined ? undefined : new TokenBucket(ratePerSecond, nowMs);
    this.#maxRequests = maxRequests ?? Number.POSITIVE_INFINITY;
    this.#maxBytes = maxBytes ?? Number.POSITIVE_INFINITY;
  }

  hasCapacity(sizeBytes: number, nowMs: number): boolean {
    if (this.#requests >= this.#maxRequests) return false;
    // Admit a request that is larger than the limit if nothing else is in flight.
    if (this.#bytes > 0 && this.#bytes + sizeBytes > this.#maxBytes) return false;
    return this.#bucket?.hasToken(nowMs) ?? true;
  }

  takeToken(): void {
    this.#bucket?.take();
  }

  begin(sizeBytes: number): void {
    this.#requests++;
    this.#bytes += sizeBytes;
  }

  end(sizeBytes: number): void {
    this.#requests--;
    this.#bytes -= sizeBytes;
    assert(this.#requests >= 0, "a caller ended more requests than it began", this.#requests);
  }

  /** Reports whether this allowance is in its initial state, so that it can be evicted. */
  isIdle(nowMs: number): boolean {
    return this.#requests === 0 && (this.#bucket?.isFull(nowMs) ?? true);
  }
}

/** The portion of its connection's and user's limits that a request holds while it is in flight. */
export class Permit {
  readonly #allowances: readonly Allowance[];
  readonly #sizeBytes: number;

  constructor(allowances: readonly Allowance[], sizeBytes: number) {
    this.#allowances = allowances;
    this.#sizeBytes = sizeBytes;
    for (const allowance of allowances) allowance.begin(sizeBytes);
  }

  /** Call once, when the request ends. */
  release(): void {
    for (const allowance of this.#allowances) allowance.end(this.#sizeBytes);
  }
}

/** A throttle's limit on one kind of request. */
export interface ThrottleRule {
  readonly selector: ClientSelector;
  readonly expiresUnixMs: number;
  readonly allowance: Allowance;
}

interface RateLimiterDeps {
  readonly options: Pick<MemberOptions, "connectionLimits" | "userLimits">;
  readonly auth: Pick<Authentication, "authInfoOf">;
  readonly clock: Pick<Clock, "monotonicMs" | "wallMs">;
}

export class RateLimiter {
  readonly rejectedByFlags: Counter = new Counter();
  readonly rejectedByThrottles: Counter = new Counter();
  /** False if neither flag sets a limit. Callers can then skip `acquirePermit`. */
  readonly hasFlagRules: boolean;
  readonly #deps: RateLimiterDeps;
  readonly #connectionLimits: Limits | undefined;
  readonly #userLimits: Limits | undefined;
  readonly #connections = new WeakMap<ClientInfo, Allowance>();
  readonly #users = new KeyedMap<string, Allowance>();
  /** By kind, so that a limit on writes does not slow down reads. */
  readonly #throttleRules: Record<RequestKind, readonly ThrottleRule[]> = { write: [], read: [] };

  constructor(deps: RateLimiterDeps) {
    this.#deps = deps;
    this.#connectionLimits = limitsOfFlag(deps.options.connectionLimits);
    this.#userLimits = limitsOfFlag(deps.options.userLimits);
    this.hasFlagRules = this.#connectionLimits !== undefined || this.#userLimits !== undefined;
  }

  // --- Rules from flags

  /** Returns undefined if the request would exceed a limit of its connection or its user. */
  acquirePermit(call: Caller, sizeBytes: number): Permit | undefined {
    const { auth, clock } = this.#deps;
    const nowMs = clock.monotonicMs();
    const allowances: Allowance[] = [];
    if (this.#connectionLimits !== undefined) {
      allowances.push(this.#connectionAllowance(call.clientInfo, this.#connectionLimits, nowMs));
    }
    if (this.#userLimits !== undefined) {
      const { username } = auth.authInfoOf(call);
      if (username !== "") allowances.push(this.#userAllowance(username, this.#userLimits, nowMs));
    }
    if (admit(allowances, sizeBytes, nowMs)) return new Permit(allowances, sizeBytes);
    this.rejectedByFlags.add();
    return undefined;
  }

  /** Each JSON gateway request has its own `ClientInfo`, so the key is its `connection`. */
  #connectionAllowance({ connection }: ClientInfo, limits: Limits, nowMs: number): Allowance {
    let allowance = this.#connections.get(connection);
    if (allowance === undefined) {
      allowance = new Allowance(limits, nowMs);
      this.#connections.set(connection, allowance);
    }
    return allowance;
  }

  #userAllowance(name: string, limits: Limits, nowMs: number): Allowance {
    let allowance = this.#users.get(name);
    if (allowance === undefined) {
      if (this.#users.size >= MAX_TRACKED_USERS) {
        for (const [other, otherAllowance] of this.#users) {
          if (otherAllowance.isIdle(nowMs)) this.#users.delete(other);
        }
      }
      allowance = new Allowance(limits, nowMs);
      this.#users.set(name, allowance);
    }
    return allowance;
  }

  // --- Rules from throttles

  /** Replaces the rules for one kind of request. */
  setThrottleRules(kind: RequestKind, rules: readonly ThrottleRule[]): void {
    this.#throttleRules[kind] = rules;
  }

  /** If this returns false, callers can skip `passesThrottles`. */
  hasThrottleRules(kind: RequestKind): boolean {
    return this.#throttleRules[kind].length > 0;
  }

  /** Reports whether a request may proceed. If so, it is charged to every throttle that matches. */
  passesThrottles(kind: RequestKind, clientInfo: ClientInfo, user: string): boolean {
    const { clock } = this.#deps;
    const wallMs = clock.wallMs();
    const allowances: Allowance[] = [];
    for (const { selector, expiresUnixMs, allowance } of this.#throttleRules[kind]) {
      if (expiresUnixMs > wallMs && isSelected(selector, clientInfo, user)) {
        allowances.push(allowance);
      }
    }
    if (admit(allowances, /* sizeBytes */ 0, clock.monotonicMs())) return true;
    this.rejectedByThrottles.add();
    return false;
  }
}

/** Takes a token from every allowance and returns true, unless one of them is exhausted. */
function admit(allowances: readonly Allowance[], sizeBytes: number, nowMs: number): boolean {
  for (const allowance of allowances) {
    if (allowance.hasCapacity(sizeBytes, nowMs)) continue;
    allowance.rejected++;
    return false;
  }
  for (const allowance of allowances) allowance.takeToken();
  return true;
}

/** In a flag, 0 means unlimited. Returns undefined if the flag limits nothing. */
function limitsOfFlag(flag: CallerLimits): Limits | undefined {
  if (flag.rate + flag.requests + flag.bytes === 0) return undefined;
  return {
    ratePerSecond: flag.rate || undefined,
    maxRequests: flag.requests || undefined,
    maxBytes: flag.bytes || undefined,
  };
}
