// Provides Debian's widely used etcdctl 3.4 by extracting its package without installing it.

import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { stockDirectory } from "../../../tools/paths.ts";

/**
 * Returns the path of the binary.
 * @throws Error if the package is not available
 */
export function debianEtcdctl(): string {
  const folder = join(stockDirectory(), "debian");
  const program = join(folder, "usr", "bin", "etcdctl");
  if (existsSync(program)) return program;
  mkdirSync(folder, { recursive: true });
  if (!download(folder)) {
    // On a fresh host, the package lists are empty or stale.
    run("apt-get", ["update", "-q"], folder);
    if (!download(folder)) throw new Error("Debian's package etcd-client cannot be downloaded");
  }
  const archive = readdirSync(folder).find((name) => name.endsWith(".deb"))!;
  if (!run("dpkg-deb", ["-x", archive, "."], folder))
    throw new Error(`${archive} is not a package`);
  return program;
}

function download(folder: string): boolean {
  return run("apt-get", ["download", "-q", "etcd-client"], folder);
}

function run(program: string, args: readonly string[], cwd: string): boolean {
  return spawnSync(program, args, { cwd, stdio: "ignore" }).status === 0;
}
