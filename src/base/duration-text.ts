// Duration formatting: Go's format, which etcd's logs and tools use, and a short form for status
// output.

/**
 * Formats `value` / 10^`digits` as a decimal fraction: (250, 3) gives ".25". Returns "" for zero.
 */
function fraction(value: number, digits: number): string {
  const text = String(value).padStart(digits, "0").replace(/0+$/, "");
  return text === "" ? "" : `.${text}`;
}

/** Formats like Go's Duration.String(): `1.5ms`, `2m0s`, `0s`. */
export function formatDuration(ns: number): string {
  const sign = ns < 0 ? "-" : "";
  const value = Math.abs(Math.round(ns));
  if (value === 0) return "0s";
  if (value < 1e3) return `${sign}${value}ns`;
  if (value < 1e6) return `${sign}${Math.floor(value / 1e3)}${fraction(value % 1e3, 3)}\u00b5s`;
  if (value < 1e9) return `${sign}${Math.floor(value / 1e6)}${fraction(value % 1e6, 6)}ms`;
  const seconds = Math.floor(value / 1e9);
  const tail = `${seconds % 60}${fraction(value % 1e9, 9)}s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes === 0) return sign + tail;
  const hours = Math.floor(minutes / 60);
  return hours === 0 ? `${sign}${minutes}m${tail}` : `${sign}${hours}h${minutes % 60}m${tail}`;
}

/** Formats milliseconds like `formatDuration`, rounded to a nanosecond. */
export function formatDurationMs(ms: number): string {
  return formatDuration(ms * 1e6);
}

/** Formats a time span with at most two units, like kubectl: "23d", "4d 3h", "12m", "4s". */
export function shortDurationText(ms: number): string {
  const minutes = Math.floor(ms / 60_000);
  const hours = Math.floor(minutes / 60);
  const days = Math.floor(hours / 24);
  const rest = (count: number, unit: string): string => (count === 0 ? "" : ` ${count}${unit}`);
  if (days >= 10) return `${days}d`;
  if (days > 0) return `${days}d${rest(hours % 24, "h")}`;
  if (hours > 0) return `${hours}h${rest(minutes % 60, "m")}`;
  return minutes > 0 ? `${minutes}m` : `${Math.max(0, Math.floor(ms / 1000))}s`;
}

/**
 * Describes a time between two Unix times as "T ±5s", or as "before T" if `fromMs` is 0. `format`
 * receives whole seconds, in milliseconds.
 */
export function timeWindowText(
  fromMs: number,
  toMs: number,
  format: (unixMs: number) => string,
): string {
  if (fromMs === 0) return `before ${format(1000 * Math.ceil(toMs / 1000))}`;
  const middleMs = 1000 * Math.round((fromMs + toMs) / 2000);
  const errorSeconds = Math.ceil(Math.max(middleMs - fromMs, toMs - middleMs) / 1000);
  return `${format(middleMs)} ±${formatDurationMs(1000 * errorSeconds)}`;
}
