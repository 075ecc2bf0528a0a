// Debian's C and C++ runtime libraries, for the container image and the portable archive. They are
// pinned by digest, and `apt-cache show` prints the current names. Debian's mirrors delete
// superseded packages, but its snapshot archive keeps each under its SHA-1, so an old tag can still
// be built.

import { rmSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { run } from "../run.ts";
import { type Architecture, sha256 } from "./common.ts";

const DEBIAN = "https://deb.debian.org";
const SNAPSHOTS = "https://snapshot.debian.org/file";
const GLIBC = "debian-security/pool/updates/main/g/glibc/libc6_2.41-12+deb13u6";
const GCC = "debian/pool/main/g/gcc-14";
const LIBRARIES = {
  amd64: {
    // This package has only the copyright notice of the two libraries from GCC.
    [`${GCC}/gcc-14-base_14.2.0-19`]: {
      sha1: "20e45f847eb9c2433ff936af7d3e425abb6c6390",
      sha256: "5b6825de4263824b78c4c51f6476414f3b4e89c2ab63e81dc8b9b5501e867cf6",
    },
    [GLIBC]: {
      sha1: "3bcd5b6e7a6002bfd91c797b3e0403dbe9e13696",
      sha256: "e9bb3497fa0def62266ef6300d07ce830ef52d52922352723417d3719ef87f0e",
    },
    [`${GCC}/libgcc-s1_14.2.0-19`]: {
      sha1: "bdc0b54ff7f971ecd56ae54aea604d2ab0e47aaf",
      sha256: "3c71917b490d1a17aed43196a2787a256ecf060526cdb20216a74bedc061b150",
    },
    [`${GCC}/libstdc++6_14.2.0-19`]: {
      sha1: "88eff3277c2e74be3878264096b958aab6ed33dd",
      sha256: "ab1fa05837aa7a92aae748fd07a18a35f7d18bb4a71c4724fe2bbf0e32089de0",
    },
  },
  arm64: {
    [`${GCC}/gcc-14-base_14.2.0-19`]: {
      sha1: "87c09e6876e5e1f88c9ed4a8bb7d1bbaaf2b77f8",
      sha256: "34ee90679b018c0e64234747a4c4c0ae6b7f63541115037465a8627c2dfbc594",
    },
    [GLIBC]: {
      sha1: "23653997e825f1e3c8b3174aa0f0c7f30d17dc96",
      sha256: "ebcfd639bfc151e63d4826ea573aebc2a1cda2e0558b544fe712ea0fbd58ac30",
    },
    [`${GCC}/libgcc-s1_14.2.0-19`]: {
      sha1: "8f3629cf95590aa5492ea87bbfd3ae785c99ebf3",
      sha256: "1108bc87879833d6d9a145f22a4a15cddb34e065b4b5f4b97bee586adbac2851",
    },
    [`${GCC}/libstdc++6_14.2.0-19`]: {
      sha1: "4582e5523e677deab65d98eae40f56372f6dc456",
      sha256: "6669b0c52a2e7c6af9adfdabce3ff6e286065cdfbc7b85280862b5f799daebee",
    },
  },
};

/** Returns the Debian packages that hold the libraries. */
export function baseLibraries(): { name: string; version: string }[] {
  return Object.keys(LIBRARIES.amd64).map((path) => {
    const [name = "", version = ""] = basename(path).split("_");
    return { name, version };
  });
}

/** Downloads the packages, and unpacks them into the existing `folder`. @throws Error */
export async function extractLibraries(arch: Architecture, folder: string): Promise<void> {
  for (const [path, digests] of Object.entries(LIBRARIES[arch])) {
    let response = await fetch(`${DEBIAN}/${path}_${arch}.deb`);
    if (!response.ok) {
      console.warn(`${response.url}: ${response.status}; check for a security update`);
      await response.body?.cancel();
      response = await fetch(`${SNAPSHOTS}/${digests.sha1}`);
    }
    const content = Buffer.from(await response.arrayBuffer());
    if (!response.ok) throw new Error(`failed to download ${response.url}: ${response.status}`);
    if (sha256(content) !== digests.sha256) throw new Error(`${response.url}: checksum mismatch`);
    const file = join(folder, "library.deb");
    writeFileSync(file, content);
    run("dpkg-deb", ["--extract", file, folder]);
    rmSync(file);
  }
}
