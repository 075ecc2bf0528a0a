// Formats numbers and timestamps for display. Times are in the browser's time zone.

import { timeWindowText } from "../base/duration-text.ts";
import { type TimeWindow, toNumber } from "./messages.ts";

const numbers = new Intl.NumberFormat("en");
const dates = new Intl.DateTimeFormat("en", { day: "numeric", month: "short" });
const datesWithYear = new Intl.DateTimeFormat("en", { dateStyle: "medium" });
const times = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

/** Returns "1,234,567". */
export function formatCount(count: number): string {
  return numbers.format(count);
}

/** Returns "1,235" or "0.12". Rounds to an integer, or to two significant digits if below 10. */
export function formatRounded(value: number): string {
  return numbers.format(value >= 10 ? Math.round(value) : Number(value.toPrecision(2)));
}

/** Returns "0.42 ms" or "1.5 s" for a duration in microseconds. */
export function formatLatency(us: number): string {
  return us < 1e6 ? `${formatRounded(us / 1000)} ms` : `${formatRounded(us / 1e6)} s`;
}

/** Returns "Jan 15", or "Jan 15, 2027" outside the current year. */
export function formatDate(unixMs: number, nowMs: number): string {
  const isThisYear = new Date(unixMs).getFullYear() === new Date(nowMs).getFullYear();
  return (isThisYear ? dates : datesWithYear).format(unixMs);
}

/** Returns "14:05:09". */
export function formatTime(unixMs: number): string {
  return times.format(unixMs);
}

/** Returns "14:05:09", or "Jan 15, 14:05:09" on any day but today. */
export function formatTimestamp(unixMs: number, nowMs: number): string {
  const isToday = new Date(unixMs).toDateString() === new Date(nowMs).toDateString();
  return isToday ? formatTime(unixMs) : `${formatDate(unixMs, nowMs)}, ${formatTime(unixMs)}`;
}

/** Returns "14:05:09 ±5s" or "before 14:05:09". */
export function formatTimeWindow(window: TimeWindow, nowMs: number): string {
  const [fromMs, toMs] = [toNumber(window.after_unix_ms), toNumber(window.before_unix_ms)];
  return timeWindowText(fromMs, toMs, (unixMs) => formatTimestamp(unixMs, nowMs));
}

/** Not for text that can start with a name, because names are case-sensitive. */
export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
