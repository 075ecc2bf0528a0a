// Selects one of a peer's URLs. All connections to the peer share the selection, and a failure
// advances it to the next URL.

import { KeyedSet } from "../../base/keyed-map.ts";
import { Condition, type Task } from "../../io/task.ts";

export class UrlPicker {
  #urls: readonly string[];
  #currentIndex = 0;
  /** The URLs at which the last connection attempt failed with ECONNREFUSED. */
  readonly #refusedUrls = new KeyedSet<string>();
  readonly #refusalsCleared = new Condition();

  constructor(urls: readonly string[]) {
    this.#urls = urls;
  }

  update(urls: readonly string[]): void {
    this.#urls = urls;
    this.#currentIndex = 0;
    this.clearRefusals();
  }

  /** Returns the URL to use now; "" if the peer has no URLs. */
  pick(): string {
    return this.#urls[this.#currentIndex] ?? "";
  }

  /**
   * Reports that `url` could not be reached. The selection advances to the next URL only if `url`
   * is still selected, so that concurrent failures advance it only once.
   */
  markUnreachable(url: string): void {
    if (url === this.#urls[this.#currentIndex])
      this.#currentIndex = (this.#currentIndex + 1) % this.#urls.length;
  }

  /**
   * Records whether a connection attempt to `url` failed with ECONNREFUSED. Any other result clears
   * the recorded failures of all URLs.
   */
  recordAttempt(url: string, isRefused: boolean): void {
    if (isRefused) this.#refusedUrls.add(url);
    else this.clearRefusals();
  }

  /** Called on any sign that the peer may be running again. */
  clearRefusals(): void {
    this.#refusedUrls.clear();
    this.#refusalsCleared.notify();
  }

  whileRefusedEverywhere(): Task {
    return this.#refusalsCleared.until(() => !this.isRefusedEverywhere);
  }

  /** True if every URL has failed with ECONNREFUSED. False if the peer has no URLs. */
  get isRefusedEverywhere(): boolean {
    return this.#urls.length > 0 && this.#urls.every((url) => this.#refusedUrls.has(url));
  }
}
