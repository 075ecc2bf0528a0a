// Metadata and helpers that all release artifacts share.

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { ROOT } from "../paths.ts";
import { run } from "../run.ts";

/** CPU architectures, as Debian and OCI name them. */
export type Architecture = "amd64" | "arm64";

export const BINARIES = ["etcd", "etcdctl", "etcdutl"] as const;

/** Unix time of the commit. Every archived file gets it, so that releases are reproducible. */
export const SOURCE_DATE_EPOCH: number = Number(
  execFileSync("git", ["log", "-1", "--format=%ct"], { cwd: ROOT, encoding: "utf8" }),
);

export function sha256(content: Uint8Array): string {
  return createHash("sha256").update(content).digest("hex");
}

/**
 * xz stores the three copies of the executable once, provided that its dictionary is larger than
 * the executable, and that it does not split the input between threads. Unpacking needs as much
 * memory as the dictionary. test/e2e/install.ts checks the size.
 */
const XZ_OPT = "--threads=1 --lzma2=preset=1,dict=192MiB";

/** Writes a reproducible tar archive of `path` in `folder`. The suffix selects the compression. */
export function createArchive(file: string, folder: string, path = "."): void {
  const reproducible = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner"];
  const args = [...reproducible, `--mtime=@${SOURCE_DATE_EPOCH}`, "--auto-compress"];
  run("tar", [...args, "-cf", file, path], { cwd: folder, env: { ...process.env, XZ_OPT } });
}
