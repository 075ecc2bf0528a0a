// Schedules the TLS handshakes of all ports. A handshake is the most expensive work that an unknown
// client can cause, about a millisecond with an RSA key, and one thread serves all clients. So the
// queue begins one handshake per turn of the event loop, and other requests are served in between.
//
//   add ─► waits for the client's first message ─ ready ─► its turn ─ begin ─► under way ─ done ─►
//
// While the thread has other work, all handshakes together get a quarter of it: after each one the
// queue pauses three times as long as the handshake took. Addresses take turns, and the newest
// client of each comes first. Otherwise a member without enough CPU would only serve clients that
// give up before the response, and its peers could not connect for minutes. When there are too many
// handshakes, the address with the most of them loses its oldest one, so a flood from one machine
// does not lock out the others.

import type { Socket } from "node:net";
import { FairQueue } from "../../base/fair-queue.ts";
import { Counter } from "../../base/metrics.ts";
import type { Clock, Timer } from "../../io/io.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import {
  HANDSHAKES_SHARE_OF,
  HANDSHAKES_UNDER_WAY_MAX,
  HANDSHAKES_WAITING_MAX,
  TLS_HANDSHAKE_TIMEOUT_MS,
} from "../limits.ts";
import { networkOf } from "../remote-address.ts";

/**
 * The thread counts as busy above this load. Heartbeats and timers cause less, a single client
 * causes more.
 */
const BUSY_SHARE = 0.01;
/** Time between two checks for timeouts, and so their precision. */
const SWEEP_MS = 1000;

interface HandshakeSteps {
  /** Begins the expensive part of the handshake. */
  begin(): void;
  /** Refuses the client, because it took too long or because newer handshakes need the place. */
  refuse(reason: string): void;
}

export interface Handshake {
  readonly owner: string;
  readonly steps: HandshakeSteps;
  readonly endMs: number;
}

export class HandshakeQueue {
  /** Handshakes that were evicted to make room. */
  readonly evicted: Counter = new Counter();
  readonly #clock: Clock;
  readonly #limits: { readonly waiting: number; readonly underWay: number };
  /** Returns the seconds that the thread has worked since the start, without handshakes. */
  readonly #workedSeconds: () => number;
  readonly #waiting = new FairQueue<Handshake>();
  /** Waiting handshakes whose first message has arrived. */
  readonly #ready = new FairQueue<Handshake>();
  readonly #underWay = new FairQueue<Handshake>();
  /** All handshakes in order of arrival, so the first ones time out first. */
  readonly #all = new Set<Handshake>();
  #isScheduled = false;
  /** When the last handshake began, and how long the thread had worked until then. */
  #last = { atMs: 0, workedSeconds: 0 };
  #sweep: Timer | null = null;

  constructor(
    clock: Clock,
    limits: { readonly waiting: number; readonly underWay: number } = {
      waiting: HANDSHAKES_WAITING_MAX,
      underWay: HANDSHAKES_UNDER_WAY_MAX,
    },
    workedSeconds: () => number = () => stallMeter.seconds.sum,
  ) {
    this.#clock = clock;
    this.#limits = limits;
    this.#workedSeconds = workedSeconds;
  }

  /** Connections that are not secured yet. */
  get size(): number {
    return this.#all.size;
  }

  add(socket: Socket, steps: HandshakeSteps): Handshake {
    const endMs = this.#clock.monotonicMs() + TLS_HANDSHAKE_TIMEOUT_MS;
    const handshake: Handshake = { owner: networkOf(socket.remoteAddress), steps, endMs };
    if (this.#waiting.size >= this.#limits.waiting) this.#evictFrom(this.#waiting);
    this.#waiting.add(handshake.owner, handshake);
    this.#all.add(handshake);
    this.#startSweep();
    return handshake;
  }

  /** Called when the client's first message has arrived as a whole. */
  ready(handshake: Handshake): void {
    if (!this.#all.has(handshake)) return;
    this.#ready.add(handshake.owner, handshake);
    this.#schedule();
  }

  /** Called when the connection is secured or closed. */
  done(handshake: Handshake): void {
    if (!this.#all.delete(handshake)) return;
    const { owner } = handshake;
    this.#waiting.delete(owner, handshake);
    this.#ready.delete(owner, handshake);
    this.#underWay.delete(owner, handshake);
  }

  #schedule(): void {
    if (this.#isScheduled || this.#ready.size === 0) return;
    this.#isScheduled = true;
    this.#clock.endOfTurn(() => this.#beginNext());
  }

  #beginNext(): void {
    const handshake = this.#ready.next();
    if (handshake === undefined) {
      this.#isScheduled = false;
      return;
    }
    this.#waiting.delete(handshake.owner, handshake);
    if (this.#underWay.size >= this.#limits.underWay) this.#evictFrom(this.#underWay);
    this.#underWay.add(handshake.owner, handshake);
    const pauseShare = this.#isBusy() ? HANDSHAKES_SHARE_OF - 1 : 0;
    const beganMs = this.#clock.monotonicMs();
    handshake.steps.begin();
    // OpenSSL works after this callback has returned and before the microtask runs.
    queueMicrotask(() => {
      const nowMs = this.#clock.monotonicMs();
      this.#last = { atMs: nowMs, workedSeconds: this.#workedSeconds() };
      const next = (): void => {
        this.#isScheduled = false;
        this.#schedule();
      };
      const pauseMs = (nowMs - beganMs) * pauseShare;
      if (pauseMs > 0) this.#clock.after(pauseMs, next);
      else next();
    });
  }

  /** Reports whether the thread has worked for others since the last handshake. */
  #isBusy(): boolean {
    const workedMs = (this.#workedSeconds() - this.#last.workedSeconds) * 1000;
    return workedMs > (this.#clock.monotonicMs() - this.#last.atMs) * BUSY_SHARE;
  }

  #evictFrom(queue: FairQueue<Handshake>): void {
    const handshake = queue.evict();
    if (handshake === undefined) return;
    this.evicted.add();
    this.#refuse(handshake, "too many handshakes");
  }

  #refuse(handshake: Handshake, reason: string): void {
    this.done(handshake);
    handshake.steps.refuse(reason);
  }

  #startSweep(): void {
    if (this.#sweep !== null) return;
    this.#sweep = this.#clock.after(SWEEP_MS, () => {
      this.#sweep = null;
      const nowMs = this.#clock.monotonicMs();
      for (const handshake of this.#all) {
        if (handshake.endMs > nowMs) break;
        this.#refuse(handshake, "i/o timeout");
      }
      if (this.#all.size > 0) this.#startSweep();
    });
  }
}
