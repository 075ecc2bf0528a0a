// Lets the commands that need random access to a snapshot read a compressed one.

import { randomUUID } from "node:crypto";
import { tmpdir } from "node:os";
import { FileError } from "../../base/file-error.ts";
import type { Disk, File } from "../../io/io.ts";
import { decompress, isGzip } from "../../storage/backup/compression.ts";
import { Exit, ExitCode } from "../common/exit.ts";

const READ_BYTES = 1 << 20;

/**
 * If `path` is a gzip file, returns a temporary file with its content, which the caller must close.
 * Otherwise returns undefined, and leaves it to the caller to report a path that is not a file.
 * @throws Error if the file is corrupted; Exit if the temporary file cannot be written
 */
export async function decompressIfNeeded(disk: Disk, path: string): Promise<File | undefined> {
  if (!disk.exists(path) || disk.isDirectory(path)) return undefined;
  const source = disk.open(path, { mode: "read" });
  try {
    const magic = new Uint8Array(2);
    source.read(magic, 0);
    return isGzip(magic) ? await decompressToTemporaryFile(disk, source) : undefined;
  } finally {
    source.close();
  }
}

async function decompressToTemporaryFile(disk: Disk, source: File): Promise<File> {
  const path = `${tmpdir()}/quorate-${randomUUID()}.db`;
  let file: File | undefined;
  try {
    file = disk.open(path, { mode: "create" });
    // Without a name, the file and the secrets in it cannot outlive a killed process.
    disk.remove(path);
    let sizeBytes = 0;
    for await (const chunk of decompress(chunksOf(source))) {
      file.writeBlocking(chunk, sizeBytes);
      sizeBytes += chunk.length;
    }
    return file;
  } catch (error) {
    file?.close();
    if (!(error instanceof FileError && error.path === path)) throw error;
    const advice = "set TMPDIR to a writable directory with space for the database";
    const text = `failed to decompress ${source.path}: ${error.message}; ${advice}`;
    throw new Exit(ExitCode.Error, text);
  }
}

function* chunksOf(file: File): Generator<Uint8Array> {
  for (let position = 0; ; position += READ_BYTES) {
    const chunk = new Uint8Array(READ_BYTES);
    const lengthBytes = file.read(chunk, position);
    yield chunk.subarray(0, lengthBytes);
    if (lengthBytes < READ_BYTES) return;
  }
}
