import { readFileSync, statSync } from "node:fs";
import { KeyedMap } from "../../base/keyed-map.ts";

const pipeContents = new KeyedMap<string, Buffer>();

/**
 * Reads a certificate, key or revocation list. These files are read repeatedly to pick up
 * rotations, but a pipe such as `--cacert <(command)` can be read only once, so the content of a
 * pipe is cached.
 *
 * @throws Error if the file is unreadable
 */
export function readTlsFile(path: string): Buffer {
  const cached = pipeContents.get(path);
  if (cached !== undefined) return cached;
  const content = readFileSync(path);
  if (!statSync(path).isFile()) pipeContents.set(path, content);
  return content;
}
