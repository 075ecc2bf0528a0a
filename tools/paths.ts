// Locations that several tools share.

import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

/** Absolute path of the repository. */
export const ROOT: string = dirname(dirname(fileURLToPath(import.meta.url)));

/** Arguments that make a child `node` process able to import TypeScript. */
export const TYPESCRIPT_ARGS: readonly string[] = ["--import", join(ROOT, "tools", "register.js")];
