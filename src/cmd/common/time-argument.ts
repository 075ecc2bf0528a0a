import { parseDuration } from "../../cli/go-text.ts";
import { unixMsOfIso } from "../../io/system-clock.ts";
import { badArguments } from "./exit.ts";

/** The time zone is required, because assuming the wrong zone would shift the time by hours. */
const RFC_3339 = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)$/;

/** Reports whether a valid `--to-time` is a duration, as opposed to a timestamp. */
export function isDuration(text: string): boolean {
  return !RFC_3339.test(text);
}

/**
 * Parses `--to-time`, which is an RFC 3339 time or a duration before `nowMs`, into Unix ms.
 * @throws Exit
 */
export function parsePastTime(text: string, nowMs: number): number {
  let unixMs = Number.NaN;
  try {
    unixMs = RFC_3339.test(text) ? unixMsOfIso(text) : nowMs - parseDuration(text) / 1e6;
  } catch {
    // Reported below.
  }
  if (!Number.isNaN(unixMs)) return Math.floor(unixMs);
  throw badArguments(
    `invalid time "${text}": expected a duration such as 10m, or a time such as 2026-01-31T13:00:00Z`,
  );
}
