// The limits that a member will reach some day, each with the time that is left: quota, disk,
// memory, connections, certificates, and the age of the last good backup. This module is pure.

import { spanText } from "../../base/duration-text.ts";
import { humanSize } from "../../base/human-size.ts";
import type { LimitInit } from "../../wire/generated/messages/quorate.ts";
import { percent } from "./policy.ts";
import { reachedInMs } from "./usage.ts";

/** A message with all its fields. */
export type Whole<Init> = { readonly [Name in keyof Init]-?: Exclude<Init[Name], undefined> };

export type Limit = Whole<LimitInit>;

/** What only the program knows: its process, its ports and files. */
export interface ProgramFigures {
  /** Processor time since the start. */
  readonly cpuMs: number;
  /** Longest step of the main thread in the last minutes. */
  readonly longestStepMs: number;
  readonly memoryBytes: number;
  readonly connections: number;
  readonly connectionsMax: number;
  /** The file systems that the member writes to, each once; first that of the data directory. */
  readonly disks: readonly Filling[];
  /** `endMs` is NaN if the file has no certificate. */
  readonly certificates: readonly { readonly file: string; readonly endMs: number }[];
}

interface Filling {
  readonly path: string;
  readonly usedBytes: number;
  readonly totalBytes: number;
}

interface BackupFigures {
  /** NaN if there is no good backup. */
  readonly ageMs: number;
  readonly ageMaxMs: number;
  /** Why the last attempt failed; null if it did not. */
  readonly failure: string | null;
}

interface LimitFigures {
  /** The name of the member. */
  readonly name: string;
  readonly wallMs: number;
  readonly program: ProgramFigures | undefined;
  /** Memory in use, and the size at which new keys are refused. */
  readonly memory: Omit<Filling, "path"> | undefined;
  /** How fast memory and the disk of the data directory fill up; 0 if they do not. */
  readonly memoryBytesPerMs: number;
  readonly diskBytesPerMs: number;
  readonly quotaBytes: number;
  /** What a compaction leaves, if the store is compacted; otherwise all that is in use. */
  readonly neededBytes: number;
  readonly neededBytesPerMs: number;
  readonly uptimeMs: number;
  /** undefined if automatic backups are off. */
  readonly backup: BackupFigures | undefined;
}

export function limitsOf(figures: LimitFigures): Limit[] {
  const { name, program, backup, memory, diskBytesPerMs, memoryBytesPerMs } = figures;
  const limits = [quotaLimit(figures)];
  if (backup !== undefined) limits.push(backupLimit(name, backup, figures.uptimeMs));
  if (memory !== undefined) {
    const { usedBytes, totalBytes } = memory;
    const text = `${name} uses ${sizes(usedBytes, totalBytes)} of memory`;
    const [used, total] = [Math.round(usedBytes), Math.round(totalBytes)];
    limits.push(levelLimit("memory", name, used, total, text, memoryBytesPerMs));
  }
  if (program === undefined) return limits;
  const { connections, connectionsMax } = program;
  const text = `${name} has ${connections} of at most ${connectionsMax} connections`;
  const full = levelLimit("connections", name, connections, connectionsMax, text);
  limits.push({ ...full, unit: "count" });
  for (const [at, { path, usedBytes, totalBytes }] of program.disks.entries()) {
    const filled = `The disk of ${path} on ${name} is filled with ${sizes(usedBytes, totalBytes)}`;
    const perMs = at === 0 ? diskBytesPerMs : 0;
    limits.push(levelLimit("disk", `${name}:${path}`, usedBytes, totalBytes, filled, perMs));
  }
  for (const { file, endMs } of program.certificates) {
    limits.push(certificateLimit(name, file, endMs - figures.wallMs));
  }
  return limits;
}

function sizes(usedBytes: number, totalBytes: number): string {
  return `${humanSize(usedBytes)} of ${humanSize(totalBytes)}`;
}

/** Nobody can tell from one day what comes after a year. */
const SIGHT_MS: number = 365 * 24 * 3600_000;

function timeLeft(used: number, perMs: number, total: number): number {
  const leftMs = reachedInMs(used, perMs, total);
  return leftMs > SIGHT_MS ? -1 : leftMs;
}

/** Returns the limit of a prefix's keys or bytes, which grow by `perMs`. */
export function prefixLimit(
  subject: string,
  unit: "bytes" | "count",
  used: number,
  total: number,
  perMs: number,
): Limit {
  const text = `${JSON.stringify(subject)} has used ${percent(used / total)} of its quota`;
  return { ...levelLimit("prefix-quota", subject, used, total, text, perMs), unit };
}

function dateText(leftMs: number): string {
  return leftMs > 0 ? `; it is full in ${spanText(leftMs)} at this rate` : "";
}

function quotaLimit({ name, quotaBytes, neededBytes, neededBytesPerMs }: LimitFigures): Limit {
  const inMs = timeLeft(neededBytes, neededBytesPerMs, quotaBytes);
  const total = Number.isFinite(quotaBytes) ? quotaBytes : 0;
  const used = total === 0 ? humanSize(neededBytes) : sizes(neededBytes, total);
  return {
    ...{ kind: "quota", subject: name, used: neededBytes, total, unit: "bytes" },
    ...{ reachedInMs: inMs, text: `The database of ${name} needs ${used}${dateText(inMs)}` },
  };
}

/** Returns a limit of something that rises and falls; a date only if it rises steadily. */
function levelLimit(
  kind: string,
  subject: string,
  used: number,
  total: number,
  text: string,
  perMs = 0,
): Limit {
  const leftMs = timeLeft(used, perMs, total);
  const level = { kind, subject, used, total, unit: "bytes" };
  return { ...level, reachedInMs: leftMs, text: `${text}${dateText(leftMs)}` };
}

function certificateLimit(name: string, file: string, leftMs: number): Limit {
  let when = leftMs > 0 ? `ends in ${spanText(leftMs)}` : "has ended";
  // Somebody has replaced it wrongly. The member keeps the old one, but could not start again.
  if (Number.isNaN(leftMs)) when = "has no certificate that can be read";
  return {
    ...{ kind: "certificate", subject: `${name}:${file}`, used: 0, total: 0, unit: "seconds" },
    ...{ reachedInMs: Math.max(0, Math.round(leftMs) || 0), text: `${file} on ${name} ${when}` },
  };
}

function backupLimit(
  name: string,
  { ageMs, ageMaxMs, failure }: BackupFigures,
  uptimeMs: number,
): Limit {
  const isKnown = !Number.isNaN(ageMs);
  // When the first backup fails, the settings are wrong, and the next ones will fail, too.
  const isMissing = isKnown ? ageMs > ageMaxMs : failure !== null || uptimeMs > ageMaxMs;
  const why = failure === null ? "" : `: ${failure}`;
  return {
    ...{ kind: "backup", subject: name, unit: "seconds", total: Math.round(ageMaxMs / 1000) },
    used: isKnown ? Math.round(ageMs / 1000) : -1,
    // The next backup is made in time, unless it fails.
    reachedInMs: isMissing ? 0 : -1,
    text: isKnown
      ? `The last good backup of ${name} is ${spanText(ageMs)} old${isMissing ? why : ""}`
      : `${name} has made no good backup yet${why}`,
  };
}
