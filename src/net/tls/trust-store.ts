// Arranges a CA bundle so that OpenSSL accepts as much as possible of what Go accepts.
//
// Go tries every path from a certificate to a CA. OpenSSL picks one issuer at each step, before it
// checks any signature, and fails if that was the wrong one. This affects three kinds of bundles:
//
// - An expired intermediate CA hides the renewed copy that the other side presents. It is left out.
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
import { minOf } from "../../base/lists.ts";
import { nodeCrypto } from "../lazy-node.ts";
import { PEM_CERTIFICATE_PATTERN } from "./certificate-checks.ts";
import { isSignedBy, keyIdOf, subjectText } from "./chains.ts";

/**
 * How many replaced CA certificates a reload keeps.
 * @atLeast 2 A CA can be renewed twice before its first certificate expires.
 */
const MAX_RENEWED_CAS = 32;

export interface TrustStore {
  /** The bundle to pass to OpenSSL. */
  readonly pem: Buffer;
  /** Its CAs in order, or none if it has not been arranged. */
  readonly cas: readonly X509Certificate[];
  /** The Unix time after which the bundle must be arranged again, or Infinity. */
  readonly staleAfterMs: number;
}

export interface TrustHints {
  readonly nowMs: number;
  /** This side's own certificate chain. The other side's was probably issued in the same way. */
  readonly ownPem: Buffer | undefined;
  /** The store that is being replaced. */
  readonly previous?: TrustStore | undefined;
}

/**
 * Drops expired intermediate CAs, and puts the remaining CAs in this order:
 * 1. The CAs of `previous`, in their earlier order, so that a reload locks out no client.
 * 2. Any CA that must precede another with the same subject for `ownPem` to be accepted.
 * 3. All other CAs, oldest first.
 * @throws Error if CAs have signed each other, and none of them is also listed as self-signed
 */
export function arrangeCas(bundle: Buffer, { nowMs, ownPem, previous }: TrustHints): TrustStore {
  const listed = parse(bundle);
  const earlier = previous?.cas ?? [];
  const renewed = earlier
    .filter((old) => !listed.some((ca) => ca.raw.equals(old.raw)))
    .filter((old) => listed.some((ca) => isSameCa(ca, old)))
    .slice(0, MAX_RENEWED_CAS);
  const expiryMs = (ca: X509Certificate): number =>
    ca.subject === ca.issuer && listed.includes(ca)
      ? Number.POSITIVE_INFINITY
      : Date.parse(ca.validTo);
  const usable = withoutCycles(
    [...listed, ...renewed].filter((ca) => nowMs <= expiryMs(ca)),
    nowMs,
  );
  // Node would replace an empty bundle with its own public CAs.
  if (usable.length === 0) return unarranged(bundle);

  const ownChain = ownPem !== undefined && usable.length > 1 ? parse(ownPem) : [];
  const ranked = usable.map((ca) => {
    const at = earlier.findIndex((old) => isSameCa(old, ca));
    const ownRank = rivalsOf(ca, usable, ownChain).length > 0 ? 0 : 1;
    // A renewal precedes the certificate that it replaced, so that new constraints take effect.
    const fromMs = renewed.includes(ca) ? Number.MAX_SAFE_INTEGER : Date.parse(ca.validFrom);
    return { ca, rank: at >= 0 ? at : earlier.length + ownRank, fromMs };
  });
  const cas = ranked.sort((a, b) => a.rank - b.rank || a.fromMs - b.fromMs).map(({ ca }) => ca);
  // Replacing the blocks in place keeps other kinds, such as "TRUSTED CERTIFICATE".
  const blocks = cas.map((ca) => ca.toString());
  const text = bundle
    .toString("latin1")
    .replace(PEM_CERTIFICATE_PATTERN, () => blocks.shift() ?? "");
  return {
    pem: Buffer.from([text, ...blocks].join("\n"), "latin1"),
    cas,
    staleAfterMs: minOf(cas.map(expiryMs), Number.POSITIVE_INFINITY),
  };
}

export function unarranged(bundle: Buffer): TrustStore {
  return { pem: bundle, cas: [], staleAfterMs: Number.POSITIVE_INFINITY };
}

/** Drops each cross-signed copy on a cycle whose key is also listed as a valid root. */
function withoutCycles(cas: readonly X509Certificate[], nowMs: number): X509Certificate[] {
  const isRoot = (ca: X509Certificate): boolean => ca.checkIssued(ca);
  const isOnCycle = (ca: X509Certificate, others: readonly X509Certificate[]): boolean => {
    const issuersOf = (link: X509Certificate) =>
      isRoot(link) ? [] : others.filter((issuer) => link.checkIssued(issuer));
    // The iteration also visits what is added meanwhile.
    const reached = new Set(issuersOf(ca));
    for (const link of reached) for (const issuer of issuersOf(link)) reached.add(issuer);
    return reached.has(ca);
  };
  const roots = cas.filter((ca) => isRoot(ca) && nowMs <= Date.parse(ca.validTo));
  const kept = cas.filter(
    (ca) => !(isOnCycle(ca, cas) && roots.some((root) => isSameCa(root, ca))),
  );
  const looped = kept.filter((ca) => isOnCycle(ca, kept));
  if (looped.length === 0) return kept;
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

function parse(pem: Buffer): X509Certificate[] {
  const blocks = pem.toString("latin1").match(PEM_CERTIFICATE_PATTERN) ?? [];
  try {
    return blocks.map((block) => new (nodeCrypto().X509Certificate)(block));
  } catch {
    // OpenSSL decides what to make of a malformed bundle.
    return [];
  }
}
