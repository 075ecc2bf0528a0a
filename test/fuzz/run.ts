// Coverage-guided fuzzing with Jazzer.js (libFuzzer). See README.md in this folder.
//
//   node --import ./tools/register.js test/fuzz/run.ts [--seconds 600] [TARGET ...]

import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join, relative } from "node:path";
import { parseArgs } from "node:util";
import { build, type Plugin } from "esbuild";
import { hasLimits, makeLimitsVariable } from "../../tools/limits/declarations.js";
import { findRoot } from "../support/repository.ts";
import { SEED } from "../support/seed.ts";
import { TARGETS } from "./targets.ts";

/** An input that takes longer is reported as a hang. */
const INPUT_TIMEOUT_MS = 20_000;
const MAX_INPUT_BYTES = 16 * 1024;

const root = findRoot();
const workDir = join(root, "dist/fuzz");
const jazzer = join(workDir, "node_modules/@jazzer.js/core/dist/cli.js");

/** Lets the targets shrink limits in the bundle, as the TypeScript loader does for other tests. */
const variableLimits: Plugin = {
  name: "variable-limits",
  setup(bundler) {
    bundler.onLoad({ filter: /\.ts$/ }, ({ path }) => {
      const file = relative(root, path);
      if (!hasLimits(file)) return undefined;
      return { contents: makeLimitsVariable(readFileSync(path, "utf8"), file), loader: "ts" };
    });
  },
};

/** Returns the command that runs Node.js, with the glibc of QUORATE_FUZZ_SYSROOT if that is set. */
function nodeCommand(): string[] {
  const sysroot = process.env["QUORATE_FUZZ_SYSROOT"];
  if (!sysroot) return [process.execPath];
  const [libraries, loader] =
    process.arch === "arm64"
      ? ["usr/lib/aarch64-linux-gnu", "ld-linux-aarch64.so.1"]
      : ["usr/lib/x86_64-linux-gnu", "ld-linux-x86-64.so.2"];
  const path = join(sysroot, libraries);
  return [join(path, loader), "--library-path", path, process.execPath];
}

/** Fuzzes one target. Returns false if the fuzzer found a failing input or crashed. */
async function fuzz(name: string, seconds: string): Promise<boolean> {
  const corpus = join(workDir, "corpus", name);
  mkdirSync(corpus, { recursive: true });
  const target = TARGETS[name]!;
  for (const [index, seed] of target.seeds().entries()) {
    writeFileSync(join(corpus, `seed-${index}`), seed);
  }
  // Jazzer.js instruments JavaScript, so the target is bundled first.
  const bundle = join(workDir, `${name}.cjs`);
  await build({
    plugins: [variableLimits],
    stdin: {
      contents: `import { TARGETS } from "./targets.ts"; export const fuzz = TARGETS.${name}.run;`,
      resolveDir: join(root, "test/fuzz"),
    },
    outfile: bundle,
    bundle: true,
    platform: "node",
    packages: "external",
    define: { "import.meta.url": "__filename" },
  });
  const [program, ...args] = [
    ...nodeCommand(),
    jazzer,
    bundle,
    corpus,
    `--sync=${!target.isAsync}`,
    `--timeout=${INPUT_TIMEOUT_MS}`,
    // The built-in detectors look for injection into shells and paths, which no parser touches.
    "--disableBugDetectors=.*",
    "--",
    `-max_total_time=${seconds}`,
    `-seed=${SEED}`,
    `-max_len=${MAX_INPUT_BYTES}`,
    `-artifact_prefix=${join(workDir, name)}-`,
    "-print_final_stats=1",
  ];
  const { error, status } = spawnSync(program!, args, { cwd: workDir, stdio: "inherit" });
  if (error !== undefined) throw error;
  return status === 0;
}

const { values, positionals } = parseArgs({
  options: { seconds: { type: "string", default: "600" } },
  allowPositionals: true,
});
const names = positionals.length > 0 ? positionals : Object.keys(TARGETS);
const unknown = names.find((name) => !Object.hasOwn(TARGETS, name));
if (unknown !== undefined) {
  console.error(`unknown fuzz target "${unknown}"; choose from ${Object.keys(TARGETS).join(", ")}`);
  process.exit(2);
}
if (!existsSync(jazzer)) {
  cpSync(join(root, "test/fuzz/jazzer"), workDir, { recursive: true });
  execFileSync("npm", ["ci", "--ignore-scripts", "--no-audit"], { cwd: workDir, stdio: "inherit" });
}
const failed: string[] = [];
for (const name of names) if (!(await fuzz(name, values.seconds))) failed.push(name);
console.log(failed.length === 0 ? "no findings" : `FAILED: ${failed.join(", ")}; see ${workDir}`);
process.exitCode = failed.length === 0 ? 0 : 1;
