// One direction of the connection between two members, from the sender's point of view. The link is
// up if the process at the peer's URL is the expected member. The sender detects a dead process
// almost immediately (connection reset), but detects a partition only after a timeout.

import type { SimNetwork } from "./sim-network.ts";

/** The redial delay, and the timeout for a silent link. rafthttp uses 100 ms and 5 s. */
const REDIAL_MS: readonly [number, number] = [1, 120];
const SILENCE_MS: readonly [number, number] = [500, 5500];
/** The limit on messages in flight per link. etcd's transport drops messages at the same limit. */
const MAX_IN_FLIGHT = 4096;

export class SimLink {
  readonly network: SimNetwork;
  readonly memberId: bigint;
  readonly urls: readonly string[];
  /** False for a remote, rafthttp's term for a send-only link to a member that is not yet known. */
  readonly #isPeer: boolean;
  /** When the link came up; undefined while it is down. */
  activeSinceMs: number | undefined;
  #inFlight = 0;
  #lastArrivalMs = 0;
  /** Until then, the connection is retransmitting a lost packet, and later messages wait for it. */
  #blockedUntilMs = 0;
  #isCheckScheduled = false;

  constructor(network: SimNetwork, memberId: bigint, urls: readonly string[], isPeer: boolean) {
    this.network = network;
    this.memberId = memberId;
    this.urls = urls;
    this.#isPeer = isPeer;
    this.refresh();
  }

  /**
   * The machine that the peer's URLs resolve to, if any. As in rafthttp, a URL that reaches a
   * different member is skipped in favor of the next URL.
   */
  get target(): bigint | undefined {
    let first: bigint | undefined;
    for (const url of this.urls) {
      const machine = this.network.fabric.machineAt(url);
      if (machine === undefined) continue;
      if (this.network.fabric.networkOf(machine)?.handlers?.memberId === this.memberId)
        return machine;
      first ??= machine;
    }
    return first;
  }

  /** Whether packets reach the process at the other end, and it is the expected member. */
  get #isReachable(): boolean {
    return this.#isListening && this.network.fabric.canReach(this.network.machine, this.target!);
  }

  get #isListening(): boolean {
    const { target } = this;
    if (target === undefined) return false;
    return this.network.fabric.networkOf(target)?.handlers?.memberId === this.memberId;
  }

  /** Whether the machine is up but no process listens on the peer port. */
  get #isRefusing(): boolean {
    const { fabric, machine } = this.network;
    const { target } = this;
    if (target === undefined || fabric.networkOf(target)?.handlers !== undefined) return false;
    return fabric.canReach(machine, target) && fabric.canReach(target, machine);
  }

  /** Whether the other end reports that this member was removed from the cluster. */
  get #isRemovedByPeer(): boolean {
    const { fabric, machine, handlers } = this.network;
    if (handlers === undefined || !this.#isReachable) return false;
    const { target } = this;
    const other = fabric.networkOf(target!)?.handlers;
    return other?.isRemoved(handlers.memberId) === true && fabric.canReach(target!, machine);
  }

  /** Called after any network change. Schedules the event at which the sender detects it. */
  refresh(): void {
    if (!this.#isPeer || this.#isCheckScheduled) return;
    const isUp = this.activeSinceMs !== undefined;
    if (isUp === this.#isReachable && !this.#isRemovedByPeer) return;
    this.#isCheckScheduled = true;
    const { fabric, clock } = this.network;
    const isReset = isUp && !this.#isListening;
    const [low, high] = isUp ? SILENCE_MS : REDIAL_MS;
    clock.after(isReset ? 1 : fabric.random.between(low, high), () => {
      this.#isCheckScheduled = false;
      if (this.#isRemovedByPeer) {
        this.network.reportRemoval();
        return;
      }
      if (this.#isReachable) this.activeSinceMs ??= clock.monotonicMs();
      else if (isUp) this.#markDown();
      if (this.#isRefusing) this.network.handlers?.onRefused(this.memberId);
      this.refresh();
    });
  }

  #markDown(): void {
    this.activeSinceMs = undefined;
    this.reportUnreachable();
  }

  reportUnreachable(): void {
    this.network.later(() => this.network.handlers?.onUnreachable(this.memberId));
  }

  send(bytes: Uint8Array, mayDuplicate: boolean): void {
    const { fabric } = this.network;
    const { target } = this;
    const isDown = this.#isPeer && this.activeSinceMs === undefined;
    if (target === undefined || isDown || this.#inFlight >= MAX_IN_FLIGHT) {
      this.reportUnreachable();
      return;
    }
    if (fabric.isTooLarge(this.network.machine, target, bytes.length)) return;
    const { lossOneIn, duplicateOneIn } = fabric.faults;
    if (lossOneIn !== Infinity && fabric.random.oneIn(lossOneIn)) {
      if (fabric.random.oneIn(2)) this.reportUnreachable();
      return;
    }
    this.#transmit(target, bytes);
    if (mayDuplicate && duplicateOneIn !== Infinity && fabric.random.oneIn(duplicateOneIn)) {
      this.#transmit(target, bytes.slice());
    }
  }

  #transmit(target: bigint, bytes: Uint8Array): void {
    const { network } = this;
    const { fabric } = network;
    const nowMs = fabric.schedule.nowMs;
    if (this.#blockedUntilMs <= nowMs) {
      this.#blockedUntilMs = nowMs + fabric.retransmissionMs(network.machine, target);
    }
    let atMs = this.#blockedUntilMs + fabric.delayMs(network.machine, target);
    if (!fabric.faults.reorders) atMs = Math.max(atMs, this.#lastArrivalMs);
    this.#lastArrivalMs = atMs;
    this.#inFlight++;
    const isRetransmitted = this.#blockedUntilMs > nowMs;
    const connectedTo = fabric.networkOf(target);
    fabric.schedule.after(atMs - nowMs, () => {
      this.#inFlight--;
      if (!fabric.canReach(network.machine, target)) return;
      const receiver = fabric.networkOf(target);
      // Retransmissions end with the TCP connection, and a dead sender cannot open a new one.
      // Otherwise, a message could reach a process that was restored from a backup in the meantime.
      if (receiver !== connectedTo && (isRetransmitted || !network.clock.isAlive)) return;
      receiver?.clock.whenAwake(() => receiver.deliver(network, this.memberId, bytes));
    });
  }
}
