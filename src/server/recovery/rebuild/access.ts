// The users and roles of a salvaged database. Access fails closed.
//
// etcd also logs the requests that it denies. Whether it did depends only on the users and roles at
// the time, so those are known from a complete copy of them up to the first gap in the WAL. No
// request outside that span changes them.

import { listOf } from "../../../base/english.ts";
import { requiresAdmin } from "../../../state/auth/requests.ts";
import type { State } from "../../../state/state.ts";
import type { Backend } from "../../../storage/backend.ts";
import type { WalEntry } from "../../../storage/wal/record.ts";
import { reachFrom, type WalScan } from "../../../storage/wal/scan.ts";
import { Proposal, readProposal } from "../../../wire/internal-raft-request.ts";
import { RpcError } from "../../../wire/status.ts";
import {
  AUTH_BUCKETS,
  hasAuthBuckets,
  isAuthEnabledIn,
  type Root,
  readBucket,
  verifiedRecordsChecksum,
} from "../inspect/roots.ts";
import { contradictedIf, type Fact, unknownIf, weakest } from "../judge/verdict.ts";
import { copyBucket } from "./copy-pages.ts";
import type { LogEvidence } from "./log-evidence.ts";

/** The users and roles are as of entry `from`, and can be replayed up to `to`. 0 means lost. */
export interface KnownAccess {
  readonly from: number;
  readonly to: number;
  /** etcd writes no checksum. A failure may also be due to another bucket. */
  readonly checksum: "valid" | "absent" | "failed";
}

const proposal = new Proposal();

/** The entry must be one that `requestOf` accepts. */
export function isAuthChange({ data }: WalEntry): boolean {
  readProposal(data, proposal);
  return requiresAdmin(proposal.field);
}

export function isAuthorized(state: State, { data }: WalEntry): boolean {
  readProposal(data, proposal);
  const { field, start, end } = proposal;
  return !(state.authorizer.check(proposal, field, data, start, end) instanceof RpcError);
}

/** Gives `backend`, which is at `baseIndex`, the users and roles that can be replayed furthest. */
export function copyAccess(
  backend: Backend,
  roots: readonly Root[],
  baseIndex: number,
  wal: WalScan,
): KnownAccess {
  let best: KnownAccess = {
    from: baseIndex,
    to: baseIndex && reachFrom(wal, baseIndex),
    checksum: "valid",
  };
  let source: Root | undefined;
  for (const root of roots.toReversed()) {
    if (root.index <= baseIndex || root.index > roots[0]!.index || !hasAuthBuckets(root)) continue;
    const isValid = verifiedRecordsChecksum(root) !== undefined;
    const checksum = isValid ? "valid" : root.hasChecksums ? "failed" : "absent";
    const to = reachFrom(wal, root.index);
    if (to < best.to || (to === best.to && checksum === "failed" && best.checksum === "valid"))
      continue;
    [best, source] = [{ from: root.index, to, checksum }, root];
  }
  for (const name of AUTH_BUCKETS) {
    // Some of the users are better than none, which would leave only --disable-auth.
    const root =
      best.to > 0 ? source : roots.find((one) => readBucket(one, name).entries.length > 0);
    if (root !== undefined) copyBucket(backend, root, name);
  }
  return best;
}

/** Returns whether the users are current, and whether the files show authentication in use. */
export function settleAccess(
  { authStore }: State,
  known: KnownAccess,
  {
    roots,
    evidence,
    lastIndex,
  }: { roots: readonly Root[]; evidence: LogEvidence; lastIndex: number },
): { access: Fact; needsAuth: boolean } {
  const later = roots.filter(({ index }) => index > known.to);
  const isBehind = evidence.authRevision > authStore.revision;
  const needsAuth =
    isBehind ||
    evidence.lastAuthIndex > (known.checksum === "failed" ? 0 : known.to) ||
    later.map(isAuthEnabledIn).find((one) => one !== undefined) === true;
  const names = [...evidence.authChanges].flatMap(([name, index]) =>
    index > known.to ? name : [],
  );
  const skipped = names.length > 0 ? `; requests to change ${listOf(names)} were not replayed` : "";
  const isInUse = needsAuth || authStore.revision > 1;
  const access = weakest(
    contradictedIf(known.to === 0, `they are lost or outdated, if there were any${skipped}`),
    contradictedIf(
      isBehind || (isInUse && (known.to < lastIndex || later.length > 0)),
      `they are as of entry ${known.to}, so deleted users and old passwords may be back${skipped}`,
    ),
    unknownIf(isInUse && known.checksum !== "valid", "no checksum confirms that they are current"),
  );
  return { access, needsAuth };
}
