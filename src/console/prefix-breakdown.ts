// Chooses the prefixes that the storage page lists. Listing only the direct children would open a
// Kubernetes cluster on a lone "/", and take three clicks to reach the prefix that is filling up.

/** A prefix is replaced by its children if they hold this share of everything on the page. */
const DOMINANT_SHARE = 0.9;

interface PrefixRow {
  /** Levels below the page's prefix. JSON omits a depth of 0. */
  readonly depth?: number;
}

/**
 * Returns prefixes that do not overlap. `rows` starts with the page's prefix, and each row precedes
 * the rows under it. `sizeOf` includes everything under a row.
 */
export function breakDown<Row extends PrefixRow>(
  rows: readonly Row[],
  sizeOf: (row: Row) => number,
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
  const expand = (row: Row): Row[] => {
    const children = sizeOf(row) > minSize ? childrenOf(row) : [];
    const childrenSize = children.reduce((sum, child) => sum + sizeOf(child), 0);
    return childrenSize > minSize ? children.flatMap(expand) : [row];
  };
  return childrenOf(root).flatMap(expand);
}
