// Generates pseudo-random test cases that a few lines of Go can reproduce. Both sides use the same
// LCG, so a test can compare a 32-bit FNV-1a digest of all results instead of a table.

export class GoCases {
  #seed = 1;
  #digest = 0x811c9dc5;

  /** Returns a number below `limit`. */
  next(limit: number): number {
    this.#seed = (Math.imul(this.#seed, 1664525) + 1013904223) >>> 0;
    return (this.#seed >>> 8) % limit;
  }

  record(text: string): void {
    for (let at = 0; at < text.length; at++) {
      this.#digest = Math.imul(this.#digest ^ text.charCodeAt(at), 0x01000193) >>> 0;
    }
  }

  /** Returns the digest of everything recorded since the last call. */
  takeDigest(): number {
    const digest = this.#digest;
    this.#digest = 0x811c9dc5;
    return digest;
  }
}
