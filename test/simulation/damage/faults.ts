// Damage to the files of a stopped member.

import { DATABASE, overwriteFile, PAGE_BYTES } from "../corruption.ts";
import type { SimDisk } from "../sim-disk.ts";
import type { SimRandom } from "../sim-random.ts";

const MEMBER = "/data/member";
export const WAL: string = `${MEMBER}/wal`;

/** The contents of etcd's files, by path. */
export type Image = Map<string, Buffer>;

export function imageOf(disk: SimDisk): Image {
  const files = [...disk.contentsOf(MEMBER)].filter(([name]) => /(\.wal|\.snap|\/db)$/.test(name));
  files.sort(([left], [right]) => (left < right ? -1 : 1));
  return new Map(files.map(([name, bytes]) => [`${MEMBER}/${name}`, Buffer.from(bytes.buffer)]));
}

export function writeImage(disk: SimDisk, image: Image): void {
  for (const path of imageOf(disk).keys()) if (!image.has(path)) disk.remove(path);
  for (const [path, bytes] of image) overwriteFile(disk, path, bytes);
  for (const directory of [WAL, `${MEMBER}/snap`]) disk.syncDirectory(directory);
}

export function segmentsOf(image: Image): string[] {
  return [...image.keys()].filter((path) => path.endsWith(".wal"));
}

export interface Target {
  /** The fault changes this image. */
  readonly image: Image;
  /** Earlier images of the same disk, oldest first. */
  readonly history: readonly Image[];
  readonly random: SimRandom;
  /** Chooses a file among `paths`, and an offset in it. */
  readonly aim: (paths: readonly string[]) => readonly [bytes: Buffer, offset: number];
}

function flipBit([bytes, offset]: readonly [Buffer, number], random: SimRandom): void {
  bytes[offset]! ^= 1 << random.below(8);
}

function zeroPages([bytes, offset]: readonly [Buffer, number], count: number): void {
  const start = offset - (offset % PAGE_BYTES);
  bytes.subarray(start, start + count * PAGE_BYTES).fill(0);
}

/** A power cut on a disk that acknowledges flushes early: each page may have an earlier version. */
function loseFlushedWrites({ image, history, random }: Target, paths: readonly string[]): void {
  const recent = history.slice(-1 - random.below(3));
  const percent = random.pick([10, 50, 90]);
  for (const path of paths) {
    const bytes = image.get(path) ?? Buffer.alloc(0);
    for (let at = 0; at < bytes.length; at += PAGE_BYTES) {
      if (random.below(100) >= percent) continue;
      const page = bytes.subarray(at, at + PAGE_BYTES).fill(0);
      random
        .pick(recent)
        .get(path)
        ?.subarray(at, at + page.length)
        .copy(page);
    }
  }
}

export type FaultName =
  | `wal-${"bit" | "hole" | "tail-lost" | "empty" | "segment-missing"}`
  | `db-${"missing" | "empty" | "truncated" | "page-zeroed" | "bit" | "old" | "lost-flushes"}`
  | ("snap-empty" | "lost-flushes");

export const FAULTS: Record<FaultName, (target: Target) => unknown> = {
  "wal-bit": ({ image, aim, random }) => flipBit(aim(segmentsOf(image)), random),
  "wal-hole": ({ image, aim }) => zeroPages(aim(segmentsOf(image)), 1),
  "wal-tail-lost": ({ image, aim }) => zeroPages(aim(segmentsOf(image).slice(-1)), Infinity),
  "wal-empty": ({ image }) => image.set(segmentsOf(image).at(-1)!, Buffer.alloc(0)),
  // A directory without any file would be a new member's.
  "wal-segment-missing": ({ image, random }) =>
    segmentsOf(image).length > 1 && image.delete(random.pick(segmentsOf(image))),
  "snap-empty": ({ image }) => {
    for (const path of image.keys()) if (path.endsWith(".snap")) image.set(path, Buffer.alloc(0));
  },
  "db-missing": ({ image }) => image.delete(DATABASE),
  "db-empty": ({ image }) => image.set(DATABASE, Buffer.alloc(0)),
  "db-truncated": ({ image, aim }) => {
    const [bytes, offset] = aim([DATABASE]);
    image.set(DATABASE, bytes.subarray(0, offset));
  },
  "db-page-zeroed": ({ aim }) => zeroPages(aim([DATABASE]), 1),
  "db-bit": ({ aim, random }) => flipBit(aim([DATABASE]), random),
  "db-old": ({ image, history, random }) =>
    image.set(DATABASE, Buffer.from(random.pick(history).get(DATABASE)!)),
  "db-lost-flushes": (target) => loseFlushedWrites(target, [DATABASE]),
  "lost-flushes": (target) => loseFlushedWrites(target, [...target.image.keys()]),
};
