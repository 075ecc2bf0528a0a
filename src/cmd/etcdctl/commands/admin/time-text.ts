// Formats the times of past events, in UTC.

import { formatDurationMs } from "../../../../base/duration-text.ts";
import { isoTime } from "../../../../io/system-clock.ts";
import type { TimeWindow } from "../../../../wire/generated/messages/quorate.ts";

export function secondText(unixMs: number): string {
  return `${isoTime(unixMs).slice(0, 19)}Z`;
}

/** Returns "2026-01-31T13:05:00Z ±5s", "before 2026-01-31T13:05:00Z" or "-". */
export function timeWindowText(window: TimeWindow | undefined): string {
  if (window === undefined) return "-";
  const { afterUnixMs: fromMs, beforeUnixMs: toMs } = window;
  if (fromMs === 0) return `before ${secondText(1000 * Math.ceil(toMs / 1000))}`;
  const middleMs = 1000 * Math.round((fromMs + toMs) / 2000);
  const errorSeconds = Math.ceil(Math.max(middleMs - fromMs, toMs - middleMs) / 1000);
  return `${secondText(middleMs)} ±${formatDurationMs(1000 * errorSeconds)}`;
}
