// Rate limits on the writes and reads of clients that an operator has selected (`etcdctl
// throttle`). A member never adds a throttle by itself, because it cannot tell a runaway client
// from a Kubernetes API server that has to list everything.
//
// Throttles are replicated as keys (throttle-keys.ts), so they apply on every member and survive
// restarts. This module turns those keys into rules for the rate limiter (rate-limiter.ts). They
// are enforced before a write is proposed, never at apply time, because apply must be
// deterministic. Each member therefore has its own token buckets, and a client that spreads its
// requests over three members gets up to three times the rate.
//
// Expiry is an absolute wall-clock time. A lease would be immune to clock skew, but it has two
// drawbacks: leader changes extend leases, and restoring an old backup would restart the lease and
// so reactivate an expired throttle.

import { KeyedMap } from "../../base/keyed-map.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import type { State } from "../../state/state.ts";
import type { ClientSelector, Throttle } from "../../wire/generated/messages/quorate.ts";
import {
  CompareResult,
  CompareTarget,
  encodeTxnRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { truncateName } from "../client-identity.ts";
import type { InternalWriter } from "./internal-write.ts";
import { Allowance, type RateLimiter } from "./rate-limiter.ts";
import { type Setting, SettingKeys } from "./setting-keys.ts";
import {
  decodeLimit,
  decodeSelector,
  MAX_THROTTLES,
  type RequestKind,
  ratesOf,
  selectorText,
  THROTTLE_PREFIX,
  type ThrottleLimit,
} from "./throttle-keys.ts";

interface ThrottlesDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly state: Pick<State, "mvcc">;
  readonly rateLimiter: Pick<RateLimiter, "setThrottleRules">;
  /** The identity of the member's own requests. */
  readonly systemUser: () => AuthInfo;
  readonly admission: InternalWriter;
}

interface ThrottleState extends ThrottleLimit {
  readonly setting: Setting;
  readonly selector: ClientSelector;
  /**
   * Has an entry for each kind of request that the throttle limits. Reads and writes are counted
   * separately, so that a client that reads in a loop can still release its locks.
   */
  readonly allowances: ReadonlyMap<RequestKind, Allowance>;
}

export class Throttles {
  readonly #deps: ThrottlesDeps;
  readonly #keys: SettingKeys;
  /** Includes expired throttles until their keys are deleted. */
  #throttles: ThrottleState[] = [];

  constructor(deps: ThrottlesDeps) {
    this.#deps = deps;
    // Read more than `MAX_THROTTLES` keys, because some may have expired, and because concurrent
    // additions on different members can exceed the limit.
    this.#keys = new SettingKeys(deps.state.mvcc, THROTTLE_PREFIX, 2 * MAX_THROTTLES);
    this.refresh();
  }

  /**
   * The throttles that have not expired, as the API reports them. `expiresInMs` is -1 for a
   * throttle that never expires.
   */
  get active(): (Throttle & { selector: ClientSelector })[] {
    const wallMs = this.#deps.clock.wallMs();
    return this.#throttles
      .filter(({ expiresUnixMs }) => expiresUnixMs > wallMs)
      .map((throttle) => {
        const { selector, writesPerSecond, readsPerSecond, expiresUnixMs } = throttle;
        const rejected = rejectedBy(throttle);
        const expiresInMs = Number.isFinite(expiresUnixMs) ? Math.ceil(expiresUnixMs - wallMs) : -1;
        return { selector, writesPerSecond, readsPerSecond, expiresInMs, rejected };
      });
  }

  /** Reloads the throttles if their keys have changed. */
  refresh(): void {
    const settings = this.#keys.readIfChanged();
    if (settings === undefined) return;
    const previous = new KeyedMap(
      this.#throttles.map((throttle) => [throttle.setting.name, throttle]),
    );
    this.#throttles = settings.flatMap((setting) => {
      const known = previous.get(setting.name);
      previous.delete(setting.name);
      return known?.setting.modRevision === setting.modRevision ? known : this.#load(setting);
    });
    for (const kind of ["write", "read"] as const) {
      const rules = this.#throttles.flatMap(({ selector, expiresUnixMs, allowances }) => {
        const allowance = allowances.get(kind);
        return allowance === undefined ? [] : { selector, expiresUnixMs, allowance };
      });
      this.#deps.rateLimiter.setThrottleRules(kind, rules);
    }
    for (const throttle of previous.values()) {
      this.#deps.log.info("throttle removed", {
        client: selectorText(throttle.selector),
        rejected: rejectedBy(throttle),
      });
    }
  }

  #load(setting: Setting): ThrottleState[] {
    const { clock, log } = this.#deps;
    const selector = decodeSelector(setting.name);
    const limit = decodeLimit(setting.value);
    if (selector === undefined || limit === undefined) {
      log.warn("ignoring a malformed throttle", {
        key: THROTTLE_PREFIX + truncateName(setting.name),
      });
      return [];
    }
    if (limit.expiresUnixMs > clock.wallMs()) {
      log.warn("throttle active", { client: selectorText(selector), limit: setting.value });
    }
    const nowMs = clock.monotonicMs();
    const allowances = new Map(
      ratesOf(limit).map(([kind, rate]) => [kind, new Allowance({ ratePerSecond: rate }, nowMs)]),
    );
    return [{ ...limit, setting, selector, allowances }];
  }

  /**
   * Deletes the keys of expired throttles. Every member calls this periodically, rather than only
   * the leader, because the leader may run etcd, which does not know about throttles. A failed
   * attempt needs no handling, because the next call repeats it.
   */
  deleteExpired(): void {
    const { clock, admission, systemUser } = this.#deps;
    for (const { setting, expiresUnixMs } of this.#throttles) {
      if (expiresUnixMs > clock.wallMs()) continue;
      const key = latin1Bytes(THROTTLE_PREFIX + setting.name);
      const { modRevision } = setting;
      // The comparison protects a throttle that was renewed in the meantime.
      const txn = encodeTxnRequest({
        compare: [{ key, target: CompareTarget.MOD, result: CompareResult.EQUAL, modRevision }],
        success: [{ requestDeleteRange: { key } }],
      });
      admission.writeInternal(RequestField.Txn, txn, { settle() {}, fail() {} }, systemUser());
    }
  }
}

/** Returns the number of reads and writes that this member has rejected because of a throttle. */
function rejectedBy({ allowances }: ThrottleState): number {
  return [...allowances.values()].reduce((sum, { rejected }) => sum + rejected, 0);
}
