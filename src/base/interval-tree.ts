// An interval tree: finds the half-open ranges [from, to) that contain a key. It is an AVL tree
// ordered by (from, to). Each node stores the maximum `to` in its subtree, which lets a search
// prune whole subtrees. A `to` of undefined means unbounded (∞).
//
//            [c, f) max ∞                 find("k") skips the left subtree, because e < k.
//           /            \                In the right subtree, [h, n) matches and [m, ∞) starts
//    [a, d) max e     [h, n) max ∞        after the key.
//           \                \
//         [b, e)           [m, ∞)

interface Node<Value> {
  readonly from: string;
  readonly to: string | undefined;
  value: Value;
  left: Node<Value> | null;
  right: Node<Value> | null;
  height: number;
  maxTo: string | undefined;
}

export class IntervalTree<Value> {
  size = 0;
  #root: Node<Value> | null = null;

  get(from: string, to: string | undefined): Value | undefined {
    let node = this.#root;
    while (node !== null) {
      const order = compare(from, to, node);
      if (order === 0) return node.value;
      node = order < 0 ? node.left : node.right;
    }
    return undefined;
  }

  set(from: string, to: string | undefined, value: Value): void {
    this.#root = this.#insert(this.#root, from, to, value);
  }

  /** Removes a range. Returns false if it does not exist. */
  delete(from: string, to: string | undefined): boolean {
    const before = this.size;
    this.#root = this.#remove(this.#root, from, to);
    return this.size < before;
  }

  /** Appends the values of all ranges that contain `key`. */
  find(key: string, found: Value[]): void {
    if (this.#root !== null) collect(this.#root, key, found);
  }

  /** Reports whether a range contains `key`. */
  has(key: string): boolean {
    let node = this.#root;
    while (node !== null && (key < node.from || endsAtOrBefore(node.to, key))) {
      const { left } = node;
      // If a range in the left subtree ends after the key, that range either contains the key or
      // starts after the key. In the second case, all ranges in the right subtree also start after
      // the key, so searching the left subtree is enough.
      node = left !== null && !endsAtOrBefore(left.maxTo, key) ? left : node.right;
    }
    return node !== null;
  }

  /** Yields all values, ordered by range. */
  *values(): Iterable<Value> {
    yield* walk(this.#root);
  }

  #insert(
    node: Node<Value> | null,
    from: string,
    to: string | undefined,
    value: Value,
  ): Node<Value> {
    if (node === null) {
      this.size++;
      return { from, to, value, left: null, right: null, height: 1, maxTo: to };
    }
    const order = compare(from, to, node);
    if (order === 0) {
      node.value = value;
      return node;
    }
    if (order < 0) node.left = this.#insert(node.left, from, to, value);
    else node.right = this.#insert(node.right, from, to, value);
    return balance(node);
  }

  #remove(node: Node<Value> | null, from: string, to: string | undefined): Node<Value> | null {
    if (node === null) return null;
    const order = compare(from, to, node);
    if (order < 0) node.left = this.#remove(node.left, from, to);
    else if (order > 0) node.right = this.#remove(node.right, from, to);
    else {
      this.size--;
      if (node.left === null) return node.right;
      if (node.right === null) return node.left;
      return removeMin(node.right, (first, rest) => {
        first.left = node.left;
        first.right = rest;
        return balance(first);
      });
    }
    return balance(node);
  }
}

/** Detaches the minimum node of a subtree and passes it to `use` with the remaining subtree. */
function removeMin<Value>(
  node: Node<Value>,
  use: (first: Node<Value>, rest: Node<Value> | null) => Node<Value>,
): Node<Value> {
  if (node.left === null) return use(node, node.right);
  return removeMin(node.left, (first, rest) => {
    node.left = rest;
    return use(first, balance(node));
  });
}

function compare<Value>(from: string, to: string | undefined, node: Node<Value>): number {
  if (from !== node.from) return from < node.from ? -1 : 1;
  if (to === node.to) return 0;
  return isEndBefore(to, node.to) ? -1 : 1;
}

function isEndBefore(left: string | undefined, right: string | undefined): boolean {
  return left !== undefined && (right === undefined || left < right);
}

function endsAtOrBefore(to: string | undefined, key: string): boolean {
  return to !== undefined && to <= key;
}

function collect<Value>(node: Node<Value>, key: string, found: Value[]): void {
  if (endsAtOrBefore(node.maxTo, key)) return;
  if (node.left !== null) collect(node.left, key, found);
  if (node.from > key) return;
  if (!endsAtOrBefore(node.to, key)) found.push(node.value);
  if (node.right !== null) collect(node.right, key, found);
}

function* walk<Value>(node: Node<Value> | null): Iterable<Value> {
  if (node === null) return;
  yield* walk(node.left);
  yield node.value;
  yield* walk(node.right);
}

function heightOf<Value>(node: Node<Value> | null): number {
  return node === null ? 0 : node.height;
}

function update<Value>(node: Node<Value>): void {
  const { left, right } = node;
  node.height = 1 + Math.max(heightOf(left), heightOf(right));
  let max = node.to;
  if (left !== null && isEndBefore(max, left.maxTo)) max = left.maxTo;
  if (right !== null && isEndBefore(max, right.maxTo)) max = right.maxTo;
  node.maxTo = max;
}

/** Rebalances a node whose subtrees differ in height by at most two. Returns the new root. */
function balance<Value>(node: Node<Value>): Node<Value> {
  const balanceFactor = heightOf(node.left) - heightOf(node.right);
  if (balanceFactor > 1) {
    const left = node.left!;
    if (heightOf(left.left) < heightOf(left.right)) node.left = rotateLeft(left);
    return rotateRight(node);
  }
  if (balanceFactor < -1) {
    const right = node.right!;
    if (heightOf(right.right) < heightOf(right.left)) node.right = rotateRight(right);
    return rotateLeft(node);
  }
  update(node);
  return node;
}

function rotateLeft<Value>(node: Node<Value>): Node<Value> {
  const right = node.right!;
  node.right = right.left;
  right.left = node;
  update(node);
  update(right);
  return right;
}

function rotateRight<Value>(node: Node<Value>): Node<Value> {
  const left = node.left!;
  node.left = left.right;
  left.right = node;
  update(node);
  update(left);
  return left;
}
