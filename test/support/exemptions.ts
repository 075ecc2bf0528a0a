// Counts how often a check excuses a known difference. An exemption that is used far more often
// than its comment suggests is hiding something, so every run prints the counts.

export class Exemptions<Name extends string = string> {
  readonly #counts = new Map<Name, number>();

  /** Returns `isExempt`, and counts it. An exemption that never applies is listed with 0. */
  applies(name: Name, isExempt: boolean): boolean {
    this.#counts.set(name, (this.#counts.get(name) ?? 0) + Number(isExempt));
    return isExempt;
  }

  toString(): string {
    const counts = [...this.#counts].map(([name, count]) => `${name}: ${count}`);
    return `exemptions used: ${counts.join("; ") || "none"}`;
  }
}
