import type { Disk } from "../../src/io/io.ts";

/** Returns the current contents of a file. */
export function contentOf(disk: Disk, path: string): Uint8Array {
  const file = disk.open(path, { mode: "read" });
  const bytes = new Uint8Array(file.sizeBytes());
  file.read(bytes, 0);
  file.close();
  return bytes;
}

/** Replaces a file, as an operator would when restoring an older copy. */
export function replaceFile(disk: Disk, path: string, bytes: Uint8Array): void {
  disk.remove(path);
  const file = disk.open(path, { mode: "create" });
  file.writeBlocking(bytes, 0);
  file.syncBlocking();
  file.close();
}
