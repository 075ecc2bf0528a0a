// Times and durations as people type them, for Quorate's own flags. etcd's flags keep Go's syntax.
//
// A time without an offset is local. The zone of the host can differ from the one that the operator
// has in mind, so a command prints `PastTime.explanation` before it acts.

import { shortDurationText } from "../../base/duration-text.ts";
import { ParseError, quote } from "../../cli/go-text.ts";
import { parseTypedDuration } from "../../cli/typed-duration.ts";
import { isoTime, unixMsOfIso } from "../../io/system-clock.ts";
import { badArguments } from "./exit.ts";

const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;

/** A zone's name may follow an offset, as in Go's "+0100 CET". Alone, a name can be ambiguous. */
const TIMESTAMP = new RegExp(
  String.raw`^(?<date>\d{4}-\d\d-\d\d)?(?:(?:^|T|\s+)(?<hour>\d\d?):(?<minute>\d\d)` +
    String.raw`(?::(?<second>\d\d)(?:[.,](?<fraction>\d+))?)?\s*` +
    String.raw`(?<zone>Z|UTC|GMT|(?<sign>[+-])(?<hours>[01]\d|2[0-3])(?::?(?<minutes>[0-5]\d))?` +
    String.raw`(?:\s+[A-Z]{3,5})?)?)?$`,
  "i",
);

/** Completes the help text of a flag that `parseTimeArgument` reads. */
export const PAST_TIME_HELP =
  'an age such as 10m or 1d, or a time such as 13:05 or "2026-01-31 13:05:00", which is local unless it ends with Z or an offset';

export interface PastTime {
  /** On this host's clock. */
  readonly unixMs: number;
  /** True if the user gave a duration, whose meaning does not depend on any clock's offset. */
  readonly isDuration: boolean;
  /** A sentence that says how the text was understood. */
  readonly explanation: string;
}

/** Parses a timestamp, a time of today, or a duration before `nowMs`. @throws Exit */
export function parseTimeArgument(text: string, nowMs: number): PastTime {
  const trimmed = text.trim();
  const fields = trimmed === "" ? undefined : TIMESTAMP.exec(trimmed)?.groups;
  try {
    const unixMs = fields ? timestampMs(fields, nowMs) : Math.floor(nowMs - ageMs(trimmed));
    const age = unixMs > nowMs ? "in the future" : `${shortDurationText(nowMs - unixMs)} ago`;
    const utc = `${wallClockText(unixMs).replace(" ", "T")}Z`;
    const explanation = `${quote(text)} means ${localText(unixMs)} local time (${utc}), ${age}.`;
    return { unixMs, isDuration: fields === undefined, explanation };
  } catch (error) {
    if (!(error instanceof ParseError)) throw error;
    throw badArguments(`invalid time ${quote(text)}: ${error.message}`);
  }
}

function ageMs(text: string): number {
  try {
    return parseTypedDuration(text.replace(/\s+ago$/, "")) / 1e6;
  } catch {
    throw new ParseError(`expected ${PAST_TIME_HELP} such as +01:00`);
  }
}

/** @throws ParseError */
function timestampMs(fields: Readonly<Record<string, string | undefined>>, nowMs: number): number {
  const { hour = "0", minute = "00", second = "00", fraction = "" } = fields;
  const { zone, sign, hours = "0", minutes = "0" } = fields;
  const offsetMs = (sign === "-" ? -1 : 1) * (60 * Number(hours) + Number(minutes)) * MINUTE_MS;
  const today = isoTime(nowMs + (zone === undefined ? localOffsetMs(nowMs) : offsetMs));
  const date = fields["date"] ?? today.slice(0, 10);
  const millisecond = fraction.padEnd(3, "0").slice(0, 3);
  const iso = `${date}T${hour.padStart(2, "0")}:${minute}:${second}.${millisecond}Z`;
  const wallClockMs = unixMsOfIso(iso);
  // V8 reads February 30 as a day in March.
  if (Number.isNaN(wallClockMs) || isoTime(wallClockMs) !== iso) {
    throw new ParseError("there is no such date or time of day");
  }
  return zone === undefined ? unixMsOfLocal(wallClockMs) : wallClockMs - offsetMs;
}

/**
 * Returns the instant at which local clocks show what a clock in UTC shows at `wallClockMs`. `Date`
 * cannot do this, because it silently picks an instant if there are two or none.
 * @throws ParseError
 */
function unixMsOfLocal(wallClockMs: number): number {
  const offsets = [...new Set([-DAY_MS, DAY_MS].map((ms) => localOffsetMs(wallClockMs + ms)))];
  const valid = offsets.filter((offsetMs) => localOffsetMs(wallClockMs - offsetMs) === offsetMs);
  if (valid.length === 1) return wallClockMs - valid[0]!;
  const problem =
    valid.length === 0
      ? "this local time does not exist, because the clocks were set forward"
      : "this local time is ambiguous, because the clocks were set back";
  const choices = offsets.map((ms) => `"${wallClockText(wallClockMs)} ${offsetText(ms)}"`);
  throw new ParseError(`${problem}; give ${choices.join(" or ")}`);
}

/** Positive east of Greenwich. */
function localOffsetMs(unixMs: number): number {
  return -Math.round(new Date(unixMs).getTimezoneOffset() * MINUTE_MS);
}

function localText(unixMs: number): string {
  const offsetMs = localOffsetMs(unixMs);
  return `${wallClockText(unixMs + offsetMs)} ${offsetText(offsetMs)}`;
}

function wallClockText(wallClockMs: number): string {
  return isoTime(wallClockMs).slice(0, 19).replace("T", " ");
}

function offsetText(offsetMs: number): string {
  return (offsetMs < 0 ? "-" : "+") + isoTime(Math.abs(offsetMs)).slice(11, 16);
}
