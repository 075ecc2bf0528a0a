import { readFileSync } from "node:fs";

/** Reads a system file, such as one under /proc. Returns "" if this system does not have it. */
export function readOrEmpty(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return "";
  }
}
