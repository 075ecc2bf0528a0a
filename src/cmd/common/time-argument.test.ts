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
    ["2027/01/05 11:56", "2027-01-05T10:56:00Z"],
    ["20270105T115641Z", "2027-01-05T11:56:41Z"],
    ["@1799150201.5", "2027-01-05T11:56:41.500Z"],
    ["yesterday 13:05", "2027-01-05T12:05:00Z"],
    ["January 5, 2027 1:05pm", "2027-01-05T12:05:00Z"],
    ["2027-01-05 12:05 AM", "2027-01-04T23:05:00Z"],
    ["2027-01-05 11:56 Asia/Tokyo", "2027-01-05T02:56:00Z"],
    ["2027-01-05 11:56 UTC+3", "2027-01-05T08:56:00Z"],
    ["2026-10-25 02:30 CEST", "2026-10-25T00:30:00Z"],
    // `date` in the locales C, en_US and en_GB, `date -R`, git, systemd, syslog and JavaScript.
    ...[
      "Tue Jan  5 12:56:41 CET 2027",
      "Tue Jan  5 11:56:41 UTC 2027",
      "Tue Jan  5 08:56:41 -03 2027",
      "Tue Jan  5 12:56:41 PM CET 2027",
      "Tue 05 Jan 2027 12:56:41 PM CET",
      "Tue  5 Jan 11:56:41 GMT 2027",
      "Tue, 05 Jan 2027 17:26:41 +0530",
      "Tue Jan 5 12:56:41 2027 +0100",
      "Tue 2027-01-05 12:56:41 CET",
      "Jan 05 12:56:41",
      "Tue Jan 05 2027 12:56:41 GMT+0100 (Central European Standard Time)",
    ].map((text) => [text, "2027-01-05T11:56:41Z"] as const),
  ] as const) {
    const { unixMs, isDuration } = parseIn("Europe/Berlin", text);
    assert.deepEqual([unixMs, isDuration], [Date.parse(expected), false], text);
  }
});

test("a duration may have days and spaces", () => {
  for (const [text, minutes] of [
    ["10m", 10],
    ["10m ago", 10],
    ["10 minutes ago", 10],
    ["10min", 10],
    ["-10m", 10],
    ["1 hour, 30 Minutes", 90],
    ["2 weeks ago", 20_160],
    ["1d", 1440],
    ["1.5d", 2160],
    ["1d 2h30m", 1590],
  ] as const) {
    const { unixMs, isDuration } = parseIn("Europe/Berlin", text);
    assert.deepEqual([unixMs, isDuration], [NOW_MS - minutes * 60_000, true], text);
  }
  assert.throws(() => parseTypedDuration("1 0m"), /expected a duration/);
});

test("TZ may be a POSIX rule, a path, or a name whose file the host lacks", (t) => {
  t.after(() => delete process.env["TZDIR"]);
  const utcHours = (zone: string): string =>
    ["2026-01-15 12:00", "2026-07-15 12:00"]
      .map((text) => new Date(parseIn(zone, text).unixMs).toISOString().slice(11, 16))
      .join();
  assert.equal(utcHours("EST5EDT,M3.2.0,M11.1.0"), "17:00,16:00");
  assert.equal(utcHours("GMT0BST,M3.5.0/1,M10.5.0"), "12:00,11:00");
  assert.equal(utcHours("IST-5:30"), "06:30,06:30");
  assert.equal(utcHours("<-03>3"), "15:00,15:00");
  assert.equal(utcHours("GMT+3"), "15:00,15:00");
  assert.equal(utcHours(":/usr/share/zoneinfo/Europe/Berlin"), "11:00,10:00");
  process.env["TZDIR"] = "/nonexistent";
  assert.equal(utcHours("Australia/Sydney"), "01:00,02:00");
});

test("an unknown zone does not matter for an age or a time with an offset", () => {
  for (const text of ["10m", "23:20Z"]) {
    const expected = `"${text}" means 2027-01-05T23:20:00Z, 10m ago.`;
    assert.equal(parseIn("Europe/Berln", text).explanation, expected);
  }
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
    ["EST5EDT,M3.2.0,M11.1.0", "2026-11-01 01:30", /ambiguous/],
    ["Europe/Berln", "13:05", /TZ="Europe\/Berln" is not a known time zone/],
    ["UTC", "2026-02-03 25:00:00", /no such date/],
    ["UTC", "Mon 2026-02-03 10:00", /no such date/],
    ["UTC", "2026-02-03 13:05 AM", /no such date/],
    ["UTC", "2026-02-03 10:00:00 CST", /"CST" is not this host's time zone/],
    ["Europe/Berlin", "2026-07-03 10:00:00 CET", /"CET" is not this host's time zone at that/],
    ["UTC", "2026-02-03 10:00:00 +25:00", /an offset such as/],
    ["UTC", "01/02/2026", /order of day and month/],
    ["UTC", "01.02.26 10:00", /order of day and month/],
    ["UTC", "10:00.5", /an offset such as/],
    ["UTC", "1 month ago", /expected an age/],
    ["UTC", "10M", /expected an age/],
    ["UTC", "yesterday", /expected an age/],
    ["UTC", "@1799150201000", /expected an age/],
    ["UTC", "10", /expected an age/],
    ["UTC", "", /expected an age/],
  ] as const) {
    assert.throws(() => parseIn(zone, text), reason, text);
  }
});
