// One watch stream on one server, and the events that each of its watchers received.

import { setTimeout as sleep } from "node:timers/promises";
import type { MessageStream } from "../../../src/client/rpc/call-engine.ts";
import type { Client } from "../../../src/client/rpc/client.ts";
import { encodeEvent } from "../../../src/wire/generated/messages/kv.ts";
import type {
  WatchRequestInit,
  WatchResponse,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import { RpcError } from "../../../src/wire/status.ts";
import { hex } from "./responses.ts";
import type { WatchStep } from "./watch-steps.ts";

/** How long to wait for unsynced watchers, which etcd syncs every 100 ms. */
const SETTLE_MS = 250;
/** A wait that overruns by this much is repeated, because the host was too busy. */
const LATE_MS = 50;
const SETTLE_ATTEMPTS = 20;

export class WatchSession {
  /** Received events by watch id. The order between watchers of one stream is not defined. */
  readonly received: Map<bigint, string[]> = new Map();
  readonly #client: Client;
  readonly #stream: MessageStream<WatchRequestInit, WatchResponse>;
  readonly #ended: Promise<void>;
  #revision = 1;

  static async open(client: Client): Promise<WatchSession> {
    return new WatchSession(client, await client.watch.watch());
  }

  private constructor(client: Client, stream: MessageStream<WatchRequestInit, WatchResponse>) {
    this.#client = client;
    this.#stream = stream;
    this.#ended = this.#listen();
  }

  async perform(step: WatchStep): Promise<void> {
    switch (step.kind) {
      case "create": {
        const { revisionsAgo, request } = step;
        const startRevision =
          revisionsAgo === undefined ? 0 : Math.max(0, this.#revision - revisionsAgo);
        this.#stream.send({ createRequest: { ...request, startRevision } });
        // Without this pause the next write would sometimes come first.
        return this.#settle();
      }
      case "control":
        await this.#settle();
        this.#stream.send(step.request);
        return this.#settle();
      case "compact":
        await this.#settle();
        return this.#write(() =>
          this.#client.kv.compact({ revision: this.#revision - step.revisionsAgo }),
        );
      case "put":
        return this.#write(() => this.#client.kv.put(step.request));
      case "delete":
        return this.#write(() => this.#client.kv.deleteRange(step.request));
      case "txn":
        return this.#write(() => this.#client.kv.txn(step.request));
    }
  }

  async close(): Promise<void> {
    await this.#settle();
    this.#stream.cancel();
    await this.#ended;
  }

  /**
   * Waits until the server has had time to serve slow watchers. We cannot wait for specific events,
   * because the test does not know which events to expect.
   */
  async #settle(): Promise<void> {
    for (let attempt = 0; attempt < SETTLE_ATTEMPTS; attempt++) {
      const startMs = performance.now();
      await sleep(SETTLE_MS);
      await this.#client.kv.range({ key: Buffer.from("settled"), serializable: true });
      if (performance.now() - startMs < SETTLE_MS + LATE_MS) return;
    }
  }

  async #write(call: () => Promise<{ header: { revision: number } | undefined }>): Promise<void> {
    try {
      this.#revision = (await call()).header!.revision;
    } catch (error) {
      // Some generated requests are invalid. Other tests compare the errors.
      if (!(error instanceof RpcError)) throw error;
    }
  }

  async #listen(): Promise<void> {
    try {
      for (
        let response = await this.#stream.next();
        response !== undefined;
        response = await this.#stream.next()
      ) {
        this.#record(response);
      }
    } catch (error) {
      if (!(error instanceof RpcError)) throw error;
    }
  }

  #record(response: WatchResponse): void {
    const { watchId, created, canceled, cancelReason, compactRevision, events, header } = response;
    let lines = this.received.get(watchId);
    if (lines === undefined) this.received.set(watchId, (lines = []));
    if (created) lines.push(`created at ${header?.revision}`);
    for (const event of events) lines.push(hex(encodeEvent(event)));
    if (canceled && !lines.at(-1)?.startsWith("canceled")) {
      lines.push(`canceled: ${cancelReason} ${compactRevision}`);
      // Cancel as client libraries do. Otherwise etcd keeps the ID and stops responding to progress
      // requests.
      if (compactRevision > 0) this.#stream.send({ cancelRequest: { watchId } });
    }
    if (!created && !canceled && events.length === 0) lines.push(`progress ${header?.revision}`);
  }
}
