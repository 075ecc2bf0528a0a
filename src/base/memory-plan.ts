// Divides a member's memory among its queues and buffers. Every share is derived here, so that they
// can be added up, and so that the documentation's table is generated from the same numbers.
//
// The shares are ceilings, which are rarely reached together. Keys, leases, watchers and
// connections have no share. They are measured instead (server/admission/memory-admission.ts), and
// the client buffers shrink as they grow.

import { assert } from "./assert.ts";

const MIB = 1024 * 1024;

/**
 * With less memory than this, the shares below shrink in proportion.
 * @fixed Tests set the memory limit instead.
 */
const AMPLE_MEMORY_BYTES = 4096 * MIB;

/** @fixed Tests set it with `Limits.maxHeldBytes`. */
const MAX_CLIENT_BUFFER_BYTES = 1024 * MIB;
const MAX_WATCH_STREAM_BYTES = 256 * MIB;
const MAX_USAGE_BYTES = 256 * MIB;
const MAX_UNCOMMITTED_BYTES = 512 * MIB;
const MAX_UNAPPLIED_BYTES = 256 * MIB;
const MAX_APPLY_QUEUE_BYTES = 64 * MIB;
const MAX_OPEN_BATCH_BYTES = 64 * MIB;
const MAX_WATCH_QUEUE_BYTES = 64 * MIB;
const MAX_ARCHIVE_QUEUE_BYTES = 64 * MIB;
const MAX_SLICED_REQUEST_BYTES = 8 * MIB;
const MAX_SORT_BYTES = 256 * MIB;
const MAX_LISTED_KEY_BYTES = 256 * MIB;
const MAX_DOWNLOAD_BYTES = 256 * MIB;
const MAX_COMPACTION_ROUND_BYTES = 48 * MIB;
const MAX_COMPACTION_COMMIT_BYTES = 64 * MIB;
/** This share has no maximum, because a larger database has more pages to rewrite. */
const COMPACTION_PAGE_RATIO = 1 / 8;

/** These two are fractions of the client buffers, and follow them when they shrink. */
export const UNSENT_OUTPUT_RATIO: number = 1 / 2;
export const SOCKET_BUFFER_RATIO: number = 1 / 2;

interface MemoryShare {
  readonly holds: string;
  readonly whenFull: string;
  /** The share that also counts these bytes. They are then not added to the total. */
  readonly partOf?: ShareName;
}

export type ShareName =
  | "clientBuffers"
  | "unsentOutput"
  | "watchStreams"
  | "usageResponses"
  | "socketBuffers"
  | "slicedRequests"
  | "uncommitted"
  | "unapplied"
  | "applyQueue"
  | "openBatch"
  | "watchQueue"
  | "archiveQueue"
  | "sorts"
  | "listedLeaseKeys"
  | "downloads"
  | "compactionRound"
  | "compactionPages"
  | "compactionCommit";

export const MEMORY_SHARES: Readonly<Record<ShareName, MemoryShare>> = {
  clientBuffers: {
    holds: "Unread responses, partial requests, open calls and waiting logins",
    whenFull: "The clients that have held the most memory for the longest time are evicted",
  },
  unsentOutput: {
    partOf: "clientBuffers",
    holds: "Output that clients have yet to read",
    whenFull: "Large responses wait, and clients that have stopped reading are evicted",
  },
  watchStreams: {
    partOf: "clientBuffers",
    holds: "Events that watchers have yet to read",
    whenFull: "Slow watchers catch up from history later",
  },
  usageResponses: {
    partOf: "clientBuffers",
    holds: "Unsent responses of `etcdctl du`",
    whenFull: "Further ones fail with `too many requests`",
  },
  socketBuffers: {
    holds: "Output for clients in the kernel, under cgroup v2",
    whenFull: "The connections that hold the most are reset",
  },
  slicedRequests: {
    holds: "Large transactions that are being validated",
    whenFull: "The member reads no input while it validates another",
  },
  uncommitted: {
    holds: "Uncommitted and waiting writes. Two of the maximum size always fit",
    whenFull: "Further writes fail with `too many requests`",
  },
  unapplied: {
    holds: "Committed entries that are not applied yet",
    whenFull: "A follower stops acknowledging entries",
  },
  applyQueue: {
    partOf: "unapplied",
    holds: "Entries that are queued for apply",
    whenFull: "The member takes no more entries from Raft",
  },
  openBatch: {
    holds: "Changes that wait for a slow database commit",
    whenFull: "Applying pauses",
  },
  watchQueue: {
    holds: "New events that wait for delivery, at least 8 MiB",
    whenFull: "Watchers catch up from history",
  },
  archiveQueue: {
    holds: "Changes that wait for their upload to the continuous backup",
    whenFull: "They are discarded, and the backup resumes from a full backup",
  },
  sorts: {
    holds: "Ranges and lists that are being sorted",
    whenFull: "Further large sorts wait",
  },
  listedLeaseKeys: {
    holds: "A lease's keys, for a follower that runs etcd",
    whenFull: "That follower cannot list them. Ask a Quorate member",
  },
  downloads: {
    holds: "Snapshot downloads, at 1 MiB each",
    whenFull: "Further ones fail with `too many snapshots are being downloaded`",
  },
  compactionRound: {
    holds: "The list of records that a compaction deletes next",
    whenFull: "The compaction takes more rounds",
  },
  compactionPages: {
    holds: "The pages that a compaction's commit rewrites",
    whenFull: "The compaction takes more commits",
  },
  compactionCommit: {
    partOf: "compactionPages",
    holds: "The records that such a commit deletes, at least 4 MiB",
    whenFull: "The compaction takes more commits",
  },
};

/** The size of each share in bytes, and their `total`. */
type MemoryPlan = Readonly<Record<ShareName | "total", number>>;

/** Returns the shares of a member with `limitBytes` of memory. Default: unlimited. */
export function memoryPlan(limitBytes: number = Number.POSITIVE_INFINITY): MemoryPlan {
  const scale = Math.min(1, limitBytes / AMPLE_MEMORY_BYTES);
  const clientBuffers = scale * MAX_CLIENT_BUFFER_BYTES;
  const sizes: Record<ShareName, number> = {
    clientBuffers,
    unsentOutput: UNSENT_OUTPUT_RATIO * clientBuffers,
    watchStreams: scale * MAX_WATCH_STREAM_BYTES,
    usageResponses: scale * MAX_USAGE_BYTES,
    socketBuffers: SOCKET_BUFFER_RATIO * clientBuffers,
    slicedRequests: scale * MAX_SLICED_REQUEST_BYTES,
    uncommitted: scale * MAX_UNCOMMITTED_BYTES,
    unapplied: scale * MAX_UNAPPLIED_BYTES,
    applyQueue: scale * MAX_APPLY_QUEUE_BYTES,
    openBatch: scale * MAX_OPEN_BATCH_BYTES,
    watchQueue: scale * MAX_WATCH_QUEUE_BYTES,
    archiveQueue: scale * MAX_ARCHIVE_QUEUE_BYTES,
    sorts: scale * MAX_SORT_BYTES,
    listedLeaseKeys: scale * MAX_LISTED_KEY_BYTES,
    downloads: scale * MAX_DOWNLOAD_BYTES,
    compactionRound: scale * MAX_COMPACTION_ROUND_BYTES,
    compactionPages: COMPACTION_PAGE_RATIO * limitBytes,
    compactionCommit: scale * MAX_COMPACTION_COMMIT_BYTES,
  };
  let total = 0;
  for (const [name, { partOf }] of Object.entries(MEMORY_SHARES))
    if (partOf === undefined) total += sizes[name as ShareName];
  assert(total <= limitBytes, "the memory shares exceed the limit", total, limitBytes);
  return { ...sizes, total };
}
