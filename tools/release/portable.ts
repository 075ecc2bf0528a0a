// Builds the portable archive, for hosts with musl or a glibc older than Node.js supports.
//
//   etcd, etcdctl, etcdutl   launchers, which run the executable through the bundled dynamic loader
//   libexec/quorate          the executable
//   lib/                     the loader, the C and C++ libraries and their licenses
//   lib/quorate/             the native addons
//
// The process's executable is then the loader. src/io/addons.ts looks for the addons in
// ../lib/quorate relative to that file's directory, which this layout satisfies.
//
// The launchers are separate files, so that copying etcd's binaries over them is a safe rollback.

import {
  chmodSync,
  copyFileSync,
  cpSync,
  mkdirSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { type Architecture, BINARIES } from "./common.ts";
import { baseLibraries, extractLibraries } from "./libraries.ts";

const PLATFORMS = {
  amd64: { triplet: "x86_64-linux-gnu", loader: "ld-linux-x86-64.so.2" },
  arm64: { triplet: "aarch64-linux-gnu", loader: "ld-linux-aarch64.so.1" },
};

/** What the executable and its addons link to. */
const SHARED_LIBRARIES = [
  "libc.so.6",
  "libdl.so.2",
  "libgcc_s.so.1",
  "libm.so.6",
  "libpthread.so.0",
  "librt.so.1",
  "libstdc++.so.6",
];

/** The libraries' own packages refer to these licenses by name only. */
const LICENSES = ["GPL-3", "LGPL-2.1"];

function launcher(loader: string): string {
  // --library-path, unlike LD_LIBRARY_PATH, does not reach the commands that `etcdctl lock` runs.
  return `#!/bin/sh
# Runs Quorate with the C and C++ libraries in lib/. Link to this file instead of copying it.
home=$(readlink -f "$0") && home=\${home%/*} || exit
if [ ! -f "$home/libexec/quorate" ]; then
  echo "$0: $home/libexec/quorate is missing. Keep the unpacked archive together, and link to its commands instead of copying them." >&2
  exit 1
fi
exec "$home/lib/${loader}" --inhibit-cache --library-path "$home/lib" \\
  --argv0 "\${0##*/}" "$home/libexec/quorate" "$@"
`;
}

/** Fills `folder` from `staging`, which holds the content of the ordinary archive. */
export async function stagePortable(
  arch: Architecture,
  staging: string,
  folder: string,
): Promise<void> {
  const { triplet, loader } = PLATFORMS[arch];
  cpSync(staging, folder, { recursive: true });
  mkdirSync(join(folder, "libexec"));
  renameSync(join(folder, "etcd"), join(folder, "libexec/quorate"));
  for (const name of BINARIES) {
    writeFileSync(join(folder, name), launcher(loader));
    chmodSync(join(folder, name), 0o755);
  }
  const packages = join(folder, "packages");
  mkdirSync(packages);
  await extractLibraries(arch, packages);
  for (const name of [loader, ...SHARED_LIBRARIES]) {
    copyFileSync(join(packages, "usr/lib", triplet, name), join(folder, "lib", name));
  }
  stageLicenses(packages, join(folder, "lib/licenses"));
  rmSync(packages, { recursive: true });
}

/** The texts of the licenses come from the build host, which must be Debian or Ubuntu. */
function stageLicenses(packages: string, folder: string): void {
  mkdirSync(folder);
  copyFileSync(join(packages, "usr/share/doc/libc6/copyright"), join(folder, "libc6.txt"));
  copyFileSync(join(packages, "usr/share/doc/gcc-14-base/copyright"), join(folder, "gcc.txt"));
  for (const name of LICENSES)
    copyFileSync(`/usr/share/common-licenses/${name}`, join(folder, `${name}.txt`));
  const sources = baseLibraries().map(
    ({ name, version }) => `  https://snapshot.debian.org/binary/${name}/  ${version}\n`,
  );
  const text =
    "The libraries in lib/ are unmodified files from these Debian packages, whose pages link to their source code:";
  writeFileSync(join(folder, "README.txt"), `${text}\n\n${sources.join("")}`);
}
