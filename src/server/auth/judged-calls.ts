// Re-authorizes long-running calls: watches, election observers and lock waiters. etcd authorizes
// such a call only when it starts. Quorate also fails it when its user is deleted or loses a
// permission, or when authentication is enabled and the call has no user. Clients then retry,
// logging in again if they can, and those without permission are rejected at that point.

import type { Clock } from "../../io/io.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import type { State } from "../../state/state.ts";
import { Code, RpcError } from "../../wire/status.ts";

interface JudgedCallsDeps {
  readonly clock: Clock;
  readonly state: Pick<State, "authStore" | "permissions">;
}

/** A range of keys: one key if both are equal, all keys from `from` on if `to` is undefined. */
export interface JudgedRange {
  readonly from: string;
  readonly to: string | undefined;
}

export interface JudgedCall {
  /** The ranges that the client reads. */
  readonly ranges: { readonly size: number; values(): Iterable<JudgedRange> };
  /** "" if the call has no user. */
  readonly username: string;
  fail(error: RpcError): void;
}

/** Ranges to check per event-loop iteration, which takes a few milliseconds. */
const RANGES_PER_SLICE = 10_000;

const rightsLost = new RpcError(
  Code.Unavailable,
  "etcdserver: the user's permissions have changed",
);

export class JudgedCalls {
  readonly #deps: JudgedCallsDeps;
  readonly #calls = new Set<JudgedCall>();
  #left: JudgedCall[] = [];

  constructor(deps: JudgedCallsDeps) {
    this.#deps = deps;
  }

  add(call: JudgedCall): void {
    this.#calls.add(call);
  }

  delete(call: JudgedCall): void {
    this.#calls.delete(call);
  }

  /**
   * Re-authorizes all calls. It starts synchronously, before any later entry is applied, so that a
   * call does not deliver changes made after the permission was revoked.
   */
  begin(): void {
    if (!this.#deps.state.authStore.isEnabled) return;
    const isUnderWay = this.#left.length > 0;
    this.#left = [...this.#calls];
    if (!isUnderWay) this.#judge();
  }

  readonly #judge = (): void => {
    let count = 0;
    while (count < RANGES_PER_SLICE) {
      const judged = this.#left.pop();
      if (judged === undefined) return;
      count += judged.ranges.size;
      if (this.#calls.has(judged) && !this.#mayGoOn(judged)) judged.fail(rightsLost);
    }
    this.#deps.clock.endOfTurn(this.#judge);
  };

  #mayGoOn({ ranges, username }: JudgedCall): boolean {
    const { authStore, permissions } = this.#deps.state;
    const who: AuthInfo = { username, authRevision: username === "" ? 0 : authStore.revision };
    for (const { from, to } of ranges.values()) {
      const rangeEnd = to === undefined ? "\0" : to === from ? "" : to;
      if (permissions.checkKeys(who, "read", from, rangeEnd) !== null) return false;
    }
    return true;
  }
}
