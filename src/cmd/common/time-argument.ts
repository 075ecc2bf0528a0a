// Times as people type them or paste them from `date`, a log or a backup's name. A spelling with
// more than one meaning, such as 01/02/2026 or another region's "CST", is rejected. That is why we
// give Luxon a list of formats: parsers of natural language guess.
//
// A time without an offset is local. The zone of the host can differ from the one that the operator
// has in mind, so a command prints `PastTime.explanation` before it acts.

import { DateTime, FixedOffsetZone, IANAZone, type Zone } from "luxon";
import { shortDurationText } from "../../base/duration-text.ts";
import { ParseError, quote } from "../../cli/go-text.ts";
import { parseTypedDuration } from "../../cli/typed-duration.ts";
import { badArguments } from "./exit.ts";
import { localZone } from "./local-zone.ts";

/** Splits a time at its time of day. `date` puts the year after the zone, and git before it. */
const PARTS =
  /^(?<date>.*?)(?:^|T| )(?<clock>\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?)(?: ?(?<half>[AP]M)\b)?(?<year> \d{4})? ?(?<zone>.*?)(?<lastYear> \d{4})?$/i;
/** ISO 8601's basic format, as in the name of a backup. */
const COMPACT = /^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)/i;
const UNIX_SECONDS = /^@(\d{1,11}(\.\d+)?)$/;
/** A zone's name may follow an offset, as in Go's "+0100 CET". */
const OFFSET =
  /^(?:Z|UTC|GMT|(?:UTC|GMT)?([+-](?:[01]?\d|2[0-3]))(?::?([0-5]\d))?(?: \S+| \(.*\))?)$/i;

/** Each may begin with a weekday, which must be correct. */
const DATE_FORMATS = [
  "yyyy-M-d",
  "yyyy/M/d",
  "d MMM yyyy",
  "MMM d yyyy",
  "d MMMM yyyy",
  "MMMM d yyyy",
].flatMap((format) => [format, `EEE ${format}`]);
const WALL_CLOCK = "yyyy-MM-dd HH:mm:ss";
/** The host's locale must not change the names of months, or the digits. */
const ENGLISH = { locale: "en-US", numberingSystem: "latn", outputCalendar: "gregory" } as const;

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
  const spaced = text.trim().replace(/,?\s+/g, " ");
  const ageMs = ageMsOf(spaced);
  const local = localZone();
  let unixMs: number;
  try {
    unixMs = Math.floor(ageMs === undefined ? timestampMs(spaced, nowMs, local) : nowMs - ageMs);
  } catch (error) {
    if (!(error instanceof ParseError)) throw error;
    throw badArguments(`invalid time ${quote(text)}: ${error.message}`);
  }
  const utc = timeIn("utc", unixMs).toFormat("yyyy-MM-dd'T'HH:mm:ss'Z'");
  const meaning = local ? `${offsetTimeText(timeIn(local, unixMs))} local time (${utc})` : utc;
  const age = unixMs > nowMs ? "in the future" : `${shortDurationText(nowMs - unixMs)} ago`;
  const explanation = `${quote(text)} means ${meaning}, ${age}.`;
  return { unixMs, isDuration: ageMs !== undefined, explanation };
}

/** Returns undefined unless the text is "10m", "10 minutes ago", or journalctl's "-10m". */
function ageMsOf(text: string): number | undefined {
  try {
    return parseTypedDuration(text.replace(/^-| ago$/gi, "")) / 1e6;
  } catch {
    return undefined;
  }
}

/** @throws ParseError */
function timestampMs(text: string, nowMs: number, local: Zone | undefined): number {
  const [, seconds] = UNIX_SECONDS.exec(text) ?? [];
  if (seconds !== undefined) return Math.round(1000 * Number(seconds));
  const parts = PARTS.exec(text.replace(COMPACT, "$1-$2-$3 $4:$5:$6"))?.groups;
  const { date = text, clock = "0:00", half, year = "", lastYear = "" } = parts ?? {};
  const zoneText = parts?.["zone"] ?? "";
  const givenZone = zoneOf(zoneText);
  const zone = givenZone ?? local;
  const today = timeIn(zone ?? "utc", nowMs);
  const day = parts === undefined ? date : withYear(date + year + lastYear, today);
  const wallClock = wallClockOf(day, clock, half);
  if (zone === undefined) {
    const name = quote(process.env["TZ"] ?? "");
    throw new ParseError(
      `TZ=${name} is not a known time zone; correct it, or add an offset such as +01:00`,
    );
  }
  return resolve(wallClock, zone, givenZone === undefined ? zoneText : "").toMillis();
}

/** Returns the zone of an offset, or of a name such as "Europe/Berlin". */
function zoneOf(text: string): Zone | undefined {
  if (text.includes("/") && IANAZone.isValidZone(text)) return IANAZone.create(text);
  const [match, hours = "+0", minutes = "00"] = OFFSET.exec(text) ?? [];
  return match === undefined ? undefined : FixedOffsetZone.parseSpecifier(`UTC${hours}:${minutes}`);
}

/** Completes a date that is missing, is a word, or has no year, as in syslog's "Jan 31". */
function withYear(date: string, today: DateTime): string {
  if (/^(today)?$/i.test(date)) return today.toFormat("yyyy-M-d");
  if (/^yesterday$/i.test(date)) return today.minus({ days: 1 }).toFormat("yyyy-M-d");
  return /\d{4}/.test(date) ? date : `${date} ${today.year}`;
}

/** Returns the instant at which a clock in UTC shows this date and time. @throws ParseError */
function wallClockOf(date: string, clock: string, half: string | undefined): DateTime {
  const [hour, minute, second = "00", fraction = "0"] = clock.split(/\D/);
  const text = `${date} ${hour}:${minute}:${second}.${fraction} ${half ?? ""}`.trim();
  const clockFormat = half === undefined ? "H:mm:ss.u" : "h:mm:ss.u a";
  for (const format of DATE_FORMATS) {
    const time = DateTime.fromFormat(text, `${format} ${clockFormat}`, { ...ENGLISH, zone: "utc" });
    if (time.invalidReason === "unparsable") continue;
    // Luxon reads "13:05 AM" as 13:05.
    if (time.isValid && (half === undefined || Number(hour) <= 12)) return time;
    throw new ParseError("there is no such date or time of day");
  }
  if (/^\d\d?[-./]\d\d?[-./]\d/.test(date))
    throw new ParseError("the order of day and month is unclear; write the date as 2026-01-31");
  throw new ParseError(`expected ${PAST_TIME_HELP} such as +01:00`);
}

/**
 * Returns the one instant at which the clocks of `zone` show `wallClock`. An `abbreviation` must be
 * what the zone is called then, because the same letters stand for other offsets elsewhere.
 * @throws ParseError
 */
function resolve(wallClock: DateTime, zone: Zone, abbreviation: string): DateTime {
  const nearest = wallClock.setZone(zone, { keepLocalTime: true });
  if (nearest.toFormat(WALL_CLOCK) !== wallClock.toFormat(WALL_CLOCK)) {
    throw new ParseError(
      "this local time does not exist, because the clocks were set forward; add an offset such as +01:00",
    );
  }
  const times = nearest
    .getPossibleOffsets()
    .filter((time) => abbreviation === "" || time.offsetNameShort === abbreviation.toUpperCase());
  if (times.length === 1) return times[0]!;
  const choices = times.map((time) => quote(offsetTimeText(time))).join(" or ");
  throw new ParseError(
    times.length === 0
      ? `${quote(abbreviation)} is not this host's time zone at that time; replace it with an offset such as +01:00`
      : `this local time is ambiguous, because the clocks were set back; give ${choices}`,
  );
}

function timeIn(zone: Zone | "utc", unixMs: number): DateTime {
  return DateTime.fromMillis(unixMs, { ...ENGLISH, zone });
}

function offsetTimeText(time: DateTime): string {
  return time.toFormat(`${WALL_CLOCK} ZZ`);
}
