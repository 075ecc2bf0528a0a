// Chooses the prefixes that explain what fills a store, for the health report and the console.
//
// The direct children would be a lone "/registry/" in a Kubernetes cluster. The deepest prefixes
// would hide /jobs/ among its thousands of small directories. So a prefix is split only if it holds
// nearly everything, and if a few of its children then still explain most of it.

/** A prefix is replaced by its children only if they hold this share of everything. */
const DOMINANT_SHARE = 0.9;
/** The number of prefixes that a summary names. */
export const LARGEST_PREFIX_COUNT = 3;
/** The share of a prefix that this number of its children must hold. */
const EXPLAINED_SHARE = 0.5;

interface PrefixRow {
  /** Levels below the first row. JSON omits a depth of 0. */
  readonly depth?: number;
}

/**
 * Returns prefixes that do not overlap. `rows` starts with the prefix to break down, and each row
 * precedes the rows under it. `sizeOf` includes everything under a row. `isSeparator` recognizes
 * the prefix "/", which is always split, because it says nothing about its keys.
 */
export function breakDown<Row extends PrefixRow>(
  rows: readonly Row[],
  sizeOf: (row: Row) => number,
  isSeparator: (row: Row) => boolean,
): Row[] {
  const childrenOf = (parent: Row): Row[] => {
    const { depth: parentDepth = 0 } = parent;
    const following = rows.slice(rows.indexOf(parent) + 1);
    const end = following.findIndex(({ depth = 0 }) => depth <= parentDepth);
    const descendants = end < 0 ? following : following.slice(0, end);
    return descendants.filter(({ depth }) => depth === parentDepth + 1);
  };
  const [root] = rows;
  if (root === undefined) return [];
  const minSize = DOMINANT_SHARE * sizeOf(root);
  const sum = (sizes: readonly number[]): number => sizes.reduce((a, b) => a + b, 0);
  const expand = (row: Row): Row[] => {
    if (sizeOf(row) <= minSize && !isSeparator(row)) return [row];
    const children = childrenOf(row);
    const sizes = children.map(sizeOf).sort((a, b) => b - a);
    const isExplained =
      sum(sizes) > minSize &&
      sum(sizes.slice(0, LARGEST_PREFIX_COUNT)) >= EXPLAINED_SHARE * sizeOf(row);
    return isExplained || isSeparator(row) ? children.flatMap(expand) : [row];
  };
  return childrenOf(root).flatMap(expand);
}
