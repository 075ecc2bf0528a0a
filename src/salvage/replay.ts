// Applies the WAL's entries with the state machine, as a member does at startup.

import { dirname } from "node:path/posix";
import { assert } from "../base/assert.ts";
import { ETCD_VERSION, MIN_PEER_VERSION } from "../base/etcd-version.ts";
import { SLICE_MS } from "../io/job-queue.ts";
import { nextIteration, type Task } from "../io/task.ts";
import type { OfflineDeps } from "../server/offline.ts";
import { applyOffline } from "../server/offline.ts";
import type { Inspection } from "../server/repair/inspect/inspection.ts";
import type { AuthStore } from "../state/auth/auth-store.ts";
import { compareMajorMinor, idText } from "../state/members.ts";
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

/**
 * Applies and commits the entries up to `lastIndex` or the first gap. `isFromQuorate` says that
 * Quorate wrote the state in which the replay starts.
 */
export function* replay(
  { disk, clock, onProgress }: OfflineDeps,
  inspection: Inspection,
  { path, backend, state }: Scratch,
  { lastIndex, isFromQuorate }: { readonly lastIndex: number; readonly isFromQuorate: boolean },
): Task<Replayed> {
  const { authStore } = state;
  const memberId = inspection.ids?.memberId ?? 0n;
  const after = backend.appliedIndex;
  const last = Math.min(lastIndex, reachFrom(inspection.wal, after));
  const found = {
    hasChangedUsers: false,
    hasUnknownUser: false,
    hasAuthenticatedRequest: false,
    hasOlderRules: false,
  };
  // Quorate keeps a cluster that it has taken over at version 3.5, so that version does not say
  // which program has applied an entry. Each startup does, when the member publishes its URLs,
  // because only etcd up to 3.5 does that with a v2 request.
  let runsOldEtcd = !isFromQuorate && compareVersion(state, MIN_PEER_VERSION) <= 0;
  const publishedPath = `/0/members/${idText(memberId)}/attributes`;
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
      if (request.clusterMemberAttrSet?.memberID === memberId) runsOldEtcd = false;
      found.hasOlderRules ||= (runsOldEtcd || hasOlderMember(state)) && !isClusterRequest(request);
    } else runsOldEtcd ||= decodeLegacyRequest(entry.data)?.path === publishedPath;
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

function compareVersion({ members: { clusterVersion = ETCD_VERSION } }: State, to: string): number {
  return compareMajorMinor(clusterVersion, to);
}

/** Above 3.5, the cluster version is the lowest that any member runs. */
function hasOlderMember(state: State): boolean {
  return compareVersion(state, MIN_PEER_VERSION) > 0 && compareVersion(state, ETCD_VERSION) < 0;
}

/** Members write these at startup, and all versions apply them alike. */
function isClusterRequest(request: InternalRaftRequest): boolean {
  return request.clusterVersionSet !== undefined || request.clusterMemberAttrSet !== undefined;
}
