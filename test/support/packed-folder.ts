// Packs a data directory into one small gzipped JSON file. Trailing zeros are omitted, because they
// make up most of a WAL segment.

import { mkdirSync, readdirSync, readFileSync, truncateSync, writeFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { gunzipSync, gzipSync } from "node:zlib";

interface PackedFile {
  readonly path: string;
  readonly sizeBytes: number;
  /** The content without trailing zeros, in base64. */
  readonly content: string;
}

export function packFolder(folder: string, target: string): void {
  const files = readdirSync(folder, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => packFile(folder, join(entry.parentPath ?? entry.path, entry.name)));
  writeFileSync(target, gzipSync(JSON.stringify(files), { level: 9 }));
}

function packFile(folder: string, path: string): PackedFile {
  const all = readFileSync(path);
  let end = all.length;
  while (end > 0 && all[end - 1] === 0) end--;
  const content = all.toString("base64", 0, end);
  return { path: relative(folder, path), sizeBytes: all.length, content };
}

export function unpackFolder(source: string, folder: string): void {
  const files = JSON.parse(gunzipSync(readFileSync(source)).toString()) as PackedFile[];
  for (const { path, sizeBytes, content } of files) {
    const target = join(folder, path);
    mkdirSync(dirname(target), { recursive: true });
    writeFileSync(target, Buffer.from(content, "base64"));
    truncateSync(target, sizeBytes);
  }
}
