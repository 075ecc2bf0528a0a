// The Huffman code of HPACK (RFC 7541, appendix B). The code is canonical: symbols of the same
// length get consecutive codes in order of their value, so the lengths alone define it.
//
// The decoder walks a 256-ary tree, eight bits per step. The longest code (30 bits) takes four
// steps, and common header characters take one. Each node is 256 consecutive entries of one array,
// indexed by the next eight input bits. An entry has one of two forms:
//
//   entry ≥ 0   leaf: symbol << 4 | bits consumed in this step
//   entry < 0   ~entry is the offset of the next node

/** Code lengths for symbols 0 to 255 and EOS, as base-36 digits to keep the bundles small. */
export const CODE_LENGTHS: readonly number[] = Array.from(
  "dnsssssssoussussssssssusssssssss6aacd68baa8b8666555666666678f6ca" +
    "d67777777777777777777777878djde6f56565666577666567655677777fbeds" +
    "kmkkmmmnmnnnnnonoomnonnnnlmnmnnomlkmmnnlnmmolmnnllmlnmnnkmmmnmmn" +
    "qqkjmnmpqqqrrqopjlqrrqrollqqsrrrkoklmllnmmppooqnqrqqrrrrrsrrrrrq" +
    "u",
  (digit) => Number.parseInt(digit, 36),
);
const EOS = 256;
const MAX_CODE_LENGTH = 30;
/** @fixed It follows from the Huffman code of RFC 7541. */
const NODE_SIZE = 256;
/**
 * An upper bound on the number of inner nodes in the tree.
 * @fixed It follows from the Huffman code of RFC 7541.
 */
const MAX_NODE_COUNT = 16;

/** Built lazily, because many etcdctl commands never receive a Huffman-coded string. */
let tree: Int16Array | undefined;

/**
 * Decodes `bytes[start, end)` into `target`, which must be at least 8/5 times as long as the input
 * (the shortest code has 5 bits). Returns the decoded length, or -1 for an invalid code or padding.
 */
export function huffmanDecode(
  bytes: Uint8Array,
  start: number,
  end: number,
  target: Uint8Array,
): number {
  tree ??= buildTree();
  let node = 0;
  let pending = 0;
  let pendingBits = 0;
  let written = 0;
  for (let at = start; at < end; at++) {
    pending = (pending << 8) | bytes[at]!;
    pendingBits += 8;
    while (pendingBits >= 8) {
      const entry = tree[node + ((pending >>> (pendingBits - 8)) & 0xff)]!;
      if (entry < 0) {
        node = ~entry;
        pendingBits -= 8;
        continue;
      }
      if (entry >>> 4 === EOS) return -1;
      target[written++] = entry >>> 4;
      pendingBits -= entry & 15;
      node = 0;
    }
  }
  // Decode the last bits, fewer than eight, by padding them with zeros to a full index.
  while (pendingBits > 0) {
    const entry = tree[node + ((pending << (8 - pendingBits)) & 0xff)]!;
    if (entry < 0 || (entry & 15) > pendingBits) break;
    if (entry >>> 4 === EOS) return -1;
    target[written++] = entry >>> 4;
    pendingBits -= entry & 15;
    node = 0;
  }
  // The padding must be a prefix of EOS (all ones) and shorter than a byte.
  const ones = (1 << pendingBits) - 1;
  return node === 0 && (pending & ones) === ones ? written : -1;
}

/** Returns each symbol's code in the low `CODE_LENGTHS[symbol]` bits. */
export function canonicalCodes(): Uint32Array {
  const counts = new Uint32Array(MAX_CODE_LENGTH + 1);
  for (const length of CODE_LENGTHS) counts[length]!++;
  const next = new Uint32Array(MAX_CODE_LENGTH + 1);
  for (let length = 1; length <= MAX_CODE_LENGTH; length++) {
    next[length] = (next[length - 1]! + counts[length - 1]!) * 2;
  }
  return Uint32Array.from(CODE_LENGTHS, (length) => next[length]!++);
}

function buildTree(): Int16Array {
  const symbolCodes = canonicalCodes();
  const nodes = new Int16Array(MAX_NODE_COUNT * NODE_SIZE);
  let used = NODE_SIZE;
  for (let symbol = 0; symbol < CODE_LENGTHS.length; symbol++) {
    const code = symbolCodes[symbol]!;
    let remaining = CODE_LENGTHS[symbol]!;
    let node = 0;
    while (remaining > 8) {
      remaining -= 8;
      const slot = node + ((code >>> remaining) & 0xff);
      if (nodes[slot] === 0) {
        nodes[slot] = ~used;
        used += NODE_SIZE;
      }
      node = ~nodes[slot]!;
    }
    const first = node + ((code << (8 - remaining)) & 0xff);
    nodes.fill((symbol << 4) | remaining, first, first + (1 << (8 - remaining)));
  }
  return nodes.subarray(0, used);
}
