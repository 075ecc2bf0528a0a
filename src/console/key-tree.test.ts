import assert from "node:assert/strict";
import { test } from "node:test";
import {
  endOf,
  isPlaceInQueue,
  LISTING_MAX,
  type Listing,
  listKeys,
  parentsOf,
  searchKeys,
  searchOf,
} from "./key-tree.ts";

/** Answers as a store with these keys would, and counts the reads. */
function storeOf(names: readonly string[]) {
  const sorted = [...names].sort();
  const store = {
    reads: 0,
    read: async (from: string, end: string, limit: number) => {
      store.reads++;
      const isIn = (name: string): boolean => name >= from && (end === "\0" || name < end);
      return sorted
        .filter(isIn)
        .slice(0, limit)
        .map((name) => ({ name }));
    },
  };
  return store;
}

const range = (count: number, name: (at: number) => string): string[] =>
  Array.from({ length: count }, (_, at) => name(at));

test("a listing has keys and directories, and jumps over what is in them", async () => {
  const store = storeOf([
    ...range(5000, (at) => `a/many/${at}`),
    ...range(5000, (at) => `a/more/deep/${at}`),
    ...["a/key", "a/zero", "b", "a0"],
  ]);
  const { entries, next } = await listKeys("a/", "", store.read);
  const names = entries.map(({ name, found }) => `${name}${found === undefined ? " …" : ""}`);
  assert.deepEqual(names, ["a/key", "a/many/ …", "a/more/ …", "a/zero"]);
  assert.equal(next, undefined);
  assert.ok(store.reads <= 4, `${store.reads} reads`);
});

test("a long directory is listed in parts, each key once", async () => {
  const names = range(1234, (at) => `k${String(at).padStart(5, "0")}`);
  const store = storeOf(names);
  const seen: string[] = [];
  let from: string | undefined = "";
  while (from !== undefined) {
    const listing: Listing<unknown> = await listKeys("", from, store.read);
    assert.ok(listing.entries.length <= LISTING_MAX);
    for (const { name } of listing.entries) seen.push(name);
    from = listing.next;
  }
  assert.deepEqual(seen, names);
});

test("many small directories cost few reads", async () => {
  const store = storeOf(range(5000, (at) => `n${String(at >> 3).padStart(3, "0")}/${at}`));
  const first = await listKeys("", "", store.read);
  assert.deepEqual([first.entries.length, first.next, store.reads], [LISTING_MAX, "n200/", 3]);
  const second = await listKeys("", first.next!, store.read);
  assert.equal(second.entries[0]!.name, "n200/");
});

test("a prefix may end inside a name", async () => {
  const { read } = storeOf(["config/api", "config/app/1", "config/app/2", "config/b"]);
  const { entries } = await listKeys("config/ap", "", read);
  assert.deepEqual(
    entries.map(({ name }) => name),
    ["config/api", "config/app/"],
  );
});

test("the end of a prefix is the first key behind it", () => {
  assert.equal(endOf("a/"), "a0");
  assert.equal(endOf("a\xff\xff"), "b");
  assert.equal(endOf(""), "\0");
  assert.equal(endOf("\xff"), "\0");
});

test("the directories above a key begin with the outermost one", () => {
  assert.deepEqual(parentsOf("/registry/pods/a"), ["/", "/registry/", "/registry/pods/"]);
  assert.deepEqual(parentsOf("/registry/"), ["/"]);
  assert.deepEqual(parentsOf("a"), []);
});

test("the name of a place in a queue ends with its lease", () => {
  assert.ok(isPlaceInQueue("lock/694d5765fc71500b", "7587817042727751691"));
  assert.ok(!isPlaceInQueue("lock/1", "7587817042727751691"));
  assert.ok(isPlaceInQueue("lock/694d5765fc71500b"));
  assert.ok(!isPlaceInQueue("lock/1"));
});

test("a search finds each key with the text once, in parts of a limited size", async () => {
  const names = range(12_000, (at) => `web/${at % 20 === 0 ? "Web" : "db"}-${at}`);
  const store = storeOf([...names, "other/web"]);
  const found: string[] = [];
  let total = 0;
  for (let from: string | undefined = "web/"; from !== undefined; ) {
    const part = await searchKeys({ prefix: "web/", text: "wEb" }, from, store.read);
    assert.ok(part.names.length <= LISTING_MAX && part.count <= 5000);
    for (const name of part.names) found.push(name);
    total += part.count;
    from = part.next;
  }
  assert.deepEqual(found, names.filter((name) => name.includes("Web")).sort());
  assert.equal(total, names.length);
});

test("a search stays in the deepest directory of the typed text that exists", async () => {
  const { read } = storeOf(["/pods/shop/web-1"]);
  assert.deepEqual(await searchOf("/pods/web", read), { prefix: "/pods/", text: "web" });
  assert.deepEqual(await searchOf("/shop/web", read), { prefix: "/", text: "shop/web" });
  assert.deepEqual(await searchOf("shop/", read), { prefix: "", text: "shop/" });
});
