// The watch workload. When a member fails, its clients reconnect to another member and resume after
// the last event they received. At the end of the run, every watch is checked against the oracle's
// history.

import {
  FilterType,
  type WatchCreateRequest,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import type { SimRandom } from "../sim-random.ts";
import { checkGuarantees } from "../watch/guarantees.ts";
import { KnownChanges } from "../watch/known-changes.ts";
import { type ClientWatch, WatchClient } from "../watch/watch-client.ts";
import type { SimCluster } from "./cluster.ts";
import type { SimNode } from "./sim-node.ts";
import { require } from "./violation.ts";

const MAX_STREAMS = 4;
const MAX_WATCHERS = 12;
const TAKE_ALL = Number.POSITIVE_INFINITY;
const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");

interface Stream {
  readonly node: SimNode;
  readonly generation: number;
  readonly client: WatchClient;
}

export class SimWatchers {
  readonly #cluster: SimCluster;
  readonly #random: SimRandom;
  readonly #watches: ClientWatch[] = [];
  #streams: Stream[] = [];

  constructor(cluster: SimCluster, random: SimRandom) {
    this.#cluster = cluster;
    this.#random = random;
    cluster.events.on("stopped", (stopped) => {
      for (const stream of this.#streams) {
        if (stream.node === stopped && isAlive(stream)) stream.client.close();
      }
    });
  }

  countAt(node: SimNode): number {
    return this.#streams
      .filter((stream) => stream.node === node && isAlive(stream))
      .reduce((sum, { client }) => sum + client.live.size, 0);
  }

  /** Performs one random action: connect, watch, request progress, cancel, or read responses. */
  act(): void {
    this.#resume();
    const random = this.#random;
    const streams = this.#streams.filter((stream) => isAlive(stream) && isAwake(stream));
    const draw = random.below(10);
    if (streams.length === 0 || (draw === 0 && streams.length < MAX_STREAMS)) {
      this.#connect();
      return;
    }
    const { client } = random.pick(streams);
    if (draw < 6 && this.#liveCount < MAX_WATCHERS) {
      // A client that leaks watches has many identical ones, which fall behind together.
      const request = this.#drawRequest(client);
      for (let count = random.pick([1, 1, 5]); count > 0; count--) this.#watch(client, request);
    } else if (draw < 7) client.requestProgress();
    else if (draw < 8) this.#cancelSome(client);
    else {
      const { call } = client;
      call.readsImmediately = random.oneIn(2);
      call.read(call.readsImmediately ? TAKE_ALL : 1 + random.below(5));
    }
  }

  /** Opens a new stream to `node` and creates a watcher on it. */
  watchAt(node: SimNode, request: Partial<WatchCreateRequest>): WatchClient {
    const client = new WatchClient(node.member!, node.methods!);
    this.#streams.push({ node, generation: node.generation, client });
    this.#watch(client, request);
    return client;
  }

  /** Drains all streams and checks that no event is missing. Members must have caught up first. */
  finish(): void {
    const cluster = this.#cluster;
    this.#resume();
    const revision = cluster.oracle.revision;
    const live = this.#streams.filter(isAlive);
    const isCaughtUp = (): boolean => {
      for (const { client } of live) {
        client.call.readsImmediately = true;
        client.call.read(TAKE_ALL);
      }
      return live.every(({ node }) => node.member!.watch.lag().watchers === 0);
    };
    require(cluster.runUntil(isCaughtUp, 60_000), "watchers catch up", () =>
      "a watcher is still unsynced");
    cluster.runFor(100);
    require(isCaughtUp(), "watchers catch up", () => "a watcher became unsynced again");
    for (const { client } of live) {
      for (const watch of client.live.values()) watch.completeThrough = revision;
    }
    this.check();
  }

  /** Checks the guarantees that hold even while watchers are lagging. */
  check(): void {
    const known = new KnownChanges(this.#cluster.oracle.changes);
    for (const watch of this.#watches) checkGuarantees(watch, known);
  }

  get #liveCount(): number {
    return this.#streams.reduce((sum, { client }) => sum + client.live.size, 0);
  }

  #connect(): Stream | undefined {
    const nodes = this.#cluster.nodes.filter(
      (node) => node.isReady && !node.machine.clock.isPaused && !node.member!.status.isLearner,
    );
    if (nodes.length === 0) return undefined;
    const node = this.#random.pick(nodes);
    const client = new WatchClient(node.member!, node.methods!);
    client.call.readsImmediately = this.#random.oneIn(2);
    const stream = { node, generation: node.generation, client };
    this.#streams.push(stream);
    return stream;
  }

  /** Reconnects the clients of dead members to other members. */
  #resume(): void {
    const broken = this.#streams.filter((stream) => !isAlive(stream));
    if (broken.length === 0) return;
    this.#streams = this.#streams.filter(isAlive);
    for (const { client } of broken) {
      const stream = this.#connect();
      if (stream === undefined) return;
      this.#cluster.count("resumed");
      for (const { request, nextRevision, hasEnded } of client.live.values()) {
        if (!hasEnded) this.#watch(stream.client, { ...request, startRevision: nextRevision });
      }
    }
  }

  #watch(client: WatchClient, options: Partial<WatchCreateRequest>): void {
    this.#watches.push(client.watch(options));
  }

  #cancelSome(client: WatchClient): void {
    const ids = [...client.live.keys()];
    if (ids.length > 0) client.cancel(this.#random.pick(ids));
  }

  #drawRequest(client: WatchClient): Partial<WatchCreateRequest> {
    const random = this.#random;
    const { revision } = client.member.status;
    const [key, rangeEnd] = random.pick([
      ["k0", ""],
      ["k1", ""],
      ["k", "l"],
      [this.#cluster.plan.firstKey, "\0"],
      ["k1", "k5"],
    ] as const);
    const lead = 2 + random.below(10);
    const startRevision = random.pick([
      0,
      revision + 1,
      // A restored cluster cancels a watch that starts in the future.
      revision + (this.#cluster.isRestored ? 1 : lead),
      Math.max(1, revision - random.below(30)),
      Math.max(1, client.member.mvcc.compactRevision),
    ]);
    return {
      key: bytes(key),
      rangeEnd: bytes(rangeEnd),
      startRevision,
      prevKv: random.oneIn(2),
      fragment: random.oneIn(2),
      progressNotify: random.oneIn(3),
      filters: random.pick([[], [], [], [FilterType.NOPUT], [FilterType.NODELETE]]),
    };
  }
}

/** A stream also fails if its user is missing or loses a permission. */
function isAlive({ node, generation, client }: Stream): boolean {
  return node.isUp && node.generation === generation && client.call.error === undefined;
}

function isAwake({ node }: Stream): boolean {
  return !node.machine.clock.isPaused;
}
