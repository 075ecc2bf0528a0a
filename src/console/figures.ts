// Figures as people read them.

const counts = new Intl.NumberFormat("en");
const dates = new Intl.DateTimeFormat("en", { day: "numeric", month: "short" });
const datesWithYear = new Intl.DateTimeFormat("en", { dateStyle: "medium" });
const times = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });

/** Formats with separators: 1,234,567. */
export function countText(count: number): string {
  return counts.format(count);
}

/** Formats a day: 15 Jan, with the year if it is another one. */
export function dayText(unixMs: number, nowMs: number): string {
  const isThisYear = new Date(unixMs).getFullYear() === new Date(nowMs).getFullYear();
  return (isThisYear ? dates : datesWithYear).format(unixMs);
}

/** Formats a moment: 14:05, with the day unless it is today. */
export function momentText(unixMs: number, nowMs: number): string {
  const isToday = new Date(unixMs).toDateString() === new Date(nowMs).toDateString();
  const time = times.format(unixMs);
  return isToday ? time : `${dayText(unixMs, nowMs)}, ${time}`;
}
