// Tells whether the cluster is well: how many more members may fail, which limit is reached next,
// and what to do about each trouble. Any member answers, also without a quorum.
//
//   members ─ agreement.ts asks them every ten seconds, and for each status ─┐
//   own limits (limits.ts), alarms, quotas of prefixes ──────────────────────┴─► judge ─► status
//
// A member that does not respond is shown as it was when it last did.

import { ETCD_VERSION, PRODUCT_VERSION } from "../../base/etcd-version.ts";
import { Job } from "../../base/job.ts";
import { pushAll } from "../../base/lists.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Network } from "../../io/io.ts";
import { JobQueue } from "../../io/job-queue.ts";
import { quorumOf } from "../../raft/quorum.ts";
import type { Raft } from "../../raft/raft.ts";
import type { MemberRecord } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { CareStatusResponseInit } from "../../wire/generated/messages/quorate.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { askVersions } from "../cluster/version-monitor.ts";
import type { About, Agreement, Heard } from "../integrity/agreement.ts";
import { compareMarks, type Mark } from "../integrity/marks.ts";
import type { MemberOptions } from "../options.ts";
import type { MemoryRoom } from "../space/memory-room.ts";
import type { Care } from "./care.ts";
import { type Limit, limitsOf, type ProgramFigures, prefixLimit, type Whole } from "./limits.ts";
import { copyBytesOf } from "./policy.ts";
import {
  judge,
  LEADER_CHANGES_MINUTES,
  type MemberHealth,
  nameOf,
  type Slowness,
  summaryOf,
  type Trouble,
  verdictOf,
} from "./troubles.ts";

/** How long to wait for another member. A healthy one responds within milliseconds. */
const ASK_TIMEOUT_MS = 1000;
/** Requests within this time share what the members have said. */
const FRESH_MS = 1000;
/** Within this time they get the same status: a thousand at once would take half a second. */
const SHARED_MS = 100;
/** A backup is old when the next one has failed, too. A large one takes some time. */
const BACKUPS_MISSED = 2;
const BACKUP_TIME_MS: number = 60 * 60_000;

const SLOW_MINUTES = 10;
/** Values come every ten seconds. What is usual is unknown for the first five minutes. */
const SLOW_VALUES_MIN = 30;
/** A minute of writes tells nothing about the next days. */
const FORECAST_WINDOW_MIN_MS: number = 10 * 60_000;

interface HealthParts {
  readonly clock: Clock;
  readonly log: Logger;
  readonly network: Pick<Network, "ask">;
  readonly options: MemberOptions;
  readonly memberId: bigint;
  readonly state: State;
  readonly backend: Backend;
  readonly raft: Raft;
  readonly care: Pick<Care, "backups" | "history" | "now" | "quotas" | "self" | "uptimeMs">;
  readonly agreement: () => Pick<Agreement, "askOthers" | "heard" | "own">;
  readonly memory: Pick<MemoryRoom, "filling">;
  readonly program: (() => ProgramFigures) | undefined;
}

export interface Status extends Omit<Whole<CareStatusResponseInit>, "header"> {
  readonly members: readonly MemberHealth[];
  readonly limits: readonly Limit[];
  readonly troubles: readonly Trouble[];
}

/**
 * Who gets a status. Only an administrator sees the names of prefixes. A stranger sees no addresses
 * and no fingerprints either, which leaves figures like those of /metrics.
 */
export type Reader = "admin" | "user" | "stranger";

const HIDDEN = { peerUrls: [], clientUrls: [], fingerprint: "" } as const;

export class Health {
  readonly #parts: HealthParts;
  #waiting: (() => void)[] = [];
  readonly #goVersions = new Map<bigint, string>();
  /** When the members were asked last. */
  #askedMs = Number.NEGATIVE_INFINITY;
  /** The last status for each kind of reader. */
  readonly #told = new Map<Reader, { readonly atMs: number; readonly status: Status }>();

  constructor(parts: HealthParts) {
    this.#parts = parts;
  }

  /** Asks all members for their state. */
  look(reader: Reader, done: (status: Status) => void): void {
    const { clock, agreement } = this.#parts;
    const nowMs = clock.monotonicMs();
    const tell = (): void => done(this.#shared(reader));
    if (this.#waiting.length === 0 && nowMs - this.#askedMs < FRESH_MS) {
      tell();
      return;
    }
    this.#waiting.push(tell);
    if (this.#waiting.length > 1) return;
    this.#askedMs = nowMs;
    this.#told.clear();
    agreement().askOthers(ASK_TIMEOUT_MS, () => {
      this.#askGoMembers(() => {
        const job = Job.of(this.#waiting.splice(0).map((task) => () => void task()));
        JobQueue.of(clock).own.run(
          job,
          { what: "responses with the status", peer: null },
          () => {},
        );
      });
    });
  }

  #shared(reader: Reader): Status {
    const atMs = this.#parts.clock.monotonicMs();
    let told = this.#told.get(reader);
    if (told === undefined || atMs - told.atMs >= SHARED_MS) {
      told = { atMs, status: this.#status(reader) };
      this.#told.set(reader, told);
    }
    return told.status;
  }

  /** Go members tell their version only when they are asked for it. */
  #askGoMembers(done: () => void): void {
    const { state } = this.#parts;
    const { clusterVersion } = state.members;
    const isGo = ({ id }: MemberRecord): boolean => this.#heardFrom(id)?.response === "unaware";
    const members = state.members.all().filter(isGo);
    const question = { ...this.#parts, members, clusterVersion, timeoutMs: ASK_TIMEOUT_MS };
    askVersions(question, (all) => {
      for (const { id, versions } of all) {
        if (versions !== undefined) this.#goVersions.set(id, versions.etcdserver);
      }
      done();
    });
  }

  about(): About {
    const { raft, backend } = this.#parts;
    return {
      version: ETCD_VERSION,
      productVersion: PRODUCT_VERSION,
      role: raft.isLearner ? "learner" : raft.isLeader ? "leader" : "follower",
      appliedIndex: backend.appliedIndex,
      dbSize: backend.sizeBytes,
      dbSizeInUse: backend.sizeInUseBytes,
      limits: this.#ownLimits(),
      slowness: this.#slowness(),
    };
  }

  /** Returns what was usual in the last minutes: one slow moment is no trouble. */
  #slowness(): Slowness {
    const { history } = this.#parts.care;
    const usual = (name: "log_p99_us" | "longest_step_us"): number => {
      const values = history.recent(name, SLOW_MINUTES).sort((a, b) => a - b);
      return values.length < SLOW_VALUES_MIN ? 0 : values[values.length >> 1]! / 1000;
    };
    return { logWriteMs: usual("log_p99_us"), stepMs: usual("longest_step_us") };
  }

  /** Returns the limits of this member, and those of prefixes if the caller may read names. */
  limits(readsNames: boolean): Limit[] {
    return [...this.#ownLimits(), ...(readsNames ? this.#prefixLimits() : [])];
  }

  #ownLimits(): Limit[] {
    const { care, clock, options, program, memberId, state, memory } = this.#parts;
    const { backups } = care;
    const { backup } = options;
    return limitsOf({
      name: nameOf({ id: memberId, name: options.name }),
      wallMs: clock.wallMs(),
      program: program?.(),
      memory: memory.filling(),
      // What the keys need grows steadily; the rest of the process has garbage.
      memoryBytesPerMs: care.history.trend("index_bytes"),
      diskBytesPerMs: care.history.trend("disk_used_bytes"),
      quotaBytes: state.quota.quotaBytes,
      ...this.#needed(),
      uptimeMs: care.uptimeMs,
      backup:
        backups === undefined || backup === undefined
          ? undefined
          : {
              ageMs: backups.ageSeconds * 1000,
              ageMaxMs: BACKUPS_MISSED * backup.intervalMs + BACKUP_TIME_MS,
              failure: backups.lastFailure,
            },
    });
  }

  /** Returns what the store needs: with its history, unless that is compacted. */
  #needed(): { neededBytes: number; neededBytesPerMs: number } {
    const { care, state, options } = this.#parts;
    const { mvcc } = state;
    const now = care.now();
    const rates = care.history.rates(now);
    const isCaredFor = care.self.mode === "on" && options.autoCompaction === undefined;
    const isCompacted = isCaredFor || mvcc.compactRevision > 0;
    const bytesPerMs = isCompacted ? rates.liveBytesPerMs : rates.inUseBytesPerMs;
    const { liveBytes } = now;
    const recordCount = mvcc.index.liveCount;
    return {
      neededBytes: isCaredFor
        ? Math.min(now.inUseBytes, copyBytesOf({ liveBytes, historyBytes: 0, recordCount }))
        : now.inUseBytes,
      neededBytesPerMs: rates.windowMs < FORECAST_WINDOW_MIN_MS ? 0 : bytesPerMs,
    };
  }

  #status(reader: Reader): Status {
    const { state, care, clock, raft } = this.#parts;
    const own = this.about();
    const members = this.#members(own).map((member) =>
      reader === "stranger" ? { ...member, ...HIDDEN } : member,
    );
    const limits = [...own.limits, ...(reader === "admin" ? this.#prefixLimits() : [])];
    for (const { id } of members) {
      const response = this.#heardFrom(id)?.response;
      if (typeof response === "object") pushAll(limits, response.about?.limits ?? []);
    }
    const rank = ({ reachedInMs }: Limit): number =>
      reachedInMs < 0 ? Number.POSITIVE_INFINITY : reachedInMs;
    limits.sort((a, b) => (rank(a) === rank(b) ? 0 : rank(a) - rank(b)));
    const voters = members.filter(({ isLearner }) => !isLearner);
    const upCount = voters.filter(({ reachable }) => reachable).length;
    const spare = upCount - quorumOf(voters.length);
    const mayFail = raft.lead === 0n ? -1 : Math.max(0, spare);
    const alarms = state.alarms.list(AlarmType.NONE);
    const leaderChanges = care.history.recent("leader_changes", LEADER_CHANGES_MINUTES);
    const troubles = judge({
      ...{ members, limits, alarms, mayFail },
      leaderChanges: leaderChanges.reduce((sum, count) => sum + count, 0),
    });
    const verdict = verdictOf(troubles);
    return {
      ...{ verdict, summary: summaryOf({ verdict, troubles, members, limits, mayFail }) },
      ...{ unixMs: clock.wallMs(), mayFail, members, limits, troubles },
      selfCare: care.self.mode,
    };
  }

  /** Returns the last response of a member, if it responded when all were asked last. */
  #heardFrom(id: bigint): Heard | undefined {
    const heard = this.#parts.agreement().heard.get(id);
    return heard !== undefined && heard.atMs >= this.#askedMs ? heard : undefined;
  }

  #members(own: About): MemberHealth[] {
    const { state, memberId, clock, agreement, raft } = this.#parts;
    const records = state.members.all().sort((a, b) => (nameOf(a) < nameOf(b) ? -1 : 1));
    const { heard } = agreement();
    const marks = new Map<bigint, readonly Mark[]>();
    for (const { id } of records) {
      const response = this.#heardFrom(id)?.response;
      if (typeof response === "object") marks.set(id, response.marks);
    }
    const indexes = [...marks.values()].flat().map(({ index }) => index);
    marks.set(memberId, agreement().own(indexes));
    const compared = compareMarks(marks);
    const furthest = Math.max(raft.commit, own.appliedIndex);
    return records.map((record): MemberHealth => {
      const { id, name, isLearner, peerUrls, clientUrls } = record;
      const last = heard.get(id);
      const isOwn = id === memberId;
      const reachable = isOwn || this.#heardFrom(id) !== undefined;
      const response = last?.response;
      const about = isOwn ? own : typeof response === "object" ? response.about : undefined;
      const seenMs = last === undefined ? -1 : Math.round(clock.monotonicMs() - last.atMs);
      return {
        ...{ id, name: name && nameOf(record), isLearner, peerUrls, clientUrls, reachable },
        role: reachable ? (about?.role ?? this.#roleOf(record)) : "",
        seenMsAgo: isOwn ? 0 : seenMs,
        version: about?.version ?? this.#goVersions.get(id) ?? "",
        quorateVersion: about?.productVersion ?? "",
        appliedIndex: about?.appliedIndex ?? 0,
        lag: about === undefined ? this.#lagOf(id) : Math.max(0, furthest - about.appliedIndex),
        dbSize: about?.dbSize ?? 0,
        dbSizeInUse: about?.dbSizeInUse ?? 0,
        slowness: reachable ? about?.slowness : undefined,
        ...(compared.get(id) ?? { revision: 0, fingerprint: "", comparedIndex: 0, differs: false }),
      };
    });
  }

  /** The role of a Go member, which tells none. */
  #roleOf({ id, isLearner }: MemberRecord): string {
    if (isLearner) return "learner";
    return id === this.#parts.raft.lead ? "leader" : "follower";
  }

  /** Only a leader knows what a Go member has. */
  #lagOf(id: bigint): number {
    const { commit, progress } = this.#parts.raft.status();
    const match = progress.get(id)?.match;
    return match === undefined ? -1 : Math.max(0, commit - match);
  }

  #prefixLimits(): Limit[] {
    return this.#parts.care.quotas.states.flatMap(({ prefix, quota, room }): Limit[] => {
      if (typeof quota === "string") return [];
      const subject = Buffer.from(prefix, "latin1").toString();
      const now = { atMs: this.#parts.clock.monotonicMs(), bytes: room.bytes(), keys: room.keys() };
      const earlier = room.earlier ?? now;
      const windowMs = now.atMs - earlier.atMs;
      const perMs = (name: "bytes" | "keys"): number =>
        windowMs < FORECAST_WINDOW_MIN_MS ? 0 : (now[name] - earlier[name]) / windowMs;
      return [
        prefixLimit(subject, "bytes", now.bytes, quota.bytesMax, perMs("bytes")),
        prefixLimit(subject, "count", now.keys, quota.keysMax, perMs("keys")),
      ].filter(({ total }) => Number.isFinite(total));
    });
  }
}
