import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../test/simulation/world.ts";
import { Prefetcher } from "./prefetcher.ts";

/** Returns a prefetcher for a file that is never cached. The test completes each fetch manually. */
function coldPrefetcher() {
  const world = new SimWorld(1);
  const { disk } = world.machine(1n);
  const file = disk.open("/db", { mode: "create" });
  file.write(new Uint8Array(8), 0, () => {});
  world.runFor(1000);
  disk.hasColdCache = true;
  const fetches: (() => void)[] = [];
  const prefetcher = new Prefetcher(file, (_position, _length, done) => fetches.push(done));
  const read = (page: number) => prefetcher.read(new Uint8Array(8), page * 4096);
  const attempt = (page: number) => prefetcher.tryNonBlocking(() => read(page));
  return { disk, fetches, prefetcher, read, attempt };
}

test("a page that was missed twice is fetched once, and the next attempt succeeds", () => {
  const { fetches, prefetcher, attempt } = coldPrefetcher();
  const results = [attempt(1), attempt(1)];
  prefetcher.afterPrefetch(() => results.push(attempt(1)));
  assert.deepEqual(results, [false, false]);
  fetches.shift()!();
  assert.deepEqual([results, fetches], [[false, false, true], []]);
});

test("four fetches run at a time, and each reader resumes once, after its page is fetched", () => {
  const { fetches, prefetcher, attempt } = coldPrefetcher();
  const pages = [...Array(20).keys()];
  const continued: number[] = [];
  for (const page of pages) {
    attempt(page);
    prefetcher.afterPrefetch(() => continued.push(attempt(page) ? page : -1));
  }
  prefetcher.afterPrefetch(() => continued.push(99));
  assert.equal(continued.pop(), 99, "a reader without a miss does not wait");
  for (; fetches.length > 0; fetches.pop()!()) assert.ok(fetches.length <= 4);
  assert.deepEqual(
    continued.toSorted((a, b) => a - b),
    pages,
  );
});

test("a reader gets the I/O error of an unreadable page, and later reads block as usual", () => {
  const { disk, fetches, read, attempt } = coldPrefetcher();
  disk.failAt("read", 1, "EIO");
  assert.equal(attempt(1), false);
  fetches.shift()!();
  assert.throws(() => attempt(1), /i\/o error/);
  read(2);
  assert.deepEqual([disk.blockedReadCount, fetches], [1, []]);
});

test("a page that was fetched and evicted again does not block an attempt", () => {
  const { disk, fetches, attempt } = coldPrefetcher();
  assert.equal(attempt(0), false);
  disk.cachedPages.add(0);
  fetches.shift()!();
  disk.cachedPages.clear();
  assert.deepEqual([attempt(0), disk.blockedReadCount], [false, 0]);
});

test("attempts block on the disk when the queue is full", () => {
  const { attempt } = coldPrefetcher();
  for (let page = 0; !attempt(page); page++) assert.ok(page < 20_000);
});
