// Lease-based locks and leader elections, interoperable with etcdctl, the Lock and Election
// services and Go's `concurrency` package.
//
// A process can be paused, lose its lease, and then continue as if it still held the lock. The
// cluster cannot prevent that, so the owner gets three safeguards:
//
//   signal       aborts as soon as the lease may have expired
//   throwIfLost  checks the clock directly, because timers do not fire during synchronous work
//   store        fences writes: the cluster rejects them once the lock is lost

import { Code, type RpcError } from "../../wire/status.ts";
import { type CallOptions, CLOSE_MS } from "../rpc/call-engine.ts";
import {
  Candidate,
  type First,
  firstInQueue,
  observeElection,
  refuseForeign,
} from "../rpc/candidate.ts";
import { Lease } from "../rpc/lease.ts";
import { Session } from "../rpc/session.ts";
import { EtcdError, isEtcdError } from "./etcd-error.ts";
import { checkOptions, HOLD_OPTIONS, OBSERVE_OPTIONS, REQUEST_OPTIONS } from "./options.ts";
import { anySignal, type ManyOptions, type RequestOptions, Scope, show } from "./scope.ts";
import type { Store } from "./store.ts";
import { giveBack, type HoldOptions, wholeSeconds } from "./ttl.ts";

/** Creates a store. Passed as a parameter, because importing the store here would be circular. */
type MakeStore<Value, Input> = (scope: Scope<Value, Input>) => Store<Value, Input>;

/** Long enough to survive a raft leader change, and short enough for a prompt failover. */
const HOLD_TTL_SECONDS = 15;

/** Backoff after an attempt fails because of an outage. */
const RETRY_MS = 500;

/** Exclusive ownership that lasts as long as its lease. The base of `Lock` and `Leadership`. */
export class Held<Value = string, Input = Value> {
  /**
   * The fencing token, which increases with each owner. Pass it to external systems so that they can
   * reject requests from earlier owners.
   */
  readonly token: number;
  /** Aborts before another client can take over. The reason is a `LockLost` EtcdError. */
  readonly signal: AbortSignal;
  /** A fenced view of the original store. Its writes fail with `LockLost` once ownership is lost. */
  readonly store: Store<Value, Input>;
  /** @throws EtcdError `LockLost` when the lease has expired or may have expired */
  readonly throwIfLost: () => void;
  readonly #session: Session;
  readonly #release: () => Promise<void>;

  constructor(
    scope: Scope<Value, Input>,
    makeStore: MakeStore<Value, Input>,
    { session, candidate }: Turn,
    name: string,
  ) {
    this.token = candidate.revision;
    this.#session = session;
    this.#release = () =>
      session.caller.isDisconnected
        ? revokeAfterClose(session)
        : giveBack(scope, "release", name, session);
    const lostError = () => new EtcdError("LockLost", `${show(name)} is no longer held`);
    const lost = new AbortController();
    this.signal = lost.signal;
    void session.lost.then(() => lost.abort(lostError()));
    this.throwIfLost = () => {
      if (session.signal.aborted || session.leftMs <= 0) throw lostError();
    };
    const guard = { key: candidate.key, token: this.token, compare: candidate.isFirst() };
    this.store = makeStore(new Scope({ ...scope.options, guard }));
  }

  /** Runs `run` and then releases ownership. @throws EtcdError `LockLost` if it was lost meanwhile */
  async use<Result>(run: (held: this) => Promise<Result> | Result): Promise<Result> {
    // The lock must not pass to another client while the callback is running, so a closing client
    // waits for the callback instead of revoking the lease.
    this.#session.keepAtClose();
    const { leases } = this.#session.caller;
    const work = this.#runAndRelease(run);
    const holder = { close: async () => void (await work) };
    leases.add(holder);
    try {
      return await work;
    } finally {
      leases.delete(holder);
    }
  }

  async #runAndRelease<Result>(run: (held: this) => Promise<Result> | Result): Promise<Result> {
    try {
      const result = await run(this);
      this.throwIfLost();
      return result;
    } catch (error) {
      // Node's APIs throw their own AbortError, with the signal's reason as its cause.
      const isAbort = this.signal.aborted && (error as Error | undefined)?.name === "AbortError";
      throw isAbort ? this.signal.reason : error;
    } finally {
      // If the cluster cannot be reached, the lease expires by itself.
      await this.#release().catch(() => {});
    }
  }
}

/** Releases a lock over a new connection, because its callback outlasted the client's `close`. */
async function revokeAfterClose(session: Session): Promise<void> {
  const caller = session.caller.clone();
  try {
    const options = { timeoutMs: CLOSE_MS, isRepeatable: true };
    await new Lease(caller).leaseRevoke({ id: session.lease }, options);
  } finally {
    caller.close();
  }
}

/** A distributed lock that is held until `release`. See `Store.lock`. */
export class Lock<Value = string, Input = Value> extends Held<Value, Input> {
  /** Releases the lock. @throws EtcdError when the cluster cannot be reached */
  readonly release: () => Promise<void>;

  private constructor(
    scope: Scope<Value, Input>,
    makeStore: MakeStore<Value, Input>,
    turn: Turn,
    name: string,
  ) {
    super(scope, makeStore, turn, name);
    this.release = () => giveBack(scope, "release", name, turn.session);
  }

  /**
   * Waits for the lock. Each lock has its own lease, so two callers in one process exclude each
   * other.
   */
  static async take<Value, Input>(
    scope: Scope<Value, Input>,
    name: string,
    makeStore: MakeStore<Value, Input>,
    options: HoldOptions = {},
  ): Promise<Lock<Value, Input>> {
    const turn = await waitForTurn(scope, "lock", name, undefined, options);
    return new Lock(scope, makeStore, turn, name);
  }

  /** Acquires the lock only if it is free. */
  static async takeIfFree<Value, Input>(
    scope: Scope<Value, Input>,
    name: string,
    makeStore: MakeStore<Value, Input>,
    options: HoldOptions = {},
  ): Promise<Lock<Value, Input> | undefined> {
    const { caller, prefix } = scope.options;
    const turn = await scope.call("tryLock", name, "write", options, async (call) => {
      // Read first, to avoid granting a lease when the lock is already held.
      const first = await firstInQueue({ caller }, prefix + name, call);
      if (first === undefined)
        return enter(scope, name, options, call, (one) => one.tryEnter(call));
      refuseForeign(first);
      return undefined;
    });
    return turn && new Lock(scope, makeStore, turn, name);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }
}

/** The argument that `Election.lead` passes to its callback. */
export class Lead<Value = string, Input = Value> extends Held<Value, Input> {
  /** Proclaims a new value without another election. @throws EtcdError */
  readonly proclaim: (value: Input) => Promise<void>;

  constructor(
    scope: Scope<Value, Input>,
    makeStore: MakeStore<Value, Input>,
    turn: Turn,
    name: string,
  ) {
    super(scope, makeStore, turn, name);
    this.proclaim = (value) =>
      scope.call("proclaim", name, "write", undefined, (call) =>
        turn.candidate.proclaim(scope.encode(name, value), call),
      );
  }
}

/**
 * A leader election. See `Store.election`.
 *
 * @example
 * const scheduler = etcd.election("scheduler");
 * await scheduler.lead("host-1", async ({ signal }) => {
 *   while (!signal.aborted) await scheduleOnce();
 * });
 */
export class Leadership<Value = string, Input = Value> {
  readonly #scope: Scope<Value, Input>;
  readonly #name: string;
  readonly #makeStore: MakeStore<Value, Input>;

  constructor(scope: Scope<Value, Input>, name: string, makeStore: MakeStore<Value, Input>) {
    this.#scope = scope;
    this.#name = name;
    this.#makeStore = makeStore;
  }

  /**
   * Campaigns with `value`, calls `run` once this process is elected, and resigns when `run` returns.
   * @throws EtcdError
   */
  async lead<Result>(
    value: Input,
    run: (lead: Lead<Value, Input>) => Promise<Result> | Result,
    options: HoldOptions = {},
  ): Promise<Result> {
    const scope = this.#scope;
    const name = this.#name;
    checkOptions("lead", options, HOLD_OPTIONS);
    const turn = await waitForTurn(scope, "lead", name, scope.encode(name, value), options);
    return new Lead(scope, this.#makeStore, turn, name).use(run);
  }

  /** Returns the leader's current value, or undefined if there is no leader. @throws EtcdError */
  async leader(options?: RequestOptions): Promise<Value | undefined> {
    const scope = this.#scope;
    const name = this.#name;
    checkOptions("leader", options, REQUEST_OPTIONS);
    const { caller, prefix } = scope.options;
    const found = await scope.call("leader", name, "read", options, (call) =>
      firstInQueue({ caller }, prefix + name, call),
    );
    return found === undefined
      ? undefined
      : scope.decode(found.key, found.value, found.modRevision);
  }

  /** Yields the leader's current value and then each new value. @throws EtcdError */
  async *observe(options?: RequestOptions & ManyOptions): AsyncGenerator<Value, void, undefined> {
    const scope = this.#scope;
    const name = this.#name;
    checkOptions("observe", options, OBSERVE_OPTIONS);
    const { caller, prefix } = scope.options;
    const signal = anySignal(options?.signal, scope.options.defaults.signal);
    const begin = () => observeElection({ caller }, prefix + name, { ...PATIENT, signal });
    let leaders = begin();
    try {
      for (;;) {
        let next: IteratorResult<First, void>;
        try {
          next = await scope.call("observe", name, "read", options, () => leaders.next());
        } catch (error) {
          if (!isOutage(error)) throw error;
          await scope.pause(RETRY_MS);
          leaders = begin();
          continue;
        }
        if (next.done === true) {
          signal?.throwIfAborted();
          return;
        }
        const { kv } = next.value;
        let value: Value;
        try {
          value = scope.decode(kv.key, kv.value, kv.modRevision);
        } catch (error) {
          scope.tolerate(error, kv, options);
          continue;
        }
        yield value;
      }
    } finally {
      // Close the underlying watch, which would otherwise keep the process alive.
      await leaders.return();
    }
  }
}

/** Long-running operations wait indefinitely for a reachable member. */
const PATIENT: CallOptions = { connectTimeoutMs: Number.POSITIVE_INFINITY };

interface Turn {
  readonly session: Session;
  readonly candidate: Candidate;
}

/**
 * Joins the queue with a new session and waits until it is first. The calls are safe to retry,
 * because any key that a lost attempt created is deleted with the session. Starts over if the
 * session expires during an outage.
 */
async function waitForTurn(
  scope: Scope<unknown, never>,
  verb: string,
  name: string,
  value: Uint8Array | undefined,
  options: HoldOptions,
): Promise<Turn> {
  const { clock } = scope.options.caller;
  const { timeoutMs = 0 } = options;
  const late = new AbortController();
  const text = `${verb} ${show(name)}: not acquired within ${timeoutMs} ms`;
  const timer =
    timeoutMs > 0
      ? clock.after(timeoutMs, () => late.abort(new EtcdError("DeadlineExceeded", text)))
      : undefined;
  const signal = anySignal(options.signal, timer && late.signal);
  try {
    for (;;) {
      try {
        return await scope.call(verb, name, "write", { signal, timeoutMs: 0 }, async (given) => {
          const call = { ...given, ...PATIENT, isRepeatable: true, refusesForeign: true };
          const turn = await enter(scope, name, options, call, async (candidate) => {
            await candidate.enter(value, call);
            return true;
          });
          return turn!;
        });
      } catch (error) {
        if (!isOutage(error) || signal?.aborted === true) throw error;
        await scope.pause(RETRY_MS);
      }
    }
  } finally {
    timer?.cancel();
  }
}

/** Reports whether a retry may succeed. This includes a session that expired while waiting. */
function isOutage(error: unknown): boolean {
  if (!isEtcdError(error)) return false;
  if (error.mayHaveHappened || error.code === "LeaseNotFound") return true;
  const code = (error.cause as RpcError | undefined)?.code;
  // These calls have no deadline, but the authentication that precedes them does.
  return code === Code.Unavailable || code === Code.DeadlineExceeded;
}

/** Opens a session for a new candidate, and closes it unless `take` succeeds. */
async function enter(
  scope: Scope<unknown, never>,
  name: string,
  options: HoldOptions,
  call: CallOptions,
  take: (candidate: Candidate) => Promise<boolean>,
): Promise<Turn | undefined> {
  const ttlSeconds = wholeSeconds(options.ttlSeconds ?? HOLD_TTL_SECONDS);
  const session = await Session.open(scope.options, { ttlSeconds, call });
  const candidate = new Candidate(session, scope.options.prefix + name);
  let isTaken = false;
  try {
    isTaken = await take(candidate);
  } finally {
    if (!isTaken) session.close().catch(() => {});
  }
  return isTaken ? { session, candidate } : undefined;
}
