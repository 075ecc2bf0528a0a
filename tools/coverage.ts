// Runs tests under c8 and prints the coverage per source folder. The HTML report is written to
// reports/coverage/index.html.
//
//     node --import ./tools/register.js tools/coverage.ts [PATH...]
//
// Only code that runs inside a test process is measured. The binaries that tests start are bundles,
// so the numbers understate the coverage of src/cmd and src/daemon.

import { spawnSync } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { join, relative } from "node:path";
import { publishTable } from "./jobs.ts";
import { ROOT, TYPESCRIPT_ARGS } from "./paths.ts";

/** Fetched on first use, which keeps its dependencies out of the default install. */
const C8 = "c8@12.0.0";
const OUTPUT = join(ROOT, "reports", "coverage");
/** The tests that run the server or the client in their own process. */
const DEFAULT_TESTS = [
  "src/",
  "packages/",
  "test/fuzz/",
  "test/model/",
  "test/simulation/",
  "test/integration/auth/",
  "test/integration/client/",
  "test/integration/proxy/",
  "test/integration/security/",
  "test/integration/simulation/",
];
const EXCLUDED = ["**/*.test.ts", "**/*.d.ts", "src/**/generated/**", "src/console/page/**"];
const METRICS = ["lines", "branches", "functions"] as const;

/** One file in Istanbul's `json-summary` format. */
type FileSummary = Record<(typeof METRICS)[number], { total: number; covered: number }>;

const tests = process.argv.length > 2 ? process.argv.slice(2) : DEFAULT_TESTS;
const c8Options = [
  "--all",
  "--src=src",
  "--src=packages/client/src",
  "--include=src/**/*.ts",
  "--include=packages/client/src/*.ts",
  ...EXCLUDED.map((pattern) => `--exclude=${pattern}`),
  "--merge-async",
  "--reporter=html",
  "--reporter=json-summary",
  `--reports-dir=${OUTPUT}`,
];
const testCommand = [process.execPath, ...TYPESCRIPT_ARGS, "tools/test.ts", ...tests];
rmSync(OUTPUT, { recursive: true, force: true });
// Without --package, npm would inherit that option from the `npm exec` that selects Node.js.
const c8 = ["exec", "--yes", `--package=${C8}`, "--", "c8"];
const { status } = spawnSync("npm", [...c8, ...c8Options, ...testCommand], {
  cwd: ROOT,
  stdio: "inherit",
});
process.exitCode = status ?? 1;
rmSync(join(OUTPUT, "tmp"), { recursive: true, force: true });

const summary = readFileSync(join(OUTPUT, "coverage-summary.json"), "utf8");
const { total, ...files } = JSON.parse(summary) as Record<string, FileSummary>;
const filesByFolder = new Map<string, FileSummary[]>();
for (const [path, file] of Object.entries(files)) {
  const folder = relative(ROOT, path).split("/", 2).join("/");
  filesByFolder.set(folder, [...(filesByFolder.get(folder) ?? []), file]);
}
publishTable(
  ["Folder", "Lines", "Branches", "Functions"],
  [...filesByFolder.set("total", [total!])].map(([folder, list]) => [folder, ...percentages(list)]),
);

function percentages(summaries: readonly FileSummary[]): string[] {
  return METRICS.map((metric) => {
    const sum = (field: "total" | "covered"): number =>
      summaries.reduce((count, file) => count + file[metric][field], 0);
    return `${((100 * sum("covered")) / sum("total")).toFixed(1)}%`;
  });
}
