// Remembers which CA has signed the certificate of each client, so that an operator can see who
// would be locked out if a CA were retired. Clients that have disconnected are remembered too,
// because a cron job is rarely connected.

import type { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import type { Clock } from "../../io/io.ts";
import { commonNameOf } from "./certificate-checks.ts";
import { keyIdOf, signersOf, subjectText } from "./chains.ts";

/** Long enough to include a weekly job. */
const REMEMBER_MS = 8 * 24 * 3600 * 1000;
/** The connection limit bounds the number of connected clients. */
export const MAX_DISCONNECTED_CLIENTS = 1000;
/** These keep the health report small. */
const MAX_LISTED_CLIENTS = 10;
const MAX_SUBJECT_LENGTH = 128;

/** See `TrustedCa` in proto/quorate.proto. */
export interface CaClients {
  readonly clients: { readonly name: string; readonly idleMs: number }[];
  readonly clientCount: number;
}

interface Client {
  /** The subject and the address, which stay the same when the certificate is renewed. */
  readonly name: string;
  readonly address: string;
  readonly commonName: string;
  /** See `keyIdOf`. Empty if unknown, as for a CA that has since been renewed. */
  readonly caKeys: readonly string[];
  connectionCount: number;
  disconnectedAtMs: number;
}

export class CaUsers {
  readonly #clock: Pick<Clock, "monotonicMs">;
  /** By certificate and address. */
  readonly #connected = new KeyedMap<string, Client>();
  /** Likewise, in the order of their last disconnect. */
  readonly #disconnected = new KeyedMap<string, Client>();

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  /** Records a connection whose chain has been verified against `bundle`. */
  track(
    socket: Socket,
    chain: readonly X509Certificate[],
    bundle: readonly X509Certificate[],
  ): void {
    const certificate = chain[0]!;
    const address = socket.remoteAddress?.replace(/^::ffff:/, "") ?? "a Unix socket";
    const id = idOf(certificate, address);
    const client = this.#connected.get(id) ??
      this.#disconnected.get(id) ?? {
        name: `${subjectText(certificate).slice(0, MAX_SUBJECT_LENGTH) || "no subject"} at ${address}`,
        address,
        commonName: commonNameOf(certificate).slice(0, MAX_SUBJECT_LENGTH),
        caKeys: signersOf(chain, bundle).map(keyIdOf),
        connectionCount: 0,
        disconnectedAtMs: 0,
      };
    this.#disconnected.delete(id);
    this.#connected.set(id, client);
    client.connectionCount++;
    socket.once("close", () => {
      if (--client.connectionCount > 0) return;
      client.disconnectedAtMs = this.#clock.monotonicMs();
      this.#connected.delete(id);
      this.#disconnected.set(id, client);
      this.#forgetOldest();
    });
  }

  /**
   * Returns the common name of a client at `address` whose CA is no longer in `bundle`, unless it
   * has also connected with a certificate that is still trusted.
   */
  retiredClientAt(address: string, bundle: readonly X509Certificate[]): string | undefined {
    const trustedKeys = bundle.map(keyIdOf);
    const retired: Client[] = [];
    const trustedNames = new KeyedSet<string>();
    for (const table of [this.#connected, this.#disconnected]) {
      for (const client of table.values()) {
        if (client.address !== address) continue;
        if (trustedKeys.some((key) => mayDependOn(client, key))) trustedNames.add(client.name);
        else retired.push(client);
      }
    }
    return retired.findLast(({ name }) => !trustedNames.has(name))?.commonName;
  }

  /** Returns the clients that may depend on `ca`, most recently seen first. */
  clientsOf(ca: X509Certificate): CaClients {
    this.#forgetOldest();
    const key = keyIdOf(ca);
    const nowMs = this.#clock.monotonicMs();
    const seen = new KeyedSet<string>();
    const clients: CaClients["clients"] = [];
    for (const client of [
      ...this.#connected.values(),
      ...[...this.#disconnected.values()].reverse(),
    ]) {
      const { name, connectionCount, disconnectedAtMs } = client;
      // The client has since connected with another certificate.
      if (connectionCount === 0 && seen.has(name)) continue;
      seen.add(name);
      if (!mayDependOn(client, key)) continue;
      const idleMs = connectionCount > 0 ? 0 : Math.max(1, Math.round(nowMs - disconnectedAtMs));
      clients.push({ name, idleMs });
    }
    return { clients: clients.slice(0, MAX_LISTED_CLIENTS), clientCount: clients.length };
  }

  #forgetOldest(): void {
    const cutoffMs = this.#clock.monotonicMs() - REMEMBER_MS;
    for (const [id, { disconnectedAtMs }] of this.#disconnected) {
      if (this.#disconnected.size <= MAX_DISCONNECTED_CLIENTS && disconnectedAtMs >= cutoffMs)
        break;
      this.#disconnected.delete(id);
    }
  }
}

function mayDependOn({ caKeys }: Client, caKey: string): boolean {
  return caKeys.length === 0 || caKeys.includes(caKey);
}

function idOf(certificate: X509Certificate, address: string): string {
  return `${certificate.fingerprint256} ${address}`;
}
