// Stores backup files in a directory. All file system calls are synchronous on purpose. The server
// makes them on a dedicated worker thread, whereas asynchronous calls to a hung network mount would
// occupy the thread pool that also writes the WAL.

import * as fs from "node:fs";
import { dirname, join, resolve } from "node:path";
import { setImmediate } from "node:timers/promises";
import { hasInvalidBytes } from "../../base/byte-text.ts";
import { FileError } from "../../base/file-error.ts";
import type { FileStore } from "./file-store.ts";

const READ_BYTES = 1 << 20;

export function directoryFiles(root: string): FileStore {
  return {
    async list(directory, { after = "", limit = Infinity } = {}) {
      try {
        // Read the directory twice. If another process merges segments during the first pass, that
        // pass can miss both the merged file and the files that it replaces. The second pass then
        // sees the merged file.
        const path = join(root, directory);
        const names = new Set([...fs.readdirSync(path), ...fs.readdirSync(path)]);
        return [...names]
          .filter((name) => name > after)
          .sort()
          .slice(0, limit);
      } catch (error) {
        if (hasInvalidBytes(root)) throw new FileError("open", root, error);
        if ((error as NodeJS.ErrnoException).code === "ENOENT") return [];
        throw error;
      }
    },

    measure: async (names) =>
      names.map((name) => fs.statSync(join(root, name), { throwIfNoEntry: false })?.size ?? -1),

    read: (path) => readLocalFile(join(root, path)),

    async write(path, content) {
      const target = resolve(root, path);
      const partial = `${target}.part`;
      const firstCreated = fs.mkdirSync(dirname(target), { recursive: true, mode: 0o700 });
      // Never write through an existing name, which may be a link to another file.
      fs.rmSync(partial, { force: true });
      const descriptor = fs.openSync(partial, "wx", 0o600);
      try {
        try {
          for await (const chunk of content) fs.writeFileSync(descriptor, chunk);
          fs.fsyncSync(descriptor);
        } finally {
          fs.closeSync(descriptor);
        }
        fs.renameSync(partial, target);
      } catch (error) {
        removeFile(root, `${path}.part`);
        throw error;
      }
      // Make the directory entries of the file and of any newly created directories durable.
      // `firstCreated` is the topmost new directory, or undefined if none was created.
      for (let child = target; child.startsWith(firstCreated ?? target); child = dirname(child)) {
        syncDirectory(dirname(child));
      }
    },

    remove: async (path) => removeFile(root, path),
  };
}

/** Also removes the file's directories if they are empty, as a bucket would, but never `root`. */
function removeFile(root: string, path: string): void {
  fs.rmSync(join(root, path), { force: true });
  try {
    for (let parent = dirname(path); parent !== "."; parent = dirname(parent)) {
      fs.rmdirSync(join(root, parent));
    }
  } catch {
    // The directory has other files. Whatever else prevents its removal is harmless too.
  }
}

export async function* readLocalFile(path: string): AsyncGenerator<Uint8Array> {
  const descriptor = fs.openSync(path, "r");
  try {
    for (let leftBytes = fs.fstatSync(descriptor).size; leftBytes > 0; ) {
      const chunk = new Uint8Array(Math.min(READ_BYTES, leftBytes));
      const length = fs.readSync(descriptor, chunk);
      if (length === 0) throw new Error(`${path} was truncated while it was being read`);
      leftBytes -= length;
      yield chunk.subarray(0, length);
      // Return to the event loop between chunks. This lets the worker store the files of
      // continuous backup while it copies a large full backup.
      await setImmediate();
    }
  } finally {
    fs.closeSync(descriptor);
  }
}

function syncDirectory(path: string): void {
  const descriptor = fs.openSync(path, "r");
  try {
    fs.fsyncSync(descriptor);
  } finally {
    fs.closeSync(descriptor);
  }
}
