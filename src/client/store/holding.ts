// Locks and elections: what one process at a time holds, for as long as its lease lives. They are
// compatible with etcdctl, the Lock and Election services and Go's clients.
//
// A cluster cannot stop a process that was paused, lost its lease and continues. There are three
// ways to stay safe: `signal` aborts as soon as the lease may have expired; `throwIfLost` checks
// the clock, for work that has blocked the thread; and the cluster itself rejects writes through
// `store`.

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

/** Long enough to survive a leader change in the cluster, short enough for the waiting clients. */
const HOLD_TTL_SECONDS = 15;

/** Pause after an attempt that an outage has ended. */
const RETRY_MS = 500;

/** What this process holds for as long as its lease lives: a lock or a leadership. */
export class Held<Value = string, Input = Value> {
  /**
   * The fencing token, greater than that of every earlier holder: pass it to systems that reject
   * smaller ones.
   */
  readonly token: number;
  /**
   * Aborts before another client can acquire the same lock, with an EtcdError `LockLost` as its
   * reason.
   */
  readonly signal: AbortSignal;
  /** The same keys as the original store, but the cluster rejects writes once the lock is lost. */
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

  /** Runs the function, and fails if the lock was lost before the function finished. */
  async use<Result>(run: (held: this) => Promise<Result> | Result): Promise<Result> {
    // The lock must not pass to another client before the function has ended. So a client that
    // closes waits for the function, instead of revoking the lease.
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
      // Node's functions throw an AbortError of their own, with the signal's reason as its cause.
      const isAbort = this.signal.aborted && (error as Error | undefined)?.name === "AbortError";
      throw isAbort ? this.signal.reason : error;
    } finally {
      // If the cluster cannot be reached, the lease expires by itself.
      await this.#release().catch(() => {});
    }
  }
}

/** Releases a lock whose function has taken longer to end than `close` waits. */
async function revokeAfterClose(session: Session): Promise<void> {
  const caller = session.caller.clone();
  try {
    const options = { timeoutMs: CLOSE_MS, isRepeatable: true };
    await new Lease(caller).leaseRevoke({ id: session.lease }, options);
  } finally {
    caller.close();
  }
}

/** A lock that this process holds until `release`. */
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

  /** Takes the lock only if it is free. */
  static async takeIfFree<Value, Input>(
    scope: Scope<Value, Input>,
    name: string,
    makeStore: MakeStore<Value, Input>,
    options: HoldOptions = {},
  ): Promise<Lock<Value, Input> | undefined> {
    const { caller, prefix } = scope.options;
    const turn = await scope.call("tryLock", name, "write", options, async (call) => {
      // Read first: a lock that is held costs no lease then.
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

/** The argument of the function that runs while this process leads. */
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
 * An election: see `Store.election`.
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
   * Waits until this process is elected, runs the function while it leads, and resigns when the
   * function returns. @throws EtcdError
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

  /**
   * Returns the value that the leader proclaims, or undefined if there is no leader. @throws
   * EtcdError
   */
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

  /**
   * Yields each value that a leader proclaims, beginning with the current one. @throws EtcdError
   */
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
      // Its watch would keep the process alive.
      await leaders.return();
    }
  }
}

/** Calls of something that lives long wait until a member can be reached again. */
const PATIENT: CallOptions = { connectTimeoutMs: Number.POSITIVE_INFINITY };

interface Turn {
  readonly session: Session;
  readonly candidate: Candidate;
}

/**
 * Waits in a queue until it is the turn of a new session. Its calls may be made twice: what is left
 * of a lost one ends with the session. If an outage has ended the session, it begins again.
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
  const text = `${verb} ${show(name)}: it was not this client's turn within ${timeoutMs} ms`;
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

/** Reports whether the call may succeed later. The session of a waiting one may also have ended. */
function isOutage(error: unknown): boolean {
  if (!isEtcdError(error)) return false;
  if (error.mayHaveHappened || error.code === "LeaseNotFound") return true;
  const code = (error.cause as RpcError | undefined)?.code;
  // These calls have no deadline, but the login before them has one.
  return code === Code.Unavailable || code === Code.DeadlineExceeded;
}

/** Opens a session for a candidate, and closes it again if it does not get its turn. */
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
