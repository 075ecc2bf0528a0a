// How background services write to the Raft log: through admission control, like clients.

import { type Task, waitFor } from "../../io/task.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { type RpcError, RpcFailure } from "../../wire/status.ts";
import type { Waiter } from "../replication/proposals.ts";

/** Proposes the member's own requests. `Admission` implements and documents it. */
export interface InternalWriter {
  writeInternal(field: number, request: Uint8Array, waiter: Waiter, authInfo?: AuthInfo): void;
}

/**
 * Proposes `request` as field `field` of InternalRaftRequest, and waits until it is applied. The
 * outcome is valid until the task's next wait. Cancellation does not withdraw the proposal.
 *
 * @throws RpcFailure if the proposal fails or times out, or if the state machine rejects the
 * request
 */
export function proposeInternal(
  admission: InternalWriter,
  field: number,
  request: Uint8Array,
  authInfo?: AuthInfo,
): Task<ApplyOutcome> {
  return waitFor((resume) => {
    const fail = (error: RpcError): void => resume(new RpcFailure(error));
    const waiter: Waiter = {
      settle: (outcome) => (outcome.error === null ? resume(outcome) : fail(outcome.error)),
      fail,
    };
    admission.writeInternal(field, request, waiter, authInfo);
  });
}
