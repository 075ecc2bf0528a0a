// Arranges a CA bundle so that OpenSSL accepts as much as possible of what Go accepts.
//
// Go tries every path from a certificate to a CA. OpenSSL picks one issuer at each step, before it
// checks any signature, and fails if that was the wrong one. This affects three kinds of bundles:
//
// - An intermediate CA that has expired, or is not valid yet, hides the valid copy that the other
//   side presents. It is left out for as long as it is invalid.
// - If CAs share a subject, a certificate without an authority key ID is checked only against the
//   first of them. The CA on which such certificates most likely depend is therefore put first.
// - A CA that was renewed with the same key may have a new serial number or key ID, while its
//   certificates name the old one. A reload therefore keeps that certificate until it expires.
//
// Node also loops forever when it follows the issuers of CAs that have cross-signed each other, so
// such a cycle is broken, or else rejected.
//
// No key is trusted that the bundle does not list.

import type { X509Certificate } from "node:crypto";
import { maxOf, minOf } from "../../base/lists.ts";
import { isRoot, isSignedBy, isValidAt, keyIdOf, subjectText, validityOf } from "./chains.ts";
import { caPem } from "./pem-files.ts";

/**
 * How many replaced CA certificates a reload keeps.
 * @atLeast 2 A CA can be renewed twice before its first certificate expires.
 */
const MAX_RENEWED_CAS = 32;

export interface TrustStore {
  /** The bundle to pass to OpenSSL. */
  readonly pem: Buffer;
  /** Its CAs, in order. */
  readonly cas: readonly X509Certificate[];
  /** The store is right for the Unix times in [fromMs, untilMs), in which no validity changes. */
  readonly fromMs: number;
  readonly untilMs: number;
  /** What it was arranged from. */
  readonly listed: readonly X509Certificate[];
  readonly ownChain: readonly X509Certificate[];
}

export interface TrustHints {
  readonly nowMs: number;
  /** This side's own certificate chain. The other side's was probably issued in the same way. */
  readonly ownChain: readonly X509Certificate[];
  /** The store that is being replaced. */
  readonly previous?: TrustStore | undefined;
}

/**
 * Returns `store` if it is right for this time, and otherwise arranges its CAs again. The clock can
 * also have been set back.
 */
export function trustAt(store: TrustStore, nowMs: number): TrustStore {
  const { fromMs, untilMs, listed, ownChain } = store;
  if (fromMs <= nowMs && nowMs < untilMs) return store;
  return arrange(listed, { nowMs, ownChain, previous: store });
}

/**
 * `listed` comes from `parseCertificates`.
 * @throws Error if CAs have signed each other, and none of them is also listed as self-signed
 */
export function arrangeCas(listed: readonly X509Certificate[], hints: TrustHints): TrustStore {
  rejectCycles(listed, hints.nowMs);
  return arrange(listed, hints);
}

/**
 * Drops the intermediate CAs that are not valid now, and puts the remaining CAs in this order:
 * 1. The CAs of `previous`, in their earlier order, so that a reload locks out no client.
 * 2. Any CA that must precede another with the same subject for `ownChain` to be accepted.
 * 3. All other CAs, oldest first.
 */
function arrange(listed: readonly X509Certificate[], hints: TrustHints): TrustStore {
  const { nowMs, ownChain, previous } = hints;
  const earlier = previous?.cas ?? [];
  const renewed = earlier
    .filter((old) => !listed.some((ca) => ca.raw.equals(old.raw)))
    .filter((old) => listed.some((ca) => isSameCa(ca, old)))
    .slice(0, MAX_RENEWED_CAS);
  const candidates = [...listed, ...renewed];
  // An invalid root stays, so that the error names its dates as the cause.
  const usable = candidates.filter(
    (ca) => isValidAt(ca, nowMs) || (ca.subject === ca.issuer && listed.includes(ca)),
  );
  // If none is usable, OpenSSL rejects each for its dates.
  const kept = withoutCycles(usable.length > 0 ? usable : listed, nowMs);
  const ranked = kept.map((ca) => {
    const at = earlier.findIndex((old) => isSameCa(old, ca));
    const ownRank = rivalsOf(ca, kept, ownChain).length > 0 ? 0 : 1;
    // A renewal precedes the certificate that it replaced, so that new constraints take effect.
    const isReplaced = renewed.includes(ca) || hasMarkedCopy(ca, kept);
    const fromMs = isReplaced ? Number.MAX_SAFE_INTEGER : validityOf(ca)[0];
    return { ca, rank: at >= 0 ? at : earlier.length + ownRank, fromMs };
  });
  const cas = ranked.sort((a, b) => a.rank - b.rank || a.fromMs - b.fromMs).map(({ ca }) => ca);
  const changesMs = candidates.flatMap(validityOf);
  const [past, future] = [
    changesMs.filter((ms) => ms <= nowMs),
    changesMs.filter((ms) => ms > nowMs),
  ];
  return {
    pem: caPem(cas),
    cas,
    fromMs: maxOf(past),
    untilMs: minOf(future, Number.POSITIVE_INFINITY),
    listed,
    ownChain,
  };
}

/** Reports whether `ca` lacks the CA flag, which an issuer needs, and a copy in `cas` has it. */
function hasMarkedCopy(ca: X509Certificate, cas: readonly X509Certificate[]): boolean {
  return !ca.ca && cas.some((copy) => copy.ca && isSameCa(copy, ca));
}

function isOnCycle(ca: X509Certificate, cas: readonly X509Certificate[]): boolean {
  const issuersOf = (link: X509Certificate) =>
    isRoot(link) ? [] : cas.filter((issuer) => link.checkIssued(issuer));
  // The iteration also visits what is added meanwhile.
  const reached = new Set(issuersOf(ca));
  for (const link of reached) for (const issuer of issuersOf(link)) reached.add(issuer);
  return reached.has(ca);
}

/** Drops each cross-signed copy on a cycle whose key is also in one of `roots`. */
function withoutCopies(
  cas: readonly X509Certificate[],
  roots: readonly X509Certificate[],
): X509Certificate[] {
  return cas.filter((ca) => !(isOnCycle(ca, cas) && roots.some((root) => isSameCa(root, ca))));
}

/** Prefers to drop the copies of valid roots, because their keys remain trusted. */
function withoutCycles(cas: readonly X509Certificate[], nowMs: number): X509Certificate[] {
  const validRoots = cas.filter((ca) => isRoot(ca) && isValidAt(ca, nowMs));
  const kept = withoutCopies(cas, validRoots);
  // A cycle remains only if its root is not valid now, or if it includes a replaced certificate.
  return kept.filter((ca) => !isOnCycle(ca, kept));
}

function rejectCycles(listed: readonly X509Certificate[], nowMs: number): void {
  const unexpired = listed.filter((ca) => nowMs < validityOf(ca)[1]);
  const kept = withoutCopies(unexpired, unexpired.filter(isRoot));
  const looped = kept.filter((ca) => isOnCycle(ca, kept));
  if (looped.length === 0) return;
  throw new Error(
    `the trusted CAs ${looped.map((ca) => `"${subjectText(ca)}"`).join(" and ")} have signed each ` +
      "other; add the self-signed certificate of one of them to the CA file",
  );
}

/** Returns the CAs that have the same subject as `ca`, but a different key. */
export function namesakesOf(
  ca: X509Certificate,
  cas: readonly X509Certificate[],
): X509Certificate[] {
  return cas.filter((other) => other.subject === ca.subject && !hasSameKey(other, ca));
}

/** Returns the CAs that OpenSSL can mistake for `ca` as the issuer of a certificate in `chain`. */
export function rivalsOf(
  ca: X509Certificate,
  cas: readonly X509Certificate[],
  chain: readonly X509Certificate[],
): X509Certificate[] {
  // `checkIssued` compares names and key IDs, as OpenSSL does when it picks an issuer.
  return namesakesOf(ca, cas).filter((other) =>
    chain.some((link) => link.checkIssued(other) && isSignedBy(link, ca)),
  );
}

function isSameCa(a: X509Certificate, b: X509Certificate): boolean {
  return a.subject === b.subject && hasSameKey(a, b);
}

function hasSameKey(a: X509Certificate, b: X509Certificate): boolean {
  return a === b || keyIdOf(a) === keyIdOf(b);
}
