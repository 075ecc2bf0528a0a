// Copies of a data directory in memory, and the damage that disks do to them.

import type { Disk } from "../../../src/io/io.ts";
import { SEGMENT_BYTES } from "../../../src/storage/wal/segment.ts";
import type { SimRandom } from "../../simulation/sim-random.ts";

const PAGE_BYTES = 4096;
const ZEROS = Buffer.alloc(256 * 1024);

/** The files under `member/`, by relative path. */
export type Image = Map<string, Buffer>;

/** Omits most of a segment's unused end, and the segments before `firstSegment`. */
export function readImage(disk: Disk, dataDir: string, firstSegment = ""): Image {
  const image: Image = new Map();
  for (const folder of ["", "snap/", "wal/"]) {
    for (const name of disk.list(`${dataDir}/member/${folder}`.slice(0, -1))) {
      const path = `${dataDir}/member/${folder}${name}`;
      const isSegment = name.endsWith(".wal");
      if (disk.isDirectory(path) || name.endsWith(".tmp") || (isSegment && name < firstSegment))
        continue;
      const file = disk.open(path, { mode: "read" });
      const chunks: Buffer[] = [];
      for (let at = 0; at < file.sizeBytes(); at += ZEROS.length) {
        const chunk = Buffer.alloc(ZEROS.length);
        chunks.push(chunk.subarray(0, file.read(chunk, at)));
        if (isSegment && chunk.equals(ZEROS)) break;
      }
      file.close();
      image.set(folder + name, Buffer.concat(chunks));
    }
  }
  return image;
}

export function writeImage(disk: Disk, dataDir: string, image: Image): void {
  disk.remove(dataDir);
  for (const folder of ["snap", "wal"]) disk.makeDirectory(`${dataDir}/member/${folder}`);
  for (const [name, bytes] of image) {
    const file = disk.open(`${dataDir}/member/${name}`, { mode: "create" });
    file.writeBlocking(bytes, 0);
    // An image omits most of a segment's preallocated space.
    if (name.endsWith(".wal") && bytes.subarray(-ZEROS.length).equals(ZEROS))
      file.truncate(SEGMENT_BYTES);
    file.close();
  }
}

/** Returns the last image, with a random share of its pages as they were in an earlier one. */
export function cutPower(images: readonly Image[], random: SimRandom): Image {
  const lostPercent = random.pick([2, 10, 50, 90]);
  const result: Image = new Map();
  for (const [name, newest] of images.at(-1)!) {
    const bytes = Buffer.from(newest);
    for (let at = 0; at < bytes.length; at += PAGE_BYTES) {
      if (random.below(100) >= lostPercent) continue;
      const page = bytes.subarray(at, at + PAGE_BYTES).fill(0);
      const older = images[random.below(images.length - 1)]!.get(name);
      if (older !== undefined) page.set(older.subarray(at, at + page.length));
    }
    result.set(name, bytes);
  }
  return result;
}

/** Returns a copy in which a few files are deleted, truncated or partly overwritten. */
export function mutate(image: Image, random: SimRandom): Image {
  const result = new Map(image);
  for (let count = 1 + random.below(3); count > 0; count--) {
    const pattern = random.pick([/\/db$/, /\/db$/, /\.wal$/, /./]);
    const names = [...result.keys()].filter(
      (name) => pattern.test(name) && result.get(name)!.length > 0,
    );
    if (names.length === 0) continue;
    const name = random.pick(names);
    const bytes = Buffer.from(result.get(name)!);
    // Page headers, meta pages and the small buckets are a tiny part of the file.
    const landmark = (): number =>
      Math.max(0, bytes.indexOf("consistent_index", random.below(bytes.length)));
    const anyPage = (): Buffer => {
      const at = random.pick([
        0,
        PAGE_BYTES % bytes.length,
        landmark(),
        ...[1, 2, 3].map(() => random.below(bytes.length)),
      ]);
      return bytes.subarray(at - (at % PAGE_BYTES)).subarray(0, PAGE_BYTES);
    };
    const flip = (page: Buffer): unknown =>
      (page[random.below(page.length)]! ^= 1 << random.below(8));
    const change = random.pick<(page: Buffer) => unknown>([
      flip,
      (page) => flip(page.subarray(0, 64)),
      (page) => page.fill(0),
      (page) => page.fill(0xff, random.below(page.length)),
      (page) => page.set(random.bytes(page.length)),
      (page) => anyPage().copy(page),
      // The page keeps its ID, which can make the tree cyclic.
      (page) => anyPage().subarray(8).copy(page.subarray(8)),
    ]);
    for (let pages = random.pick([1, 1, 3, 30]); pages > 0; pages--) change(anyPage());
    result.set(
      name,
      random.oneIn(8) ? bytes.subarray(0, random.pick([0, random.below(bytes.length)])) : bytes,
    );
    if (random.oneIn(16)) result.delete(name);
  }
  return result;
}
