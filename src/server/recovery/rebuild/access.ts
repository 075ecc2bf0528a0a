// The users and roles of a salvaged database. Access fails closed.
//
// etcd also logs the requests that it denies, and one wrong bit in the users would permit them.
// So a salvage takes the users as it finds them, and names the later requests to change them.

import { listOf } from "../../../base/english.ts";
import type { State } from "../../../state/state.ts";
import type { Backend } from "../../../storage/backend.ts";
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

/** Gives `backend` the newest users and roles. Returns their root, unless it is incomplete. */
export function copyAccess(backend: Backend, roots: readonly Root[]): Root | undefined {
  const complete = roots.filter(
    (root) => root.index > 0 && root.index <= roots[0]!.index && hasAuthBuckets(root),
  );
  const current = complete.filter(({ authRevision }) => authRevision === complete[0]!.authRevision);
  const source = current.find((root) => verifiedRecordsChecksum(root) !== undefined) ?? current[0];
  for (const name of AUTH_BUCKETS) {
    // Some of the users are better than none, which would leave only --disable-auth.
    const root = source ?? roots.find((one) => readBucket(one, name).entries.length > 0);
    if (root !== undefined) copyBucket(backend, root, name);
  }
  return source;
}

interface AccessSources {
  readonly roots: readonly Root[];
  readonly evidence: LogEvidence;
  /** Undefined if the users are incomplete. */
  readonly source: Root | undefined;
  /** The users are as of this entry. 0 means that they are lost. */
  readonly index: number;
  readonly lastIndex: number;
}

/** Enables authentication if the files show it in use. Returns whether the users are current. */
export function settleAccess(
  { authStore }: State,
  { roots, evidence, source, index, lastIndex }: AccessSources,
): { access: Fact; needsAuth: boolean } {
  const later = roots.filter((root) => root.index > index);
  const isUnverified = source !== undefined && verifiedRecordsChecksum(source) === undefined;
  const mayBeFlipped = isUnverified && isAuthEnabledIn(source) === false;
  const isBehind = evidence.authRevision > authStore.revision;
  const needsAuth =
    isBehind ||
    (mayBeFlipped && source.hasChecksums) ||
    evidence.lastAuthIndex > (mayBeFlipped ? 0 : index) ||
    later.map(isAuthEnabledIn).find((one) => one !== undefined) === true;
  if (needsAuth) authStore.enable();
  const names = [...evidence.authChanges].flatMap(([name, at]) => (at > index ? name : []));
  const skipped = names.length > 0 ? `; requests to change ${listOf(names)} were not replayed` : "";
  const isInUse = needsAuth || authStore.revision > 1 || evidence.authChangeIndexes.length > 0;
  const access = weakest(
    contradictedIf(index === 0, `they are lost or outdated, if there were any${skipped}`),
    contradictedIf(
      isBehind || (isInUse && (index < lastIndex || later.length > 0)),
      `they are as of entry ${index}, so deleted users and old passwords may be back${skipped}`,
    ),
    unknownIf(isInUse && isUnverified, "no checksum confirms that they are current"),
  );
  return { access, needsAuth };
}
