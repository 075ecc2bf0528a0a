// Makes the requests and connections that end at a limit visible, because a client often cannot
// tell why, and the operator would otherwise not know. docs/reference/limits.md lists the limits.

import type { Fields, Logger } from "../base/log.ts";
import { Counter, Family } from "../base/metrics.ts";
import type { Clock } from "../io/io.ts";
import { RateLimitedLog } from "../io/rate-limited-log.ts";
import { Errors } from "../wire/errors.ts";
import { Code, type RpcError } from "../wire/status.ts";

/** The limits of the transports, which reset a stream or close a connection without a status. */
const TRANSPORT_LIMITS = ["connections", "streams", "flood", "headers", "stall"] as const;
export type TransportLimit = (typeof TRANSPORT_LIMITS)[number];

export class LimitReports {
  readonly transportHits: Family<Counter> = new Family(["limit"], () => new Counter()).startAtZero(
    TRANSPORT_LIMITS,
  );
  readonly #transportLog: RateLimitedLog;
  readonly #requestLog: RateLimitedLog;

  constructor(deps: { readonly clock: Pick<Clock, "monotonicMs">; readonly log: Logger }) {
    this.#transportLog = new RateLimitedLog(deps);
    this.#requestLog = new RateLimitedLog(deps);
  }

  recordTransport(limit: TransportLimit, fields: Fields = {}): void {
    this.transportHits.with(limit).add();
    this.#transportLog.warn(
      "closed a stream or connection at a limit",
      { limit, ...fields },
      limit,
    );
  }

  /** Logs a call's error if it comes from a limit. The gRPC metrics count it by its code. */
  recordError(method: string, error: RpcError): void {
    if (error.code !== Code.ResourceExhausted && error !== Errors.TooManyOps) return;
    // What follows a fixed beginning can be a size or a prefix of keys, which must not be logged.
    const reason = /^(?:\w+: )?[a-zA-Z :]*/.exec(error.message)![0].trim();
    this.#requestLog.warn("rejected a request at a limit", { method, reason }, method + reason);
  }
}
