// Tracks a port's HTTP/1.1 connections. The caller accepts the sockets and calls `sweep`.

import type { Socket } from "node:net";
import type { Clock } from "../../io/io.ts";
import { JobQueue } from "../../io/job-queue.ts";
import type { SharedBudget } from "../../io/shared-budget.ts";
import type { LimitReports } from "../limit-reports.ts";
import { WRITE_STALL_MS } from "../limits.ts";
import {
  Http1Connection,
  type Http1Exchange,
  type Http1Owner,
  type Http1Timeouts,
} from "./connection.ts";

const TIMEOUTS: Http1Timeouts = {
  // This timeout covers the request line and headers. Request bodies have no timeout, because Watch
  // and LeaseKeepAlive requests stream indefinitely.
  headMs: 20_000,
  // Longer than the idle timeouts of load balancers, so that the load balancer closes first.
  idleMs: 120_000,
  stallMs: WRITE_STALL_MS,
};

export class Http1Server implements Http1Owner {
  readonly clock: Pick<Clock, "setImmediate" | "jobs" | "monotonicMs">;
  /** Shares the thread fairly among connections with pending input. */
  readonly inputJobs: JobQueue;
  readonly timeouts: Http1Timeouts;
  /** The budget for memory held on behalf of clients. */
  readonly budget: SharedBudget;
  readonly serve: (exchange: Http1Exchange) => void;
  readonly connections: Set<Http1Connection> = new Set();
  limitReports: LimitReports | undefined;

  constructor(
    clock: Pick<Clock, "setImmediate" | "jobs" | "monotonicMs">,
    budget: SharedBudget,
    serve: (exchange: Http1Exchange) => void,
    timeouts: Partial<Http1Timeouts> = {},
  ) {
    this.clock = clock;
    this.inputJobs = new JobQueue(clock);
    this.budget = budget;
    this.serve = serve;
    this.timeouts = { ...TIMEOUTS, ...timeouts };
  }

  /** Serves a connection. `received` holds bytes that were already read from the socket. */
  accept(socket: Socket, received?: Uint8Array): void {
    const connection = new Http1Connection(this, socket);
    this.connections.add(connection);
    if (received !== undefined) connection.receive(received);
  }

  /** Enforces the timeouts of all connections. Must be called about once a second. */
  sweep(nowMs: number): void {
    for (const connection of this.connections) connection.sweep(nowMs);
  }

  /** Closes idle connections now, and the others after their current request. */
  drain(): void {
    for (const connection of this.connections) connection.drain();
  }

  destroy(): void {
    for (const connection of this.connections) connection.destroy();
  }

  onClosed(connection: Http1Connection): void {
    this.connections.delete(connection);
  }
}
