/** The letters of Go's escape sequences for character codes 7 to 13: `\a`, `\b`, `\t`, … */
const ESCAPE_LETTERS = "abtnvfr";
const FIRST_ESCAPE_CODE = 7;

/** Returns Go's escape sequence for a control character, or undefined if it has no letter. */
export function namedEscape(code: number): string | undefined {
  const name = ESCAPE_LETTERS[code - FIRST_ESCAPE_CODE];
  return name === undefined ? undefined : `\\${name}`;
}

/** Returns the character code for an escape letter, which must be valid. */
export function codeOfEscapeLetter(name: string): number {
  return FIRST_ESCAPE_CODE + ESCAPE_LETTERS.indexOf(name);
}

/** Serializes like Go's encoding/json, which also escapes <, >, &, U+2028 and U+2029. */
export function goJson(value: unknown): string {
  return JSON.stringify(value).replace(/[<>&\u2028\u2029]/g, (character) => {
    return `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
}
