// Enforces --connection-limits and --user-limits: the number and size of requests in flight, and
// requests per second. These limits keep a single caller from using all of a member's capacity.
//
// A request that exceeds a limit fails with "too many requests", as it would if the whole member
// were overloaded. Streams (watches, keep-alives) and requests that free up database space are not
// limited.

import { assert } from "../../base/assert.ts";
import { Counter } from "../../base/metrics.ts";
import { TokenBucket } from "../../base/token-bucket.ts";
import type { Clock } from "../../io/io.ts";
import type { Caller, ClientInfo } from "../../wire/rpc.ts";
import { RpcError } from "../../wire/status.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { CallerLimits, MemberOptions } from "../options.ts";

/** Once this many users are tracked, adding another one first evicts all idle users. */
const MAX_TRACKED_USERS = 1000;

/** The in-flight requests and the token bucket of one connection or user. */
class CallerUsage {
  readonly #limits: CallerLimits;
  #requests = 0;
  #bytes = 0;
  readonly #bucket: TokenBucket | undefined;

  constructor(limits: CallerLimits, nowMs: number) {
    this.#limits = limits;
    this.#bucket = limits.rate > 0 ? new TokenBucket(limits.rate, nowMs) : undefined;
  }

  /** Reports whether a request may begin. A limit of 0 means unlimited. */
  canAdmit(sizeBytes: number, nowMs: number): boolean {
    const { requests, bytes } = this.#limits;
    if (requests > 0 && this.#requests >= requests) return false;
    // Admit a request that is larger than the limit if nothing else is in flight.
    if (bytes > 0 && this.#bytes > 0 && this.#bytes + sizeBytes > bytes) return false;
    return this.#bucket?.hasToken(nowMs) ?? true;
  }

  begin(sizeBytes: number): void {
    this.#requests++;
    this.#bytes += sizeBytes;
    this.#bucket?.take();
  }

  end(sizeBytes: number): void {
    this.#requests--;
    this.#bytes -= sizeBytes;
    assert(this.#requests >= 0, "a caller ended more requests than it began", this.#requests);
  }

  /** Reports whether this object is in its initial state, so that it can be evicted. */
  isIdle(nowMs: number): boolean {
    return this.#requests === 0 && (this.#bucket?.isFull(nowMs) ?? true);
  }
}

/** The portion of its connection's and user's limits that a request holds while it is in flight. */
export class Permit {
  readonly sizeBytes: number;
  /** The usage counters that this request is charged to. Undefined until the permit is granted. */
  usages: readonly CallerUsage[] | undefined;

  constructor(sizeBytes: number) {
    this.sizeBytes = sizeBytes;
  }

  get isGranted(): boolean {
    return this.usages !== undefined;
  }

  /** Call once, when the request ends. */
  release(): void {
    for (const usage of this.usages ?? []) usage.end(this.sizeBytes);
  }
}

interface CallerLimiterDeps {
  readonly options: Pick<MemberOptions, "connectionLimits" | "userLimits">;
  readonly auth: Pick<Authentication, "identify">;
  readonly clock: Pick<Clock, "monotonicMs">;
}

export class CallerLimiter {
  readonly rejected: Counter = new Counter();
  /** False if no limit is configured. */
  readonly isEnabled: boolean;
  readonly #deps: CallerLimiterDeps;
  readonly #connections = new WeakMap<ClientInfo, CallerUsage>();
  readonly #users = new Map<string, CallerUsage>();

  constructor(deps: CallerLimiterDeps) {
    this.#deps = deps;
    this.isEnabled = isLimited(deps.options.connectionLimits) || isLimited(deps.options.userLimits);
  }

  /** Grants the permit and returns true if the connection and user are within their limits. */
  acquire(call: Caller, permit: Permit): boolean {
    assert(!permit.isGranted, "a permit was acquired twice");
    const nowMs = this.#deps.clock.monotonicMs();
    const usages = this.#usagesFor(call, nowMs);
    if (!usages.every((usage) => usage.canAdmit(permit.sizeBytes, nowMs))) {
      this.rejected.add();
      return false;
    }
    for (const usage of usages) usage.begin(permit.sizeBytes);
    permit.usages = usages;
    return true;
  }

  #usagesFor(call: Caller, nowMs: number): CallerUsage[] {
    const { connectionLimits, userLimits } = this.#deps.options;
    const usages: CallerUsage[] = [];
    if (isLimited(connectionLimits)) {
      // Each JSON gateway request has its own `clientInfo`, so use `connection` as the key.
      const { connection } = call.clientInfo;
      let usage = this.#connections.get(connection);
      if (usage === undefined) {
        usage = new CallerUsage(connectionLimits, nowMs);
        this.#connections.set(connection, usage);
      }
      usages.push(usage);
    }
    if (!isLimited(userLimits)) return usages;
    const authInfo = this.#deps.auth.identify(call);
    if (!(authInfo instanceof RpcError) && authInfo.username !== "") {
      usages.push(this.#usageForUser(authInfo.username, userLimits, nowMs));
    }
    return usages;
  }

  #usageForUser(name: string, limits: CallerLimits, nowMs: number): CallerUsage {
    let usage = this.#users.get(name);
    if (usage === undefined) {
      if (this.#users.size >= MAX_TRACKED_USERS) {
        for (const [other, otherUsage] of this.#users) {
          if (otherUsage.isIdle(nowMs)) this.#users.delete(other);
        }
      }
      usage = new CallerUsage(limits, nowMs);
      this.#users.set(name, usage);
    }
    return usage;
  }
}

function isLimited(limits: CallerLimits | undefined): limits is CallerLimits {
  return limits !== undefined && (limits.requests > 0 || limits.bytes > 0 || limits.rate > 0);
}
