// Lists the files that a command left on the disk, with their permissions.

import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";

/** `$ files .db .part`: lists the files of the folder with one of these extensions. */
export function listFiles(directory: string, extensions: readonly string[]): string[] {
  const names = readdirSync(directory).filter((name) =>
    extensions.some((end) => name.endsWith(end)),
  );
  return ["files:", ...names.sort().map((name) => `| ${name}  ${mode(join(directory, name))}`)];
}

/** Every member of Quorate writes these, and etcd ignores them. See docs/internals/storage.md. */
const OWN_FILES = ["quorate-events", "quorate-started"];

/** `$ tree r1`: lists everything under the directory, except `OWN_FILES`. */
export function listTree(directory: string): string[] {
  const lines: string[] = [];
  const visit = (path: string, label: string): void => {
    lines.push(`| ${label}/  ${mode(path)}`);
    const entries = readdirSync(path, { withFileTypes: true });
    entries.sort((a, b) => (a.name < b.name ? -1 : 1));
    const prefix = label === "" ? "" : `${label}/`;
    for (const entry of entries) {
      if (!entry.isFile() || OWN_FILES.includes(entry.name)) continue;
      lines.push(`| ${prefix}${entry.name}  ${mode(join(path, entry.name))}`);
    }
    for (const entry of entries) {
      if (entry.isDirectory()) visit(join(path, entry.name), prefix + entry.name);
    }
  };
  try {
    visit(directory, "");
  } catch {
    return ["tree: none"];
  }
  return ["tree:", ...lines];
}

function mode(path: string): string {
  return `mode ${(statSync(path).mode & 0o777).toString(8)}`;
}
