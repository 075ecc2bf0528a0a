// Runs etcd's own "common" and "e2e" test suites against Quorate's binaries. Each test runs in its
// own process. As root on Linux it also gets its own network namespace, so that two tests can use
// the same ports concurrently.
//
//   npm run test:e2e -- etcd-tests                    all tests, about 25 minutes
//   npm run test:e2e -- etcd-tests "e2e TestCtlV3"    tests whose suite and name contain the text
//   npm run test:e2e -- etcd-tests TestCtlV3 proxied  the same through a grpc-proxy per member
//
// Set ETCD, ETCDCTL or ETCDUTL to test other binaries. With an empty E2E_TEST_MINIMAL, the common
// tests also run with every TLS configuration. Needs Go.
//
// Run it on an idle machine. Many tests have short deadlines.

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { stockBinaries } from "../../tools/stock.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { findRoot } from "../support/repository.ts";
import { tooFewPassed } from "./go-results.ts";

const SUITES = ["common", "e2e"] as const;
/** 284 tests pass in etcd 3.7.4. */
const MIN_PASSED = 275;
const CONCURRENCY = 2;
const TIMEOUT_MS = 180_000;

interface Test {
  readonly suite: (typeof SUITES)[number];
  readonly name: string;
}

/** Tests that cannot pass, with the reason. */
const SKIPPED: readonly (readonly [RegExp, string])[] = [
  [/^TestAuthority/, "it parses the debug output of Go's HTTP/2 stack"],
  [/^TestFailoverOnDefrag/, "the server needs gofail, etcd's failpoints"],
  [/^TestEtcdExampleConfig/, "the module lacks the file that it reads"],
  [/^TestEtcdPeer(Multi)?CNAuth/, "Node.js sends no alert for a rejected certificate"],
  [/^TestEtcdPeerLocalAddr/, "OpenSSL treats its certificates as self-signed"],
  [/^TestNoMetricsMissing/, "it requires the Go runtime's metrics"],
  [/^TestV2DeprecationNotYet/, "we accept this value, because it is the default of etcd 3.5"],
];

/** Tests that expect NOSPACE to last with live data below 90%, which auto-maintenance prevents. */
const NEEDS_NOSPACE =
  /^(TestAlarm|TestAuthAlarm|TestHTTPHealthHandler|TestHTTPLivezReadyzHandler)$/;

/**
 * Tests that start etcdctl 1,000 times in 30 s, or 400 times with TLS in 40 s. Starting Node.js
 * that often takes too long on two cores, so they run stock etcdctl against our server.
 */
const NEEDS_STOCK_ETCDCTL =
  /^(TestEtcdHealthyWithTinySnapshotCatchupEntries|TestCtlV3AuthCertCNWithWithConcurrentOperation)$/;

/**
 * Tests that run one at a time, as they do in etcd. TestWatchDelay* saturate two cores and assert a
 * latency limit. TestV3Metrics* read the metrics without waiting for `etcdctl watch` to exit. The
 * maintenance tests with authentication have 10 s to start three members and run ten commands.
 */
const NEEDS_IDLE_HOST =
  /^(TestWatchDelay|TestV3MetricsSecure|TestV3MetricsInsecure|Test(Defragment|HashKV|Status)With\w+Auth$)/;

/** A few tests need a non-loopback address. No packet leaves the namespace. */
const NETWORK_SETUP = `ip link set lo up
ip link add outer type veth peer name inner
ip addr add 192.0.2.1/24 dev outer
ip link set outer up
ip link set inner up
ip route add default via 192.0.2.2`;

function outputOf(command: string, args: readonly string[], cwd?: string): string {
  const { status, stdout, stderr } = spawnSync(command, args, { cwd, encoding: "utf8" });
  if (status !== 0) throw new Error(`${command} ${args.join(" ")}: ${stderr}`);
  return stdout.trim();
}

/** Links the binaries under test into a directory, with the names that etcd's tests expect. */
function linkPrograms(folder: string, etcdctl = process.env["ETCDCTL"]): string {
  const ours = dirname(OUR_ETCD);
  const { ETCD, ETCDUTL } = process.env;
  const programs = {
    etcd: ETCD ?? join(ours, "etcd"),
    etcdctl: etcdctl ?? join(ours, "etcdctl"),
    etcdutl: ETCDUTL ?? join(ours, "etcdutl"),
    "etcd-last-release": stockBinaries("3.6")["etcd"]!,
  };
  mkdirSync(folder);
  for (const [name, path] of Object.entries(programs))
    symlinkSync(resolve(path), join(folder, name));
  return folder;
}

class Runner {
  readonly #testBinaries = stockBinaries(process.argv[4] === "proxied" ? "proxied-tests" : "tests");
  readonly #sources: string;
  readonly #binDir: string;
  readonly #binDirWithStockEtcdctl: string;
  readonly #canUnshare: boolean;

  constructor(directory: string) {
    const module = join(findRoot(), "test/compat/etcd-tests");
    const list = ["list", "-m", "-f", "{{.Dir}}", "go.etcd.io/etcd/tests/v3"];
    this.#sources = outputOf("go", list, module);
    this.#binDir = linkPrograms(join(directory, "bin"));
    const stockEtcdctl = stockBinaries("3.7")["etcdctl"];
    this.#binDirWithStockEtcdctl = linkPrograms(join(directory, "bin-stock"), stockEtcdctl);
    this.#canUnshare = spawnSync("unshare", ["-n", "ip", "link", "set", "lo", "up"]).status === 0;
  }

  get concurrency(): number {
    return this.#canUnshare ? CONCURRENCY : 1;
  }

  tests(suite: Test["suite"]): Test[] {
    const names = outputOf(
      this.#testBinaries[suite]!,
      ["-test.list", "."],
      join(this.#sources, suite),
    );
    return names.split("\n").map((name) => ({ suite, name }));
  }

  /** Runs one test, and returns its output. */
  async run({ suite, name }: Test): Promise<string> {
    const binDir = NEEDS_STOCK_ETCDCTL.test(name) ? this.#binDirWithStockEtcdctl : this.#binDir;
    const args = ["-bin-dir", binDir, "-test.v", "-test.run", `^${name}$`];
    const command = [this.#testBinaries[suite]!, ...args].join(" ");
    const shell = this.#canUnshare ? `${NETWORK_SETUP}\nexec ${command}` : `exec ${command}`;
    const [program, ...shellArgs] = this.#canUnshare ? ["unshare", "-n", "sh"] : ["sh"];
    // The name is short because Unix socket paths are limited to 107 bytes.
    const temporary = mkdtempSync(join(tmpdir(), "qt-"));
    const maintenance = NEEDS_NOSPACE.test(name) ? { ETCD_AUTO_MAINTENANCE: "off" } : {};
    const child = spawn(program!, [...shellArgs, "-c", shell], {
      cwd: join(this.#sources, suite),
      env: { E2E_TEST_MINIMAL: "true", ...maintenance, ...process.env, TMPDIR: temporary },
      stdio: ["ignore", "pipe", "pipe"],
      detached: true,
    });
    let output = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (text: Buffer) => {
        output += text;
      });
    }
    const killTimer = setTimeout(() => process.kill(-child.pid!, "SIGKILL"), TIMEOUT_MS);
    const closed = once(child, "close");
    await once(child, "exit");
    clearTimeout(killTimer);
    // A killed test leaks its servers, which can be found by the directory in their arguments.
    spawnSync("pkill", ["-9", "-f", temporary]);
    // The exit can be reported before the output has been read.
    await closed;
    rmSync(temporary, { recursive: true, force: true });
    return output;
  }
}

/**
 * The exit code is of no use, because some passing tests leak goroutines and exit nonzero. Go also
 * ends with PASS if a test has skipped itself, or each of its subtests has, or none has run.
 */
function outcomeOf(output: string): "passed" | "skipped" | "failed" {
  if (!/^PASS$/m.test(output)) return "failed";
  if (!/^--- (PASS|SKIP)/m.test(output)) return "failed";
  const hasSkips = /^ *--- SKIP/m.test(output);
  return hasSkips && !/^ +--- PASS/m.test(output) ? "skipped" : "passed";
}

async function main(): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-etcd-tests-"));
  const runner = new Runner(directory);
  const selected = new RegExp(process.argv[3] ?? "");
  const counts = { passed: 0, skipped: 0, failed: 0 };
  const tests = SUITES.flatMap((suite) => runner.tests(suite)).filter(({ suite, name }) => {
    if (!selected.test(`${suite} ${name}`)) return false;
    const reason = SKIPPED.find(([pattern]) => pattern.test(name))?.[1];
    if (reason === undefined) return true;
    console.log(`skipped   ${name}: ${reason}`);
    counts.skipped++;
    return false;
  });
  const work = async (waiting: Test[]): Promise<void> => {
    for (let test = waiting.shift(); test !== undefined; test = waiting.shift()) {
      const output = await runner.run(test);
      const outcome = outcomeOf(output);
      counts[outcome]++;
      for (const [, name] of output.matchAll(/^ *--- SKIP: (\S+)/gm)) {
        console.log(`skipped   ${name}: it skips itself`);
      }
      if (outcome !== "failed") continue;
      const path = join(directory, `${test.name}.log`);
      writeFileSync(path, output);
      console.log(`failed    ${test.suite} ${test.name}: ${path}`);
    }
  };
  for (const [help, pattern] of Object.entries({
    "without auto-maintenance": NEEDS_NOSPACE,
    "with stock etcdctl": NEEDS_STOCK_ETCDCTL,
    "one at a time": NEEDS_IDLE_HOST,
  })) {
    const names = tests.map(({ name }) => name).filter((name) => pattern.test(name));
    console.log(`${names.length} tests run ${help}: ${names.join(" ")}`);
  }
  await work(tests.filter(({ name }) => NEEDS_IDLE_HOST.test(name)));
  const concurrent = tests.filter(({ name }) => !NEEDS_IDLE_HOST.test(name));
  await Promise.all(Array.from({ length: runner.concurrency }, () => work(concurrent)));
  console.log(`${counts.passed} passed, ${counts.skipped} skipped, ${counts.failed} failed`);
  const isFiltered = process.argv[3] !== undefined;
  const shortfall = tooFewPassed(counts.passed, { expectedCount: MIN_PASSED, isFiltered });
  if (shortfall !== undefined) console.log(shortfall);
  process.exitCode = counts.failed === 0 && shortfall === undefined ? 0 : 1;
}

await main();
