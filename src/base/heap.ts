// A binary min-heap with a custom ordering.

export class Heap<Element> {
  readonly #isBefore: (left: Element, right: Element) => boolean;
  readonly #elements: Element[] = [];

  constructor(isBefore: (left: Element, right: Element) => boolean) {
    this.#isBefore = isBefore;
  }

  get size(): number {
    return this.#elements.length;
  }

  /** Returns the smallest element, or undefined. */
  peek(): Element | undefined {
    return this.#elements[0];
  }

  push(element: Element): void {
    const elements = this.#elements;
    let index = elements.length;
    elements.push(element);
    while (index > 0) {
      const parent = (index - 1) >> 1;
      if (!this.#isBefore(element, elements[parent]!)) break;
      elements[index] = elements[parent]!;
      index = parent;
    }
    elements[index] = element;
  }

  /** Removes and returns the smallest element. */
  pop(): Element | undefined {
    const elements = this.#elements;
    const first = elements[0];
    const last = elements.pop();
    if (last === undefined || elements.length === 0) return first;
    let index = 0;
    for (;;) {
      let child = 2 * index + 1;
      if (child >= elements.length) break;
      if (child + 1 < elements.length && this.#isBefore(elements[child + 1]!, elements[child]!)) {
        child++;
      }
      if (!this.#isBefore(elements[child]!, last)) break;
      elements[index] = elements[child]!;
      index = child;
    }
    elements[index] = last;
    return first;
  }

  clear(): void {
    this.#elements.length = 0;
  }

  /** Removes all elements for which `isKept` returns false. */
  retain(isKept: (element: Element) => boolean): void {
    const kept = this.#elements.filter(isKept);
    this.#elements.length = 0;
    for (const element of kept) this.push(element);
  }
}
