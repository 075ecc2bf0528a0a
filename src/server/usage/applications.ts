// Detects that the applications can no longer reach this member, for example because a firewall
// drops the client port. Their requests never arrive, so no error rate shows it.
//
// Silence alone is no evidence, because a job may have finished. But a client that stops closes its
// connections, or at least its kernel acknowledges our TCP keepalive probes. So a host is lost if
// it was steady, and a connection from it then timed out. A host is steady if it keeps writing or
// renewing leases on one connection, which `etcdctl put`, health checks and scanners do not.
//
// One lost host is routine, and is what leases are for. symptoms.ts reports lost hosts only if no
// member has had a steady client since.

import { THRESHOLDS } from "../../base/health-thresholds.ts";
import type { Clock } from "../../io/io.ts";
import type { LostClients } from "../../wire/generated/messages/quorate.ts";
import type { ClientInfo } from "../../wire/rpc.ts";
import { hostOf } from "./client-identity.ts";

/** The least recently active host is forgotten first. */
const MAX_HOSTS = 256;
const MAX_REPORTED_HOSTS = 3;
/** A connection is steady if it makes two requests at least this far apart. */
const STEADY_AFTER_MS = 5000;
/** TCP keepalive gives up after 40 s. A host that was silent for much longer had stopped anyway. */
const MAX_SILENCE_BEFORE_TIMEOUT_MS = 120_000;
/** After this long, the cluster is probably not in use anymore. */
const FORGET_AFTER_MS = 24 * 3_600_000;

const GRACE_MS = 1000 * THRESHOLDS.clientSilenceSeconds;

export class SteadyClients {
  readonly #clock: Pick<Clock, "monotonicMs">;
  /** By address, least recently active first. */
  readonly #hosts = new Map<string, { readonly activeMs: number; isLost: boolean }>();
  #activeMs: number | undefined;

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  /** Records a write or a lease renewal. Allocates at most once per connection in 5 seconds. */
  onRequest({ connection }: ClientInfo): void {
    const nowMs = this.#clock.monotonicMs();
    if (connection.steadySinceMs < 0) connection.steadySinceMs = nowMs;
    if (nowMs - connection.steadySinceMs < STEADY_AFTER_MS) return;
    connection.steadySinceMs = nowMs;
    this.#activeMs = nowMs;
    const address = hostOf(connection.remoteAddress);
    this.#hosts.delete(address);
    this.#hosts.set(address, { activeMs: nowMs, isLost: false });
    if (this.#hosts.size > MAX_HOSTS) this.#hosts.delete(this.#hosts.keys().next().value!);
  }

  /** Called when the kernel gives up on a connection. `remoteAddress` includes the port. */
  onConnectionTimeout(remoteAddress: string): void {
    const host = this.#hosts.get(hostOf(remoteAddress));
    if (host === undefined) return;
    host.isLost ||= this.#clock.monotonicMs() - host.activeMs <= MAX_SILENCE_BEFORE_TIMEOUT_MS;
  }

  /** Returns the time since the last request of a steady client, or -1 if there has been none. */
  idleMs(): number {
    if (this.#activeMs === undefined) return -1;
    return Math.round(this.#clock.monotonicMs() - this.#activeMs);
  }

  /** Returns the hosts that were lost at about the time of the last steady request, if any. */
  lost(): LostClients | undefined {
    const nowMs = this.#clock.monotonicMs();
    const lastMs = this.#activeMs ?? Number.NEGATIVE_INFINITY;
    if (nowMs - lastMs > FORGET_AFTER_MS) return undefined;
    const lost = [...this.#hosts]
      .filter(([, { activeMs, isLost }]) => isLost && lastMs - activeMs < GRACE_MS)
      .reverse();
    if (lost.length === 0) return undefined;
    return {
      addresses: lost.slice(0, MAX_REPORTED_HOSTS).map(([address]) => address),
      idleMs: Math.round(nowMs - lost[0]![1].activeMs),
    };
  }
}
