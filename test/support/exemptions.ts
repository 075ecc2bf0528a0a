// Counts how often a check excuses a known difference. An exemption that is used far more often
// than its comment suggests is hiding something, so every run prints the counts.

export class Exemptions {
  readonly #counts = new Map<string, number>();

  get isEmpty(): boolean {
    return this.#counts.size === 0;
  }

  /** Returns `isExempt`, and counts it. An exemption that never applies is listed with 0. */
  applies(name: string, isExempt: boolean): boolean {
    this.#counts.set(name, (this.#counts.get(name) ?? 0) + Number(isExempt));
    return isExempt;
  }

  toString(): string {
    const counts = [...this.#counts].map(([name, count]) => `${name}: ${count}`);
    return `exemptions used: ${counts.join("; ") || "none"}`;
  }
}
