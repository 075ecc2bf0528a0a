// Makes a container image without a container engine: an archive in OCI's format, whose layers are
// tar files. Programs and paths are those of etcd's official image, so kubeadm can use it in its
// place.
//
// Below the programs are the C and C++ libraries of Debian, which they need. The digests pin them.
// When Debian has corrected one, the old file vanishes sooner or later: `apt-cache show` has the
// new names and digests.
import { createHash } from "node:crypto";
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

const DEBIAN = "https://deb.debian.org";
const GLIBC = "debian-security/pool/updates/main/g/glibc/libc6_2.41-12+deb13u6";
const GCC = "debian/pool/main/g/gcc-14";
const LIBRARIES = {
  amd64: {
    [GLIBC]: "e9bb3497fa0def62266ef6300d07ce830ef52d52922352723417d3719ef87f0e",
    [`${GCC}/libgcc-s1_14.2.0-19`]:
      "3c71917b490d1a17aed43196a2787a256ecf060526cdb20216a74bedc061b150",
    [`${GCC}/libstdc++6_14.2.0-19`]:
      "ab1fa05837aa7a92aae748fd07a18a35f7d18bb4a71c4724fe2bbf0e32089de0",
  },
  arm64: {
    [GLIBC]: "ebcfd639bfc151e63d4826ea573aebc2a1cda2e0558b544fe712ea0fbd58ac30",
    [`${GCC}/libgcc-s1_14.2.0-19`]:
      "1108bc87879833d6d9a145f22a4a15cddb34e065b4b5f4b97bee586adbac2851",
    [`${GCC}/libstdc++6_14.2.0-19`]:
      "6669b0c52a2e7c6af9adfdabce3ff6e286065cdfbc7b85280862b5f799daebee",
  },
};

const FILES = {
  "etc/passwd":
    "root:x:0:0:root:/root:/sbin/nologin\nnobody:x:65534:65534:nobody:/:/sbin/nologin\n",
  "etc/group": "root:x:0:\nnobody:x:65534:\n",
  // Without this file, glibc asks the DNS before it reads /etc/hosts.
  "etc/nsswitch.conf": "hosts: files dns\n",
};

const MEDIA = "application/vnd.oci.image";
const sha256 = (content) => createHash("sha256").update(content).digest("hex");

export class Image {
  #parts;
  #folder;
  #manifests = [];

  constructor(parts) {
    this.#parts = parts;
    this.#folder = join(parts.output, "image");
  }

  /** The packages of Debian inside. */
  get libraries() {
    return Object.keys(LIBRARIES.amd64).map((path) => {
      const [name, version] = basename(path).split("_");
      return { name, version };
    });
  }

  /** Adds the image for a processor. `programs` is the folder with the three programs. */
  async add(processor, programs) {
    const layers = [
      this.#layer(await this.#base(processor)),
      this.#layer(this.#programs(programs)),
    ];
    const config = this.#blob(`${MEDIA}.config.v1+json`, {
      architecture: processor,
      os: "linux",
      config: {
        Env: ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
        Cmd: ["/usr/local/bin/etcd"],
        WorkingDir: "/var/lib/etcd/",
        ExposedPorts: { "2379/tcp": {}, "2380/tcp": {} },
      },
      rootfs: { type: "layers", diff_ids: layers.map(({ content }) => content) },
    });
    const manifest = {
      schemaVersion: 2,
      mediaType: `${MEDIA}.manifest.v1+json`,
      config,
      layers: layers.map(({ blob }) => blob),
    };
    const platform = { architecture: processor, os: "linux" };
    this.#manifests.push({ ...this.#blob(manifest.mediaType, manifest), platform });
  }

  /** Writes the archive. */
  write(name) {
    const { archive, version, etcdVersion, output } = this.#parts;
    const index = { schemaVersion: 2, mediaType: `${MEDIA}.index.v1+json` };
    const both = this.#blob(index.mediaType, { ...index, manifests: this.#manifests });
    // kubeadm compares the tag as a version with that of the running etcd.
    const annotations = {
      "org.opencontainers.image.ref.name": `${etcdVersion}-quorate${version}`,
    };
    const top = { ...index, manifests: [{ ...both, annotations }] };
    writeFileSync(join(this.#folder, "index.json"), JSON.stringify(top));
    writeFileSync(join(this.#folder, "oci-layout"), '{"imageLayoutVersion":"1.0.0"}');
    archive(join(output, name), this.#folder);
    rmSync(this.#folder, { recursive: true });
  }

  /** Returns a folder with the libraries of Debian. */
  async #base(processor) {
    const { run } = this.#parts;
    const folder = join(this.#folder, "layer");
    for (const path of ["usr/lib", "usr/lib64", "tmp", "var/etcd", "etc"]) {
      mkdirSync(join(folder, path), { recursive: true });
    }
    chmodSync(join(folder, "tmp"), 0o1777);
    for (const name of ["lib", "lib64"]) symlinkSync(`usr/${name}`, join(folder, name));
    for (const [path, text] of Object.entries(FILES)) writeFileSync(join(folder, path), text);
    for (const [path, digest] of Object.entries(LIBRARIES[processor])) {
      const response = await fetch(`${DEBIAN}/${path}_${processor}.deb`);
      const content = Buffer.from(await response.arrayBuffer());
      if (!response.ok || sha256(content) !== digest) {
        throw new Error(`${response.url}: status ${response.status}, or another digest`);
      }
      const file = join(this.#folder, "library.deb");
      writeFileSync(file, content);
      run("dpkg-deb", ["--extract", file, folder]);
      rmSync(file);
    }
    return folder;
  }

  #programs(programs) {
    const folder = join(this.#folder, "layer");
    const bin = join(folder, "usr/local/bin");
    mkdirSync(bin, { recursive: true });
    mkdirSync(join(folder, "var/lib/etcd"), { recursive: true });
    for (const name of ["etcd", "etcdctl", "etcdutl"]) {
      linkSync(join(programs, name), join(bin, name));
    }
    cpSync(join(programs, "lib"), join(folder, "usr/local/lib"), { recursive: true });
    const documents = join(folder, "usr/share/doc/quorate");
    mkdirSync(documents, { recursive: true });
    for (const name of ["LICENSE", "NOTICE", "LICENSES.txt"]) {
      copyFileSync(join(programs, name), join(documents, name));
    }
    return folder;
  }

  /** Makes a layer of a folder, which is removed. */
  #layer(folder) {
    const file = `${folder}.tar`;
    this.#parts.archive(file, folder);
    const content = readFileSync(file);
    rmSync(file);
    rmSync(folder, { recursive: true });
    const blob = this.#blob(`${MEDIA}.layer.v1.tar+gzip`, gzipSync(content));
    return { blob, content: `sha256:${sha256(content)}` };
  }

  /** Stores bytes or an object under its digest, and returns what refers to it. */
  #blob(mediaType, content) {
    const bytes = Buffer.isBuffer(content) ? content : Buffer.from(JSON.stringify(content));
    const digest = sha256(bytes);
    const folder = join(this.#folder, "blobs/sha256");
    mkdirSync(folder, { recursive: true });
    writeFileSync(join(folder, digest), bytes);
    return { mediaType, digest: `sha256:${digest}`, size: bytes.length };
  }
}
