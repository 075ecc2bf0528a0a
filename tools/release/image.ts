// Builds a container image as an OCI archive, without a container engine. The binaries have the
// same paths as in etcd's official image, so kubeadm can use it as a replacement.
//
// The base layer contains only Debian's C and C++ runtime libraries, pinned by digest.
// `apt-cache show` prints the current names. Debian's mirrors delete superseded packages, but its
// snapshot archive keeps each under its SHA-1, so an old tag can still be built.

import {
  chmodSync,
  copyFileSync,
  cpSync,
  linkSync,
  mkdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { basename, join } from "node:path";
import { gzipSync } from "node:zlib";
import { ETCD_VERSION, PRODUCT_VERSION } from "../../src/base/etcd-version.ts";
import { run } from "../run.ts";
import { type Architecture, BINARIES, createArchive, sha256 } from "./common.ts";

const DEBIAN = "https://deb.debian.org";
const SNAPSHOTS = "https://snapshot.debian.org/file";
const GLIBC = "debian-security/pool/updates/main/g/glibc/libc6_2.41-12+deb13u6";
const GCC = "debian/pool/main/g/gcc-14";
const LIBRARIES = {
  amd64: {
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

const FILES = {
  "etc/passwd":
    "root:x:0:0:root:/root:/sbin/nologin\nnobody:x:65534:65534:nobody:/:/sbin/nologin\n",
  "etc/group": "root:x:0:\nnobody:x:65534:\n",
  // Without this file, glibc queries DNS before it reads /etc/hosts.
  "etc/nsswitch.conf": "hosts: files dns\n",
};

const MEDIA = "application/vnd.oci.image";

/** An OCI content descriptor. */
interface Descriptor {
  readonly mediaType: string;
  readonly digest: string;
  readonly size: number;
  readonly platform?: { readonly architecture: Architecture; readonly os: string };
}

interface Layer {
  readonly blob: Descriptor;
  /** The digest of the uncompressed layer. */
  readonly diffId: string;
}

/** Returns the Debian packages in the base layer. */
export function baseLibraries(): { name: string; version: string }[] {
  return Object.keys(LIBRARIES.amd64).map((path) => {
    const [name = "", version = ""] = basename(path).split("_");
    return { name, version };
  });
}

export class ImageBuilder {
  readonly #folder: string;
  readonly #manifests: Descriptor[] = [];

  /** `folder` is a scratch directory, which `write` removes. */
  constructor(folder: string) {
    this.#folder = folder;
  }

  /** Adds the image for one architecture. `staging` holds the content of the release archive. */
  async add(arch: Architecture, staging: string): Promise<void> {
    const layers = [
      this.#addLayer(await this.#stageBase(arch)),
      this.#addLayer(this.#stageBinaries(staging)),
    ];
    const config = this.#addBlob(`${MEDIA}.config.v1+json`, {
      architecture: arch,
      os: "linux",
      config: {
        Env: ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
        Cmd: ["/usr/local/bin/etcd"],
        WorkingDir: "/var/lib/etcd/",
        ExposedPorts: { "2379/tcp": {}, "2380/tcp": {} },
      },
      rootfs: { type: "layers", diff_ids: layers.map(({ diffId }) => diffId) },
    });
    const manifest = {
      schemaVersion: 2,
      mediaType: `${MEDIA}.manifest.v1+json`,
      config,
      layers: layers.map(({ blob }) => blob),
    };
    const platform = { architecture: arch, os: "linux" };
    this.#manifests.push({ ...this.#addBlob(manifest.mediaType, manifest), platform });
  }

  /** Writes the multi-architecture archive. */
  write(file: string): void {
    const index = { schemaVersion: 2, mediaType: `${MEDIA}.index.v1+json` };
    const images = this.#addBlob(index.mediaType, { ...index, manifests: this.#manifests });
    // kubeadm compares the tag with the version of the running etcd.
    const annotations = {
      "org.opencontainers.image.ref.name": `${ETCD_VERSION}-quorate${PRODUCT_VERSION}`,
    };
    const top = { ...index, manifests: [{ ...images, annotations }] };
    writeFileSync(join(this.#folder, "index.json"), JSON.stringify(top));
    writeFileSync(join(this.#folder, "oci-layout"), '{"imageLayoutVersion":"1.0.0"}');
    createArchive(file, this.#folder);
    rmSync(this.#folder, { recursive: true });
  }

  /** Returns a folder with the content of the base layer. */
  async #stageBase(arch: Architecture): Promise<string> {
    const folder = join(this.#folder, "layer");
    for (const path of ["usr/lib", "usr/lib64", "tmp", "var/etcd", "etc"]) {
      mkdirSync(join(folder, path), { recursive: true });
    }
    chmodSync(join(folder, "tmp"), 0o1777);
    for (const name of ["lib", "lib64"]) symlinkSync(`usr/${name}`, join(folder, name));
    for (const [path, text] of Object.entries(FILES)) writeFileSync(join(folder, path), text);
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
      const file = join(this.#folder, "library.deb");
      writeFileSync(file, content);
      run("dpkg-deb", ["--extract", file, folder]);
      rmSync(file);
    }
    return folder;
  }

  #stageBinaries(staging: string): string {
    const folder = join(this.#folder, "layer");
    const bin = join(folder, "usr/local/bin");
    mkdirSync(bin, { recursive: true });
    mkdirSync(join(folder, "var/lib/etcd"), { recursive: true });
    // Hard links keep the layer small. They are safe here, because layers are copy-on-write.
    for (const name of BINARIES) linkSync(join(staging, "etcd"), join(bin, name));
    cpSync(join(staging, "lib"), join(folder, "usr/local/lib"), { recursive: true });
    const documents = join(folder, "usr/share/doc/quorate");
    mkdirSync(documents, { recursive: true });
    for (const name of ["LICENSE", "NOTICE", "LICENSES.txt"]) {
      copyFileSync(join(staging, name), join(documents, name));
    }
    return folder;
  }

  /** Turns a folder into a layer and removes the folder. */
  #addLayer(folder: string): Layer {
    const file = `${folder}.tar`;
    createArchive(file, folder);
    const content = readFileSync(file);
    rmSync(file);
    rmSync(folder, { recursive: true });
    const blob = this.#addBlob(`${MEDIA}.layer.v1.tar+gzip`, gzipSync(content));
    return { blob, diffId: `sha256:${sha256(content)}` };
  }

  /** Stores bytes, or an object as JSON, under its digest. */
  #addBlob(mediaType: string, content: Buffer | object): Descriptor {
    const bytes = Buffer.isBuffer(content) ? content : Buffer.from(JSON.stringify(content));
    const digest = sha256(bytes);
    const folder = join(this.#folder, "blobs/sha256");
    mkdirSync(folder, { recursive: true });
    writeFileSync(join(folder, digest), bytes);
    return { mediaType, digest: `sha256:${digest}`, size: bytes.length };
  }
}
