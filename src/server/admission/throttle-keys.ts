// Encodes throttles as keys in the store. A throttle limits the request rate of the clients that
// match its selector (user, certificate name, address or user agent). The key holds the selector
// and the value holds the limit, both as URL query strings:
//
//   quorate.io/throttles/user=shop&address=10.0.0.7  ->  rate=10&reads=2&expires=1798280100000
//
// `rate` is writes per second and `reads` is reads per second. One of them may be absent, which
// means no limit. `expires` is Unix time in milliseconds. It is absent if the throttle never
// expires.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { shellWord } from "../../base/printable.ts";
import type { ClientSelector, Throttle } from "../../wire/generated/messages/quorate.ts";

export const THROTTLE_PREFIX = "quorate.io/throttles/";
/** Every request is matched against every throttle, so their number is limited. */
export const MAX_THROTTLES = 100;
/** Long enough to fix a client, and short enough that a forgotten throttle soon expires. */
export const DEFAULT_THROTTLE_MS = 3_600_000;

/** The fields of a selector, by their names in keys and on the command line. */
const SELECTOR_FIELDS: ReadonlyMap<string, keyof ClientSelector> = new Map([
  ["user", "user"],
  ["cn", "certificateName"],
  ["address", "address"],
  ["agent", "agent"],
]);

/** The two kinds of requests that a throttle limits separately. */
export type RequestKind = "write" | "read";

/** The rate of a kind of request that a throttle does not limit. */
export const UNLIMITED = -1;

export interface ThrottleLimit {
  /** 0 blocks all writes. May be `UNLIMITED`. */
  readonly writesPerSecond: number;
  /** 0 blocks all reads. May be `UNLIMITED`. */
  readonly readsPerSecond: number;
  /** Infinity if the throttle never expires. */
  readonly expiresUnixMs: number;
}

/** Builds a selector. Returns undefined if a name is unknown or repeated, or a value is empty. */
export function selectorFrom(pairs: Iterable<[string, string]>): ClientSelector | undefined {
  const selector = { user: "", certificateName: "", address: "", agent: "" };
  for (const [name, value] of pairs) {
    const field = SELECTOR_FIELDS.get(name);
    if (field === undefined || value === "" || selector[field] !== "") return undefined;
    selector[field] = value;
  }
  return selector;
}

function pairsOf(selector: ClientSelector): [string, string][] {
  return [...SELECTOR_FIELDS]
    .map(([name, field]): [string, string] => [name, selector[field]])
    .filter(([, value]) => value !== "");
}

/**
 * Formats a selector as arguments of `etcdctl throttle`. Clients choose their user agent, so values
 * are quoted for the shell and stripped of control characters.
 */
export function selectorText(selector: ClientSelector): string {
  return pairsOf(selector)
    .map(([name, value]) => `${name}=${shellWord(value)}`)
    .join(" ");
}

/** Returns the key's name under `THROTTLE_PREFIX`. It is empty if the selector is empty. */
export function encodeSelector(selector: ClientSelector): string {
  return new URLSearchParams(pairsOf(selector)).toString();
}

/** Returns undefined unless `name` is the canonical encoding of a non-empty selector. */
export function decodeSelector(name: string): ClientSelector | undefined {
  const selector = selectorFrom(new URLSearchParams(name));
  return name !== "" && selector && encodeSelector(selector) === name ? selector : undefined;
}

/** Returns the kinds of requests that a throttle limits, each with its rate per second. */
export function ratesOf(throttle: Omit<ThrottleLimit, "expiresUnixMs">): [RequestKind, number][] {
  const rates: [RequestKind, number][] = [
    ["write", throttle.writesPerSecond],
    ["read", throttle.readsPerSecond],
  ];
  return rates.filter(([, rate]) => rate !== UNLIMITED);
}

export function encodeLimit(limit: ThrottleLimit): string {
  const fields = ratesOf(limit).map(
    ([kind, rate]) => `${kind === "write" ? "rate" : "reads"}=${rate}`,
  );
  assert(fields.length > 0, "a throttle limits neither writes nor reads");
  if (Number.isFinite(limit.expiresUnixMs)) fields.push(`expires=${limit.expiresUnixMs}`);
  return fields.join("&");
}

/** Expects "&" after every field, including the last. */
const LIMIT_FIELDS = /^(?:rate=(\d{1,15})&)?(?:reads=(\d{1,15})&)?(?:expires=(\d{1,15})&)?$/;

/** Returns undefined if `value` is malformed or limits nothing. */
export function decodeLimit(value: string): ThrottleLimit | undefined {
  const [, writes, reads, expires] = LIMIT_FIELDS.exec(`${value}&`) ?? [];
  if (writes === undefined && reads === undefined) return undefined;
  return {
    writesPerSecond: Number(writes ?? UNLIMITED),
    readsPerSecond: Number(reads ?? UNLIMITED),
    expiresUnixMs: Number(expires ?? Number.POSITIVE_INFINITY),
  };
}

/**
 * Takes the list of throttles that each member reported. Returns the first list, with each
 * throttle's count of rejected requests summed over all members.
 */
export function sumRejections(byMember: readonly (readonly Throttle[])[]): Throttle[] {
  const totals = new KeyedMap<string | number, number>();
  // If the selectors were hidden from the caller, identify a throttle by its position, because all
  // members list throttles in the same order.
  const idOf = ({ selector }: Throttle, at: number) => (selector ? encodeSelector(selector) : at);
  for (const throttles of byMember) {
    for (const [at, throttle] of throttles.entries()) {
      const id = idOf(throttle, at);
      totals.set(id, (totals.get(id) ?? 0) + throttle.rejected);
    }
  }
  return (byMember[0] ?? []).map((throttle, at) => ({
    ...throttle,
    rejected: totals.get(idOf(throttle, at))!,
  }));
}
