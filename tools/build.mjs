// Compiles TypeScript to dist/, unless dist/ is newer than every source. Installs the dependencies
// first if they are missing.
import { spawnSync } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

export const root = dirname(dirname(fileURLToPath(import.meta.url)));
const SOURCES = ["src", "test", "bench", "tools"];
/** The sources of /console, which run in browsers. */
const PAGE = "src/console/page";
const stampPath = join(root, "dist", ".built");

/** Installs and compiles if necessary. Prints to stderr only if there is something to do. */
export async function prepare() {
  if (!hasPackages()) {
    console.error("quorate: installing dependencies …");
    // Include the dev dependencies even if NODE_ENV is "production": the compiler is one of them.
    run("npm", ["ci", "--include=dev", "--no-audit", "--no-fund"]);
  }
  if (isStale()) {
    console.error("quorate: building …");
    // A file that changes while the compiler runs is newer than this, so the next run compiles it.
    const began = new Date();
    const compiler = join(root, "node_modules", "typescript", "bin", "tsc");
    run(process.execPath, [compiler, "-p", root]);
    run(process.execPath, [compiler, "-p", join(root, PAGE)]);
    for (const name of SOURCES) removeOrphans(join(root, "dist", name), join(root, name));
    await bundleWhatChanged();
    mkdirSync(dirname(stampPath), { recursive: true });
    writeFileSync(stampPath, "");
    utimesSync(stampPath, began, began);
  }
}

async function bundleWhatChanged() {
  const output = join(root, "dist", "programs");
  const bundledMs = existsSync(output) ? statSync(output).mtimeMs : 0;
  const programs = readdirSync(join(root, "dist", "src"), { recursive: true, withFileTypes: true });
  const isNew = ({ parentPath, path, name }) =>
    name.endsWith(".js") &&
    !name.endsWith(".test.js") &&
    changedSince(join(parentPath ?? path, name), bundledMs);
  const bundlers = ["bundle.mjs", "declarations.mjs", "real-timers.mjs"].map((name) =>
    join(root, "tools", name),
  );
  const isOld =
    bundlers.some((path) => changedSince(path, bundledMs)) ||
    treeChangedSince(join(root, PAGE), bundledMs) ||
    programs.some(isNew);
  if (!isOld) return;
  const { bundle } = await import("./bundle.mjs");
  await bundle(root);
  utimesSync(output, new Date(), new Date());
}

/** Reports whether all packages are installed. Optional ones may be missing. */
function hasPackages() {
  const { dependencies, devDependencies } = JSON.parse(
    readFileSync(join(root, "package.json"), "utf8"),
  );
  const names = Object.keys({ ...dependencies, ...devDependencies });
  return names.every((name) => existsSync(join(root, "node_modules", name, "package.json")));
}

function run(command, args) {
  const result = spawnSync(command, args, { cwd: root, stdio: ["ignore", 2, 2] });
  if (result.error) throw result.error;
  if (result.status !== 0) process.exit(result.status ?? 1);
}

/** Removes the output of deleted or moved sources; otherwise old tests would still run. */
function removeOrphans(output, source) {
  for (const entry of readdirSync(output, { withFileTypes: true })) {
    const path = join(output, entry.name);
    if (entry.isDirectory()) {
      if (existsSync(join(source, entry.name))) removeOrphans(path, join(source, entry.name));
      else rmSync(path, { recursive: true });
    } else if (/\.(?:d\.ts|js)$/.test(entry.name)) {
      const name = entry.name.replace(/\.(?:d\.ts|js)$/, ".ts");
      if (!existsSync(join(source, name))) rmSync(path);
    }
  }
}

function isStale() {
  if (!existsSync(stampPath)) return true;
  const builtMs = statSync(stampPath).mtimeMs;
  const sources = SOURCES.map((name) => join(root, name));
  return (
    ["tsconfig.json", "package.json"].some((name) => changedSince(join(root, name), builtMs)) ||
    sources.some((directory) => treeChangedSince(directory, builtMs))
  );
}

function treeChangedSince(directory, sinceMs) {
  if (!existsSync(directory)) return false;
  return readdirSync(directory, { withFileTypes: true }).some((entry) => {
    const path = join(directory, entry.name);
    if (entry.name.startsWith(".") || entry.name === "node_modules") return false;
    if (entry.isDirectory()) return changedSince(path, sinceMs) || treeChangedSince(path, sinceMs);
    return /\.(?:tsx?|css|html)$/.test(entry.name) && changedSince(path, sinceMs);
  });
}

function changedSince(path, sinceMs) {
  return statSync(path).mtimeMs > sinceMs;
}

if (process.argv[1] && import.meta.url === pathToFileURL(process.argv[1]).href) await prepare();
