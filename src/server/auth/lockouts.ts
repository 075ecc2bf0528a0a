// Counts the clients that this member keeps rejecting, for example because of an expired
// certificate, a changed password or a revoked role. No error rate shows them, because the member
// is responding correctly. The list states what was rejected, and not whether it should have been.

import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { printable } from "../../base/printable.ts";
import type { Clock } from "../../io/io.ts";
import type { ClientSelector, LockedOutClient } from "../../wire/generated/messages/quorate.ts";

/** Per kind of credential, so that a password guesser cannot displace an expired certificate. */
export const MAX_TRACKED_CLIENTS = 256;
const MAX_REPORTED_CLIENTS = 5;
/** A person may try an old password twice, or several commands that they may not run. */
const MIN_REJECTIONS = { certificate: 3, password: 3, permissions: 10 } as const;
/** A client has gone away after this long. gRPC clients back off for up to 144 s. */
const FORGET_AFTER_MS = 150_000;

type Credential = "certificate" | "password" | "permissions";

interface Rejections {
  readonly credential: Credential;
  readonly client: ClientSelector;
  readonly error: string;
  readonly count: number;
  readonly firstMs: number;
  readonly lastMs: number;
}

export class Lockouts {
  readonly #clock: Pick<Clock, "monotonicMs">;
  /** In LRU order, least recent first. */
  readonly #rejected: Readonly<Record<Credential, Map<string, Rejections>>> = {
    certificate: new KeyedMap(),
    password: new KeyedMap(),
    permissions: new KeyedMap(),
  };

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  onRejected(credential: Credential, client: ClientSelector, error: string): void {
    const clients = this.#rejected[credential];
    const key = credential === "permissions" ? client.user : JSON.stringify(client);
    const lastMs = this.#clock.monotonicMs();
    const previous = clients.get(key);
    const isRepeated = previous !== undefined && lastMs - previous.lastMs <= FORGET_AFTER_MS;
    const { count, firstMs } = isRepeated ? previous : { count: 0, firstMs: lastMs };
    clients.delete(key);
    clients.set(key, { credential, client, error, count: count + 1, firstMs, lastMs });
    if (clients.size > MAX_TRACKED_CLIENTS) clients.delete(clients.keys().next().value!);
  }

  /**
   * A user who can access some keys is not locked out. A successful login or handshake clears
   * nothing, because it may come from another process on the host, such as `etcdctl status`.
   */
  onPermitted(user: string): void {
    this.#rejected.permissions.delete(user);
  }

  /** Returns the clients that have been rejected repeatedly and recently. */
  list(): LockedOutClient[] {
    const nowMs = this.#clock.monotonicMs();
    const isLockedOut = ({ credential, count, firstMs, lastMs }: Rejections): boolean =>
      count >= MIN_REJECTIONS[credential] &&
      lastMs - firstMs > 1000 * THRESHOLDS.maxWaitSeconds &&
      nowMs - lastMs <= FORGET_AFTER_MS;
    return Object.values(this.#rejected)
      .flatMap((clients) => [...clients.values()].filter(isLockedOut).slice(-MAX_REPORTED_CLIENTS))
      .map(({ credential, client, error, count, lastMs }) => ({
        credential,
        client,
        error: printable(error),
        rejections: count,
        idleMs: Math.round(nowMs - lastMs),
      }));
  }
}
