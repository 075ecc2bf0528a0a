// Finds the lease revokes that are committed but not applied on this member.
//
// A renewal does not wait for apply, which can lag for longer than a TTL. But another member may
// already have applied and acknowledged a revoke, after which a renewal of that lease must fail
// (etcd #20615). Each unapplied entry is read at most once, and only if a renewal arrives.

import { KeyedMap } from "../../base/keyed-map.ts";
import type { Raft } from "../../raft/raft.ts";
import { EntryType } from "../../raft/ready.ts";
import type { State } from "../../state/state.ts";
import { decodeLeaseRevokeRequest } from "../../wire/generated/messages/rpc-lease.ts";
import { Proposal, RequestField, readProposal } from "../../wire/internal-raft-request.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";

const proposal = new Proposal();

export class PendingRevokes {
  readonly #raft: Pick<Raft, "commit" | "entryAt">;
  readonly #state: Pick<State, "appliedIndex">;
  /** The log index of each lease's last revoke, in ascending order. */
  readonly #indexById = new KeyedMap<bigint, number>();
  #scannedIndex = 0;

  constructor(raft: Pick<Raft, "commit" | "entryAt">, state: Pick<State, "appliedIndex">) {
    this.#raft = raft;
    this.#state = state;
  }

  has(id: bigint): boolean {
    const { appliedIndex } = this.#state;
    this.#scannedIndex = Math.max(this.#scannedIndex, appliedIndex);
    while (this.#scannedIndex < this.#raft.commit) this.#scan(++this.#scannedIndex);
    if (this.#indexById.size === 0) return false;
    for (const [revokedId, index] of this.#indexById) {
      if (index > appliedIndex) break;
      this.#indexById.delete(revokedId);
    }
    return this.#indexById.has(id);
  }

  #scan(index: number): void {
    const entry = this.#raft.entryAt(index);
    if (entry?.type !== EntryType.Normal) return;
    try {
      readProposal(entry.data, proposal);
      if (proposal.field !== RequestField.LeaseRevoke) return;
      const { id } = decodeLeaseRevokeRequest(entry.data, proposal.start, proposal.end);
      this.#indexById.delete(id);
      this.#indexById.set(id, index);
    } catch (error) {
      // A malformed entry revokes nothing.
      if (!(error instanceof ProtoError)) throw error;
    }
  }
}
