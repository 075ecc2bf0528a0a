import type { WatchSink } from "../../src/state/watch/watcher.ts";

/** Stands in for a client's watch stream. Set `queuedBytes` to simulate a client that is slow. */
export class FakeWatchSink implements WatchSink {
  /** The most recent response, encoded. */
  buffer: Uint8Array = new Uint8Array(0);
  queuedBytes = 0;
  readonly #onResponse: (response: Uint8Array) => void;
  #onDrained = (): void => {};

  constructor(onResponse: (response: Uint8Array) => void = () => {}) {
    this.#onResponse = onResponse;
  }

  reserve(sizeBytes: number): number {
    this.buffer = new Uint8Array(sizeBytes);
    return 0;
  }

  sendMessage(): void {
    this.#onResponse(this.buffer);
  }

  whenDrained(_: number, task: () => void): void {
    this.#onDrained = task;
  }

  /** Simulates a client that has read everything. */
  drain(): void {
    this.queuedBytes = 0;
    this.#onDrained();
  }
}
