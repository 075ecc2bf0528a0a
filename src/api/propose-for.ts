// Proposes a caller's request, with the caller's name in the entry. Every member checks the
// permission when it applies the entry. It is also checked here, so that users without permission
// cannot fill the log. Quotas of prefixes are checked afterwards, because a refusal tells how full
// a prefix is.

import type { Member } from "../server/member.ts";
import type { Waiter } from "../server/replication/proposals.ts";
import { LeaseCheckJob } from "../state/auth/permissions.ts";
import { Errors } from "../wire/errors.ts";
import type { Caller, UnaryCall } from "../wire/rpc.ts";
import type { RpcError } from "../wire/status.ts";
import { mayBeOutdated } from "./auth/admission.ts";

/** What this needs of a member. */
type ProposeForMember = Pick<
  Member,
  "auth" | "awaitRead" | "care" | "hasLeader" | "isReadReady" | "propose" | "state"
>;

/**
 * Proposes the request `bytes[start … end)` as field `field` of the entry. See `Proposals.propose`.
 */
export function proposeFor(
  member: ProposeForMember,
  call: Caller,
  field: number,
  bytes: Uint8Array,
  start: number,
  end: number,
  waiter: Waiter,
  hasCaughtUp = false,
): void {
  const who = member.auth.whoIs(call);
  const refusal = member.state.authorizer.check(who, field, bytes, start, end);
  // The check of a lease with many keys is left to the members, which do it in steps.
  if (refusal !== null && !(refusal instanceof LeaseCheckJob)) {
    if (hasCaughtUp || !mayBeOutdated(member)) {
      waiter.fail(refusal);
      return;
    }
    const copy = bytes.slice(start, end);
    const ready = (): void => proposeFor(member, call, field, copy, 0, copy.length, waiter, true);
    member.awaitRead({ ready, fail: (error) => waiter.fail(error) });
    return;
  }
  const { quotas } = member.care;
  if (quotas.isEmpty) {
    member.propose(field, bytes, start, end, waiter, who);
    return;
  }
  const admission = quotas.admission(field, bytes, start, end, waiter);
  if (admission.refusal === null) {
    member.propose(field, bytes, start, end, admission, who);
    return;
  }
  member.care.writers.refused(call.origin);
  waiter.fail(admission.refusal);
}

/** Fails a proposed write. One that found no space is counted as refused for its client. */
export function failWrite(member: Pick<Member, "care">, call: UnaryCall, error: RpcError): void {
  if (error === Errors.NoSpace) member.care.writers.refused(call.origin);
  call.fail(error);
}
