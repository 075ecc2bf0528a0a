// Selects one of a peer's URLs. All connections to the peer share the selection, and a failure
// advances it to the next URL.

export class UrlPicker {
  #urls: readonly string[];
  #currentIndex = 0;
  /** URLs whose last attempt was refused. */
  readonly #refusedUrls = new Set<string>();

  constructor(urls: readonly string[]) {
    this.#urls = urls;
  }

  update(urls: readonly string[]): void {
    this.#urls = urls;
    this.#currentIndex = 0;
    this.#refusedUrls.clear();
  }

  /** Returns the URL to use now; empty when the member has none. */
  pick(): string {
    return this.#urls[this.#currentIndex] ?? "";
  }

  /**
   * Advances to the next URL if `url` is still the current one, so that concurrent failures advance
   * it only once.
   */
  unreachable(url: string): void {
    if (url === this.#urls[this.#currentIndex])
      this.#currentIndex = (this.#currentIndex + 1) % this.#urls.length;
  }

  /** Records how an attempt at `url` ended. */
  recordAttempt(url: string, isRefused: boolean): void {
    if (isRefused) this.#refusedUrls.add(url);
    else this.#refusedUrls.clear();
  }

  /** Reports whether connections to all URLs were refused. False when the member has none. */
  get isRefusedEverywhere(): boolean {
    return this.#urls.length > 0 && this.#urls.every((url) => this.#refusedUrls.has(url));
  }
}
