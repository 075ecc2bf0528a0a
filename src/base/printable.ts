// Sanitizes text that clients control, such as user agents, member names and keys, so that it
// cannot inject escape sequences into an operator's terminal.

/** Replaces every C0 and C1 control character, including tab and newline, with "?". */
export function printable(text: string): string {
  return text.replace(/\p{Cc}/gu, "?");
}
