// Measures the backups in a directory for a member that has no backup worker.

import { stat } from "node:fs/promises";
import { join } from "node:path";
import type { MeasureFiles } from "../../additions/backup/backup-store.ts";

export function measureFilesIn(directory: string): MeasureFiles {
  // One file at a time, because each call to a hung mount occupies a thread of the pool.
  const measure = async (names: readonly string[]): Promise<number[]> => {
    const sizes: number[] = [];
    for (const name of names) {
      const { size } = await stat(join(directory, name)).catch((error: NodeJS.ErrnoException) => {
        if (error.code !== "ENOENT") throw error;
        return { size: -1 };
      });
      sizes.push(size);
    }
    return sizes;
  };
  return (names, done) => void measure(names).then(done, done);
}
