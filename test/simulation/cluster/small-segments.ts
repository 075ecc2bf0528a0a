// Makes WAL segments small on simulated disks. In production they have 64 MB, which a simulated run
// would never fill. The product has no option for it, so this file replaces the size.

import type { Disk } from "../../../src/io/io.ts";
import { Wal, type WalOptions } from "../../../src/storage/wal/wal.ts";

const sizes = new WeakMap<Disk, number>();

const { create, openSteps } = Wal;
const withSize = (options: WalOptions): WalOptions => {
  const segmentBytes = sizes.get(options.disk);
  return segmentBytes === undefined ? options : { ...options, segmentBytes };
};
Wal.create = (options, metadata) => create(withSize(options), metadata);
// Every start goes through this one, `Wal.open` too.
Wal.openSteps = (options, from, readOptions) => openSteps(withSize(options), from, readOptions);

export function useSegments(disk: Disk, segmentBytes: number): void {
  sizes.set(disk, segmentBytes);
}
