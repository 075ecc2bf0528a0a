// `npm test [-- PATH ...] [--only PATH] [-t NAME]`: install, build, then run the compiled tests
// with node's own runner. Without a path: every test that needs no other software.
import { readdirSync } from "node:fs";
import { availableParallelism } from "node:os";
import { join, relative } from "node:path";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { prepare, root } from "./build.mjs";

/** How many files run in parallel. With two processors, the runner's default would use only one. */
const AT_ONCE = availableParallelism();
/** A test file that takes longer fails, and the others go on. */
const FILE_TIMEOUT_MINUTES = Number(process.env.QUORATE_TEST_MINUTES ?? 15);

await prepare();
const args = process.argv.slice(2);
const nameAt = args.indexOf("-t");
const name = nameAt >= 0 ? args.splice(nameAt, 2)[1] : undefined;
const paths = args.filter((arg) => arg !== "--only").map((path) => path.replace(/\.ts$/, ""));
const dist = join(root, "dist");
const wanted = (file) =>
  paths.length === 0
    ? !file.startsWith("test/compat/") && !file.startsWith("test/integration/cluster/")
    : paths.some((path) => file.startsWith(path));
// These tests run servers that mostly wait for each other, so one more file can run in parallel.
const isCompat = paths.some((path) => /^test\/(compat|integration\/cluster)/.test(path));
// Files that take minutes start first, so that none of them runs alone at the end.
const LONGEST =
  /\b(golden|flags|changes|mixed-cluster|migration|rounds|auto-maintenance|pages)\.test\.js$/;
const files = readdirSync(dist, { recursive: true, withFileTypes: true })
  .filter((entry) => entry.isFile() && entry.name.endsWith(".test.js"))
  .map((entry) => relative(dist, join(entry.parentPath ?? entry.path, entry.name)))
  .filter(wanted)
  .sort()
  .sort((a, b) => Number(LONGEST.test(b)) - Number(LONGEST.test(a)));
if (files.length === 0) {
  console.error(`no test file matches ${paths.join(" ")}`);
  process.exit(1);
}
const stream = run({
  files: files.map((file) => join(dist, file)),
  timeout: FILE_TIMEOUT_MINUTES * 60_000,
  concurrency: isCompat ? AT_ONCE + 1 : AT_ONCE,
  ...(name === undefined ? {} : { testNamePatterns: [name] }),
});
stream.on("test:fail", () => {
  process.exitCode = 1;
});
/** Seconds by file. CI has a time limit, so each run prints its slowest files. */
const seconds = new Map();
for (const event of ["test:pass", "test:fail"]) {
  stream.on(event, ({ file, nesting, details }) => {
    if (nesting > 0 || file === undefined) return;
    seconds.set(file, (seconds.get(file) ?? 0) + details.duration_ms / 1000);
  });
}
/** Leaves out the tests that `-t` does not select: Node 20 prints a line for each. */
async function* withoutSkipped(chunks) {
  for await (const chunk of chunks) {
    const lines = `${chunk}`.split("\n");
    yield lines.filter((line) => !line.includes("# test name does not match pattern")).join("\n");
  }
}
stream.compose(new spec()).compose(withoutSkipped).pipe(process.stdout);
process.once("exit", () => {
  const slowest = [...seconds].sort((a, b) => b[1] - a[1]).slice(0, files.length > 20 ? 10 : 0);
  for (const [file, took] of slowest) {
    console.log(`# ${took.toFixed(0).padStart(4)} s  ${relative(dist, file)}`);
  }
});
