// Builds the response of Admin.Leases. `selectLeases` lists the locks and leases in this member's
// state, and `addReports` adds what all members have recorded about them
// (server/leases/records.ts).
//
// A member that is down, has restarted or runs etcd may have served a later renewal than any that
// was reported. A client is therefore named as the last to renew only if the leader saw no later
// renewal, or if every member has been recording since then.

import type { Steps } from "../../base/job.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import { latin1 } from "../../base/latin1.ts";
import { minOf } from "../../base/lists.ts";
import { TopList } from "../../base/top-list.ts";
import { MAX_SAMPLE_KEYS } from "../../server/leases/records.ts";
import { reportedKey } from "../../server/recorders.ts";
import type { Lease } from "../../state/lease/leases.ts";
import { findAcquisition, hasOlderKey } from "../../state/mvcc/range-history.ts";
import { endsWithLease } from "../../state/mvcc/space-usage.ts";
import type { State } from "../../state/state.ts";
import type { LeaseObservation, LeaseReport } from "../../wire/generated/messages/peer.ts";
import type {
  ExpiredLease,
  LastRenewal,
  LeaseInfo,
  LeasesRequest,
  LeasesResponseInit,
  LockContender,
  TimeWindow,
} from "../../wire/generated/messages/quorate.ts";

/** The length of each list in a response. It bounds the time to encode the response. */
export const MAX_LISTED_LEASES = 1000;
/**
 * Two members' records count as the same renewal if their times are this close. The times differ
 * because forwarding the renewal and collecting the reports both take time.
 */
const SAME_RENEWAL_MS = 1000;
const KEY_COST_US = 1;
const ROW_COST_US = 5;

interface Match {
  readonly lease: Lease;
  readonly keyCount: number;
  readonly keys: string[];
}

interface LockKey {
  readonly name: string;
  readonly created: number;
  readonly match: Match;
}

interface Selection {
  readonly contenders: LockContender[];
  readonly contenderCount: number;
  readonly leases: LeaseInfo[];
  readonly leaseCount: number;
}

export function* selectLeases(
  { leases, mvcc }: Pick<State, "leases" | "mvcc">,
  request: LeasesRequest,
  revisionTimes: () => (revision: number) => TimeWindow,
): Steps<Selection> {
  const prefix = latin1(request.prefix);
  // Keep using this key index even if a snapshot replaces it during the scan, because the leases
  // that are being iterated refer to its slots.
  const { index } = mvcc;
  const matches = new TopList(limitOf(request), compareMatches);
  const lockKeys = new TopList(limitOf(request), compareLockKeys);
  for (const lease of leases.all()) {
    const match: Match = { lease, keyCount: lease.keySlots.size, keys: [] };
    for (const slot of lease.keySlots.keys()) {
      const key = index.keyOf(slot);
      if (key.startsWith(prefix)) {
        if (match.keys.length < MAX_SAMPLE_KEYS) match.keys.push(key);
        const nameLength = key.lastIndexOf("/");
        // A prefix that selects only part of a queue would make a waiter look like the holder.
        const isLock = prefix.length <= nameLength + 1 && endsWithLease(key, lease.id);
        if (isLock && index.history.findNewest(slot)) {
          const created = index.history.foundCreateRevision;
          lockKeys.add({ name: key.slice(0, nameLength), created, match });
        }
      }
      yield KEY_COST_US;
    }
    if (prefix === "" || match.keys.length > 0) matches.add(match);
    yield KEY_COST_US;
  }

  const contenders: LockContender[] = [];
  const queue = lockKeys.take();
  const timeOf = revisionTimes();
  for (const [at, { name, created, match }] of queue.entries()) {
    const range = { from: `${name}/`, to: `${name}0` };
    // A lock waits for every older key under its name, even an ordinary key or another lock's.
    const position =
      queue[at - 1]?.name === name
        ? contenders[at - 1]!.position + 1
        : Number(yield* hasOlderKey(mvcc, range, created));
    const revision = position === 0 ? yield* findAcquisition(mvcc, range, created) : created;
    contenders.push({
      name: reportedKey(name),
      position,
      since: timeOf(revision ?? created),
      sinceRequested: revision === undefined,
      lease: infoOf(match),
    });
    yield ROW_COST_US;
  }
  return {
    contenders,
    contenderCount: lockKeys.count,
    leases: matches.take().map(infoOf),
    leaseCount: matches.count,
  };
}

function limitOf({ limit }: LeasesRequest): number {
  return limit > 0 ? Math.min(limit, MAX_LISTED_LEASES) : MAX_LISTED_LEASES;
}

/**
 * Sorts leases with keys first, and then by ascending TTL. That puts client sessions, which have
 * keys and a short TTL, before leases that only serve to expire data.
 */
function compareMatches(a: Match, b: Match): number {
  return (
    Math.sign(b.keyCount) - Math.sign(a.keyCount) ||
    a.lease.ttl - b.lease.ttl ||
    (a.lease.id < b.lease.id ? -1 : 1)
  );
}

function compareLockKeys(a: LockKey, b: LockKey): number {
  if (a.name === b.name) return a.created - b.created;
  return a.name < b.name ? -1 : 1;
}

function infoOf({ lease: { id, ttl }, keyCount, keys }: Match): LeaseInfo {
  return {
    id,
    ttlSeconds: ttl,
    keyCount,
    keys: keys.sort().map(reportedKey),
    remainingMs: -1,
    lastRenewal: undefined,
  };
}

/** Returns the IDs to ask the members about. */
export function selectedIds({ leases, contenders }: Selection): bigint[] {
  return [
    ...new KeyedSet([...leases, ...contenders.map(({ lease }) => lease!)].map(({ id }) => id)),
  ];
}

/** `errors` has one element for each member that is missing from `reports`. */
export function* addReports(
  selection: Selection,
  request: LeasesRequest,
  { reports, errors }: { readonly reports: readonly LeaseReport[]; readonly errors: string[] },
): Steps<LeasesResponseInit> {
  const recordedMs = minOf(reports.map((report) => report.recordedMs));
  const completeMs = errors.length === 0 ? recordedMs : -1;
  const live = new KeyedMap<bigint, LeaseObservation[]>();
  // An ID can be granted again, so an ended lease is identified by its revision.
  const ended = new Map<number, LeaseObservation[]>();
  for (const seen of reports.flatMap(({ observations }) => observations)) {
    if (seen.ended === undefined) live.set(seen.id, [...(live.get(seen.id) ?? []), seen]);
    else ended.set(seen.ended.revision, [...(ended.get(seen.ended.revision) ?? []), seen]);
    yield KEY_COST_US;
  }
  for (const lease of [...selection.leases, ...selection.contenders.map((row) => row.lease!)]) {
    const seen = live.get(lease.id) ?? [];
    lease.remainingMs = seen.find(({ isLeader }) => isLeader)?.remainingMs ?? -1;
    lease.lastRenewal = lastRenewalOf(seen, completeMs);
    yield ROW_COST_US;
  }

  // The recorded keys are cut to this length too.
  const prefix = latin1(reportedKey(latin1(request.prefix)));
  const matches = ({ lease }: ExpiredLease): boolean =>
    lease!.keys.some((key) => latin1(key).startsWith(prefix));
  const expired = new TopList<ExpiredLease>(
    limitOf(request),
    (a, b) => Number(matches(b)) - Number(matches(a)) || b.revision - a.revision,
  );
  for (const seen of ended.values()) {
    const row = expiryOf(seen, completeMs);
    // Only a sample of the keys is recorded, so any of the others may have been under the prefix.
    if (row && (matches(row) || row.lease!.keyCount > row.lease!.keys.length)) expired.add(row);
    yield ROW_COST_US;
  }
  return { ...selection, expired: expired.take(), expiredCount: expired.count, recordedMs, errors };
}

/**
 * Determines a lease's last renewal from the members' observations. `completeMs` is how far back
 * the records of all members reach, or -1 if that is unknown.
 */
function lastRenewalOf(seen: readonly LeaseObservation[], completeMs: number): LastRenewal {
  const [last] = seen.flatMap(({ served }) => served ?? []).sort((a, b) => a.ageMs - b.ageMs);
  const leaderAgeMs = seen.find(({ isLeader }) => isLeader)?.renewalAgeMs ?? -1;
  if (last !== undefined) {
    const matchesLeader = leaderAgeMs >= 0 && last.ageMs <= leaderAgeMs + SAME_RENEWAL_MS;
    // If all members' records reach back to `last`, no member has served a later renewal. The
    // leader may still know of a very recent one, whose response had not reached the follower yet.
    const isUncontested = last.ageMs <= completeMs && leaderAgeMs < SAME_RENEWAL_MS;
    if (matchesLeader || isUncontested) return last;
  }
  return { ageMs: leaderAgeMs, client: undefined, earlierClient: last?.client, isGrant: false };
}

/** Returns undefined if the lease is known to have been revoked. */
function expiryOf(seen: readonly LeaseObservation[], completeMs: number): ExpiredLease | undefined {
  const leader = seen.find(({ isLeader }) => isLeader);
  const { lease, revision, ageMs } = (leader ?? seen[0]!).ended!;
  if (lease === undefined) return undefined;
  if (leader === undefined) {
    const silentMs = minOf(seen.flatMap(({ served }) => served?.ageMs ?? [])) - ageMs;
    if (ageMs <= completeMs || silentMs < 1000 * lease.ttlSeconds - SAME_RENEWAL_MS)
      return undefined;
  }
  const lastRenewal = lastRenewalOf(seen, completeMs);
  return { lease: { ...lease, lastRenewal }, revision, ageMs, confirmed: leader !== undefined };
}
