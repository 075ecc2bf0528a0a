// Re-authorizes long-running calls: watches, election observers and lock waiters. etcd authorizes
// such a call only when it starts. Quorate also fails a running call when the call's user is
// deleted or loses a permission, or when authentication is enabled and the call has no user.
// Clients then retry, logging in again if they can, and the retry is rejected if not permitted.

import type { Clock } from "../../io/io.ts";
import { nextIteration, type Task, type TaskScope } from "../../io/task.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import type { State } from "../../state/state.ts";
import { Code, RpcError } from "../../wire/status.ts";

interface ReauthorizerDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly options: { readonly keysPerStep?: number | undefined };
  readonly state: Pick<State, "authStore" | "permissions">;
}

/**
 * The keys in [from, to). If `to` equals `from`, the range is that single key. If `to` is
 * undefined, the range has no upper bound.
 */
export interface AuthorizedRange {
  readonly from: string;
  readonly to: string | undefined;
}

export interface AuthorizedCall {
  /** The ranges that the client reads. */
  readonly ranges: { readonly size: number; values(): Iterable<AuthorizedRange> };
  /** "" if the call has no user. */
  readonly username: string;
  fail(error: RpcError): void;
}

/** The number of ranges to check per event-loop iteration, which takes a few milliseconds. */
const RANGES_PER_SLICE = 10_000;

const permissionsChanged = new RpcError(
  Code.Unavailable,
  "etcdserver: the user's permissions have changed",
);

export class Reauthorizer {
  readonly #deps: ReauthorizerDeps;
  readonly #calls = new Set<AuthorizedCall>();
  #pending: AuthorizedCall[] = [];

  constructor(deps: ReauthorizerDeps) {
    this.#deps = deps;
  }

  add(call: AuthorizedCall): void {
    this.#calls.add(call);
  }

  delete(call: AuthorizedCall): void {
    this.#calls.delete(call);
  }

  /**
   * Re-authorizes all calls. It starts synchronously, before any later entry is applied, so that a
   * call does not deliver changes made after the permission was revoked.
   */
  recheckAll(): void {
    if (!this.#deps.state.authStore.isEnabled) return;
    const isRunning = this.#pending.length > 0;
    this.#pending = [...this.#calls];
    if (!isRunning) this.#deps.tasks.spawn("re-authorize calls", this.#checkPending());
  }

  *#checkPending(): Task {
    const rangesPerSlice = this.#deps.options.keysPerStep ?? RANGES_PER_SLICE;
    let count = 0;
    for (let call = this.#pending.pop(); call !== undefined; call = this.#pending.pop()) {
      count += call.ranges.size;
      if (this.#calls.has(call) && !this.#isAuthorized(call)) call.fail(permissionsChanged);
      if (count < rangesPerSlice || this.#pending.length === 0) continue;
      count = 0;
      yield* nextIteration(this.#deps.clock);
    }
  }

  #isAuthorized({ ranges, username }: AuthorizedCall): boolean {
    const { authStore, permissions } = this.#deps.state;
    // An auth revision of 0 marks an unauthenticated call.
    const authInfo: AuthInfo = { username, authRevision: username === "" ? 0 : authStore.revision };
    for (const { from, to } of ranges.values()) {
      // As in etcd's API, a range end of "\0" means no upper bound, and "" means a single key.
      const rangeEnd = to === undefined ? "\0" : to === from ? "" : to;
      if (permissions.checkKeys(authInfo, "read", from, rangeEnd) !== null) return false;
    }
    return true;
  }
}
