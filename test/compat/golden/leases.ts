// Finds the leases that a transcript creates. The server chooses their IDs and not every command
// prints them, so we list the leases before and after the command.

import { setTimeout as sleep } from "node:timers/promises";
import { request } from "./raw-http.ts";

const TIMEOUT_MS = 60_000;

export class Leases {
  readonly #port: number;

  constructor(port: number) {
    this.#port = port;
  }

  async ids(): Promise<bigint[]> {
    const { leases = [] } = await this.#post("leases", {});
    return (leases as readonly { readonly ID: string }[]).map(({ ID }) => BigInt(ID));
  }

  /**
   * Waits for a lease that is not in `before`, and returns its ID.
   * @throws Error if there is no such lease, or more than one
   */
  async granted(before: readonly bigint[]): Promise<bigint> {
    const deadline = performance.now() + TIMEOUT_MS;
    for (;;) {
      const [id, ...more] = (await this.ids()).filter((leaseId) => !before.includes(leaseId));
      if (more.length > 0) throw new Error(`${more.length + 1} leases were granted, not one`);
      if (id !== undefined) return id;
      if (performance.now() > deadline) throw new Error("no lease was granted");
      await sleep(50);
    }
  }

  async grant(ttlSeconds: number): Promise<bigint> {
    const { ID } = await this.#post("grant", { TTL: ttlSeconds });
    return BigInt(ID as string);
  }

  /** Revokes all leases. A lease that expires in the meantime is not an error. */
  async revokeAll(): Promise<void> {
    for (const id of await this.ids()) await this.#post("revoke", { ID: String(id) });
    const left = await this.ids();
    if (left.length > 0) throw new Error(`${left.length} leases are left`);
  }

  async #post(method: string, body: object): Promise<Readonly<Record<string, unknown>>> {
    const path = `/v3/lease/${method}`;
    const options = { port: this.#port, method: "POST", path, headers: [], timeoutMs: TIMEOUT_MS };
    const response = await request({ ...options, body: JSON.stringify(body) });
    return JSON.parse(response.body.toString("utf8"));
  }
}
