// Installs the programs from conda-forge that tests and benchmarks need. Requires micromamba.

import { existsSync } from "node:fs";
import { join } from "node:path";
import { stockDirectory } from "./paths.ts";
import { run } from "./run.ts";

const VERSIONS = {
  actionlint: "1.7.12",
  coredns: "1.8.4",
  "docker-compose": "5.5.1",
  etcd: "3.4.16",
  // Only for the kubelet and kubeadm tests. The others build a newer version (stock.ts).
  "kubernetes-client": "1.34",
  "kubernetes-helm": "4.2.0",
  "kubernetes-server": "1.34",
  "minio-server": "2025.01.20.14.49.07",
  seaweedfs: "4.18",
  shellcheck: "0.11.0",
  // The C library of CentOS 7, in ../x86_64-conda-linux-gnu/sysroot.
  "sysroot_linux-64": "2.17",
};

/**
 * Returns the directory with a package's binaries. The package is installed on first use, next to
 * the binaries of `npm run stock`.
 * @throws Error if micromamba is missing or fails
 */
export function condaBinaries(name: keyof typeof VERSIONS): string {
  const prefix = join(stockDirectory(), `${name}-${VERSIONS[name]}`);
  if (!existsSync(join(prefix, "conda-meta"))) {
    const packages = ["--channel", "conda-forge", `${name}=${VERSIONS[name]}`];
    run("micromamba", ["create", "--yes", "--quiet", "--prefix", prefix, ...packages]);
  }
  return join(prefix, "bin");
}
