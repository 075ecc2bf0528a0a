// Chooses the ID of a lease whose client did not choose one. As in etcd, the IDs have the format of
// request IDs, so that members do not choose the same one.

import type { Leases } from "../../state/lease/leases.ts";
import { RequestIds } from "../replication/request-ids.ts";

/** As in etcd, the counter starts from the clock, so that a restart does not reuse an ID. */
const IDS_PER_MS = 256;

export class LeaseIds {
  readonly #ids: RequestIds;
  readonly #leases: Pick<Leases, "exists">;

  constructor(memberId: bigint, wallMs: number, leases: Pick<Leases, "exists">) {
    this.#ids = new RequestIds(memberId, Math.floor(wallMs) * IDS_PER_MS);
    this.#leases = leases;
  }

  /** Returns a positive ID that no lease has. */
  readonly next = (): bigint => {
    for (;;) {
      const id = BigInt.asUintN(63, this.#ids.toBigInt(this.#ids.nextLow()));
      if (id !== 0n && !this.#leases.exists(id)) return id;
    }
  };
}
