import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import {
  type Inode,
  inodeSize,
  type Node,
  newBranch,
  newLeaf,
  nodeOf,
  sizeOf,
  splitIndex,
  writeNode,
} from "./node.ts";
import { parsePage, viewOf } from "./page.ts";

const PAGE_SIZE = 4096;
/** Size of the buffers that hold the inodes. */
const BUFFER_BYTES = 1 << 15;

const nodeArbitrary: fc.Arbitrary<Node> = fc
  .record({
    isLeaf: fc.boolean(),
    sizes: fc.array(
      fc.record({
        key: fc.integer({ min: 4, max: 60 }),
        value: fc.oneof(
          { weight: 6, arbitrary: fc.nat(400) },
          { weight: 1, arbitrary: fc.nat(20_000) },
        ),
        startsNewBuffer: fc.boolean(),
      }),
      { minLength: 1, maxLength: 80, size: "max" },
    ),
  })
  .map(({ isLeaf, sizes }) => {
    let bytes = new Uint8Array(BUFFER_BYTES);
    let at = 0;
    const inodes = sizes.map(({ key, value, startsNewBuffer }, index): Inode => {
      const valueSize = isLeaf ? value : 0;
      const isFull = at + key + valueSize > BUFFER_BYTES;
      if (startsNewBuffer || isFull) [bytes, at] = [new Uint8Array(BUFFER_BYTES), index];
      bytes.fill(index, at, at + key + valueSize);
      viewOf(bytes).setUint32(at, index);
      const inode = { bytes, at, keySize: key, valueSize, flags: 0, page: 0, child: undefined };
      at += key + valueSize;
      return isLeaf ? inode : { ...inode, page: 1000 + index };
    });
    const node = isLeaf ? newLeaf() : newBranch(inodes);
    node.inodes = inodes;
    return node;
  });

test("a page round-trips, and its unused space is zeroed", () => {
  assertWithSmallLimits(
    fc.property(nodeArbitrary, fc.nat(100), (node, at) => {
      const size = sizeOf(node.inodes);
      const length = Math.ceil(size / PAGE_SIZE) * PAGE_SIZE;
      const bytes = new Uint8Array(at + length + 10).fill(0xff);
      const view = viewOf(bytes);
      writeNode(node, 0, node.inodes.length, { bytes, view, at, page: 9, length }, 0);
      const page = parsePage(bytes, view, at, length, 9);
      const again = nodeOf(page);
      assert.equal(again.isLeaf, node.isLeaf);
      const contentOf = ({ bytes: b, at: start, keySize, valueSize, page: child }: Inode) => ({
        bytes: Buffer.from(b.subarray(start, start + keySize + valueSize)).toString("latin1"),
        keySize,
        child,
      });
      assert.deepEqual(again.inodes.map(contentOf), node.inodes.map(contentOf));
      assert.ok(bytes.subarray(at + size, at + length).every((byte) => byte === 0));
      assert.ok(
        bytes.subarray(at + length).every((byte) => byte === 0xff),
        "nothing is written past the page",
      );
    }),
    { numRuns: 50 },
  );
});

test("pages are filled to the requested size, and branches have at least two elements", () => {
  assertWithSmallLimits(
    fc.property(nodeArbitrary, fc.constantFrom(0.5, 0.9), (node, fill) => {
      const fillBytes = PAGE_SIZE * fill;
      let from = 0;
      while (from < node.inodes.length) {
        const end = splitIndex(node, from, PAGE_SIZE, fillBytes);
        assert.ok(end > from && end <= node.inodes.length);
        const [count, size] = [end - from, sizeOf(node.inodes, from, end)];
        if (!node.isLeaf && node.inodes.length > 1) assert.ok(count > 1, "a branch of one child");
        if (end < node.inodes.length) {
          const withNext = sizeOf(node.inodes, from, end + 1);
          assert.ok(withNext > fillBytes || !node.isLeaf, "the next element would have fit");
        }
        // A multi-page leaf includes its last element only if a separate leaf would take more
        // pages.
        if (node.isLeaf && size > PAGE_SIZE && count > 1) {
          const pages = (a: number, b: number) => Math.ceil(sizeOf(node.inodes, a, b) / PAGE_SIZE);
          assert.ok(pages(from, end) < pages(from, end - 1) + pages(end - 1, end));
          assert.ok(count === 2 || pages(from, end - 1) === 1, "more than two large values");
        }
        from = end;
      }
    }),
  );
});

test("leaves take at most 1.04 times as many pages as bbolt's, for every value size", () => {
  const fillBytes = Math.floor(0.9 * PAGE_SIZE);
  for (let valueSize = 10; valueSize <= 1 << 20; valueSize += Math.ceil(valueSize / 500)) {
    const bytes = new Uint8Array(0);
    const inode = { bytes, at: 0, keySize: 17, valueSize, flags: 0, page: 0, child: undefined };
    // bbolt fills a leaf up to the threshold, but with at least two elements.
    const perLeaf = Math.max(2, Math.floor((fillBytes - sizeOf([])) / inodeSize(inode)));
    const node = { ...newLeaf(), inodes: new Array<Inode>(4 * perLeaf).fill(inode) };
    const bboltPages = 4 * Math.ceil(sizeOf(node.inodes, 0, perLeaf) / PAGE_SIZE);
    let pages = 0;
    for (let from = 0; from < node.inodes.length; ) {
      const end = splitIndex(node, from, PAGE_SIZE, fillBytes);
      pages += Math.ceil(sizeOf(node.inodes, from, end) / PAGE_SIZE);
      from = end;
    }
    assert.ok(pages <= 1.04 * bboltPages, `${valueSize} bytes: ${pages} pages, not ${bboltPages}`);
  }
});
