// Applies the WAL's entries with the state machine, as a member does at startup.

import { dirname } from "node:path/posix";
import { assert } from "../base/assert.ts";
import { ETCD_VERSION } from "../base/etcd-version.ts";
import { SLICE_MS } from "../io/job-queue.ts";
import { nextIteration, type Task } from "../io/task.ts";
import type { OfflineDeps } from "../server/offline.ts";
import { applyOffline } from "../server/offline.ts";
import type { Inspection } from "../server/repair/inspect/inspection.ts";
import type { AuthStore } from "../state/auth/auth-store.ts";
import { compareMajorMinor } from "../state/members.ts";
import type { State } from "../state/state.ts";
import { checkDiskSpace } from "../storage/disk-space.ts";
import { reachFrom, readEntries } from "../storage/wal/scan.ts";
import type { InternalRaftRequest } from "../wire/generated/messages/raft-internal.ts";
import { decodeLegacyRequest } from "../wire/legacy-request.ts";
import { requestOf } from "./log-summary.ts";
import type { ReplayedUsers } from "./rules.ts";
import { commit, type Scratch } from "./scratch.ts";

export interface Replayed extends ReplayedUsers {
  /** The last entry that was applied, and the revision after it. */
  readonly index: number;
  readonly revision: number;
  /**
   * True if an older etcd first applied some of the requests. Versions differ in authentication,
   * during alarms, and in which transactions they reject (docs/guides/migration.md).
   */
  readonly hasOlderRules: boolean;
}

/** Applies and commits the entries up to `lastIndex` or the first gap. */
export function* replay(
  { disk, clock, onProgress }: OfflineDeps,
  inspection: Inspection,
  { path, backend, state }: Scratch,
  lastIndex: number,
): Task<Replayed> {
  const { authStore } = state;
  const after = backend.appliedIndex;
  const last = Math.min(lastIndex, reachFrom(inspection.wal, after));
  const found = {
    hasChangedUsers: false,
    hasUnknownUser: false,
    hasAuthenticatedRequest: false,
    hasOlderRules: false,
  };
  let index = after;
  let pauseAtMs = clock.monotonicMs() + SLICE_MS;
  for (const entry of readEntries(inspection.disk, inspection.wal, { after, last })) {
    assert(entry.index === index + 1, "replay across a gap", index, entry.index);
    index = entry.index;
    const request = requestOf(entry);
    const { isEnabled, revision } = authStore;
    if (request !== undefined) {
      found.hasUnknownUser ||= isFromUnknownUser(request, authStore);
      found.hasAuthenticatedRequest ||= isEnabled && request.header?.authRevision === revision;
      found.hasOlderRules ||= hasOlderVersion(state) && !isClusterRequest(request);
    } else found.hasOlderRules ||= decodeLegacyRequest(entry.data) !== undefined;
    yield* applyOffline(state, backend, entry);
    found.hasChangedUsers ||= authStore.revision !== revision || authStore.isEnabled !== isEnabled;
    if (clock.monotonicMs() < pauseAtMs) continue;
    // The size of a lost database is unknown, so check as the result grows.
    checkDiskSpace(disk, dirname(path), "the recovery", backend.uncommittedBytes, /* reserved */ 0);
    onProgress?.(entry.index - after, last - after, "replaying the WAL");
    yield* nextIteration(clock);
    pauseAtMs = clock.monotonicMs() + SLICE_MS;
  }
  assert(index >= last, "replay ended early", index, last);
  yield* commit(backend);
  return { ...found, index, revision: state.mvcc.currentRevision };
}

function isFromUnknownUser(
  { header, authenticate }: InternalRaftRequest,
  users: AuthStore,
): boolean {
  if (authenticate) return !users.isEnabled || users.user(authenticate.name) === undefined;
  return (header?.authRevision ?? 0) > users.revision;
}

function hasOlderVersion({ members: { clusterVersion = ETCD_VERSION } }: State): boolean {
  return compareMajorMinor(clusterVersion, ETCD_VERSION) < 0;
}

/** Members write these at startup, and all versions apply them alike. */
function isClusterRequest(request: InternalRaftRequest): boolean {
  return request.clusterVersionSet !== undefined || request.clusterMemberAttrSet !== undefined;
}
