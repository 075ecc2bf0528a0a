// An insert-only red-black interval tree (Cormen et al., chapters 13 and 14.3) of the key ranges
// that a user may read or write.
//
// For well-formed requests any structure would do: a range is covered if the granted ranges span it
// without a gap. But a request may contain an inverted range (end before start), and etcd's result
// then depends on the shape of its tree. All members must make the same decision on such a request,
// even if some of them run etcd, so this tree reproduces etcd's shape, with the same insertion
// order, tie-breaking and rotations.
//
// Keys are latin1 strings. An end of "" means unbounded.

export class PermissionTree {
  #root: Node | undefined;
  /** The rightmost node. It speeds up insertion, because permissions are usually added in order. */
  #last: Node | undefined;
  /** True if `maxTo` is up to date in all nodes. It is computed lazily, on the first query. */
  #isMaxToCurrent = true;

  /** Adds [from, to). */
  add(from: string, to: string): void {
    const node = new Node(from, to);
    let parent = this.#last;
    let isLeft = parent !== undefined && isBefore(node, parent);
    if (!isLeft) this.#last = node;
    else {
      for (let at = this.#root; at !== undefined; at = isLeft ? at.left : at.right) {
        parent = at;
        isLeft = isBefore(node, at);
      }
    }
    node.parent = parent;
    if (parent === undefined) this.#root = node;
    else if (isLeft) parent.left = node;
    else parent.right = node;
    this.#isMaxToCurrent = false;
    this.#balance(node);
  }

  /** Reports whether one of the ranges contains the key. */
  has(key: string): boolean {
    if (key === "") return false;
    let at = this.#searchableRoot();
    while (at !== undefined && (key < at.from || (key >= at.to && at.to !== ""))) {
      const { left } = at;
      at = left !== undefined && compare(left.maxTo, key) > 0 ? left : at.right;
    }
    return at !== undefined;
  }

  /** Reports whether the ranges together cover [from, to). */
  covers(from: string, to: string): boolean {
    const cover = new Coverage();
    visit(this.#searchableRoot(), from, to, cover);
    return cover.isContiguous && compare(cover.to, to) >= 0 && compare(cover.from, from) <= 0;
  }

  /** Brings `maxTo` up to date and returns the root. */
  #searchableRoot(): Node | undefined {
    if (!this.#isMaxToCurrent) updateMaxTo(this.#root);
    this.#isMaxToCurrent = true;
    return this.#root;
  }

  #balance(inserted: Node): void {
    let node = inserted;
    while (node.parent?.isRed === true) {
      // A red node is never the root.
      const grandparent = node.parent.parent!;
      const isLeft = node.parent === grandparent.left;
      const uncle = isLeft ? grandparent.right : grandparent.left;
      if (uncle?.isRed === true) {
        uncle.isRed = false;
        node.parent.isRed = false;
        grandparent.isRed = true;
        node = grandparent;
        continue;
      }
      if (node === (isLeft ? node.parent.right : node.parent.left)) {
        node = node.parent;
        this.#rotate(node, isLeft);
      }
      node.parent!.isRed = false;
      grandparent.isRed = true;
      this.#rotate(grandparent, !isLeft);
    }
    this.#root!.isRed = false;
  }

  /** Rotates left around `node` if `toLeft`, otherwise right. */
  #rotate(node: Node, toLeft: boolean): void {
    const child = (toLeft ? node.right : node.left)!;
    const inner = toLeft ? child.left : child.right;
    const { parent } = node;
    if (toLeft) {
      node.right = inner;
      child.left = node;
    } else {
      node.left = inner;
      child.right = node;
    }
    if (inner !== undefined) inner.parent = node;
    child.parent = parent;
    node.parent = child;
    if (parent === undefined) this.#root = child;
    else if (parent.left === node) parent.left = child;
    else parent.right = child;
  }
}

class Node {
  readonly from: string;
  readonly to: string;
  /** The largest range end in this node's subtree. */
  maxTo = "";
  isRed = true;
  parent: Node | undefined;
  left: Node | undefined;
  right: Node | undefined;

  constructor(from: string, to: string) {
    this.from = from;
    this.to = to;
  }
}

function isBefore(a: Node, b: Node): boolean {
  return (compare(a.from, b.from) || compare(a.to, b.to)) < 0;
}

/** Recomputes `maxTo` for the subtree. */
function updateMaxTo(node: Node | undefined): void {
  if (node === undefined) return;
  const { left, right } = node;
  updateMaxTo(left);
  updateMaxTo(right);
  let max = node.to;
  if (left !== undefined && compare(left.maxTo, max) > 0) max = left.maxTo;
  if (right !== undefined && compare(right.maxTo, max) > 0) max = right.maxTo;
  node.maxTo = max;
}

/** Accumulates the contiguous span of ranges that are added in ascending order of `from`. */
class Coverage {
  /** False before the first range is added, and after a gap has been found. */
  isContiguous = false;
  from = "";
  to = "";

  /** Returns false if there is a gap before the range. */
  add(node: Node): boolean {
    if (!this.isContiguous) {
      this.isContiguous = true;
      this.from = node.from;
      this.to = node.to;
    } else if (compare(this.to, node.from) < 0) {
      this.isContiguous = false;
      return false;
    } else if (compare(node.to, this.to) > 0) {
      this.to = node.to;
    }
    return true;
  }
}

/** Visits the ranges that overlap [from, to) in order, until there is a gap. */
function visit(node: Node | undefined, from: string, to: string, cover: Coverage): boolean {
  if (node === undefined) return true;
  const where = compareRanges(from, to, node.from, node.to);
  if (where < 0) return visit(node.left, from, to, cover);
  // Keep the argument order of this `compareRanges` call. Swapping the two ranges can change the
  // result if one of them is inverted.
  if (where > 0 && compareRanges(node.from, node.maxTo, from, to) !== 0) return true;
  if (!visit(node.left, from, to, cover)) return false;
  if (where === 0 && !cover.add(node)) return false;
  return visit(node.right, from, to, cover);
}

/** Returns -1 if the first range is left of the second, 1 if it is right of it, or 0 on overlap. */
function compareRanges(from: string, to: string, otherFrom: string, otherTo: string): number {
  if (compare(from, otherFrom) < 0 && compare(to, otherFrom) <= 0) return -1;
  return compare(from, otherTo) >= 0 ? 1 : 0;
}

/** Compares by bytes, except that "" (unbounded) is greater than every key. */
function compare(a: string, b: string): number {
  if (a === b) return 0;
  if (a === "") return 1;
  if (b === "") return -1;
  return a < b ? -1 : 1;
}
