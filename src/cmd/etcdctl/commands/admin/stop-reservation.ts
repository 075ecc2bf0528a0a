// Reserves an approval of `etcdctl member ok-to-stop`, so that one member at a time has one.
//
// The reservation consists of leases without keys, because they are replicated, expire by
// themselves, create no revision, need no permission and exist in etcd too. Their IDs are hashes of
// what they state:
//
//   "member M"          M has been approved
//   "member M run R"    it was approved while its process R was running
//
// Nothing has to release a reservation. It is void once M works in a process that has no lease.
//
// A command writes its own leases and then reads those of the others, so two commands cannot both
// succeed. They could both fail, which a third lease prevents by acting as a mutex.

import { createHash } from "node:crypto";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import { Lease } from "../../../../client/rpc/lease.ts";
import { Errors } from "../../../../wire/errors.ts";
import { Code, RpcError } from "../../../../wire/status.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { codeOf } from "./endpoints.ts";
import { fetchMetrics, metricValue } from "./etcd-facts.ts";

/** Long enough for a restart, and short enough to wait for if the script has died. */
const RESERVATION_SECONDS = 120;
/** How long a command that was killed while it held the mutex delays the others. */
const MUTEX_SECONDS = 10;
const MUTEX_POLL_MS = 100;

/** Identifies a member's process by its start time, which is only ever compared for equality. */
export type Run = number | "unknown";

interface Voter {
  readonly id: bigint;
  /** Undefined if the member to stop is down, or if another member is not known to be working. */
  readonly run: Run | undefined;
}

type Outcome<Holder> =
  | { readonly kind: "reserved" }
  | { readonly kind: "taken"; readonly holder: Holder }
  /** The cluster accepts no new lease. */
  | { readonly kind: "impossible"; readonly error: unknown };

export async function runAt(session: CtlSession, url: string): Promise<Run> {
  return metricValue(await fetchMetrics(session, url), "process_start_time_seconds") ?? "unknown";
}

/** Reserves the stop of `target`, or renews its reservation. @throws RpcError */
export async function reserveStop<Other extends Voter>(
  session: CtlSession,
  connection: CallEngine,
  { target, others }: { readonly target: Voter; readonly others: readonly Other[] },
): Promise<Outcome<Other>> {
  const leases = new NamedLeases(session, connection);
  const conflict = async (): Promise<Outcome<Other> | undefined> => {
    const holds = await Promise.all(others.map((voter) => isReserved(leases, voter)));
    const holder = others[holds.indexOf(true)];
    return holder && { kind: "taken", holder };
  };
  const write = async (): Promise<Outcome<Other> | undefined> => {
    if (target.run !== undefined) await leases.hold(`member ${target.id} run ${target.run}`);
    await leases.hold(`member ${target.id}`);
    return conflict();
  };
  try {
    const taken = await leases.withMutex(async () => (await conflict()) ?? write());
    return taken ?? { kind: "reserved" };
  } catch (error) {
    const isFull =
      codeOf(error) === Code.ResourceExhausted && !is(error, Errors.RequestTooManyRequests);
    if (!isFull) throw error;
    return (await conflict()) ?? { kind: "impossible", error };
  }
}

async function isReserved(leases: NamedLeases, { id, run }: Voter): Promise<boolean> {
  if (!(await leases.exists(`member ${id}`))) return false;
  if (run === undefined || run === "unknown") return true;
  return (
    (await leases.exists(`member ${id} run ${run}`)) || leases.exists(`member ${id} run unknown`)
  );
}

class NamedLeases {
  readonly #session: CtlSession;
  readonly #api: Lease;

  constructor(session: CtlSession, connection: CallEngine) {
    this.#session = session;
    this.#api = new Lease(connection);
  }

  async exists(name: string): Promise<boolean> {
    const lease = await this.#api.leaseTimeToLive({ id: idOf(name) }, this.#session.callOptions);
    return lease.grantedTTL > 0;
  }

  async hold(name: string): Promise<void> {
    if (await this.#create(name, RESERVATION_SECONDS)) return;
    await this.#api.leaseKeepAliveOnce(idOf(name), this.#session.callOptions);
  }

  async withMutex<Result>(action: () => Promise<Result>): Promise<Result> {
    const { deps, callOptions } = this.#session;
    // An election restarts the lease's TTL.
    const endMs = deps.nowMs() + 2 * MUTEX_SECONDS * 1000;
    while (!(await this.#create("mutex", MUTEX_SECONDS))) {
      if (deps.nowMs() > endMs) throw new Error("other commands keep reserving");
      await deps.sleep(MUTEX_POLL_MS);
    }
    // If the revocation fails, the lease expires.
    const unlock = () => this.#api.leaseRevoke({ id: idOf("mutex") }, callOptions).catch(() => {});
    return action().finally(unlock);
  }

  /** Returns false if the lease exists. */
  async #create(name: string, ttl: number): Promise<boolean> {
    try {
      await this.#api.leaseGrant({ id: idOf(name), ttl }, this.#session.callOptions);
      return true;
    } catch (error) {
      if (is(error, Errors.LeaseExist)) return false;
      throw error;
    }
  }
}

/** Returns a positive 63-bit ID. All versions of etcdctl must derive the same one. */
function idOf(name: string): bigint {
  return createHash("sha256").update(`ok-to-stop ${name}`).digest().readBigUInt64BE() >> 1n;
}

function is(error: unknown, expected: RpcError): boolean {
  return error instanceof RpcError && error.message === expected.message;
}
