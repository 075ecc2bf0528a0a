// Formats the times of past events, in UTC.

import { timeWindowText } from "../../../../base/duration-text.ts";
import { isoTime } from "../../../../io/system-clock.ts";
import type { TimeWindow } from "../../../../wire/generated/messages/quorate.ts";

export function secondText(unixMs: number): string {
  return `${isoTime(unixMs).slice(0, 19)}Z`;
}

/** Returns "2026-01-31T13:05:00Z ±5s", "before 2026-01-31T13:05:00Z" or "-". */
export function approximateTimeText(window: TimeWindow | undefined): string {
  if (window === undefined) return "-";
  return timeWindowText(window.afterUnixMs, window.beforeUnixMs, secondText);
}
