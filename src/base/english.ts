// Grammar helpers for messages.

/** Formats an integer: "12,000". Unlike toLocaleString, this does not load ICU's locale data. */
export function numberText(count: number): string {
  return String(count).replace(/\B(?=(\d{3})+$)/g, ",");
}

/** Formats a count with its noun: "1 entry", "12,000 entries". */
export function countOf(count: number, singular: string, plural = `${singular}s`): string {
  return `${numberText(count)} ${count === 1 ? singular : plural}`;
}

/** Joins names: "a", "a and b", "a, b and c". */
export function listOf(names: readonly string[], conjunction: "and" | "or" = "and"): string {
  return names.length < 2
    ? names.join("")
    : `${names.slice(0, -1).join(", ")} ${conjunction} ${names.at(-1)}`;
}

/** Formats a ratio as a whole percentage: "67%". */
export function percentOf(part: number, whole: number): string {
  return `${Math.floor((100 * part) / whole)}%`;
}
