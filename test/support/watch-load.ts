// Keeps many watches open, and checks that each sees every version of its key exactly once.
//
// Most of them share one stream, as an API server's do, so they fail over together. A key changes
// only rarely, so its watches then resume from an old revision and have to catch up.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../src/client/rpc/bytes.ts";
import type { Client } from "../../src/client/rpc/client.ts";
import { Watcher } from "../../src/client/rpc/watcher.ts";
import { prefixRange } from "./large-fixture.ts";
import { atIntervals, eventually, until } from "./until.ts";

/** At scale 1. */
const WATCHES = 20_000;
/** Few enough for one transaction. */
const KEYS = Array.from({ length: 125 }, (_, at) => `/watched/${at}/`);
/** Maps a watch's number, modulo 8, to its client. */
const CLIENT_OF_WATCH = [0, 0, 0, 0, 0, 0, 1, 2];
const WRITE_INTERVAL_MS = 1000;
const CALL_OPTIONS = { timeoutMs: 5000 };

export class WatchLoad {
  readonly #clients: readonly Client[];
  /** The revision of each watch's last event. */
  readonly #revisions: number[];
  #failure: unknown;
  #isClosed = false;

  /**
   * Resolves when all watches have received an event.
   * @param connect is called with 0, 1 and 2. Client 0 gets three quarters of the watches.
   */
  static async start(connect: (index: number) => Client, scale: number): Promise<WatchLoad> {
    const load = new WatchLoad([0, 1, 2].map(connect), Math.round(WATCHES * scale));
    try {
      const revision = await load.#writeAll();
      for (const index of load.#revisions.keys()) {
        load.#watch(index, revision).catch((error) => {
          load.#failure ??= error;
        });
      }
      await load.verify();
    } catch (error) {
      load.close();
      throw error;
    }
    void load.#keepWriting();
    return load;
  }

  private constructor(clients: readonly Client[], count: number) {
    this.#clients = clients;
    this.#revisions = new Array(count).fill(0);
  }

  /**
   * Changes all keys, and waits until every watch has seen that.
   * @throws Error if a watch hangs, has missed or repeated an event, or was canceled for any reason
   * but a compaction
   */
  async verify(): Promise<void> {
    const revision = await this.#writeAll();
    const isDone = (): boolean => {
      assert.ifError(this.#failure);
      return this.#revisions.every((seen) => seen >= revision);
    };
    await until(isDone, { ...atIntervals, what: `all watches to reach revision ${revision}` });
  }

  close(): void {
    this.#isClosed = true;
    for (const client of this.#clients) client.close();
  }

  async #watch(index: number, firstRevision: number): Promise<void> {
    const { engine } = this.#clients[CLIENT_OF_WATCH[index % CLIENT_OF_WATCH.length]!]!;
    const key = KEYS[index % KEYS.length]!;
    const range = index % 3 === 0 ? prefixRange(key) : { key: bytes(key) };
    for (let startRevision = firstRevision; !this.#isClosed; ) {
      const create = { ...range, startRevision, prevKv: index % 7 === 0 };
      let version: number | undefined;
      for await (const response of new Watcher(engine, create, { usesSharedStream: true })) {
        if (response.canceled) {
          assert.ok(response.compactRevision > 0, `watch ${index}: ${response.cancelReason}`);
          startRevision = response.compactRevision;
        }
        for (const { kv } of response.events) {
          if (version !== undefined && kv!.version !== version + 1) {
            assert.fail(`watch ${index} saw version ${kv!.version} of ${key} after ${version}`);
          }
          version = kv!.version;
          this.#revisions[index] = kv!.modRevision;
        }
      }
    }
  }

  async #writeAll(): Promise<number> {
    const success = KEYS.map((key) => ({ requestPut: { key: bytes(key) } }));
    const { header } = await eventually(() => this.#clients[2]!.kv.txn({ success }, CALL_OPTIONS));
    return header!.revision;
  }

  async #keepWriting(): Promise<void> {
    for (let count = 0; !this.#isClosed; count++) {
      const key = bytes(KEYS[count % KEYS.length]!);
      // Writes fail during the faults that tests inject.
      await this.#clients[2]!.kv.put({ key }, CALL_OPTIONS).catch(() => {});
      await sleep(WRITE_INTERVAL_MS);
    }
  }
}
