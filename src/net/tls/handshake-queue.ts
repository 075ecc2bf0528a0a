// Admission control for the TLS handshakes of all ports. A handshake is the most expensive work
// that an unauthenticated client can cause, about 1 ms with an RSA key, and one thread serves all
// clients. The queue therefore starts one handshake per event-loop iteration. The diagram shows the
// states of a handshake, and the calls (add, markReady, begin, done) that change its state:
//
//   add ─► awaiting ClientHello ─ markReady ─► queued ─ begin ─► in progress ─ done ─►
//
// While the thread has other work, handshakes get 25% of its time: after each handshake, the queue
// pauses for three times as long as the handshake took. Addresses are served round-robin, and each
// address's connections in adaptive LIFO order ("Fail at Scale", ACM Queue 2015). A short queue is
// FIFO, because on a slow member, newer connections would keep overtaking a client until its leases
// had expired. A long queue is LIFO, because an overloaded member would otherwise only serve
// clients that have already timed out, and its peers could not connect for minutes. When the queue
// is full, it evicts the oldest handshake of the address with the most handshakes, so a flood from
// one host does not lock out the others. A handshake in progress is evicted only if it has stalled.

import type { Socket } from "node:net";
import { FairQueue } from "../../base/fair-queue.ts";
import { Counter } from "../../base/metrics.ts";
import type { Clock, Timer } from "../../io/io.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import {
  defaultLimits,
  HANDSHAKE_CPU_DIVISOR,
  HANDSHAKE_STALL_MS,
  MAX_ACTIVE_HANDSHAKES,
  MAX_WAITING_HANDSHAKES,
  TLS_HANDSHAKE_TIMEOUT_MS,
} from "../limits.ts";
import { clientNetworkOf } from "../remote-address.ts";

/**
 * The thread counts as busy above this utilization. The work for heartbeats and timers alone stays
 * below it, while a single active client exceeds it.
 */
const BUSY_UTILIZATION = 0.01;
/** Small, so that a slow member works through a FIFO queue before its clients time out. */
const MAX_FIFO_HANDSHAKES = 32;
/**
 * Enough for a 4096-bit RSA key. If a handshake seems to take longer, the process was throttled or
 * preempted in the middle of it.
 */
const MAX_PAUSE_MS = 20;
/** Interval between timeout checks. */
const SWEEP_MS = 1000;

interface HandshakeSteps {
  /** Begins the expensive part of the handshake. */
  begin(): void;
  /** Rejects the client after a timeout or an eviction. */
  reject(reason: string): void;
}

export interface Handshake {
  /** The client's IPv4 address or IPv6 /64 prefix. */
  readonly network: string;
  readonly steps: HandshakeSteps;
}

export class HandshakeQueue {
  /** Handshakes evicted because the queue was full. */
  readonly evicted: Counter = new Counter();
  readonly #clock: Clock;
  readonly #limits: { readonly waiting: number; readonly active: number };
  /** Returns the thread's cumulative busy time in seconds, excluding handshakes. */
  readonly #busySeconds: () => number;
  /** Handshakes that have not begun, whether or not their ClientHello has arrived. */
  readonly #waiting = new FairQueue<Handshake>();
  /** Waiting handshakes whose ClientHello has arrived. */
  readonly #ready = new FairQueue<Handshake>();
  /** When each handshake in progress began, oldest first. */
  readonly #active = new Map<Handshake, number>();
  /** Set while the queue waits for a handshake in progress to end or stall. */
  #stallTimer: Timer | undefined;
  /** When each connection without a ClientHello was accepted, oldest first. */
  readonly #silent = new Map<Handshake, number>();
  readonly #all = new Set<Handshake>();
  #isScheduled = false;
  /** The time of the last handshake, and the thread's cumulative busy time at that point. */
  #lastHandshake = { atMs: 0, busySeconds: 0 };
  #sweepTimer: Timer | null = null;

  constructor(
    clock: Clock,
    limits: { readonly waiting: number; readonly active: number } = {
      waiting: Math.min(MAX_WAITING_HANDSHAKES, defaultLimits.maxConnections),
      active: Math.min(MAX_ACTIVE_HANDSHAKES, Math.ceil(defaultLimits.maxConnections / 4)),
    },
    busySeconds: () => number = () => stallMeter.stepSeconds.sum,
  ) {
    this.#clock = clock;
    this.#limits = limits;
    this.#busySeconds = busySeconds;
  }

  /** Connections that have not completed the handshake. */
  get size(): number {
    return this.#all.size;
  }

  add(socket: Socket, steps: HandshakeSteps): Handshake {
    const handshake: Handshake = { network: clientNetworkOf(socket.remoteAddress), steps };
    if (this.#waiting.size >= this.#limits.waiting) this.#evict(this.#waiting.evictOldest()!);
    this.#waiting.add(handshake.network, handshake);
    this.#all.add(handshake);
    this.#silent.set(handshake, this.#clock.monotonicMs());
    this.#startSweep();
    return handshake;
  }

  /** Called when the complete ClientHello has arrived. */
  markReady(handshake: Handshake): void {
    if (!this.#silent.delete(handshake)) return;
    this.#ready.add(handshake.network, handshake);
    this.#schedule();
  }

  /** Called when the handshake completes or the connection closes. */
  done(handshake: Handshake): void {
    if (!this.#all.delete(handshake)) return;
    const { network } = handshake;
    this.#silent.delete(handshake);
    this.#waiting.delete(network, handshake);
    this.#ready.delete(network, handshake);
    if (this.#active.delete(handshake)) this.#schedule();
  }

  #schedule(): void {
    if (this.#isScheduled || this.#ready.size === 0) return;
    this.#isScheduled = true;
    this.#clock.setImmediate(() => this.#beginNext());
  }

  /** Reports whether another handshake may begin. If not, the queue resumes once one may. */
  #makeRoom(): boolean {
    this.#stallTimer?.cancel();
    if (this.#ready.size === 0 || this.#active.size < this.#limits.active) return true;
    const [oldest, beganMs] = this.#active.entries().next().value!;
    const leftMs = beganMs + HANDSHAKE_STALL_MS - this.#clock.monotonicMs();
    if (leftMs <= 0) this.#evict(oldest);
    else this.#stallTimer = this.#clock.after(leftMs, () => this.#schedule());
    return leftMs <= 0;
  }

  #beginNext(): void {
    if (!this.#makeRoom()) {
      this.#isScheduled = false;
      return;
    }
    const isOverloaded = this.#ready.size > MAX_FIFO_HANDSHAKES;
    const handshake = isOverloaded ? this.#ready.popNewest() : this.#ready.popOldest();
    if (handshake === undefined) {
      this.#isScheduled = false;
      return;
    }
    this.#waiting.delete(handshake.network, handshake);
    this.#active.set(handshake, this.#clock.monotonicMs());
    // A pause of N - 1 times the handshake's duration limits handshakes to 1/N of the time.
    const pauseFactor = this.#isBusy() ? HANDSHAKE_CPU_DIVISOR - 1 : 0;
    const beganMs = this.#clock.monotonicMs();
    handshake.steps.begin();
    // OpenSSL runs the handshake after this callback returns and before the microtask below, so the
    // microtask can measure how long it took.
    queueMicrotask(() => {
      const nowMs = this.#clock.monotonicMs();
      this.#lastHandshake = { atMs: nowMs, busySeconds: this.#busySeconds() };
      const next = (): void => {
        this.#isScheduled = false;
        this.#schedule();
      };
      const pauseMs = Math.min(MAX_PAUSE_MS, (nowMs - beganMs) * pauseFactor);
      if (pauseMs > 0) this.#clock.after(pauseMs, next);
      else next();
    });
  }

  /** Reports whether the thread has had other work since the last handshake. */
  #isBusy(): boolean {
    const busyMs = (this.#busySeconds() - this.#lastHandshake.busySeconds) * 1000;
    return busyMs > (this.#clock.monotonicMs() - this.#lastHandshake.atMs) * BUSY_UTILIZATION;
  }

  #evict(handshake: Handshake): void {
    this.evicted.add();
    this.#reject(handshake, "too many handshakes");
  }

  #reject(handshake: Handshake, reason: string): void {
    this.done(handshake);
    handshake.steps.reject(reason);
  }

  #startSweep(): void {
    if (this.#sweepTimer !== null) return;
    this.#sweepTimer = this.#clock.after(SWEEP_MS, () => {
      this.#sweepTimer = null;
      const cutoffMs = this.#clock.monotonicMs() - TLS_HANDSHAKE_TIMEOUT_MS;
      for (const awaitingClient of [this.#silent, this.#active]) {
        for (const [handshake, sinceMs] of awaitingClient) {
          if (sinceMs > cutoffMs) break;
          this.#reject(handshake, "i/o timeout");
        }
      }
      if (this.#all.size > 0) this.#startSweep();
    });
  }
}
