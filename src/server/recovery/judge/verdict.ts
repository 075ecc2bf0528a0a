// The one verdict on a rebuilt database. Startup installs only an exact result,
// `etcdutl doctor` predicts that, and `etcdutl recover` lets an operator accept the others.
//
// Finding no evidence of a loss does not prove that there is none, so every fact needs a positive
// confirmation. A check that could not be made leaves its fact unknown.

/** `reason` is a clause without a period. */
export type Fact =
  | { readonly status: "confirmed" }
  | { readonly status: "unknown" | "contradicted"; readonly reason: string };

export type Facts = {
  /** The users, the roles and the authentication setting are those of the last entry. */
  readonly access: Fact;
  /** Checksums cover every byte that was used. */
  readonly integrity: Fact;
  /** All sources belong to one history. IDs, indexes and terms repeat after a restore. */
  readonly history: Fact;
  /** The entries were replayed by the rules that first applied them. */
  readonly rules: Fact;
  /** No write is missing before the last one. */
  readonly continuity: Fact;
  /** The WAL ends with a complete write, and no other file is ahead of it. */
  readonly end: Fact;
  /** The backups, if there are any, have no entry that the WAL has lost. */
  readonly backup: Fact;
};

export interface Judgment {
  readonly verdict: "exact" | "unverified" | "inexact";
  /** Why it is not exact, as clauses. */
  readonly reasons: readonly string[];
}

export const CONFIRMED: Fact = { status: "confirmed" };

export function unknownIf(condition: unknown, reason: string): Fact {
  return condition ? { status: "unknown", reason } : CONFIRMED;
}

export function contradictedIf(condition: unknown, reason: string): Fact {
  return condition ? { status: "contradicted", reason } : CONFIRMED;
}

/** Combines facts that must all hold. */
export function weakest(...facts: readonly Fact[]): Fact {
  const find = (wanted: Fact["status"]) => facts.find(({ status }) => status === wanted);
  return find("contradicted") ?? find("unknown") ?? CONFIRMED;
}

export function judge(facts: Facts): Judgment {
  const all = Object.values(facts);
  const verdicts = { confirmed: "exact", unknown: "unverified", contradicted: "inexact" } as const;
  return {
    verdict: verdicts[weakest(...all).status],
    reasons: all.flatMap((fact) => (fact.status === "confirmed" ? [] : fact.reason)),
  };
}
