// Limits what one connection, one user or one client may request from this member, so that a single
// one cannot use all of its capacity. Without limits they cost a request two comparisons.
//
//   flags      for each connection and user: unanswered requests, their size, requests per second
//   restraint  for a client that an operator has named while the member runs: writes per second
//
// A request above a limit fails like one that comes when the whole member is short: "too many
// requests". Streams (watches, keep-alives) and requests that free space are not limited.

import { Counter } from "../base/metrics.ts";
import type { Clock } from "../io/io.ts";
import type { Authentication } from "../server/auth/authentication.ts";
import { hostOf, shortText, type Writers } from "../server/care/writers.ts";
import { Errors } from "../wire/errors.ts";
import { Paths } from "../wire/generated/services.ts";
import type { Method, MethodTable, Origin, UnaryCall, UnaryHandler } from "../wire/rpc.ts";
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

/** Requests that a restrained client makes less often. */
const WRITES: ReadonlySet<string> = new Set([
  ...[Paths.KV.Put, Paths.KV.Txn, Paths.Lease.LeaseGrant],
]);

/** More would slow down each request. */
const RESTRAINTS_MAX = 100;
/** Above this number of remembered users, those without recent requests are forgotten. */
const USERS_REMEMBERED = 1000;
const SECOND_MS = 1000;

/** What one caller has in progress. */
class Usage {
  readonly #limits: CallerLimits;
  #requests = 0;
  #bytes = 0;
  /** Requests that may begin now; `rate` more are added each second, up to `rate`. */
  #allowed: number;
  #countedMs = 0;

  constructor(limits: CallerLimits, nowMs: number) {
    this.#limits = limits;
    this.#allowed = limits.rate;
    this.#countedMs = nowMs;
  }

  /** Reports whether a request may begin. */
  hasRoom(sizeBytes: number, nowMs: number): boolean {
    const { requests, bytes, rate } = this.#limits;
    if (requests > 0 && this.#requests >= requests) return false;
    // A request that is larger than the limit can be made alone.
    if (bytes > 0 && this.#bytes > 0 && this.#bytes + sizeBytes > bytes) return false;
    if (rate === 0) return true;
    const refilled = this.#allowed + ((nowMs - this.#countedMs) / SECOND_MS) * rate;
    this.#allowed = Math.min(rate, refilled);
    this.#countedMs = nowMs;
    return this.#allowed >= 1;
  }

  begin(sizeBytes: number): void {
    this.#requests++;
    this.#bytes += sizeBytes;
    this.#allowed--;
  }

  end(sizeBytes: number): void {
    this.#requests--;
    this.#bytes -= sizeBytes;
  }

  /** Reports whether a new object would allow the same. */
  isIdle(nowMs: number): boolean {
    return this.#requests === 0 && nowMs - this.#countedMs >= SECOND_MS;
  }
}

/** A client as `Writers` names it. Empty texts match all. */
interface Client {
  readonly certificateName: string;
  readonly address: string;
  readonly agent: string;
}

/** What all connections of a client may write together. */
export class Restraint implements Client {
  readonly certificateName: string;
  readonly address: string;
  readonly agent: string;
  /** 0 allows no write. */
  readonly writesPerSecond: number;
  refused = 0;
  readonly #usage: Usage;

  constructor({ certificateName, address, agent }: Client, writesPerSecond: number, nowMs: number) {
    this.certificateName = certificateName;
    this.address = address;
    this.agent = agent;
    this.writesPerSecond = writesPerSecond;
    this.#usage = new Usage({ ...NO_LIMITS, rate: writesPerSecond }, nowMs);
  }

  /** Reports whether a write may begin, and counts it. */
  take(nowMs: number): boolean {
    if (this.writesPerSecond === 0 || !this.#usage.hasRoom(0, nowMs)) {
      this.refused++;
      return false;
    }
    this.#usage.begin(0);
    this.#usage.end(0);
    return true;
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
  restraints: readonly Restraint[] = [];
  /** Closes the connections that match, and returns their number. The client ports set it. */
  disconnect: (isMeant: (origin: Origin) => boolean) => number = () => 0;
  readonly #parts: LimitsParts;
  readonly #hasFlags: boolean;
  readonly #connections = new WeakMap<Origin, Usage>();
  readonly #users = new Map<string, Usage>();

  constructor(parts: LimitsParts) {
    this.#parts = parts;
    this.#hasFlags = isLimited(parts.perConnection) || isLimited(parts.perUser);
  }

  /**
   * Replaces the restraint of a client, or ends it if `writesPerSecond` is undefined. Returns false
   * if there are too many.
   */
  restrain(client: Client, writesPerSecond: number | undefined): boolean {
    const others = this.restraints.filter((one) => !isSame(one, client));
    const nowMs = this.#parts.clock.monotonicMs();
    if (writesPerSecond === undefined) this.restraints = others;
    else if (others.length >= RESTRAINTS_MAX) return false;
    else this.restraints = [...others, new Restraint(client, writesPerSecond, nowMs)];
    return true;
  }

  /** Wraps the methods that may be limited. */
  limit(methods: MethodTable): MethodTable {
    return new Map([...methods].map(([path, method]) => [path, this.#limited(path, method)]));
  }

  #limited(path: string, method: Method): Method {
    if (method.kind !== "unary" || UNLIMITED.has(path)) return method;
    const isWrite = WRITES.has(path);
    return {
      kind: "unary",
      handle: (call, bytes, start, end) => {
        if (isWrite && this.restraints.length > 0 && !this.#mayWrite(call)) {
          this.#refuse(call);
        } else if (this.#hasFlags) this.#handle(method.handle, call, bytes, start, end);
        else method.handle(call, bytes, start, end);
      },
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

  /** Reports whether all restraints of the caller allow a write. */
  #mayWrite({ origin }: UnaryCall): boolean {
    const nowMs = this.#parts.clock.monotonicMs();
    return this.restraints.every((one) => !isClient(one, origin) || one.take(nowMs));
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

function isSame(a: Client, b: Client): boolean {
  return a.certificateName === b.certificateName && a.address === b.address && a.agent === b.agent;
}

/** Reports whether a connection belongs to the client. */
export function isClient({ certificateName, address, agent }: Client, origin: Origin): boolean {
  return (
    (certificateName === "" || certificateName === shortText(origin.commonName)) &&
    (address === "" || address === hostOf(origin.remoteAddress)) &&
    (agent === "" || agent === shortText(origin.agent))
  );
}
