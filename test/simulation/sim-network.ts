// The simulated peer network. Messages are encoded by the sender and decoded by the receiver, and
// in between they may be dropped, delayed, duplicated or reordered. Tests can cut, slow down and
// heal each direction between two machines. Sockets are not simulated, but like the real transport,
// the network eventually reports an unreachable peer.
//
//   send ─ encode ─► in flight ─► partitioned? dead? paused? ─ decode ─► handlers.onMessage
//
// A machine has a number and a URL (`urlOf`), whereas a member has an ID. As in production, a
// member reaches a peer through the URL in the cluster membership.

import type {
  Network,
  PeerHandlers,
  PeerRequest,
  PeerResponse,
  RequestNetwork,
  SnapshotSource,
} from "../../src/io/io.ts";
import { PeerError } from "../../src/io/peer-error.ts";
import { peerAddress } from "../../src/net/peer/dial.ts";
import { peerErrorOf } from "../../src/net/peer/network-error.ts";
import {
  decodeMessage,
  encodeMessage,
  type Message,
  MessageType,
} from "../../src/wire/generated/messages/raft.ts";
import { Violation } from "./cluster/violation.ts";
import type { Schedule, SimClock } from "./sim-clock.ts";
import { SimLink } from "./sim-link.ts";
import type { SimRandom } from "./sim-random.ts";
import { SnapshotTransfer } from "./sim-transfer.ts";

export interface NetworkFaults {
  /** Each message is dropped or duplicated with probability 1/n. Infinity means never. */
  lossOneIn: number;
  duplicateOneIn: number;
  /** Each snapshot transfer is interrupted with probability 1/n. */
  snapshotCutOneIn: number;
  /** The range of one-way latencies: [low, high). */
  delayMs: readonly [number, number];
  /** If true, messages may be reordered. Otherwise each link is FIFO, like TCP. */
  reorders: boolean;
  /** The size of each chunk of a snapshot. */
  snapshotChunkBytes: number;
}

export const NO_FAULTS: NetworkFaults = {
  lossOneIn: Infinity,
  duplicateOneIn: Infinity,
  snapshotCutOneIn: Infinity,
  delayMs: [0.1, 0.3],
  reorders: true,
  snapshotChunkBytes: 65_536,
};

/** One-way delays for a round-trip time of about 20 ms, as between nearby regions. */
export const RTT_20_MS: NetworkFaults["delayMs"] = [9.5, 10.5];

/** Returns the URL at which peers reach a machine. */
export const urlOf = (machine: bigint): string => `http://m${machine}:2380`;

const REQUEST_TIMEOUT_MS = 5000;
/** Linux's minimum retransmission timeout. It doubles with each consecutive loss. */
const TCP_MIN_RTO_MS = 200;
const MAX_RETRANSMISSIONS = 5;

/** How `connect` fails on Linux, by the route or firewall rule that blocks it. */
export const BLOCKED_ROUTE_CODES = {
  "blackhole route": "EINVAL",
  "prohibit route": "EACCES",
  "unreachable route": "EHOSTUNREACH",
  "missing route": "ENETUNREACH",
  "local firewall": "EPERM",
} as const;

/** What is wrong with one direction between two machines. */
interface Degradation {
  /** Added to the one-way latency. */
  readonly extraMs?: number;
  /** The fraction of packets that are lost. As with TCP, that delays messages but loses none. */
  readonly lossRatio?: number;
  /** Larger messages and bodies, and all snapshots, are lost, as in a path MTU black hole. */
  readonly maxBytes?: number;
}

/** The network that connects all machines. Each process attaches to it through a `SimNetwork`. */
export class SimNetworkFabric {
  faults: NetworkFaults;
  readonly schedule: Schedule;
  readonly random: SimRandom;
  readonly #networks = new Map<bigint, SimNetwork>();
  readonly #machines = new Set<bigint>();
  /** Machines by host and port. */
  readonly #byAddress = new Map<string, bigint>();
  /** The host and port that the real transport derives from each URL. */
  readonly #addresses = new Map<string, string>();
  readonly #cuts = new Set<string>();
  /** The system error codes of the cuts that the sender's kernel reports, by direction. */
  readonly #blockedRoutes = new Map<string, string>();
  /** By direction. */
  readonly #degradations = new Map<string, Degradation & { readonly untilMs: number }>();
  /** Hooks for tracing and invariant checks. */
  onDelivered: ((to: bigint, message: Message) => void) | undefined;
  onSent: ((message: Message) => void) | undefined;

  constructor(schedule: Schedule, random: SimRandom, faults: NetworkFaults = NO_FAULTS) {
    this.schedule = schedule;
    this.random = random;
    // A copy, because tests change it.
    this.faults = { ...faults };
  }

  /** Attaches a new process on `machine`, replacing the previous process. */
  attach(machine: bigint, clock: SimClock): SimNetwork {
    this.detach(machine);
    this.#machines.add(machine);
    this.#byAddress.set(this.#addressOf(urlOf(machine)), machine);
    const network = new SimNetwork(this, machine, clock);
    this.#networks.set(machine, network);
    return network;
  }

  /** Removes the process; connected peers will notice. */
  detach(machine: bigint): void {
    const network = this.#networks.get(machine);
    this.#networks.delete(machine);
    network?.die();
    this.#refresh();
  }

  /** Returns the network interface of the process on `machine`; undefined if none is running. */
  networkOf(machine: bigint): SimNetwork | undefined {
    return this.#networks.get(machine);
  }

  /** Returns the machine at a URL; undefined if there is none. */
  machineAt(url: string): bigint | undefined {
    return this.#byAddress.get(this.#addressOf(url));
  }

  #addressOf(url: string): string {
    let address = this.#addresses.get(url);
    if (address === undefined) {
      const { invalidReason, text } = peerAddress(url);
      address = invalidReason ?? text.toLowerCase();
      this.#addresses.set(url, address);
    }
    return address;
  }

  /** Drops everything that `from` sends to `to` from now on. */
  cut(from: bigint, to: bigint): void {
    this.#cuts.add(`${from}>${to}`);
    this.#refresh();
  }

  /** Like `cut`, but requests fail immediately with a system error instead of timing out. */
  blockRoute(from: bigint, to: bigint, code: string): void {
    this.#blockedRoutes.set(`${from}>${to}`, code);
    this.cut(from, to);
  }

  /** Returns the error of a blocked route as Node reports it, or undefined if there is none. */
  routeError(from: bigint, to: bigint): Error | undefined {
    const code = this.#blockedRoutes.get(`${from}>${to}`);
    return code === undefined ? undefined : Object.assign(new Error(`connect ${code}`), { code });
  }

  isolate(id: bigint): void {
    this.partition(
      [id],
      [...this.#machines].filter((other) => other !== id),
    );
  }

  /** Cuts all connections between machines of `left` and machines of `right`. */
  partition(left: readonly bigint[], right: readonly bigint[]): void {
    for (const one of left) {
      for (const other of right) {
        this.#cuts.add(`${one}>${other}`);
        this.#cuts.add(`${other}>${one}`);
      }
    }
    this.#refresh();
  }

  heal(): void {
    this.#cuts.clear();
    this.#blockedRoutes.clear();
    this.#degradations.clear();
    this.#refresh();
  }

  /** Delays everything that `from` sends to `to` for some time. */
  clog(from: bigint, to: bigint, extraMs: number, durationMs: number): void {
    this.#degradations.set(`${from}>${to}`, { extraMs, untilMs: this.schedule.nowMs + durationMs });
  }

  /** Makes the direction from `from` to `to` slow or lossy until `heal`. */
  degrade(from: bigint, to: bigint, degradation: Degradation): void {
    this.#degradations.set(`${from}>${to}`, { ...degradation, untilMs: Infinity });
  }

  canReach(from: bigint, to: bigint): boolean {
    return this.#cuts.size === 0 || !this.#cuts.has(`${from}>${to}`);
  }

  isTooLarge(from: bigint, to: bigint, sizeBytes = 0): boolean {
    return sizeBytes > (this.#degradationOf(from, to)?.maxBytes ?? Infinity);
  }

  delayMs(from: bigint, to: bigint): number {
    const [low, high] = this.faults.delayMs;
    return this.random.between(low, high) + (this.#degradationOf(from, to)?.extraMs ?? 0);
  }

  /** Draws the time that a packet spends on retransmissions, which is 0 unless it is lost. */
  retransmissionMs(from: bigint, to: bigint): number {
    const lossRatio = this.#degradationOf(from, to)?.lossRatio;
    if (lossRatio === undefined) return 0;
    let losses = 0;
    while (losses < MAX_RETRANSMISSIONS && this.random.between(0, 1) < lossRatio) losses++;
    return TCP_MIN_RTO_MS * (2 ** losses - 1);
  }

  /** Draws the time that a request or a response takes to arrive. */
  transitMs(from: bigint, to: bigint): number {
    return this.delayMs(from, to) + this.retransmissionMs(from, to);
  }

  #degradationOf(from: bigint, to: bigint): Degradation | undefined {
    if (this.#degradations.size === 0) return undefined;
    const degradation = this.#degradations.get(`${from}>${to}`);
    return degradation && degradation.untilMs > this.schedule.nowMs ? degradation : undefined;
  }

  #refresh(): void {
    for (const network of this.#networks.values()) network.refreshLinks();
  }

  onListenersChanged(): void {
    this.#refresh();
  }
}

/** One process's interface to the network. */
export class SimNetwork implements Network, RequestNetwork {
  readonly fabric: SimNetworkFabric;
  readonly machine: bigint;
  readonly clock: SimClock;
  /** Links to peers and remotes, by member id. */
  readonly #links = new Map<bigint, SimLink>();
  readonly #transfers = new Set<SnapshotTransfer>();
  handlers: PeerHandlers | undefined;
  #isRemovalReported = false;
  /** Handles peer requests. Set by `serveRequests` or `listen`, and cleared by `close` or `die`. */
  #handleRequest: PeerHandlers["onRequest"] | undefined;

  constructor(fabric: SimNetworkFabric, machine: bigint, clock: SimClock) {
    this.fabric = fabric;
    this.machine = machine;
    this.clock = clock;
  }

  listen(handlers: PeerHandlers): void {
    this.handlers = handlers;
    this.#isRemovalReported = false;
    this.serveRequests((request, respond) => handlers.onRequest(request, respond));
    this.fabric.onListenersChanged();
  }

  serveRequests(handle: PeerHandlers["onRequest"]): void {
    this.#handleRequest = handle;
  }

  addPeer(id: bigint, urls: readonly string[]): void {
    this.#links.set(id, new SimLink(this, id, urls, /* isPeer */ true));
  }

  addRemote(id: bigint, urls: readonly string[]): void {
    if (!this.#links.has(id)) this.#links.set(id, new SimLink(this, id, urls, /* isPeer */ false));
  }

  updatePeer(id: bigint, urls: readonly string[]): void {
    if (this.#links.has(id)) this.addPeer(id, urls);
  }

  removePeer(id: bigint): void {
    this.#links.delete(id);
    // The removed member's streams close. It learns of its removal when it redials.
    this.fabric.onListenersChanged();
  }

  send(messages: readonly Message[]): void {
    // A killed process may still be unwinding its current event.
    if (!this.clock.isAlive) return;
    if (this.#isRemovalReported && messages.length > 0) {
      const rule = "a member that was told of its removal leaves Raft";
      this.fabric.schedule.fail(new Violation(rule, `m${this.machine} has sent a message`));
    }
    for (const message of messages) {
      this.fabric.onSent?.(message);
      const link = this.#links.get(message.to);
      // Never duplicate a proposal: it would be applied twice.
      link?.send(encodeMessage(message), message.type !== MessageType.MsgProp);
    }
  }

  sendSnapshot(message: Message, database: SnapshotSource, done: (isOk: boolean) => void): void {
    const link = this.#links.get(message.to);
    if (link === undefined || this.fabric.isTooLarge(this.machine, link.target ?? 0n, Infinity)) {
      database.close();
      this.later(() => done(false));
      return;
    }
    if (this.clock.isAlive) this.fabric.onSent?.(message);
    const transfer = new SnapshotTransfer(link, encodeMessage(message), database, done, () =>
      this.#transfers.delete(transfer),
    );
    this.#transfers.add(transfer);
    transfer.start();
  }

  request(
    url: string,
    request: PeerRequest,
    done: (response: PeerResponse | PeerError) => void,
  ): void {
    const { fabric, machine } = this;
    let isDone = false;
    const once = (response: PeerResponse | PeerError): void => {
      if (isDone) return;
      isDone = true;
      done(response);
    };
    const timeoutMs = request.timeoutMs ?? REQUEST_TIMEOUT_MS;
    const timer = this.clock.after(timeoutMs, () =>
      once(new PeerError("timeout", "context deadline exceeded")),
    );
    const finish = (response: PeerResponse | PeerError): void => {
      timer.cancel();
      once(response);
    };
    const target = fabric.machineAt(url);
    if (target === undefined) {
      this.later(() => finish(new PeerError("network", `dial tcp: lookup ${url}: no such host`)));
      return;
    }
    const routeError = fabric.routeError(machine, target);
    if (routeError !== undefined) {
      // The real transport's code decides what the error means.
      this.later(() => finish(peerErrorOf(routeError, peerAddress(url))));
      return;
    }
    fabric.schedule.after(fabric.transitMs(machine, target), () => {
      if (!fabric.canReach(machine, target)) return;
      if (fabric.isTooLarge(machine, target, request.body?.length)) return;
      const network = fabric.networkOf(target);
      const respond = (response: PeerResponse | PeerError): void =>
        fabric.schedule.after(fabric.transitMs(target, machine), () => {
          const sizeBytes = response instanceof PeerError ? 0 : response.body.length;
          if (fabric.isTooLarge(target, machine, sizeBytes)) return;
          if (fabric.canReach(target, machine)) this.clock.whenAwake(() => finish(response));
        });
      if (network === undefined || network.#handleRequest === undefined)
        respond(new PeerError("refused", "connect: connection refused"));
      else network.clock.whenAwake(() => network.#handleRequest?.(request, respond));
    });
  }

  activeSinceMs(id: bigint): number | undefined {
    return this.#links.get(id)?.activeSinceMs;
  }

  close(): void {
    this.handlers = undefined;
    this.#handleRequest = undefined;
    this.#links.clear();
    for (const transfer of [...this.#transfers]) transfer.abort("the sender has closed");
    this.fabric.onListenersChanged();
  }

  // --- called by the fabric and its links

  /**
   * Called when the process dies. Its handlers are not called, and peers detect the failure later.
   */
  die(): void {
    this.handlers = undefined;
    this.#handleRequest = undefined;
    for (const transfer of [...this.#transfers]) transfer.senderDied();
  }

  reportRemoval(): void {
    this.#isRemovalReported = true;
    this.handlers?.onRemoved();
  }

  refreshLinks(): void {
    for (const link of this.#links.values()) link.refresh();
  }

  later(task: () => void): void {
    this.clock.setImmediate(task);
  }

  /** Called when a message arrives at this machine. */
  deliver(sender: SimNetwork, to: bigint, bytes: Uint8Array): void {
    const { handlers } = this;
    if (handlers === undefined || handlers.memberId !== to) return;
    if (!this.admits(sender)) return;
    const message = decodeMessage(bytes);
    this.fabric.onDelivered?.(this.machine, message);
    handlers.onMessage(message);
  }

  /**
   * Mirrors rafthttp's handlers: rejects other clusters, notifies removed members, and registers
   * unknown senders as remotes.
   */
  admits(sender: SimNetwork): boolean {
    const { handlers } = this;
    const from = sender.handlers;
    if (handlers === undefined || from === undefined) return handlers !== undefined;
    if (from.clusterId !== handlers.clusterId) return false;
    if (handlers.isRemoved(from.memberId)) {
      this.#notifyRemoved(sender);
      return false;
    }
    if (!this.#links.has(from.memberId)) this.addRemote(from.memberId, from.peerUrls());
    return true;
  }

  #notifyRemoved(sender: SimNetwork): void {
    const { fabric, machine } = this;
    fabric.schedule.after(fabric.delayMs(machine, sender.machine), () => {
      if (!fabric.canReach(machine, sender.machine)) return;
      sender.clock.whenAwake(() => sender.reportRemoval());
    });
  }
}
