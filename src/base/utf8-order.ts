// Compares strings by their UTF-8 bytes, which is how Go sorts strings and how names are sorted in
// the database. JavaScript compares UTF-16 units, where surrogates (U+10000 and above) come before
// U+E000 … U+FFFF.

const FIRST_SURROGATE = 0xd800;
const LAST_SURROGATE = 0xdfff;

/** Returns a negative number if `a` comes first, 0 if both are equal. */
export function compareUtf8(a: string, b: string): number {
  const length = Math.min(a.length, b.length);
  for (let i = 0; i < length; i++) {
    const left = a.charCodeAt(i);
    const right = b.charCodeAt(i);
    if (left !== right) return rank(left) - rank(right);
  }
  return a.length - b.length;
}

/** Returns a sort key for a UTF-16 code unit that puts surrogates after all other code units. */
function rank(unit: number): number {
  return unit >= FIRST_SURROGATE && unit <= LAST_SURROGATE ? unit + 0x10000 : unit;
}
