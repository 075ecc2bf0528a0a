// Enforces --connection-limits and --user-limits: the number and size of requests in flight, and
// requests per second. They keep a single caller from using all of a member's capacity.
//
// A request above a limit fails like one that comes when the whole member is short: "too many
// requests". Streams (watches, keep-alives) and requests that free space are not limited.

import { Counter } from "../base/metrics.ts";
import { TokenBucket } from "../base/token-bucket.ts";
import type { Clock } from "../io/io.ts";
import type { Authentication } from "../server/auth/authentication.ts";
import type { Writers } from "../server/usage/writers.ts";
import { Errors } from "../wire/errors.ts";
import { Paths } from "../wire/generated/services.ts";
import type { ClientInfo, Method, MethodTable, UnaryCall, UnaryHandler } from "../wire/rpc.ts";
import { RpcError } from "../wire/status.ts";
import { ObservedUnaryCall } from "./observed-calls.ts";

/** 0 means no limit. */
export interface CallerLimits {
  readonly requests: number;
  readonly bytes: number;
  readonly rate: number;
}

/** Requests that free space or end a fault. */
const UNLIMITED: ReadonlySet<string> = new Set([
  ...[Paths.KV.DeleteRange, Paths.KV.Compact, Paths.Lease.LeaseRevoke],
  ...[Paths.Maintenance.Defragment, Paths.Maintenance.Alarm, Paths.Maintenance.Status],
  ...[Paths.Health.Check, Paths.Auth.AuthStatus],
]);

/** Above this number of remembered users, those without recent requests are forgotten. */
const USERS_REMEMBERED = 1000;

/** What one caller has in progress. */
class Usage {
  readonly #limits: CallerLimits;
  #requests = 0;
  #bytes = 0;
  readonly #bucket: TokenBucket | undefined;

  constructor(limits: CallerLimits, nowMs: number) {
    this.#limits = limits;
    this.#bucket = limits.rate > 0 ? new TokenBucket(limits.rate, nowMs) : undefined;
  }

  /** Reports whether a request may begin. */
  hasRoom(sizeBytes: number, nowMs: number): boolean {
    const { requests, bytes } = this.#limits;
    if (requests > 0 && this.#requests >= requests) return false;
    // A request that is larger than the limit can be made alone.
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
  }

  /** Reports whether a new object would allow the same. */
  isIdle(nowMs: number): boolean {
    return this.#requests === 0 && (this.#bucket?.isFull(nowMs) ?? true);
  }
}

export const NO_LIMITS: CallerLimits = { requests: 0, bytes: 0, rate: 0 };

interface LimitsParts {
  readonly perConnection: CallerLimits;
  readonly perUser: CallerLimits;
  readonly auth: Pick<Authentication, "identify">;
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly writers: Pick<Writers, "refused">;
}

export class LimitedCallers {
  readonly refused: Counter = new Counter();
  readonly #parts: LimitsParts;
  readonly #hasFlags: boolean;
  readonly #connections = new WeakMap<ClientInfo, Usage>();
  readonly #users = new Map<string, Usage>();

  constructor(parts: LimitsParts) {
    this.#parts = parts;
    this.#hasFlags = isLimited(parts.perConnection) || isLimited(parts.perUser);
  }

  /** Wraps the methods that may be limited. */
  limit(methods: MethodTable): MethodTable {
    return new Map([...methods].map(([path, method]) => [path, this.#limited(path, method)]));
  }

  #limited(path: string, method: Method): Method {
    if (!this.#hasFlags || method.kind !== "unary" || UNLIMITED.has(path)) return method;
    return {
      kind: "unary",
      handle: (call, bytes, start, end) => this.#handle(method.handle, call, bytes, start, end),
    };
  }

  /** Handles a request within the limits of its connection and user. */
  #handle(
    handle: UnaryHandler,
    call: UnaryCall,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    const callers = this.#callersOf(call);
    const sizeBytes = end - start;
    const nowMs = this.#parts.clock.monotonicMs();
    if (!callers.every((usage) => usage.hasRoom(sizeBytes, nowMs))) {
      this.#refuse(call);
      return;
    }
    for (const usage of callers) usage.begin(sizeBytes);
    const observed = new ObservedUnaryCall(call, () => {
      for (const usage of callers) usage.end(sizeBytes);
    });
    handle(observed, bytes, start, end);
  }

  #refuse(call: UnaryCall): void {
    this.refused.add();
    this.#parts.writers.refused(call.origin);
    call.fail(Errors.RequestTooManyRequests);
  }

  #callersOf(call: UnaryCall): Usage[] {
    const { perConnection, perUser, auth, clock } = this.#parts;
    const nowMs = clock.monotonicMs();
    const callers: Usage[] = [];
    if (isLimited(perConnection)) {
      const { origin } = call;
      let usage = this.#connections.get(origin);
      if (usage === undefined) {
        usage = new Usage(perConnection, nowMs);
        this.#connections.set(origin, usage);
      }
      callers.push(usage);
    }
    const who = isLimited(perUser) ? auth.identify(call) : undefined;
    if (who !== undefined && !(who instanceof RpcError) && who.username !== "") {
      callers.push(this.#userOf(who.username, nowMs));
    }
    return callers;
  }

  #userOf(name: string, nowMs: number): Usage {
    let usage = this.#users.get(name);
    if (usage === undefined) {
      if (this.#users.size >= USERS_REMEMBERED) {
        for (const [other, idle] of this.#users) {
          if (idle.isIdle(nowMs)) this.#users.delete(other);
        }
      }
      usage = new Usage(this.#parts.perUser, nowMs);
      this.#users.set(name, usage);
    }
    return usage;
  }
}

function isLimited({ requests, bytes, rate }: CallerLimits): boolean {
  return requests > 0 || bytes > 0 || rate > 0;
}
