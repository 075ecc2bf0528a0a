// Collects the licenses of the third-party packages that we redistribute.

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Metafile } from "esbuild";
import { ROOT } from "../paths.ts";

export interface PackageInfo {
  readonly name: string;
  readonly version: string;
  /** An SPDX expression. */
  readonly license: string;
  /** Empty if the package has no license file. */
  readonly licenseText: string;
}

/** Returns the packages that contributed to the given esbuild runs, sorted by path. */
export function bundledPackages(metafiles: readonly Metafile[]): PackageInfo[] {
  const folders = metafiles
    .flatMap(({ inputs }) => Object.keys(inputs))
    .flatMap((path) => /^.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? []);
  return [...new Set(folders)].sort().map((folder) => readPackageInfo(join(ROOT, folder)));
}

export function readPackageInfo(folder: string): PackageInfo {
  const { name, version, license } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
  const file = readdirSync(folder).find((entry) => /^licen[cs]e(?:\.|$)/i.test(entry));
  const licenseText = file === undefined ? "" : readFileSync(join(folder, file), "utf8").trim();
  return { name, version, license, licenseText };
}

/** Returns the content of LICENSES.txt. */
export function formatLicenses(packages: readonly PackageInfo[]): string {
  return packages
    .map((info) => `${info.name} ${info.version}: ${info.license}\n\n${info.licenseText}\n`)
    .join(`\n${"-".repeat(80)}\n\n`);
}
