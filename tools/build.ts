// `npm run build`: bundles the binaries and the npm packages if their sources have changed. It does
// not check types; `npm run check` does.

import { createHash } from "node:crypto";
import { existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { commitOf } from "./bundle/commit.ts";
import { ROOT } from "./paths.ts";

const INPUT_FOLDERS = ["src", "packages/client/src", "tools/bundle"];
const INPUT_FILES = ["tools/bundle.ts", "tsconfig.json", "package-lock.json", "LICENSE", "NOTICE"];
/** Holds the fingerprint of the inputs of the last successful build. */
const STAMP = join(ROOT, "dist", ".built");

/** Builds dist/ and packages/client/dist/ unless they are up to date. */
export async function build(): Promise<void> {
  // Taken before the build, so that a file that changes meanwhile triggers another build.
  const fingerprint = fingerprintInputs();
  if (existsSync(STAMP) && readFileSync(STAMP, "utf8") === fingerprint) return;
  console.error("quorate: building …");
  rmSync(STAMP, { force: true });
  const { bundleAll } = await import("./bundle.ts");
  await bundleAll();
  writeFileSync(STAMP, fingerprint);
}

function fingerprintInputs(): string {
  const sources = INPUT_FOLDERS.flatMap((folder) =>
    readdirSync(join(ROOT, folder), { recursive: true, encoding: "utf8" })
      .filter((path) => /(?<!\.test)\.(tsx?|css|html|json)$/.test(path))
      .map((path) => join(folder, path)),
  );
  const hash = createHash("sha256").update(commitOf(ROOT));
  for (const path of [...INPUT_FILES, ...sources.sort()]) {
    hash.update(`${path} ${statSync(join(ROOT, path)).mtimeMs}\n`);
  }
  return hash.digest("hex");
}

if (process.argv[1] === fileURLToPath(import.meta.url)) await build();
