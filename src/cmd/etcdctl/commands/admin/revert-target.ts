// Finds the revision that `etcdctl revert` returns to, and a source for the keys at that revision.
//
// The cluster's live MVCC history is the preferred source, because it needs neither credentials nor
// a download. The files written by --backup-continuous are used if the revision is compacted, or if
// the members do not know exactly which revision was current at the requested time.

import { existsSync } from "node:fs";
import { addChecksum, keyChecksum } from "../../../../base/key-checksum.ts";
import { latin1, latin1Bytes } from "../../../../base/latin1.ts";
import { quote } from "../../../../cli/go-text.ts";
import {
  type Ambiguity,
  ambiguityText,
  type ChangeList,
  candidatesOf,
  clockSkewText,
  findAmbiguity,
  MAX_CLOCK_SKEW_MS,
  type RevisionSamples,
} from "../../../../client/revert-time.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { Cluster } from "../../../../client/rpc/generated/cluster.ts";
import { CheckedKv } from "../../../../client/rpc/response-checks.ts";
import type { ArchivedRange } from "../../../../daemon/backup/read-range.ts";
import { Errors } from "../../../../wire/errors.ts";
import type { KeyValue } from "../../../../wire/generated/messages/kv.ts";
import type {
  ArchiveHealth,
  HealthReport,
  RangeChecksumRequest,
  RevisionAtResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import { memberNameById } from "../../../../wire/health-report.ts";
import { isError, RpcError } from "../../../../wire/status.ts";
import { confirm } from "../../../common/confirm.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import { ProgressLine } from "../../../common/progress-line.ts";
import type { PastTime } from "../../../common/time-argument.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { readInChunks } from "./bulk-keys.ts";
import { endpointClients, isOnlyEtcd, queryAll, queryAny, queryWithFailover } from "./endpoints.ts";

/** The keys to revert (those under one prefix), as the running cluster has them. */
export interface Keyspace {
  readonly range: { readonly key: Uint8Array; readonly rangeEnd: Uint8Array };
  /** See `RevertOptions.isSelected`. */
  readonly isSelected: ((key: string) => boolean) | undefined;
  /** The revision that was current when the command started. */
  readonly baseRevision: number;
  /** Rejects if the revision cannot be read. */
  probe(revision: number): Promise<unknown>;
  read(revision: number): AsyncIterable<KeyValue>;
}

/** The members' times cannot be compared with the requested time. */
class ClockSkewError extends Error {
  override name = "ClockSkewError";
}

export interface TargetRequest {
  /** The revision or time to revert to. */
  readonly point: { readonly revision: number } | PastTime;
  /** If not empty, the keys are read from this location even if the cluster still has them. */
  readonly backupDir: string;
  /**
   * The ID of the timeline to read from the backups. Each restore starts a new timeline. If empty,
   * the ID that the members report is used.
   */
  readonly timeline: string;
  readonly identityFiles: readonly string[];
}

interface TargetSearch {
  readonly keyspace: Keyspace;
  readonly request: TargetRequest;
}

export interface RevertTarget {
  readonly revision: number;
  /** Tells the user where the old keys come from, such as "the cluster". */
  readonly source: string;
  /** Yields the keys under the prefix in ascending order. May be called repeatedly. */
  read(): AsyncIterable<KeyValue> | Iterable<KeyValue>;
  /** See `RevertStore.targetChecksum`. */
  readonly checksum: () => Promise<number | undefined>;
}

/**
 * Finds the revision to revert to and a source for its keys, and passes them to `use`. `use` must
 * throw only Exit, because other errors may be reported as a failure to read the backups.
 * @throws Exit or RpcError
 */
export async function withTarget(
  session: CtlSession,
  search: TargetSearch,
  use: (target: RevertTarget) => Promise<void>,
): Promise<void> {
  const { backupDir } = search.request;
  const live = backupDir === "" ? await liveTarget(session, search) : undefined;
  if (live !== undefined && !("unavailable" in live)) return use(live);
  const locate = async (archives: readonly ArchiveHealth[]): Promise<string> =>
    backupDir || confirmedLocation(session, reachableLocation(archives), "serve the old keys");
  try {
    await withBackups(session, { ...search, locate }, ({ revision, read }, location) => {
      // The replay compares the checksums of the keys with the ones that the member recorded, and
      // `read` verifies each key against its checksum.
      const checksum = async (): Promise<undefined> => undefined;
      return use({ revision, read, checksum, source: `the backups in ${location}` });
    });
  } catch (error) {
    if (error instanceof Exit) throw error;
    const reasons = [...(live ? [live.unavailable] : []), errorText(error)];
    throw new Exit(ExitCode.Error, reasons.join(BACKUPS_NOT_USED));
  }
}

const BACKUPS_NOT_USED = ", and the backups were not used: ";

interface BackupSearch extends TargetSearch {
  /** Chooses the location to read, given the archives that the members report. */
  readonly locate: (archives: readonly ArchiveHealth[]) => Promise<string>;
}

/** Replays the continuous backup up to the requested point, and passes the keys to `use`. */
async function withBackups<Result>(
  session: CtlSession,
  { keyspace, request, locate }: BackupSearch,
  use: (range: ArchivedRange, location: string) => Promise<Result>,
): Promise<Result> {
  const { point, identityFiles } = request;
  const sentUnixMs = Date.now();
  const health = await queryHealth(session);
  if (health !== undefined && "unixMs" in point) checkArchiveClock(health, sentUnixMs);
  const archives = reportedArchives(health);
  const location = await locate(archives);
  const timeline = request.timeline || archives.find((one) => one.timeline !== "")?.timeline;
  const { withArchivedRange } = await import("../../../../daemon/backup/read-range.ts");
  const progress = new ProgressLine(session.console, session.deps.nowMs);
  const onProgress = progress.update.bind(progress);
  const onWarning = (text: string): void => {
    progress.end();
    session.console.err(`Warning: ${text}\n`);
  };
  try {
    return await withArchivedRange(
      {
        ...keyspace.range,
        location,
        timeline,
        identityFiles,
        target: point,
        onProgress,
        onWarning,
      },
      (range) => {
        progress.end();
        return use(range, location);
      },
    );
  } finally {
    progress.end();
  }
}

/**
 * Returns a target that reads from the cluster, or the reason why the cluster cannot serve it.
 * @throws Exit if the requested time does not select one revision; RpcError
 */
async function liveTarget(
  session: CtlSession,
  search: TargetSearch,
): Promise<RevertTarget | { readonly unavailable: string }> {
  const { keyspace } = search;
  const { point } = search.request;
  let samples: RevisionSamples | undefined;
  try {
    if ("unixMs" in point) samples = await findSamples(session, point);
  } catch (error) {
    // The times in the backups come from the same clocks.
    if (error instanceof ClockSkewError) throw new Exit(ExitCode.Error, error.message);
    return { unavailable: error instanceof RpcError ? error.message : errorText(error) };
  }
  const earliest = "revision" in point ? point.revision : samples!.revision;
  try {
    await keyspace.probe(earliest);
  } catch (error) {
    if (!isError(error, Errors.Compacted)) throw error;
    return { unavailable: `revision ${earliest} has been compacted` };
  }
  const list = (upTo: number) => listChanges(session, keyspace, upTo);
  const ambiguity = samples && (await findAmbiguity(samples, list, keyspace.isSelected));
  const revision = ambiguity ? await resolveAmbiguity(session, search, ambiguity) : earliest;
  return {
    revision,
    source: "the cluster",
    read: () => keyspace.read(revision),
    checksum: () => verifiedChecksum(session, { ...keyspace.range, revision }),
  };
}

async function listChanges(
  session: CtlSession,
  { range }: Keyspace,
  revision: number,
): Promise<ChangeList> {
  const list = await queryWithFailover(session, (admin) =>
    admin.changes({ ...range, revision }, session.callOptions),
  );
  const changes = list.changes.map((one) => ({ ...one, firstKey: latin1(one.firstKey) }));
  return { ...list, changes };
}

/**
 * Looks up the exact revision in the continuous backup, which has the time of every write.
 * @throws Exit, after listing the candidates, if that is not possible
 */
async function resolveAmbiguity(
  session: CtlSession,
  search: TargetSearch,
  ambiguity: Ambiguity,
): Promise<number> {
  // A directory needs no consent. Reading it takes no credentials, and it can only select one of
  // the candidates, whose keys then come from the cluster.
  const locate = async (archives: readonly ArchiveHealth[]): Promise<string> => {
    const location = reachableLocation(archives);
    return isS3(location) ? confirmedLocation(session, location, "date the writes") : location;
  };
  try {
    const { revision } = await withBackups(session, { ...search, locate }, async (found) => found);
    const { samples } = ambiguity;
    if (samples.revision <= revision && revision <= samples.nextRevision) return revision;
    throw new Error(`they have revision ${revision} at that time`);
  } catch (error) {
    if (error instanceof Exit) throw error;
    const { candidates, isCutOff } = candidatesOf(ambiguity, (key) => quote(latin1Bytes(key)));
    const lines = candidates.map(
      ({ revision, description }) => `  --to-revision=${revision}  ${description}\n`,
    );
    if (isCutOff) lines.splice(1, 0, '  ... (see "etcdctl history --prefix")\n');
    session.console.err(`Instead of --to-time, pass one of these:\n${lines.join("")}`);
    throw new Exit(ExitCode.Error, ambiguityText(ambiguity) + BACKUPS_NOT_USED + errorText(error));
  }
}

/** Gets the checksum of a range from a Quorate member, or else from two members that agree. */
async function verifiedChecksum(session: CtlSession, range: RangeChecksumRequest): Promise<number> {
  const clients = await endpointClients(session);
  try {
    const { response } = await queryAny(session, clients, (admin) =>
      admin.rangeChecksum(range, session.longRunningOptions),
    );
    return response.checksum;
  } catch (error) {
    const members = isOnlyEtcd(error)
      ? await new Cluster(await session.client()).memberList({}, session.callOptions).then(
          (list) => list.members,
          () => [],
        )
      : [];
    const endpoints = [
      ...clients.map(({ endpoint }) => endpoint),
      ...members.flatMap(({ clientURLs }) => clientURLs),
    ];
    if (members.length === 1) {
      session.console.err(
        "warning: a single etcd member cannot check the old keys for corruption\n",
      );
      return (await readChecksum(session, endpoints[0]!, range)).checksum;
    }
    const checksum =
      endpoints.length > 1 ? await agreedChecksum(session, range, endpoints) : undefined;
    if (checksum !== undefined) return checksum;
    const reason = isOnlyEtcd(error)
      ? "etcd has no checksums, so two of its members must be reachable"
      : errorText(error);
    throw new Error(`the old keys cannot be verified: ${reason}`);
  }
}

/**
 * Reads the range from the first two members that respond. Returns undefined if there are fewer.
 * @throws Error if their keys differ
 */
async function agreedChecksum(
  session: CtlSession,
  range: RangeChecksumRequest,
  endpoints: readonly string[],
): Promise<number | undefined> {
  let first: MemberChecksum | undefined;
  for (const endpoint of endpoints) {
    const found = await readChecksum(session, endpoint, range).catch(() => undefined);
    first ??= found;
    // Two endpoints may lead to the same member.
    if (found === undefined || found.memberId === first!.memberId) continue;
    if (found.checksum === first!.checksum) return found.checksum;
    throw new Error(
      `${first!.endpoint} and ${endpoint} have different keys at revision ${range.revision}, ` +
        "so one of them has a corrupted database",
    );
  }
  return undefined;
}

interface MemberChecksum {
  readonly endpoint: string;
  readonly memberId: bigint | undefined;
  readonly checksum: number;
}

async function readChecksum(
  session: CtlSession,
  endpoint: string,
  range: RangeChecksumRequest,
): Promise<MemberChecksum> {
  const kv = new CheckedKv(await session.clientFor(endpoint, { onFailure() {} }));
  let memberId: bigint | undefined;
  let checksum = 0;
  for await (const { header, kvs } of readInChunks(session, kv, range)) {
    memberId ??= header?.memberId;
    for (const { key, value, lease } of kvs) {
      checksum = addChecksum(checksum, keyChecksum(key, value, lease));
    }
  }
  return { endpoint, memberId, checksum };
}

/**
 * Returns the closest samples before and after a time. All endpoints are queried, because a member
 * may have been restarting or lagging at that time. A sample can be too low but never too high, so
 * the highest revision counts on each side.
 *
 * A member whose clock is behind would return a later revision for a timestamp, so only members
 * whose clocks agree with this host's count. A duration is sent as an age, which needs no
 * agreement.
 * @throws ClockSkewError if no member counts; Exit or RpcError if none responds
 */
async function findSamples(
  session: CtlSession,
  { unixMs, isDuration }: PastTime,
): Promise<RevisionSamples> {
  const responses = await queryAll(session, await endpointClients(session), async (admin) => {
    const sentUnixMs = Date.now();
    // An age of 0 would select `unixMs`.
    const request = isDuration ? { ageMs: sentUnixMs - unixMs || 1 } : { unixMs };
    const sample = await admin.revisionAt(request, session.callOptions);
    const reading = { memberUnixMs: sample.nowUnixMs, sentUnixMs, receivedUnixMs: Date.now() };
    const skew = isDuration ? undefined : clockSkewText(reading);
    // The member counts an age back from when it handles the request, so a delay selects a later
    // sample. A delay also hides a clock that is behind.
    const latestSampleUnixMs = reading.receivedUnixMs - (sample.nowUnixMs - sample.sampleUnixMs);
    if (skew === undefined && latestSampleUnixMs > unixMs + MAX_CLOCK_SKEW_MS) {
      throw new Error("the member responded too slowly to find the revision at that time");
    }
    return { sample, skew };
  });
  const samples: RevisionAtResponse[] = [];
  for (const [{ endpoint }, { sample, skew }] of responses) {
    if (skew === undefined) samples.push(sample);
    else
      session.console.err(
        `warning: ${endpoint} is not included: its clock is ${skew} this host's\n`,
      );
  }
  const gapMs = (sample: RevisionAtResponse): number => sample.unixMs - sample.sampleUnixMs;
  const [closest] = samples.sort((a, b) => b.revision - a.revision || gapMs(a) - gapMs(b));
  if (closest !== undefined) {
    const next = samples.reduce((a, b) => (b.nextRevision > a.nextRevision ? b : a));
    // For a duration, each member's times are on its own clock.
    const nextSampleUnixMs = closest.unixMs + (next.nextSampleUnixMs - next.unixMs);
    return { ...closest, nextRevision: next.nextRevision, nextSampleUnixMs };
  }
  throw new ClockSkewError(
    "the timestamp is ambiguous, because the members' clocks differ from this host's; " +
      "give --to-time as a duration such as 10m, or use --to-revision",
  );
}

/** Returns undefined if the cluster runs etcd, which does not implement this RPC. */
function queryHealth(session: CtlSession): Promise<HealthReport | undefined> {
  return queryWithFailover(session, (admin) => admin.status(session.callOptions)).catch(
    (error: unknown) => {
      if (error instanceof Exit && error.code === ExitCode.BadFeature) return undefined;
      throw error;
    },
  );
}

/**
 * The backups date each write with a member's clock, so even a duration depends on that clock.
 * @throws ClockSkewError if the clock of the member that sent `health` differs from this host's
 */
function checkArchiveClock(health: HealthReport, sentUnixMs: number): void {
  const reading = { memberUnixMs: health.unixMs, sentUnixMs, receivedUnixMs: Date.now() };
  const skew = clockSkewText(reading);
  if (skew === undefined) return;
  const name = memberNameById(health, health.reporterId);
  throw new ClockSkewError(`${name}'s clock is ${skew} this host's; use --to-revision`);
}

/** Returns the status of each member's continuous backup (its archive), highest revision first. */
function reportedArchives(health: HealthReport | undefined): ArchiveHealth[] {
  return (health?.members ?? [])
    .flatMap(({ report }) => report?.backup?.archive ?? [])
    .sort((a, b) => b.revision - a.revision);
}

/**
 * Returns a backup location that a member reports, if the operator agrees. The location is read
 * with the operator's credentials, and what is found there is written to the cluster. A compromised
 * member could therefore name its own S3 endpoint, or the backups of another cluster. --yes does
 * not count as consent, because it was given before the location was known. `need` is what the
 * cluster cannot do.
 * @throws Exit or Error
 */
async function confirmedLocation(
  { console }: CtlSession,
  location: string,
  need: string,
): Promise<string> {
  const report = `the members report their backups in ${quote(location)}`;
  if (!console.isInputTerminal)
    throw new Error(`${report}; to read them, pass that as --backup-dir`);
  console.err(`The cluster cannot ${need}, and ${report}. They will be read from there.\n`);
  await confirm(console);
  return location;
}

function isS3(location: string): boolean {
  return location.startsWith("s3://");
}

/** @throws Error if this host cannot read any of the archives */
function reachableLocation(archives: readonly ArchiveHealth[]): string {
  const locations = archives.map(({ location }) => location);
  const found = locations.find((one) => isS3(one) || existsSync(one));
  if (found !== undefined) return found;
  const [first] = locations;
  if (first === undefined) {
    throw new Error(
      'no member runs with --backup-continuous; see "etcdctl runbook accidental-delete"',
    );
  }
  throw new Error(
    first === ""
      ? "only administrators can see the backup location; pass --backup-dir"
      : `${first} is not on this host; run the command on a member's host, or pass --backup-dir`,
  );
}
