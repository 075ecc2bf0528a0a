// The output of `etcd --version`. Scripts parse the first line, so it reports the etcd version that
// we implement. Quorate's own version is on the last line.

import { BUILD_COMMIT, BUILD_VERSION, ETCD_VERSION } from "../base/etcd-version.ts";

/** Maps `process.arch` to Go's GOARCH names. */
const architectures: Readonly<Record<string, string>> = {
  x64: "amd64",
  ia32: "386",
  loong64: "loong64",
};

export function architectureName(): string {
  return architectures[process.arch] ?? process.arch;
}

export function goVersionText(): string {
  return `none (Node.js ${process.version})`;
}

export function versionText(): string {
  return [
    `etcd Version: ${ETCD_VERSION}`,
    `Git SHA: ${BUILD_COMMIT || "none"} (Quorate, etcd in TypeScript)`,
    `Go Version: ${goVersionText()}`,
    `Go OS/Arch: ${process.platform}/${architectureName()}`,
    `Quorate Version: ${BUILD_VERSION}`,
    "",
  ].join("\n");
}
