// Builds a container image as an OCI archive, without a container engine. The binaries have the
// same paths as in etcd's official image, so kubeadm can use it as a replacement.
//
// The base layer contains only the C and C++ runtime libraries (libraries.ts).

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
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { ETCD_VERSION, PRODUCT_VERSION } from "../../src/base/etcd-version.ts";
import { type Architecture, BINARIES, createArchive, sha256 } from "./common.ts";
import { extractLibraries } from "./libraries.ts";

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
    await extractLibraries(arch, folder);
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
