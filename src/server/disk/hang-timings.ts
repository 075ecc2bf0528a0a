// The timings of hang detection (disk-hang.ts) and client shedding (client-shedding.ts), which
// depend on each other. After a WAL write hangs:
//
//   0 ──────── SUSPECT_MS ──────────────────────────── WAL_HANG_MS
//              starts to poll the peers,               fails its health checks, and sheds its
//              and collects EVIDENCE_MS of evidence    clients if it has the evidence

import { assert } from "../../base/assert.ts";

/** As long as possible, while still leaving time to move all clients within 5 s of a hang. */
export const WAL_HANG_MS = 3500;
/** The limit after which CockroachDB terminates a node. No working disk takes this long. */
export const DATABASE_HANG_MS = 20_000;
/** A wait that is long enough to suspect a hang. etcd logs a slow fdatasync from here on. */
export const SUSPECT_MS = 1000;
/** A responsive disk keeps each class of operations below this fraction of its limit. */
export const RESPONSIVE_RATIO = 0.3;

/** The pause between two polls of the peers, before and while this member sheds its clients. */
export const EVIDENCE_POLL_MS = 200;
export const RECOVERY_POLL_MS = 500;
/** How long a quorum of peers must keep applying entries before this member sheds its clients. */
export const EVIDENCE_MS = 1500;
/**
 * A peer counts as writing while it has waited for its own disk for less than this, or for less
 * than `PEER_WAIT_RATIO` of this member's wait, because even a slow disk is better than a hung one.
 * It is making progress if it has also applied an entry within twice that time.
 */
export const PEER_WAIT_MS = 500;
export const PEER_WAIT_RATIO = 0.125;

// Collecting the evidence takes up to two extra poll intervals. The first poll only records the
// peers' applied indexes, and the last one may come up to an interval after `EVIDENCE_MS` is over.
assert(
  SUSPECT_MS + EVIDENCE_MS + 2 * EVIDENCE_POLL_MS <= WAL_HANG_MS,
  "the evidence for shedding clients is not ready when a hang is declared",
);
assert(EVIDENCE_POLL_MS < PEER_WAIT_MS, "a healthy peer's progress expires between two polls");
assert(WAL_HANG_MS <= DATABASE_HANG_MS, "the WAL has a longer hang limit than the database");
