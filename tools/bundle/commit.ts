// Identifies the sources of a build, so that two builds of one version can be told apart.

import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { join } from "node:path";

/** Changes elsewhere, such as those that tools/release/stamp.ts makes, do not affect the code. */
const CODE = ["src", "packages/client/src", "package-lock.json"];

/** Returns `BUILD_COMMIT` (src/base/etcd-version.ts) for the checkout in `root`. */
export function commitOf(root: string): string {
  // Otherwise, git would describe the repository into which a source archive was unpacked.
  if (!existsSync(join(root, ".git"))) return "";
  const git = (...args: string[]): string | undefined => {
    const options = { cwd: root, encoding: "utf8" } as const;
    const { status, stdout } = spawnSync("git", ["--no-optional-locks", ...args], options);
    return status === 0 ? stdout : undefined;
  };
  // A fixed length keeps the build reproducible, whereas `--short` depends on the clone's size.
  const commit = git("rev-parse", "HEAD")?.slice(0, 9);
  if (commit === undefined) return "";
  return git("status", "--porcelain", "--", ...CODE) === "" ? commit : `${commit}.dirty`;
}
