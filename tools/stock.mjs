// Builds the programs that ours are compared with (etcd, etcdctl, etcdutl, bbolt, benchmark,
// h2spec) from the Go module proxy, at the versions pinned in test/compat, and our own Go program
// that uses etcd's client, into a cache outside the checkout.
//
//   node tools/stock.mjs                 build what is missing, print the paths as JSON
//   node tools/stock.mjs --only 3.7      one set only, see SETS below (may be repeated)
//   node tools/stock.mjs --compat        those that `npm run test:compat` needs
//   node tools/stock.mjs --list          print the paths, build nothing
//
// The cache is $QUORATE_STOCK_DIR, otherwise <tmp>/quorate-stock. The folder name of a set contains
// a digest of its module files, so a changed version is built into a new folder.
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

const modules = resolve(fileURLToPath(import.meta.url), "../../test/compat");

/** The sets: the folder of the module file, and the package of each program. */
const SETS = {
  3.7: {
    folder: "stock",
    programs: {
      etcd: "go.etcd.io/etcd/server/v3",
      etcdctl: "go.etcd.io/etcd/etcdctl/v3",
      etcdutl: "go.etcd.io/etcd/etcdutl/v3",
      bbolt: "go.etcd.io/bbolt/cmd/bbolt",
    },
  },
  3.6: { folder: "stock/v36", programs: { etcd: "go.etcd.io/etcd/server/v3" } },
  // Only for test/integration/old-data/record.ts.
  3.5: { folder: "stock/v35", programs: { etcd: "go.etcd.io/etcd/server/v3" } },
  h2spec: { folder: "h2spec", programs: { h2spec: "github.com/summerwind/h2spec/cmd/h2spec" } },
  clients: { folder: "go", programs: { go: "quorate/test/compat/go" } },
  benchmark: {
    folder: "stock/benchmark",
    programs: { benchmark: "go.etcd.io/etcd/v3/tools/benchmark" },
  },
  // Plays the nodes of a Kubernetes cluster; see bench/measure-kubernetes.ts.
  kwok: { folder: "kwok", programs: { kwok: "sigs.k8s.io/kwok/cmd/kwok" } },
  // etcd's own tests of running programs; see test/e2e/etcd-tests.ts.
  tests: {
    folder: "etcd-tests",
    testTags: "e2e",
    programs: {
      common: "go.etcd.io/etcd/tests/v3/common",
      e2e: "go.etcd.io/etcd/tests/v3/e2e",
      robustness: "go.etcd.io/etcd/tests/v3/robustness",
    },
  },
  // The same, with a grpc-proxy before each member.
  "proxied-tests": {
    folder: "etcd-tests",
    testTags: "e2e,cluster_proxy",
    programs: {
      common: "go.etcd.io/etcd/tests/v3/common",
      e2e: "go.etcd.io/etcd/tests/v3/e2e",
    },
  },
};
/** The sets that `npm run test:compat` needs. */
const COMPAT_SETS = ["3.7", "3.6", "h2spec", "clients"];

/** Returns the absolute path of each program of a set, built or not. */
function stockPaths(set) {
  const { folder, programs } = SETS[set];
  const hash = createHash("sha256");
  const sources = readdirSync(join(modules, folder)).filter((name) => /\.(go|mod|sum)$/.test(name));
  for (const name of sources.sort()) hash.update(readFileSync(join(modules, folder, name)));
  const digest = hash.digest("hex").slice(0, 12);
  const root = process.env.QUORATE_STOCK_DIR || join(tmpdir(), "quorate-stock");
  const suffix = process.platform === "win32" ? ".exe" : "";
  const target = join(root, `${set}-${digest}`);
  return Object.fromEntries(Object.keys(programs).map((p) => [p, join(target, p + suffix)]));
}

/** Builds the missing programs of a set, and returns the paths of all. @throws Error if Go fails */
function buildStock(set) {
  const { folder, programs, testTags } = SETS[set];
  const paths = stockPaths(set);
  const missing = Object.keys(paths).filter((name) => !existsSync(paths[name]));
  if (missing.length === 0) return paths;
  console.error(`building ${missing.join(", ")} (${set})`);
  // Build into a separate folder and rename the results, because another process may build at the
  // same time. Build all programs with one command, so that Go compiles packages in parallel.
  const target = resolve(paths[missing[0]], "..");
  const partial = join(target, `.${process.pid}`);
  mkdirSync(partial, { recursive: true });
  // As in etcd's releases, build without C code and debug symbols, which also saves time.
  const flags = ["-mod=readonly", "-buildvcs=false", "-gcflags=all=-dwarf=false", "-ldflags=-s -w"];
  const packages = missing.map((name) => programs[name]);
  const command = testTags === undefined ? ["build"] : ["test", "-c", `-tags=${testTags}`];
  const result = spawnSync("go", [...command, ...flags, "-o", `${partial}/`, ...packages], {
    cwd: join(modules, folder),
    env: { ...process.env, GOWORK: "off", CGO_ENABLED: "0" },
    stdio: ["ignore", 2, 2],
  });
  if (result.status === 0) {
    for (const name of missing) {
      renameSync(join(partial, builtName(programs[name], testTags !== undefined)), paths[name]);
    }
  }
  rmSync(partial, { recursive: true, force: true });
  if (result.status !== 0) {
    throw new Error(`go build ${packages} failed: ${result.error ?? `exit ${result.status}`}`);
  }
  return paths;
}

/** Returns the name that Go gives to a program: the last part of the package, without a version. */
function builtName(packagePath, isTest) {
  const suffix = (isTest ? ".test" : "") + (process.platform === "win32" ? ".exe" : "");
  return basename(packagePath.replace(/\/v\d+$/, "")) + suffix;
}

function main(args) {
  const wanted = args.flatMap((arg, at) => (args[at - 1] === "--only" ? [arg] : []));
  const usual = args.includes("--compat") ? COMPAT_SETS : Object.keys(SETS);
  const sets = wanted.length > 0 ? wanted : usual;
  for (const set of sets) {
    if (!Object.hasOwn(SETS, set)) throw new Error(`no such set: ${set}`);
  }
  const make = args.includes("--list") ? stockPaths : buildStock;
  console.log(JSON.stringify(Object.fromEntries(sets.map((set) => [set, make(set)])), null, 2));
}

if (process.argv[1] === fileURLToPath(import.meta.url)) main(process.argv.slice(2));
