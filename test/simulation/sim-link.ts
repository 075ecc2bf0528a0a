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
  readonly port: SimNetwork;
  readonly memberId: bigint;
  readonly urls: readonly string[];
  /** False for a remote, rafthttp's term for a send-only link to a member that is not yet known. */
  readonly #isPeer: boolean;
  /** When the link came up; undefined while it is down. */
  activeSinceMs: number | undefined;
  #inFlight = 0;
  #lastArrivalMs = 0;
  #isChecking = false;

  constructor(port: SimNetwork, memberId: bigint, urls: readonly string[], isPeer: boolean) {
    this.port = port;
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
      const machine = this.port.fabric.machineAt(url);
      if (machine === undefined) continue;
      if (this.port.fabric.port(machine)?.handlers?.memberId === this.memberId) return machine;
      first ??= machine;
    }
    return first;
  }

  /** Whether packets reach the process at the other end, and it is the expected member. */
  get #isReachable(): boolean {
    return this.#isListening && this.port.fabric.passes(this.port.machine, this.target!);
  }

  get #isListening(): boolean {
    const { target } = this;
    if (target === undefined) return false;
    return this.port.fabric.port(target)?.handlers?.memberId === this.memberId;
  }

  /** Whether the machine is up but no process listens on the port. */
  get #isRefusing(): boolean {
    const { fabric, machine } = this.port;
    const { target } = this;
    if (target === undefined || fabric.port(target)?.handlers !== undefined) return false;
    return fabric.passes(machine, target) && fabric.passes(target, machine);
  }

  /** Whether the other end reports that this member was removed from the cluster. */
  get #isRemovedByPeer(): boolean {
    const { fabric, machine, handlers } = this.port;
    if (handlers === undefined || !this.#isReachable) return false;
    const { target } = this;
    const other = fabric.port(target!)?.handlers;
    return other?.isRemoved(handlers.memberId) === true && fabric.passes(target!, machine);
  }

  /** Called after any network change. Schedules the event at which the sender detects it. */
  refresh(): void {
    if (!this.#isPeer || this.#isChecking) return;
    const isUp = this.activeSinceMs !== undefined;
    if (isUp === this.#isReachable && !this.#isRemovedByPeer) return;
    this.#isChecking = true;
    const { fabric, clock } = this.port;
    const isRefused = isUp && !this.#isListening;
    const [low, high] = isUp ? SILENCE_MS : REDIAL_MS;
    clock.after(isRefused ? 1 : fabric.random.between(low, high), () => {
      this.#isChecking = false;
      if (this.#isRemovedByPeer) {
        this.port.handlers?.onRemoved();
        return;
      }
      if (this.#isReachable) this.activeSinceMs ??= clock.monotonicMs();
      else if (isUp) this.#broken();
      if (this.#isRefusing) this.port.handlers?.onRefused(this.memberId);
      this.refresh();
    });
  }

  #broken(): void {
    this.activeSinceMs = undefined;
    this.unreachable();
  }

  unreachable(): void {
    this.port.later(() => this.port.handlers?.onUnreachable(this.memberId));
  }

  send(bytes: Uint8Array, mayDuplicate: boolean): void {
    const { fabric } = this.port;
    const { target } = this;
    const isDown = this.#isPeer && this.activeSinceMs === undefined;
    if (target === undefined || isDown || this.#inFlight >= MAX_IN_FLIGHT) {
      this.unreachable();
      return;
    }
    const { lossOneIn, duplicateOneIn: doubleOneIn } = fabric.faults;
    if (lossOneIn !== Infinity && fabric.random.oneIn(lossOneIn)) {
      if (fabric.random.oneIn(2)) this.unreachable();
      return;
    }
    this.#transmit(target, bytes);
    if (mayDuplicate && doubleOneIn !== Infinity && fabric.random.oneIn(doubleOneIn)) {
      this.#transmit(target, bytes.slice());
    }
  }

  #transmit(target: bigint, bytes: Uint8Array): void {
    const { port } = this;
    const { fabric } = port;
    const nowMs = fabric.schedule.nowMs;
    let atMs = nowMs + fabric.delayMs(port.machine, target);
    if (!fabric.faults.reorders) atMs = Math.max(atMs, this.#lastArrivalMs);
    this.#lastArrivalMs = atMs;
    this.#inFlight++;
    fabric.schedule.after(atMs - nowMs, () => {
      this.#inFlight--;
      if (!fabric.passes(port.machine, target)) return;
      const receiver = fabric.port(target);
      receiver?.clock.whenAwake(() => receiver.deliver(port, this.memberId, bytes));
    });
  }
}
