import assert from "node:assert/strict";
import { test } from "node:test";
import { findRevision, newFoundRecord } from "../revision-search.ts";
import { BucketView } from "./bucket.ts";
import { Db, emptyFile } from "./db.ts";
import { newBranch, writeNode } from "./node.ts";
import { viewOf } from "./page.ts";
import { scanBucket } from "./scan.ts";
import { Tree } from "./tree.ts";

const PAGE_SIZE = 4096;
const ROOT = 3;
const KEY = new Uint8Array(17);

/** Opens a file whose root is a branch page that has itself as its child. */
function openCyclic(): Db {
  const bytes = emptyFile(PAGE_SIZE);
  const inode = { bytes: KEY, at: 0, keySize: 17, valueSize: 0, flags: 0, page: ROOT };
  const target = {
    bytes,
    view: viewOf(bytes),
    at: ROOT * PAGE_SIZE,
    page: ROOT,
    length: PAGE_SIZE,
  };
  writeNode(newBranch([{ ...inode, child: undefined }]), 0, 1, target, 0);
  return new Db({
    sizeBytes: () => bytes.length,
    read(into, position) {
      into.set(bytes.subarray(position, position + into.length));
      return into.length;
    },
  });
}

const WALKS: Record<string, (bucket: BucketView, tree: Tree) => unknown> = {
  get: (bucket) => bucket.get(KEY),
  height: (bucket) => bucket.height,
  scan: (bucket) => scanBucket(bucket, null, () => true),
  findRevision: (bucket) => findRevision(bucket, 1, 0, newFoundRecord()),
  put: (_, tree) => tree.put(KEY, 0, KEY.length, 0),
  append: (_, tree) => tree.append(KEY, 0, KEY.length, 0),
};

for (const [name, walk] of Object.entries(WALKS)) {
  test(`${name} reports a cycle of branch pages as corruption instead of looping`, () => {
    const db = openCyclic();
    const bucket = new BucketView(db.cache, { root: ROOT, sequence: 0, inline: undefined });
    const tree = new Tree(db.begin(), ROOT, 0.5);
    assert.throws(() => walk(bucket, tree), { name: "BoltError", message: /form a cycle/ });
  });
}
