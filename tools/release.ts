// `npm run release`: builds the release artifacts in dist/release/, for this host's architecture.
//
//   quorate-v0.1.0-linux-amd64.tar.xz          etcd, etcdctl and etcdutl
//   quorate-v0.1.0-portable-amd64.tar.gz       the same with its own C and C++ libraries
//   etcd-server_3.7.5+quorate0.1.0_amd64.deb   the same with a systemd unit, for Debian and Ubuntu
//   quorate-v0.1.0-oci.tar                     a container image
//   quorate-v0.1.0-chart.tgz                   the Helm chart
//   quorate-0.1.0.tgz, quorate-client-….tgz    the npm packages
//   sbom.json, SHA256SUMS                      the software bill of materials and checksums
//
// Options:
//
//   --programs DIRECTORY      builds only the three binaries
//   --add EXECUTABLE          adds the other architecture, from the `etcd` of --programs there
//   --image-repository NAME   where the image will be published, which becomes the chart's default.
//                             Such a build fails unless release/stamp.ts has run.

import { chmodSync, cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join, relative, resolve } from "node:path";
import { parseArgs } from "node:util";
import { parseDocument } from "yaml";
import { PRODUCT_VERSION } from "../src/base/etcd-version.ts";
import { formatLicenses } from "./bundle/licenses.ts";
import { bundleStandalone } from "./bundle.ts";
import { ROOT } from "./paths.ts";
import {
  addonFiles,
  architectureOf,
  buildExecutable,
  hostArchitecture,
  installBinaries,
  runtimePackages,
} from "./release/binaries.ts";
import { createArchive, sha256 } from "./release/common.ts";
import { buildDebianPackage } from "./release/debian.ts";
import { ImageBuilder } from "./release/image.ts";
import { baseLibraries } from "./release/libraries.ts";
import { stagePortable } from "./release/portable.ts";
import { findPlaceholders } from "./release/stamp.ts";
import { runQuietly } from "./run.ts";

/** Copied into each archive under the same path. */
const DOCUMENTS = ["CHANGELOG.md", "LICENSE", "NOTICE", "deploy", "docs"];

const { values: options } = parseArgs({
  options: {
    add: { type: "string" },
    "image-repository": { type: "string" },
    programs: { type: "string" },
  },
});
if (options["image-repository"] !== undefined) {
  const placeholders = findPlaceholders(ROOT, process.env);
  if (placeholders.length > 0) {
    throw new Error(`a release must not contain placeholders:\n${placeholders.join("\n")}`);
  }
}
const bundleDir = join(ROOT, "dist", "standalone");
report("bundling the sources");
const bundled = await bundleStandalone(bundleDir);
const packages = [...runtimePackages(), ...bundled];
report("building the executable");
const hostExecutable = buildExecutable(bundleDir);
if (options.programs !== undefined) installBinaries(hostExecutable, resolve(options.programs));
else await buildRelease(join(ROOT, "dist", "release"));

/** Announces a step, with the time since the start. */
function report(step: string): void {
  console.error(`[${`${Math.round(process.uptime())}`.padStart(3)} s] ${step}`);
}

async function buildRelease(outdir: string): Promise<void> {
  const executables = [hostExecutable];
  if (options.add !== undefined) {
    if (architectureOf(options.add) === hostArchitecture()) {
      throw new Error(`--add: ${options.add} has this host's architecture`);
    }
    executables.push(options.add);
  }
  rmSync(outdir, { recursive: true, force: true });
  const image = new ImageBuilder(join(outdir, "image"));
  for (const executable of executables) {
    const arch = architectureOf(executable);
    const name = `quorate-v${PRODUCT_VERSION}-linux-${arch}`;
    const staging = join(outdir, name);
    report(`compressing the archive for ${arch}, which can take minutes`);
    stageRelease(executable, staging);
    createArchive(`${staging}.tar.xz`, outdir, name);
    report(`compressing the Debian package for ${arch}, which can take minutes`);
    buildDebianPackage(arch, staging, outdir);
    report(`building the container image for ${arch}`);
    await image.add(arch, staging);
    report(`building the portable archive for ${arch}`);
    const portable = `quorate-v${PRODUCT_VERSION}-portable-${arch}`;
    await stagePortable(arch, staging, join(outdir, portable));
    createArchive(join(outdir, `${portable}.tar.gz`), outdir, portable);
    for (const folder of [staging, join(outdir, portable)]) rmSync(folder, { recursive: true });
  }
  report("packing the image, the chart and the npm packages");
  image.write(join(outdir, `quorate-v${PRODUCT_VERSION}-oci.tar`));
  stageChart(join(outdir, "quorate"));
  createArchive(join(outdir, `quorate-v${PRODUCT_VERSION}-chart.tgz`), outdir, "quorate");
  rmSync(join(outdir, "quorate"), { recursive: true });
  const both = ["--workspaces", "--include-workspace-root"];
  runQuietly("npm", ["pack", "--pack-destination", outdir, ...both], ROOT);
  writeFileSync(join(outdir, "sbom.json"), `${JSON.stringify(createSbom(), null, 2)}\n`);
  const checksums = readdirSync(outdir).map(
    (name) => `${sha256(readFileSync(join(outdir, name)))}  ${name}\n`,
  );
  writeFileSync(join(outdir, "SHA256SUMS"), checksums.join(""));
  report("done. To try Quorate on any Linux host, unpack the portable archive:");
  const archive = join(outdir, `quorate-v${PRODUCT_VERSION}-portable-${hostArchitecture()}.tar.gz`);
  console.log(relative(process.env["INIT_CWD"] ?? "", archive));
}

/** Fills `staging` with the content of the release archive for one architecture. */
function stageRelease(executable: string, staging: string): void {
  installBinaries(executable, staging);
  for (const path of DOCUMENTS) cpSync(join(ROOT, path), join(staging, path), { recursive: true });
  stageChart(join(staging, "deploy/chart"));
  cpSync(join(ROOT, "tools/release/README.md"), join(staging, "README.md"));
  for (const [name, source] of Object.entries(addonFiles(architectureOf(executable)))) {
    const addon = join(staging, "lib/quorate", name);
    cpSync(source, addon);
    // The binaries do not load an addon that other users can write.
    chmodSync(addon, 0o644);
  }
  writeFileSync(join(staging, "LICENSES.txt"), formatLicenses(packages));
}

function stageChart(folder: string): void {
  cpSync(join(ROOT, "deploy/chart"), folder, { recursive: true });
  const path = join(folder, "values.yaml");
  const values = parseDocument(readFileSync(path, "utf8"));
  values.setIn(["image", "repository"], options["image-repository"] ?? "");
  writeFileSync(path, values.toString());
}

/** Returns the bill of materials in CycloneDX format, which vulnerability scanners read. */
function createSbom(): object {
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
      // Only the container image and the portable archive contain these.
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
  return `pkg:npm/${name.replace("@", "%40")}@${version}`;
}
