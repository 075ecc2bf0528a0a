// `npm run release`: builds the release artifacts in dist/release/, for amd64 and arm64.
//
//   quorate-v0.1.0-linux-amd64.tar.gz          etcd, etcdctl and etcdutl
//   etcd-server_3.7.5+quorate0.1.0_amd64.deb   the same with a systemd unit, for Debian and Ubuntu
//   quorate-v0.1.0-oci.tar                     a multi-architecture container image
//   sbom.json, SHA256SUMS                      the software bill of materials and checksums
//
// `npm run release -- --programs DIRECTORY` builds only the three binaries for this host, and
// `npm run release -- --image FILE` only the container image for this host.

import { cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { PRODUCT_VERSION } from "../src/base/etcd-version.ts";
import { formatLicenses, type PackageInfo } from "./bundle/licenses.ts";
import { bundleStandalone } from "./bundle.ts";
import { ROOT } from "./paths.ts";
import {
  buildBinaries,
  hostArchitecture,
  runtimeFile,
  runtimePackages,
} from "./release/binaries.ts";
import { type Architecture, createArchive, sha256 } from "./release/common.ts";
import { buildDebianPackage } from "./release/debian.ts";
import { baseLibraries, ImageBuilder } from "./release/image.ts";

/** Copied into each archive under the same path. */
const DOCUMENTS = ["CHANGELOG.md", "LICENSE", "NOTICE", "deploy", "docs"];

const { values: options } = parseArgs({
  options: { image: { type: "string" }, programs: { type: "string" } },
});
const bundleDir = join(ROOT, "dist", "standalone");
const bundled = await bundleStandalone(bundleDir);
if (options.programs !== undefined) {
  buildBinaries(hostArchitecture(), bundleDir, resolve(options.programs));
} else if (options.image !== undefined) {
  await buildHostImage(resolve(options.image), [...runtimePackages(), ...bundled]);
} else {
  await buildRelease(join(ROOT, "dist", "release"), [...runtimePackages(), ...bundled]);
}

async function buildHostImage(file: string, packages: readonly PackageInfo[]): Promise<void> {
  const staging = `${file}.staging`;
  stageRelease(hostArchitecture(), staging, packages);
  const image = new ImageBuilder(`${file}.layout`);
  await image.add(hostArchitecture(), staging);
  image.write(file);
  rmSync(staging, { recursive: true });
}

async function buildRelease(outdir: string, packages: readonly PackageInfo[]): Promise<void> {
  rmSync(outdir, { recursive: true, force: true });
  const image = new ImageBuilder(join(outdir, "image"));
  for (const arch of ["amd64", "arm64"] as const) {
    const name = `quorate-v${PRODUCT_VERSION}-linux-${arch}`;
    const staging = join(outdir, name);
    stageRelease(arch, staging, packages);
    createArchive(`${staging}.tar.gz`, outdir, name);
    buildDebianPackage(arch, staging, outdir);
    await image.add(arch, staging);
    rmSync(staging, { recursive: true });
  }
  image.write(join(outdir, `quorate-v${PRODUCT_VERSION}-oci.tar`));
  writeFileSync(join(outdir, "sbom.json"), `${JSON.stringify(createSbom(packages), null, 2)}\n`);
  const checksums = readdirSync(outdir).map(
    (name) => `${sha256(readFileSync(join(outdir, name)))}  ${name}\n`,
  );
  writeFileSync(join(outdir, "SHA256SUMS"), checksums.join(""));
}

/** Fills `staging` with the content of the release archive for one architecture. */
function stageRelease(arch: Architecture, staging: string, packages: readonly PackageInfo[]): void {
  buildBinaries(arch, bundleDir, staging);
  for (const path of DOCUMENTS) cpSync(join(ROOT, path), join(staging, path), { recursive: true });
  cpSync(join(ROOT, "tools/release/README.md"), join(staging, "README.md"));
  cpSync(runtimeFile(arch, "koffi"), join(staging, "lib/quorate/koffi.node"));
  writeFileSync(join(staging, "LICENSES.txt"), formatLicenses(packages));
}

/** Returns the bill of materials in CycloneDX format, which vulnerability scanners read. */
function createSbom(packages: readonly PackageInfo[]): object {
  return {
    bomFormat: "CycloneDX",
    specVersion: "1.5",
    version: 1,
    metadata: {
      component: {
        type: "application",
        name: "quorate",
        version: PRODUCT_VERSION,
        purl: packageUrl("quorate", PRODUCT_VERSION),
      },
    },
    components: [
      ...packages.map(({ name, version, license }) => ({
        type: "library",
        name,
        version,
        purl: packageUrl(name, version),
        licenses: [{ expression: license }],
      })),
      // Only the container image contains these.
      ...baseLibraries().map(({ name, version }) => ({
        type: "library",
        name,
        version,
        purl: `pkg:deb/debian/${name}@${encodeURIComponent(version)}`,
      })),
    ],
  };
}

function packageUrl(name: string, version: string): string {
  if (name === "node") return `pkg:github/nodejs/node@v${version}`;
  if (name === "bun") return `pkg:github/oven-sh/bun@bun-v${version}`;
  return `pkg:npm/${name.replace("@", "%40")}@${version}`;
}
