// Detects clients that used to work and are now locked out, for example by a retired CA, a changed
// password or a revoked role. No error rate shows them, because the member is responding correctly.
//
// Anyone who can connect can fail a handshake or a login. A rejection therefore counts only if the
// client presents a credential that this member has accepted before, which a port scanner or a
// password guesser cannot do. The credentials are remembered in memory only, so a client that was
// last accepted before the member's restart is not detected.
//
// Likewise, a denied request counts only if this member has permitted a request of the same user,
// but none since a permission was last revoked. Writes are tracked separately, because a role may
// have become read-only. A user who can still write some keys is not reported.

import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { printable } from "../../base/printable.ts";
import type { Clock } from "../../io/io.ts";
import type { ClientSelector, LockedOutClient } from "../../wire/generated/messages/quorate.ts";

/**
 * The least recently accepted credential is forgotten first. None expires, because a client may
 * keep one connection for years.
 */
export const MAX_CREDENTIALS = 1024;
/** The number of rejected clients that are tracked, and therefore reported. */
const MAX_REJECTED = 10;
/** The number of rejections that indicates a lockout. A person may try an old password twice. */
const MIN_REJECTIONS = 3;
/** The number of denied requests that indicates a lockout. A person may try several commands. */
const MIN_DENIALS = 10;
/** A client has gone away after this long. gRPC clients back off for up to 144 s. */
const FORGET_AFTER_MS = 150_000;

/** A TLS handshake or a login. */
export interface Attempt {
  readonly credential: "certificate" | "password";
  /** Identifies the credential. Only a client that has the credential can produce this value. */
  readonly proof: string;
  /** Called only if a client is locked out, because parsing a certificate is slow. */
  readonly identify: () => ClientSelector;
}

type RequestKind = "read" | "write";

interface Rejections {
  readonly credential: Attempt["credential"] | "permissions";
  readonly client: ClientSelector;
  readonly error: string;
  readonly count: number;
  readonly firstMs: number;
  readonly lastMs: number;
  /** True if the client has been accepted with another credential since its last rejection. */
  isSuperseded: boolean;
}

export class Lockouts {
  readonly #clock: Pick<Clock, "monotonicMs">;
  /** The `Attempt.proof` of each accepted credential, least recently accepted first. */
  readonly #accepted = new Set<string>();
  /** By proof, or by `denialKey`. */
  readonly #rejected = new Map<string, Rejections>();
  /** The number of changes that may have reduced a user's permissions. */
  #revocations = 0;
  /**
   * For each user, the value that `#revocations` had at the last permitted request of any kind
   * (`read`), and at the last permitted write (`write`).
   */
  readonly #permitted = new Map<string, Readonly<Record<RequestKind, number>>>();

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  onAccepted({ credential, proof, identify }: Attempt): void {
    this.#accepted.delete(proof);
    this.#accepted.add(proof);
    if (this.#accepted.size > MAX_CREDENTIALS) {
      this.#accepted.delete(this.#accepted.values().next().value!);
    }
    this.#rejected.delete(proof);
    if (this.#rejected.size === 0) return;
    const client = JSON.stringify(identify());
    for (const rejections of this.#rejected.values()) {
      rejections.isSuperseded ||=
        rejections.credential === credential && JSON.stringify(rejections.client) === client;
    }
  }

  onRejected({ credential, proof, identify }: Attempt, error: string): void {
    if (this.#accepted.has(proof)) this.#countRejection(proof, { credential, identify }, error);
  }

  onPermissionsReduced(): void {
    this.#revocations++;
  }

  /** Allocates only for a user's first request, and for the first ones after a revocation. */
  onPermitted(user: string, kind: RequestKind): void {
    const previous = this.#permitted.get(user);
    const current = this.#revocations;
    if (previous?.[kind] === current) return;
    const write = kind === "write" ? current : (previous?.write ?? current);
    this.#permitted.delete(user);
    this.#permitted.set(user, { read: current, write });
    if (this.#permitted.size > MAX_CREDENTIALS) {
      this.#permitted.delete(this.#permitted.keys().next().value!);
    }
    this.#rejected.delete(denialKey(user));
  }

  onDenied(user: string, kind: RequestKind, error: string): void {
    const revocations = this.#permitted.get(user)?.[kind];
    if (revocations === undefined || revocations === this.#revocations) return;
    // Permissions belong to the user, so all of the user's hosts are affected.
    const identify = (): ClientSelector => ({ user, certificateName: "", address: "", agent: "" });
    this.#countRejection(denialKey(user), { credential: "permissions", identify }, error);
  }

  #countRejection(
    key: string,
    { credential, identify }: Pick<Rejections, "credential"> & Pick<Attempt, "identify">,
    error: string,
  ): void {
    const nowMs = this.#clock.monotonicMs();
    this.#forgetIdle(nowMs);
    const previous = this.#rejected.get(key);
    if (previous === undefined && this.#rejected.size >= MAX_REJECTED) return;
    this.#rejected.set(key, {
      credential,
      client: identify(),
      error,
      count: (previous?.count ?? 0) + 1,
      firstMs: previous?.firstMs ?? nowMs,
      lastMs: nowMs,
      isSuperseded: false,
    });
  }

  /** Returns the clients that are locked out now. */
  list(): LockedOutClient[] {
    const nowMs = this.#clock.monotonicMs();
    this.#forgetIdle(nowMs);
    return [...this.#rejected.values()]
      .filter(isLockedOut)
      .map(({ credential, client, error, count, lastMs }) => ({
        credential,
        client,
        error: printable(error),
        rejections: count,
        idleMs: Math.round(nowMs - lastMs),
      }));
  }

  #forgetIdle(nowMs: number): void {
    for (const [proof, { lastMs }] of this.#rejected) {
      if (nowMs - lastMs > FORGET_AFTER_MS) this.#rejected.delete(proof);
    }
  }
}

function denialKey(user: string): string {
  return `user ${user}`;
}

function isLockedOut({ credential, count, firstMs, lastMs, isSuperseded }: Rejections): boolean {
  const isPersistent = lastMs - firstMs > 1000 * THRESHOLDS.maxWaitSeconds;
  const minCount = credential === "permissions" ? MIN_DENIALS : MIN_REJECTIONS;
  return count >= minCount && isPersistent && !isSuperseded;
}
