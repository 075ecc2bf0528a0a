// Detects an application that has stopped reaching the cluster, whatever the cause: a firewall, a
// wrong URL, a rejected request or a crash. Its requests never arrive, so no error rate shows it.
//
// An application is all clients with the same user and the same product in their user agent, such
// as "Patroni". One of its hosts failing is therefore routine, as long as another one continues.
// Silence alone is no evidence either, because a job may have finished. An application is lost if
// it had been writing or renewing leases for a minute, has done neither since, and
//
//   - the lease that it last renewed has run out without being revoked, or
//   - a connection from the host of its last request has timed out instead of being closed.
//
// Clients move between members, so each member merges its peers' tables into its own, and the most
// recent activity wins. The table thus survives a rolling restart, which is a likely cause.

import type { Clock } from "../../io/io.ts";
import type { Application } from "../../wire/generated/messages/quorate.ts";
import type { ClientInfo } from "../../wire/rpc.ts";
import { hostOf, truncateName } from "./client-identity.ts";

/** Every status report carries the table. Newcomers are evicted before established applications. */
export const MAX_APPLICATIONS = 32;
/** An application is established once it has been active for this long, without a longer pause. */
const ESTABLISHED_AFTER_MS = 60_000;
/** Patroni and kube-apiserver are active every 10 s, and a peer's report can be 10 s old. */
const MIN_SILENCE_MS = 30_000;
/** TCP keepalive gives up after 40 s. A host that was silent for much longer had stopped anyway. */
const MAX_SILENCE_BEFORE_TIMEOUT_MS = 120_000;
/** The application may have been stopped on purpose, so the warning has to end. */
const FORGET_AFTER_MS = 3_600_000;
/** A report's time in transit makes its activity look more recent than it was. */
const TRANSIT_TOLERANCE_MS = 5000;

class Activity {
  readonly user: string;
  readonly product: string;
  /** The address of the last request, with its port. */
  address = "";
  firstMs: number;
  lastMs: number;
  /** When the lease of the last renewal runs out, or -Infinity. */
  leaseEndMs: number = Number.NEGATIVE_INFINITY;
  hasTimedOut = false;
  isEvicted = false;

  constructor(user: string, product: string, atMs: number) {
    this.user = user;
    this.product = product;
    this.firstMs = this.lastMs = atMs;
  }

  get isEstablished(): boolean {
    return this.lastMs - this.firstMs >= ESTABLISHED_AFTER_MS;
  }

  isLost(nowMs: number): boolean {
    if (!this.isEstablished || nowMs - this.lastMs < MIN_SILENCE_MS) return false;
    return this.hasTimedOut || (this.lastMs < this.leaseEndMs && this.leaseEndMs <= nowMs);
  }
}

export class Applications {
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #table = new Map<string, Activity>();

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  /** Allocates only for the first request of a connection or a user. */
  onWrite(clientInfo: ClientInfo, user: string): void {
    this.#recordRequest(clientInfo, user);
  }

  onRenewal(clientInfo: ClientInfo, user: string, ttlSeconds: number): void {
    const activity = this.#recordRequest(clientInfo, user);
    activity.leaseEndMs = activity.lastMs + 1000 * ttlSeconds;
  }

  onRevoke(clientInfo: ClientInfo, user: string): void {
    this.#recordRequest(clientInfo, user).leaseEndMs = Number.NEGATIVE_INFINITY;
  }

  /** Called when the kernel gives up on a connection. `remoteAddress` includes the port. */
  onConnectionTimeout(remoteAddress: string): void {
    const sinceMs = this.#clock.monotonicMs() - MAX_SILENCE_BEFORE_TIMEOUT_MS;
    for (const activity of this.#table.values()) {
      const isSameHost = hostOf(activity.address) === hostOf(remoteAddress);
      activity.hasTimedOut ||= isSameHost && activity.lastMs >= sinceMs;
    }
  }

  /** Merges a peer's `report`, which was received at `atMs`. */
  merge(applications: readonly Application[], atMs: number): void {
    for (const reported of applications.slice(0, MAX_APPLICATIONS)) {
      const lastMs = atMs - reported.idleMs;
      if (this.#clock.monotonicMs() - lastMs > FORGET_AFTER_MS) continue;
      const own = this.#find(reported.user, reported.product, lastMs);
      const newerByMs = lastMs - own.lastMs;
      const isNew = own.address === "";
      if (isNew || newerByMs > TRANSIT_TOLERANCE_MS) {
        // Reports omit the port, but `hostOf` expects one.
        own.address = `${reported.address}:0`;
        own.firstMs = lastMs - reported.activeMs;
        own.lastMs = lastMs;
        own.leaseEndMs =
          reported.leaseMs > 0 ? lastMs + reported.leaseMs : Number.NEGATIVE_INFINITY;
        own.hasTimedOut = reported.timedOut;
        continue;
      }
      if (newerByMs >= -TRANSIT_TOLERANCE_MS) own.hasTimedOut ||= reported.timedOut;
      // The application may have come here from the peer, or returned after an outage.
      const isContinued = own.firstMs - lastMs < ESTABLISHED_AFTER_MS || reported.lost;
      if (isContinued) own.firstMs = Math.min(own.firstMs, lastMs - reported.activeMs);
    }
  }

  report(): Application[] {
    const nowMs = this.#clock.monotonicMs();
    for (const [key, { lastMs }] of this.#table) {
      if (nowMs - lastMs > FORGET_AFTER_MS) this.#evict(key);
    }
    return [...this.#table.values()].map((activity) => ({
      user: activity.user,
      product: activity.product,
      address: hostOf(activity.address),
      activeMs: Math.round(activity.lastMs - activity.firstMs),
      idleMs: Math.round(nowMs - activity.lastMs),
      leaseMs: Math.round(Math.max(0, activity.leaseEndMs - activity.lastMs)),
      timedOut: activity.hasTimedOut,
      lost: activity.isLost(nowMs),
    }));
  }

  #recordRequest(clientInfo: ClientInfo, user: string): Activity {
    const nowMs = this.#clock.monotonicMs();
    let activity = clientInfo.lastApplication as Activity | null;
    if (activity === null || activity.isEvicted || activity.user !== user) {
      activity = this.#find(user, productOf(clientInfo.agent), nowMs);
      clientInfo.lastApplication = activity;
    }
    const hasPaused = nowMs - activity.lastMs > ESTABLISHED_AFTER_MS && nowMs > activity.leaseEndMs;
    if (hasPaused && !activity.isLost(nowMs)) activity.firstMs = nowMs;
    activity.address = clientInfo.remoteAddress;
    activity.lastMs = nowMs;
    activity.hasTimedOut = false;
    return activity;
  }

  /** Adds the application if it is missing. */
  #find(user: string, product: string, atMs: number): Activity {
    const key = `${user}\n${product}`;
    let activity = this.#table.get(key);
    if (activity !== undefined) return activity;
    if (this.#table.size >= MAX_APPLICATIONS) this.#evictLeastValuable();
    activity = new Activity(user, product, atMs);
    this.#table.set(key, activity);
    return activity;
  }

  #evictLeastValuable(): void {
    const [[key]] = [...this.#table].sort(
      ([, a], [, b]) => Number(a.isEstablished) - Number(b.isEstablished) || a.lastMs - b.lastMs,
    ) as [[string, Activity]];
    this.#evict(key);
  }

  #evict(key: string): void {
    this.#table.get(key)!.isEvicted = true;
    this.#table.delete(key);
  }
}

/** Leaves out the version, so that an upgrade does not look like the loss of an application. */
function productOf(agent: string): string {
  return truncateName(agent).split(/[/ ]/, 1)[0]!;
}
