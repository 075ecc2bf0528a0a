// Runs the storage tests of k8s.io/apiserver against Quorate. They cover everything that the API
// server does with etcd. Needs Go, which downloads a newer toolchain if the module requires one.
// The first build takes a few minutes.
//
//   npm run test:e2e -- kubernetes [PATTERN]      PATTERN selects tests, such as TestList
//
// Set ETCD to test another binary.

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, cpSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { run } from "../../tools/run.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { freePort } from "../support/ports.ts";
import { findRoot } from "../support/repository.ts";
import { tooFewPassed } from "./go-results.ts";

/**
 * The packages under pkg/storage whose tests start etcd. `TestCorrectness` in the first and the
 * third compares responses and watch events with the model in `testing/correctness`.
 */
const PACKAGES = [
  "etcd3",
  "cacher",
  "cacher/delegator",
  "cacher/consistency",
  "storagebackend/factory",
];

/** The packages have 227 top-level tests that run in the pinned version. */
const MIN_PASSED = 220;

/** Some installations of Go default to "local", which rejects a module that needs a newer Go. */
const GO_ENV = { ...process.env, GOTOOLCHAIN: "auto" };

const TEST_SERVER = "pkg/storage/etcd3/testserver/test_server.go";

/** Copies the module out of Go's read-only cache, and replaces its test server with ours. */
function copyModule(folder: string): void {
  const compatDir = join(findRoot(), "test/compat/kubernetes");
  const download = ["mod", "download", "-json", "k8s.io/apiserver"];
  const { stdout } = spawnSync("go", download, { cwd: compatDir, env: GO_ENV, encoding: "utf8" });
  cpSync((JSON.parse(stdout) as { Dir: string }).Dir, folder, { recursive: true });
  // The copies keep the cache's read-only mode.
  spawnSync("chmod", ["-R", "u+w", folder]);
  copyFileSync(join(compatDir, "server.go"), join(folder, TEST_SERVER));
}

async function main(): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), "quorate-kubernetes-"));
  copyModule(folder);
  run("go", ["vet", "-mod=mod", TEST_SERVER], { cwd: folder, env: GO_ENV });
  const packages = PACKAGES.map((name) => `./pkg/storage/${name}`);
  const pattern = process.argv[3] ?? ".";
  // Each connection receives one free port, so that the Go tests share the other tests' allocator.
  const allocatorPath = join(folder, "ports.sock");
  const allocator = createServer(async (socket) => socket.end(String(await freePort())));
  await once(allocator.listen(allocatorPath).unref(), "listening");
  const tests = spawn("go", ["test", "-mod=mod", "-v", "-run", pattern, ...packages], {
    cwd: folder,
    env: {
      ...GO_ENV,
      ETCD_PROGRAM: resolve(process.env["ETCD"] ?? OUR_ETCD),
      PORT_ALLOCATOR: allocatorPath,
    },
    stdio: ["ignore", "pipe", "inherit"],
  });
  let passed = 0;
  /** The output since the previous result. For a failed test, it includes the member's log. */
  let output: string[] = [];
  for await (const line of createInterface({ input: tests.stdout })) {
    if (line.startsWith("--- PASS")) passed++;
    if (line.startsWith("--- FAIL")) console.log(output.join("\n"));
    if (line.startsWith("--- ")) output = [];
    else output.push(line);
    if (/^(\s*--- (FAIL|SKIP)|ok |FAIL|panic)/.test(line)) console.log(line);
  }
  const [code] = tests.exitCode === null ? await once(tests, "exit") : [tests.exitCode];
  console.log(`${passed} tests passed`);
  rmSync(folder, { recursive: true, force: true });
  const shortfall = tooFewPassed(passed, {
    expectedCount: MIN_PASSED,
    isFiltered: pattern !== ".",
  });
  if (shortfall !== undefined) console.log(shortfall);
  process.exitCode = shortfall === undefined ? Number(code) : 1;
}

await main();
