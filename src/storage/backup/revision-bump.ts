// The revision at which a restored or recovered cluster starts.
//
// It must exceed every revision that a client has seen. Otherwise a watch that resumes there is
// accepted, and skips changes. The data cannot supply the number, because it may predate another
// restore, and a fixed bump would then lead to the same revisions again. So the number comes from
// the clock, scaled to advance faster than a cluster writes. Each restore then starts above
// everything that happened since the previous one, whichever data it starts from.
//
// An explicit bump is exact, as in etcd, and can end below an earlier one. No file shows that, so
// the members cancel the watches that resume from such a revision (server/bootstrap/restored.ts).

import { isoTime } from "../../io/system-clock.ts";

/** 2020-01-01. With the rate below, the clock reaches `REVISION_LIMIT` in 2083. */
const EPOCH_MS = 1_577_836_800_000;
/** @fixed because a lower rate would lead below the revisions of earlier restores */
const REVISIONS_PER_MS = 50;
/** @fixed by Lua clients, such as APISIX, which print only 14 digits of a number */
const REVISION_LIMIT = 1e14;

/** Returns the revision that corresponds to a time, or 0 if that time cannot be the present. */
export function clockRevision(wallMs: number): number {
  const revision = Math.floor((wallMs - EPOCH_MS) * REVISIONS_PER_MS);
  return revision > 0 && revision < REVISION_LIMIT ? revision : 0;
}

/**
 * Returns the amount that raises `revision` to the clock's.
 * @throws Error if the clock is visibly wrong, or an explicit bump has overtaken it
 */
export function bumpByClock(revision: number, wallMs: number): number {
  const bump = clockRevision(wallMs) - revision;
  if (bump > 0) return bump;
  throw new Error(
    `cannot derive a revision above ${revision} from this host's time, ` +
      `${isoTime(wallMs)}; correct the clock, or pass a --bump-revision that ` +
      "leads beyond every revision that clients have seen",
  );
}

/** Returns `revision + bump`. @throws Error if that is too large */
export function addBump(revision: number, bump: number): number {
  // Data that etcd has bumped beyond the limit must remain restorable.
  const maxBump = REVISION_LIMIT - 1 - (revision < REVISION_LIMIT ? revision : 0);
  if (bump <= maxBump) return revision + bump;
  throw new Error(
    `--bump-revision must not exceed ${maxBump}, because some clients round revisions of 15 digits`,
  );
}
