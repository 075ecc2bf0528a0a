// Sanitizes text that clients or peers control, such as user agents, member names and keys, so that
// it cannot inject escape sequences into an operator's terminal, or commands into a shell.

/**
 * Replaces every C0 and C1 control character, including tab and newline, with "?". Does the same
 * for the Unicode controls that reorder text.
 */
export function printable(text: string): string {
  return text.replace(/[\p{Cc}\p{Bidi_Control}]/gu, "?");
}

/** Quotes text as one shell word, so that a copied command cannot run anything else. */
export function shellWord(text: string): string {
  return /^[\w.:/,@+-]+$/.test(text) ? text : `'${printable(text).replaceAll("'", "'\\''")}'`;
}
