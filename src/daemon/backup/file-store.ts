import type { ListOptions } from "../../additions/backup/backup-store.ts";

/** Stores files in a directory or an object storage bucket. See `BackupStore` for the semantics. */
export interface FileStore {
  list(directory: string, options?: ListOptions): Promise<string[]>;
  /** See `MeasureFiles`. */
  readonly measure: (names: readonly string[]) => Promise<number[]>;
  read(path: string): AsyncIterable<Uint8Array>;
  write(path: string, content: AsyncIterable<Uint8Array>): Promise<void>;
  /** Removes a file, and subdirectories that become empty. The file need not exist. */
  remove(path: string): Promise<void>;
}
