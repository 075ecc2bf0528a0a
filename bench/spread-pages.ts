// Rewrites a bbolt file so that it has many free pages: each page ID is multiplied by `stride`, and
// the pages in between are free. The result is a sparse file with the same logical contents.
//
//   before  │m│m│1│2│3│4│…            after  │m│m│1│ free … │2│ free … │3│ free … │4│ …
//
// `m` is a meta page, which stays in place. The digits are the pages of the tree.

import { closeSync, ftruncateSync, openSync, readFileSync, writeSync } from "node:fs";
import {
  encodeMetaPage,
  FREELIST_ABSENT,
  type Meta,
  readNewestMeta,
} from "../src/storage/bolt/meta.ts";
import {
  BUCKET_ELEMENT,
  ELEMENT_BYTES,
  PAGE_HEADER_BYTES,
  type Page,
  parsePage,
  readHeader,
  readUint64,
  viewOf,
  writeUint64,
} from "../src/storage/bolt/page.ts";

const META_PAGES = 2;

/** Rewrites `path` and returns the number of free pages. */
export function spreadPages(path: string, stride: number): number {
  const bytes = new Uint8Array(readFileSync(path));
  const meta = readNewestMeta({
    read(target, position) {
      const part = bytes.subarray(position, position + target.length);
      target.set(part);
      return part.length;
    },
    sizeBytes: () => bytes.length,
  });
  const newIdOf = (page: number): number => META_PAGES + (page - META_PAGES) * stride;
  const output = openSync(path, "w");
  let usedCount = META_PAGES;
  const move = (id: number): void => {
    const at = id * meta.pageSize;
    const { overflow } = readHeader(viewOf(bytes), at);
    if (overflow >= stride) throw new Error(`page ${id} and its overflow do not fit`);
    const length = (overflow + 1) * meta.pageSize;
    usedCount += overflow + 1;
    const copy = bytes.slice(at, at + length);
    const page = parsePage(copy, viewOf(copy), 0, length, id);
    for (const { offset, child } of childrenOf(page)) {
      move(child);
      writeUint64(page.view, offset, newIdOf(child));
    }
    writeUint64(page.view, 0, newIdOf(id));
    writeSync(output, copy, 0, length, newIdOf(id) * meta.pageSize);
  };
  move(meta.root);
  const pageCount = newIdOf(meta.pageCount);
  const root = newIdOf(meta.root);
  const spread: Meta = { ...meta, root, pageCount, freelist: FREELIST_ABSENT };
  for (const page of [0, 1]) {
    // Both meta pages get the same root, because the older tree no longer exists.
    // bbolt stores an even transaction ID in page 0, and an odd one in page 1.
    const txid = meta.txid + ((meta.txid + page) % 2);
    writeSync(
      output,
      encodeMetaPage({ ...spread, txid }, page),
      0,
      undefined,
      page * meta.pageSize,
    );
  }
  ftruncateSync(output, pageCount * meta.pageSize);
  closeSync(output);
  return pageCount - usedCount;
}

/** Yields each child's page ID, and the offset in `page` at which that ID is stored. */
function* childrenOf(page: Page): Generator<{ offset: number; child: number }> {
  for (let index = 0; index < page.count; index++) {
    if (!page.isLeaf) {
      // The page ID follows the element's 4-byte key offset and 4-byte key size.
      const offset = PAGE_HEADER_BYTES + index * ELEMENT_BYTES + 8;
      yield { offset, child: page.child(index) };
    } else if ((page.elementFlags(index) & BUCKET_ELEMENT) !== 0) {
      const offset = page.keyStart(index) + page.keySize(index);
      const child = readUint64(page.view, offset);
      // An inline bucket has root page 0.
      if (child !== 0) yield { offset, child };
    }
  }
}
