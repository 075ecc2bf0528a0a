import { readFileSync } from "node:fs";
import { embeddedFile } from "./embedded-files.ts";

/**
 * Returns the code of a worker thread, or `sourceUrl` when running from the source tree. In a
 * bundled build, the code is in the separate file `bundleName` (tools/bundle.ts). Call this at
 * startup, because an upgrade may replace that file while this process runs.
 */
export function workerSource(bundleName: string, sourceUrl: URL): string | URL {
  let content = embeddedFile(bundleName);
  if (content === undefined) {
    if (!import.meta.url.endsWith(".cjs")) return sourceUrl;
    content = readFileSync(new URL(bundleName, import.meta.url));
  }
  return Buffer.from(content).toString();
}
