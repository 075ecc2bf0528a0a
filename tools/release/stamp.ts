// Fills in what depends on where the project is published, which the repository itself does not
// record. The release workflow runs this file on its checkout before it builds:
//
//   node --import ./tools/register.js tools/release/stamp.ts REPOSITORY_URL

import { readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { ROOT } from "../paths.ts";

/** The files and folders whose Markdown ships in an artifact. */
const SHIPPED = [
  "README.md",
  "CHANGELOG.md",
  "docs",
  "packages/client/README.md",
  "tools/release/README.md",
];
const MANIFESTS = ["package.json", "packages/client/package.json"];

/** This phrase is correct for a reader of the repository, but of no use in a downloaded file. */
const RELEASES_PAGE = /this repository's Releases page/g;
const NOT_RELEASED = /\(unreleased\)|\b(is not|no release is) (released|published) yet/gi;

/** The maintainer of a Debian package that is not meant for publication. */
const LOCAL_MAINTAINER = "Local build <nobody@localhost>";

/** Returns the maintainer from the variables that Debian's own tools use. */
export function debianMaintainer({ DEBFULLNAME, DEBEMAIL }: NodeJS.ProcessEnv): string {
  return DEBFULLNAME && DEBEMAIL ? `${DEBFULLNAME} <${DEBEMAIL}>` : LOCAL_MAINTAINER;
}

/** Rewrites the documents and the npm manifests under `root`. */
export function stamp(root: string, repositoryUrl: string): void {
  const rewrite = (path: string, change: (text: string) => string): void =>
    writeFileSync(join(root, path), change(readFileSync(join(root, path), "utf8")));
  for (const path of shippedPages(root)) {
    rewrite(path, (text) => text.replace(RELEASES_PAGE, () => `<${repositoryUrl}/releases>`));
  }
  // npm's provenance requires this field.
  const repository = { type: "git", url: `git+${repositoryUrl}.git` };
  for (const path of MANIFESTS) {
    rewrite(path, (text) => `${JSON.stringify({ ...JSON.parse(text), repository }, null, 2)}\n`);
  }
}

/** Returns what must not be in a published release, with its location. */
export function findPlaceholders(root: string, environment: NodeJS.ProcessEnv): string[] {
  const read = (path: string): string => readFileSync(join(root, path), "utf8");
  const inPages = shippedPages(root).flatMap((path) => {
    const text = read(path).replace(/\s+/g, " ");
    const found = [RELEASES_PAGE, NOT_RELEASED].flatMap((pattern) => text.match(pattern) ?? []);
    return found.map((phrase) => `${path}: "${phrase}"`);
  });
  const inManifests = MANIFESTS.filter((path) => JSON.parse(read(path)).repository === undefined);
  const isLocal = debianMaintainer(environment).endsWith("@localhost>");
  return [
    ...inPages,
    ...inManifests.map((path) => `${path}: no repository`),
    ...(isLocal ? ["the Debian maintainer: set DEBFULLNAME and DEBEMAIL"] : []),
  ];
}

export function shippedPages(root: string): string[] {
  return SHIPPED.flatMap((path) =>
    statSync(join(root, path)).isDirectory()
      ? readdirSync(join(root, path), { recursive: true }).map((name) => join(path, `${name}`))
      : path,
  ).filter((path) => path.endsWith(".md"));
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [repositoryUrl = ""] = process.argv.slice(2);
  if (!repositoryUrl.startsWith("https://")) throw new Error("usage: stamp.ts REPOSITORY_URL");
  stamp(ROOT, repositoryUrl);
}
