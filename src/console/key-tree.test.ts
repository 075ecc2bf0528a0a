import assert from "node:assert/strict";
import { test } from "node:test";
import {
  isLockKey,
  type Listing,
  listKeys,
  MAX_PAGE_ENTRIES,
  parentPrefixes,
  planSearch,
  prefixEnd,
  searchKeys,
} from "./key-tree.ts";

/** A fake store with these keys that counts its reads. */
function fakeStore(names: readonly string[]) {
  const sorted = [...names].sort();
  const store = {
    reads: 0,
    read: async (from: string, end: string, limit: number) => {
      store.reads++;
      const isInRange = (name: string): boolean => name >= from && (end === "\0" || name < end);
      return sorted.filter(isInRange).slice(0, limit);
    },
  };
  return store;
}

const range = (count: number, name: (i: number) => string): string[] =>
  Array.from({ length: count }, (_, i) => name(i));

test("a listing returns keys and directories, and skips the contents of directories", async () => {
  const store = fakeStore([
    ...range(5000, (i) => `a/many/${i}`),
    ...range(5000, (i) => `a/more/deep/${i}`),
    "a/key",
    "a/zero",
    "b",
    "a0",
  ]);
  const { entries, next } = await listKeys("a/", "", store.read);
  const names = entries.map(({ name, isDirectory }) => `${name}${isDirectory ? " …" : ""}`);
  assert.deepEqual(names, ["a/key", "a/many/ …", "a/more/ …", "a/zero"]);
  assert.equal(next, undefined);
  assert.ok(store.reads <= 4, `${store.reads} reads`);
});

test("a long directory is paginated without duplicates or gaps", async () => {
  const names = range(1234, (i) => `k${String(i).padStart(5, "0")}`);
  const store = fakeStore(names);
  const seen: string[] = [];
  let from: string | undefined = "";
  while (from !== undefined) {
    const listing: Listing = await listKeys("", from, store.read);
    assert.ok(listing.entries.length <= MAX_PAGE_ENTRIES);
    for (const { name } of listing.entries) seen.push(name);
    from = listing.next;
  }
  assert.deepEqual(seen, names);
});

test("many small directories need only a few reads", async () => {
  const store = fakeStore(range(5000, (i) => `n${String(i >> 3).padStart(3, "0")}/${i}`));
  const first = await listKeys("", "", store.read);
  assert.deepEqual([first.entries.length, first.next, store.reads], [MAX_PAGE_ENTRIES, "n200/", 3]);
  const second = await listKeys("", first.next!, store.read);
  assert.equal(second.entries[0]!.name, "n200/");
});

test("a prefix may end inside a name", async () => {
  const { read } = fakeStore(["config/api", "config/app/1", "config/app/2", "config/b"]);
  const { entries } = await listKeys("config/ap", "", read);
  assert.deepEqual(
    entries.map(({ name }) => name),
    ["config/api", "config/app/"],
  );
});

test("the range end of a prefix is the first key after it", () => {
  assert.equal(prefixEnd("a/"), "a0");
  assert.equal(prefixEnd("a\xff\xff"), "b");
  assert.equal(prefixEnd(""), "\0");
  assert.equal(prefixEnd("\xff"), "\0");
});

test("parent prefixes are returned outermost first", () => {
  assert.deepEqual(parentPrefixes("/registry/pods/a"), ["/", "/registry/", "/registry/pods/"]);
  assert.deepEqual(parentPrefixes("/registry/"), ["/"]);
  assert.deepEqual(parentPrefixes("a"), []);
});

test("a lock key ends with its lease ID", () => {
  assert.ok(isLockKey("lock/694d5765fc71500b", "7587817042727751691"));
  assert.ok(!isLockKey("lock/1", "7587817042727751691"));
  assert.ok(isLockKey("lock/694d5765fc71500b"));
  assert.ok(!isLockKey("lock/1"));
});

test("a search returns each match once, in bounded pages", async () => {
  const names = range(12_000, (i) => `web/${i % 20 === 0 ? "Web" : "db"}-${i}`);
  const store = fakeStore([...names, "other/web"]);
  const found: string[] = [];
  let total = 0;
  for (let from: string | undefined = "web/"; from !== undefined; ) {
    const page = await searchKeys({ prefix: "web/", text: "wEb" }, from, store.read);
    assert.ok(page.matches.length <= MAX_PAGE_ENTRIES && page.scanned <= 5000);
    for (const name of page.matches) found.push(name);
    total += page.scanned;
    from = page.next;
  }
  assert.deepEqual(found, names.filter((name) => name.includes("Web")).sort());
  assert.equal(total, names.length);
});

test("a search is limited to the deepest existing directory in the input", async () => {
  const { read } = fakeStore(["/pods/shop/web-1"]);
  assert.deepEqual(await planSearch("/pods/web", read), { prefix: "/pods/", text: "web" });
  assert.deepEqual(await planSearch("/shop/web", read), { prefix: "/", text: "shop/web" });
  assert.deepEqual(await planSearch("shop/", read), { prefix: "", text: "shop/" });
});
