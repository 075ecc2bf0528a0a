// Overrides the WAL segment size per simulated disk, because a run would never fill a 64 MB
// production segment. The size is not a member option, so this module patches `Wal`.

import type { Disk } from "../../../src/io/io.ts";
import { Wal, type WalOptions } from "../../../src/storage/wal/wal.ts";

const sizes = new WeakMap<Disk, number>();

const { create, openSteps } = Wal;
const withSize = (options: WalOptions): WalOptions => {
  const segmentBytes = sizes.get(options.disk);
  return segmentBytes === undefined ? options : { ...options, segmentBytes };
};
Wal.create = (options, metadata) => create(withSize(options), metadata);
// `Wal.open` calls `openSteps`, so this covers both.
Wal.openSteps = (options, from, readOptions) => openSteps(withSize(options), from, readOptions);

export function setWalSegmentBytes(disk: Disk, segmentBytes: number): void {
  sizes.set(disk, segmentBytes);
}
