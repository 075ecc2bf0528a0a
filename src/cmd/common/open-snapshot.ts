// Opens the file that a command takes as a snapshot: one from `etcdctl snapshot save`, a copy of a
// member's database, or an automatic backup. The content decides the format, and not the name.

import { randomUUID } from "node:crypto";
import { statSync } from "node:fs";
import { tmpdir } from "node:os";
import { FileError, isMediaError } from "../../base/file-error.ts";
import { latin1 } from "../../base/latin1.ts";
import { shellWord } from "../../base/printable.ts";
import type { Disk, File } from "../../io/io.ts";
import { writeChunks } from "../../storage/backup/backup.ts";
import { decompress, isGzip } from "../../storage/backup/compression.ts";
import { Exit, ExitCode } from "./exit.ts";

const READ_BYTES = 1 << 20;
/** The start of a file of the `age` tool, in its binary and its armored form. */
const AGE_HEADER = /^(age-encryption\.org\/|-----BEGIN AGE )/;
/** @fixed Covers `AGE_HEADER`. */
const HEADER_BYTES = 32;

/**
 * Returns a file with the uncompressed content, which the caller must close. With `salvagePath`, a
 * compressed file is decompressed to that path, as far as it is intact, and the caller removes it.
 * @throws Error if the gzip stream is corrupted; Exit or FileError for any other problem
 */
export async function openSnapshot(disk: Disk, path: string, salvagePath?: string): Promise<File> {
  const stats = statSync(path, { throwIfNoEntry: false });
  // Reading a snapshot needs random access.
  if (path === "-" || (stats !== undefined && !stats.isFile())) {
    const text = `${path} is not a regular file; save the snapshot to a file first`;
    throw new Exit(ExitCode.Error, text);
  }
  const source = disk.open(path, { mode: "read" });
  let isReturned = false;
  try {
    const header = readHeader(source);
    if (isGzip(header)) return await decompressFile(disk, source, salvagePath);
    if (AGE_HEADER.test(latin1(header))) {
      const command = `age -d -i KEY_FILE -o FILE ${shellWord(path)}`;
      throw new Exit(ExitCode.Error, `${path} is encrypted; decrypt it first, with "${command}"`);
    }
    isReturned = true;
    return source;
  } finally {
    if (!isReturned) source.close();
  }
}

function readHeader(file: File): Uint8Array {
  const header = new Uint8Array(HEADER_BYTES);
  try {
    file.read(header, 0);
  } catch (error) {
    // A database has a second meta page, from which `etcdutl recover` can still salvage it.
    if (!isMediaError(error)) throw error;
  }
  return header;
}

async function decompressFile(disk: Disk, source: File, salvagePath?: string): Promise<File> {
  const path = salvagePath ?? `${tmpdir()}/quorate-${randomUUID()}.db`;
  let file: File | undefined;
  try {
    file = disk.open(path, { mode: "create" });
    // Without a name, the file and the secrets in it cannot outlive a killed process.
    if (salvagePath === undefined) disk.remove(path);
    await writeChunks(file, decompress(chunksOf(source)));
    return file;
  } catch (error) {
    const isOwnFailure = error instanceof FileError && error.path === path;
    if (salvagePath !== undefined && file !== undefined && !isOwnFailure) return file;
    file?.close();
    if (!isOwnFailure || salvagePath !== undefined) throw error;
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
