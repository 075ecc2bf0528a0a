// `npm run lint [-- NAME...]`: runs all linters, or the named ones, and stops at the first failure.

import { spawnSync } from "node:child_process";
import { delimiter, join } from "node:path";
import { ROOT } from "./paths.ts";

const SOURCES = "src packages/client/src";
const INSTALL =
  "npm install --prefix tools/lint --no-save --ignore-scripts --prefer-offline --loglevel=error";

const LINTERS = new Map([
  ["check", "npm run -s check"],
  ["plugins", "biome lint --only=plugin ."],
  ["proto", "buf lint proto && buf breaking proto --against proto/baseline.binpb"],
  ["imports", `depcruise --config tools/lint/dependency-cruiser.js ${SOURCES}`],
  [
    "types",
    `oxlint --type-aware --config tools/lint/oxlint.json --ignore-pattern '*.test.ts' ${SOURCES}`,
  ],
  [
    "promises",
    `oxlint --type-aware --config tools/lint/oxlint-tests.json ${SOURCES} test bench tools`,
  ],
  ["scripts", "tsc -p tools/lint/tsconfig.scripts.json"],
  ["typed", "node tools/lint/typed.js"],
  ["unused", "knip"],
  ["self-test", "node --import ./tools/register.js tools/lint/self-test.ts"],
]);

const names = process.argv.length > 2 ? process.argv.slice(2) : [...LINTERS.keys()];
if (!names.every((name) => LINTERS.has(name))) {
  console.error(`usage: npm run lint -- [${[...LINTERS.keys()].join(" | ")}]...`);
  process.exit(2);
}
// The repository's own tools come first, because tools/lint has an older `tsc`.
const folders = [".", "tools/lint"].map((folder) => join(ROOT, folder, "node_modules", ".bin"));
const env = { ...process.env, PATH: [...folders, process.env["PATH"]].join(delimiter) };
for (const command of [INSTALL, ...names.map((name) => LINTERS.get(name)!)]) {
  const { status } = spawnSync(command, { cwd: ROOT, env, shell: true, stdio: "inherit" });
  if (status === 0) continue;
  console.error(`failed: ${command}`);
  process.exit(1);
}
