// The network between the members of a simulated cluster. The sender encodes every message and the
// receiver decodes it. In between it may be lost, delayed, duplicated or reordered. Tests can cut,
// slow down and heal each direction between two machines. Sockets are not simulated, but one
// guarantee of the real transport is: an unreachable peer is eventually reported.
//
//   port.send ─ encode ─► in flight (delay) ─► cut? gone? paused? ─ decode ─► handlers.message
//
// Machines are known by number and by URL (`urlOf`), members by their ids. As in reality, members
// find a peer at the URL from the membership.

import type {
  Network,
  PeerHandlers,
  PeerRequest,
  PeerResponse,
  SnapshotSource,
} from "../../src/io/io.ts";
import { peerAddress } from "../../src/net/peer/dial.ts";
import {
  decodeMessage,
  encodeMessage,
  type Message,
  MessageType,
} from "../../src/wire/generated/messages/raft.ts";
import type { Schedule, SimClock } from "./sim-clock.ts";
import { SimLink } from "./sim-link.ts";
import type { SimRandom } from "./sim-random.ts";
import { SnapshotTransfer } from "./sim-transfer.ts";

export interface NetworkFaults {
  /** One in this many messages is lost or duplicated; Infinity for none. */
  lossOneIn: number;
  doubleOneIn: number;
  /** One in this many snapshot transfers breaks in the middle. */
  snapshotCutOneIn: number;
  /** How long a message travels: [low, high). */
  delayMs: readonly [number, number];
  /** Messages may overtake each other; otherwise a link keeps their order, as TCP does. */
  reorders: boolean;
  /** The size of each chunk of a snapshot. */
  snapshotPieceBytes: number;
}

export const CALM: NetworkFaults = {
  lossOneIn: Infinity,
  doubleOneIn: Infinity,
  snapshotCutOneIn: Infinity,
  delayMs: [0.1, 0.3],
  reorders: true,
  snapshotPieceBytes: 65_536,
};

/** One-way delays for a round-trip time of about 20 ms, as between nearby regions. */
export const RTT_20_MS: NetworkFaults["delayMs"] = [9.5, 10.5];

/** Returns the URL at which peers reach a machine. */
export const urlOf = (machine: bigint): string => `http://m${machine}:2380`;

const ASK_TIMEOUT_MS = 5000;

export class SimNetworkFabric {
  faults: NetworkFaults;
  readonly schedule: Schedule;
  readonly random: SimRandom;
  readonly #ports = new Map<bigint, SimNetwork>();
  readonly #machines = new Set<bigint>();
  /** Machines by host and port. */
  readonly #byAddress = new Map<string, bigint>();
  /** The host and port that the real transport derives from each URL. */
  readonly #addresses = new Map<string, string>();
  readonly #cuts = new Set<string>();
  /** Extra delays by direction, and when they end. */
  readonly #clogs = new Map<string, { extraMs: number; untilMs: number }>();
  /** Called with each message as the receiver decodes it, for the checkers. */
  onDelivered: ((to: bigint, message: Message) => void) | undefined;
  onSent: ((message: Message) => void) | undefined;

  constructor(schedule: Schedule, random: SimRandom, faults: NetworkFaults = CALM) {
    this.schedule = schedule;
    this.random = random;
    // A copy, because tests change it.
    this.faults = { ...faults };
  }

  /** Connects a new process on this machine, in place of the previous one. */
  attach(machine: bigint, clock: SimClock): SimNetwork {
    this.detach(machine);
    this.#machines.add(machine);
    this.#byAddress.set(this.#addressOf(urlOf(machine)), machine);
    const port = new SimNetwork(this, machine, clock);
    this.#ports.set(machine, port);
    return port;
  }

  /** Removes the process; connected peers will notice. */
  detach(machine: bigint): void {
    const port = this.#ports.get(machine);
    this.#ports.delete(machine);
    port?.die();
    this.#refresh();
  }

  port(machine: bigint): SimNetwork | undefined {
    return this.#ports.get(machine);
  }

  /** Returns the machine at a URL; undefined if there is none. */
  machineAt(url: string): bigint | undefined {
    return this.#byAddress.get(this.#addressOf(url));
  }

  #addressOf(url: string): string {
    let address = this.#addresses.get(url);
    if (address === undefined) {
      const { fault, text } = peerAddress(url);
      address = fault ?? text.toLowerCase();
      this.#addresses.set(url, address);
    }
    return address;
  }

  /** Drops everything that `from` sends to `to` from now on. */
  cut(from: bigint, to: bigint): void {
    this.#cuts.add(`${from}>${to}`);
    this.#refresh();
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
    this.#clogs.clear();
    this.#refresh();
  }

  /** Delays everything that `from` sends to `to` for some time. */
  clog(from: bigint, to: bigint, extraMs: number, durationMs: number): void {
    this.#clogs.set(`${from}>${to}`, { extraMs, untilMs: this.schedule.nowMs + durationMs });
  }

  passes(from: bigint, to: bigint): boolean {
    return this.#cuts.size === 0 || !this.#cuts.has(`${from}>${to}`);
  }

  delayMs(from: bigint, to: bigint): number {
    const [low, high] = this.faults.delayMs;
    const delayMs = this.random.between(low, high);
    if (this.#clogs.size === 0) return delayMs;
    const clog = this.#clogs.get(`${from}>${to}`);
    return clog !== undefined && clog.untilMs > this.schedule.nowMs
      ? delayMs + clog.extraMs
      : delayMs;
  }

  #refresh(): void {
    for (const port of this.#ports.values()) port.refreshLinks();
  }

  listening(): void {
    this.#refresh();
  }
}

/** The network as one process sees it. */
export class SimNetwork implements Network {
  readonly fabric: SimNetworkFabric;
  readonly machine: bigint;
  readonly clock: SimClock;
  /** Links to peers and remotes, by member id. */
  readonly #links = new Map<bigint, SimLink>();
  readonly #transfers = new Set<SnapshotTransfer>();
  handlers: PeerHandlers | undefined;

  constructor(fabric: SimNetworkFabric, machine: bigint, clock: SimClock) {
    this.fabric = fabric;
    this.machine = machine;
    this.clock = clock;
  }

  listen(handlers: PeerHandlers): void {
    this.handlers = handlers;
    this.fabric.listening();
  }

  addPeer(id: bigint, urls: readonly string[]): void {
    this.#links.set(id, new SimLink(this, id, urls, true));
  }

  addRemote(id: bigint, urls: readonly string[]): void {
    if (!this.#links.has(id)) this.#links.set(id, new SimLink(this, id, urls, false));
  }

  updatePeer(id: bigint, urls: readonly string[]): void {
    if (this.#links.has(id)) this.addPeer(id, urls);
  }

  removePeer(id: bigint): void {
    this.#links.delete(id);
    // The removed member's streams close; when it redials, it learns why.
    this.fabric.listening();
  }

  send(messages: readonly Message[]): void {
    // Code of a process that has ended may still be running.
    if (!this.clock.isAlive) return;
    for (const message of messages) {
      this.fabric.onSent?.(message);
      const link = this.#links.get(message.to);
      // Never duplicate a proposal: it would be applied twice.
      link?.send(encodeMessage(message), message.type !== MessageType.MsgProp);
    }
  }

  sendSnapshot(message: Message, database: SnapshotSource, done: (isOk: boolean) => void): void {
    const link = this.#links.get(message.to);
    if (link === undefined) {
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

  ask(url: string, request: PeerRequest, done: (response: PeerResponse | Error) => void): void {
    const { fabric, machine } = this;
    let isDone = false;
    const once = (response: PeerResponse | Error): void => {
      if (isDone) return;
      isDone = true;
      done(response);
    };
    const timeoutMs = request.timeoutMs ?? ASK_TIMEOUT_MS;
    const timer = this.clock.after(timeoutMs, () => once(new Error("context deadline exceeded")));
    const back = (response: PeerResponse | Error): void => {
      timer.cancel();
      once(response);
    };
    const target = fabric.machineAt(url);
    if (target === undefined) {
      this.later(() => back(new Error(`dial tcp: lookup ${url}: no such host`)));
      return;
    }
    fabric.schedule.after(fabric.delayMs(machine, target), () => {
      if (!fabric.passes(machine, target)) return;
      const port = fabric.port(target);
      const answer = (given: PeerResponse | Error): void =>
        fabric.schedule.after(fabric.delayMs(target, machine), () => {
          if (fabric.passes(target, machine)) this.clock.whenAwake(() => back(given));
        });
      if (port?.handlers === undefined) answer(new Error("connect: connection refused"));
      else port.clock.whenAwake(() => port.handlers?.request(request, answer));
    });
  }

  activeSinceMs(id: bigint): number | undefined {
    return this.#links.get(id)?.activeSinceMs;
  }

  close(): void {
    this.handlers = undefined;
    this.#links.clear();
    for (const transfer of [...this.#transfers]) transfer.abort("the sender has closed");
    this.fabric.listening();
  }

  // --- called by the fabric and its links

  /**
   * Called when the process has ended. Its own handlers are not called; the peers notice by
   * themselves.
   */
  die(): void {
    this.handlers = undefined;
    for (const transfer of [...this.#transfers]) transfer.senderDied();
  }

  refreshLinks(): void {
    for (const link of this.#links.values()) link.refresh();
  }

  later(task: () => void): void {
    this.clock.endOfTurn(task);
  }

  /** Called when a message arrives at this machine. */
  deliver(sender: SimNetwork, to: bigint, bytes: Uint8Array): void {
    const { handlers } = this;
    if (handlers === undefined || handlers.memberId !== to) return;
    if (!this.admits(sender)) return;
    const message = decodeMessage(bytes);
    this.fabric.onDelivered?.(this.machine, message);
    handlers.message(message);
  }

  /**
   * Like rafthttp's handlers: refuses other clusters, tells removed members, remembers unknown
   * ones.
   */
  admits(sender: SimNetwork): boolean {
    const { handlers } = this;
    const from = sender.handlers;
    if (handlers === undefined || from === undefined) return handlers !== undefined;
    if (from.clusterId !== handlers.clusterId) return false;
    if (handlers.isRemoved(from.memberId)) {
      this.#tellRemoved(sender);
      return false;
    }
    if (!this.#links.has(from.memberId)) this.addRemote(from.memberId, from.peerUrls());
    return true;
  }

  #tellRemoved(sender: SimNetwork): void {
    const { fabric, machine } = this;
    fabric.schedule.after(fabric.delayMs(machine, sender.machine), () => {
      if (!fabric.passes(machine, sender.machine)) return;
      sender.clock.whenAwake(() => sender.handlers?.removed());
    });
  }
}
