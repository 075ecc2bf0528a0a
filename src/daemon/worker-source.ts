import { readFileSync } from "node:fs";
import { embeddedFile } from "../io/embedded-files.ts";

/**
 * Returns a worker's source code, or `sourceUrl` when running from source. In a bundle the worker
 * is the separate file `bundleName` (tools/bundle.ts). Call this at startup, because an upgrade may
 * replace that file while this process runs.
 */
export function workerSource(bundleName: string, sourceUrl: URL): string | URL {
  let content = embeddedFile(bundleName);
  if (content === undefined) {
    if (!import.meta.url.endsWith(".cjs")) return sourceUrl;
    content = readFileSync(new URL(bundleName, import.meta.url));
  }
  return Buffer.from(content).toString();
}
