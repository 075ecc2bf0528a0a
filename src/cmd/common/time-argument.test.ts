import assert from "node:assert/strict";
import { test } from "node:test";
import { parseTypedDuration } from "../../cli/typed-duration.ts";
import { parseTimeArgument } from "./time-argument.ts";

const NOW_MS = Date.parse("2027-01-05T23:30:00Z");

function parseIn(zone: string, text: string) {
  process.env["TZ"] = zone;
  return parseTimeArgument(text, NOW_MS);
}

test("a time is local unless it has an offset", () => {
  for (const [text, expected] of [
    ["2027-01-05 11:56:41", "2027-01-05T10:56:41Z"],
    ["2027-01-05T11:56:41", "2027-01-05T10:56:41Z"],
    ["2026-07-05 11:56:41", "2026-07-05T09:56:41Z"],
    [" 2027-01-05 9:56 ", "2027-01-05T08:56:00Z"],
    ["2027-01-05", "2027-01-04T23:00:00Z"],
    ["00:10", "2027-01-05T23:10:00Z"],
    ["23:10:05Z", "2027-01-05T23:10:05Z"],
    ["2027-01-05 11:56:41+03:00", "2027-01-05T08:56:41Z"],
    ["2027-01-05 11:56:41 +0300", "2027-01-05T08:56:41Z"],
    ["2027-01-05 11:56:41-03", "2027-01-05T14:56:41Z"],
    ["2027-01-05T11:56:41-0330", "2027-01-05T15:26:41Z"],
    ["2027-01-05 11:56:41.123456789 +0300 MSK", "2027-01-05T08:56:41.123Z"],
    ["2027-01-05 11:56:41,5 UTC", "2027-01-05T11:56:41.500Z"],
    ["2027-01-05t11:56:41z", "2027-01-05T11:56:41Z"],
    ["2026-10-25 01:59:59", "2026-10-24T23:59:59Z"],
    ["2026-10-25 03:00:00", "2026-10-25T02:00:00Z"],
    ["2026-10-25 02:30:00 +01:00", "2026-10-25T01:30:00Z"],
    ["2026-03-29 03:00:00", "2026-03-29T01:00:00Z"],
  ] as const) {
    const { unixMs, isDuration } = parseIn("Europe/Berlin", text);
    assert.deepEqual([unixMs, isDuration], [Date.parse(expected), false], text);
  }
});

test("a duration may have days and spaces", () => {
  for (const [text, minutes] of [
    ["10m", 10],
    ["10m ago", 10],
    ["1d", 1440],
    ["1.5d", 2160],
    ["1d 2h30m", 1590],
  ] as const) {
    const { unixMs, isDuration } = parseIn("Europe/Berlin", text);
    assert.deepEqual([unixMs, isDuration], [NOW_MS - minutes * 60_000, true], text);
  }
  assert.throws(() => parseTypedDuration("1 0m"), /expected a duration/);
});

test("the explanation gives the local time, UTC and the age", () => {
  assert.equal(
    parseIn("America/St_Johns", "2027-01-05 11:56").explanation,
    '"2027-01-05 11:56" means 2027-01-05 11:56:00 -03:30 local time (2027-01-05T15:26:00Z), 8h 4m ago.',
  );
});

test("a time that does not name one instant is rejected with the reason", () => {
  for (const [zone, text, reason] of [
    ["Europe/Berlin", "2026-10-25 02:30", /ambiguous.*02:30:00 \+02:00" or ".*02:30:00 \+01:00"/],
    ["Europe/Berlin", "2026-03-29 02:30", /does not exist/],
    ["Australia/Lord_Howe", "2026-04-05 01:45", /ambiguous.*\+11:00" or .*\+10:30"/],
    ["America/Santiago", "2026-09-06", /does not exist/],
    ["UTC", "2026-02-30 10:00:00Z", /no such date/],
    ["UTC", "2026-02-03 24:00:00", /no such date/],
    ["UTC", "2026-02-03 10:00:00 CST", /expected an age/],
    ["UTC", "2026-02-03 10:00:00 +25:00", /expected an age/],
    ["UTC", "01/02/2026", /expected an age/],
    ["UTC", "10", /expected an age/],
    ["UTC", "", /expected an age/],
  ] as const) {
    assert.throws(() => parseIn(zone, text), reason, text);
  }
});
