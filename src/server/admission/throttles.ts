// Rate limits on the writes and reads of clients that an operator has selected (`etcdctl
// throttle`). A member never adds a throttle by itself, because it cannot tell a runaway client
// from a Kubernetes API server that has to list everything.
//
// Throttles are replicated as keys (throttle-keys.ts), so they apply on every member and survive
// restarts. They are enforced before a write is proposed, never at apply time, because apply must
// be deterministic. Each member therefore has its own token buckets, and a client that spreads its
// requests over three members gets up to three times the rate.
//
// Expiry is an absolute wall-clock time. A lease would be immune to clock skew, but it has two
// drawbacks: leader changes extend leases, and restoring an old backup would restart the lease and
// so reactivate an expired throttle.

import { latin1Bytes } from "../../base/latin1.ts";
import type { Logger } from "../../base/log.ts";
import { Counter } from "../../base/metrics.ts";
import { TokenBucket } from "../../base/token-bucket.ts";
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
import type { ClientInfo } from "../../wire/rpc.ts";
import { hostOf, truncateName } from "../usage/writers.ts";
import type { InternalWriter } from "./internal-write.ts";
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
  /** The identity of the member's own requests. */
  readonly systemUser: () => AuthInfo;
  readonly admission: InternalWriter;
}

interface ThrottleState extends ThrottleLimit {
  readonly setting: Setting;
  readonly selector: ClientSelector;
  /** Has an entry for each kind of request that the throttle limits. */
  readonly buckets: ReadonlyMap<RequestKind, TokenBucket>;
  rejected: number;
}

export class Throttles {
  /** Requests that this member has rejected. */
  readonly rejected: Counter = new Counter();
  readonly #deps: ThrottlesDeps;
  readonly #keys: SettingKeys;
  /** Includes expired throttles until their keys are deleted. */
  #throttles: ThrottleState[] = [];
  /** `#throttles`, by what they limit, so that a limit on writes does not slow down reads. */
  readonly #byKind: Record<RequestKind, ThrottleState[]> = { write: [], read: [] };

  constructor(deps: ThrottlesDeps) {
    this.#deps = deps;
    // Read more than `MAX_THROTTLES` keys, because some may have expired, and because concurrent
    // additions on different members can exceed the limit.
    this.#keys = new SettingKeys(deps.state.mvcc, THROTTLE_PREFIX, 2 * MAX_THROTTLES);
    this.refresh();
  }

  /** Reports whether any throttle limits this kind of request. If not, callers can skip `admit`. */
  limits(kind: RequestKind): boolean {
    return this.#byKind[kind].length > 0;
  }

  /**
   * The throttles that have not expired, as the API reports them. `expiresInMs` is -1 for a
   * throttle that never expires.
   */
  get active(): (Throttle & { selector: ClientSelector })[] {
    const wallMs = this.#deps.clock.wallMs();
    return this.#throttles
      .filter(({ expiresUnixMs }) => expiresUnixMs > wallMs)
      .map(({ selector, writesPerSecond, readsPerSecond, expiresUnixMs, rejected }) => {
        const expiresInMs = Number.isFinite(expiresUnixMs) ? Math.ceil(expiresUnixMs - wallMs) : -1;
        return { selector, writesPerSecond, readsPerSecond, expiresInMs, rejected };
      });
  }

  /** Reloads the throttles if their keys have changed. */
  refresh(): void {
    const settings = this.#keys.readIfChanged();
    if (settings === undefined) return;
    const previous = new Map(this.#throttles.map((throttle) => [throttle.setting.name, throttle]));
    this.#throttles = settings.flatMap((setting) => {
      const known = previous.get(setting.name);
      previous.delete(setting.name);
      return known?.setting.modRevision === setting.modRevision ? known : this.#load(setting);
    });
    for (const kind of ["write", "read"] as const) {
      this.#byKind[kind] = this.#throttles.filter(({ buckets }) => buckets.has(kind));
    }
    for (const { selector, rejected } of previous.values()) {
      this.#deps.log.info("throttle removed", { client: selectorText(selector), rejected });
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
    const buckets = new Map(
      ratesOf(limit).map(([kind, rate]) => [kind, new TokenBucket(rate, clock.monotonicMs())]),
    );
    return [{ ...limit, setting, selector, buckets, rejected: 0 }];
  }

  /** Reports whether a request may proceed. If so, it is charged to every throttle that matches. */
  admit(kind: RequestKind, user: string, clientInfo: ClientInfo): boolean {
    const { clock } = this.#deps;
    const wallMs = clock.wallMs();
    const nowMs = clock.monotonicMs();
    const address = hostOf(clientInfo.remoteAddress);
    const matching = this.#byKind[kind].filter(
      ({ selector, expiresUnixMs }) =>
        expiresUnixMs > wallMs &&
        matches(selector.user, user) &&
        matches(selector.certificateName, clientInfo.commonName) &&
        matches(selector.address, address) &&
        matches(selector.agent, clientInfo.agent),
    );
    const exhausted = matching.find(({ buckets }) => !buckets.get(kind)!.hasToken(nowMs));
    if (exhausted !== undefined) {
      exhausted.rejected++;
      this.rejected.add();
      return false;
    }
    for (const { buckets } of matching) buckets.get(kind)!.take();
    return true;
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

/**
 * Reports whether a selector field matches the client's value. An empty field matches any value.
 * The truncated form of the value matches too, because `etcdctl top` shows long values in that
 * form.
 */
function matches(wanted: string, actual: string): boolean {
  return wanted === "" || wanted === actual || wanted === truncateName(actual);
}
