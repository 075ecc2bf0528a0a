// `npm run stock`: builds the Go binaries that we test against (etcd, etcdctl, etcdutl, bbolt,
// h2spec and others) at the versions pinned in test/compat, and prints their paths as JSON.
//
//   npm run -s stock                  every set in SETS
//   npm run -s stock -- --only 3.7    one set (repeatable)
//   npm run -s stock -- --compat      the sets that `npm test -- --tier compat` needs
//   npm run -s stock -- --list        print the paths without building
//
// Binaries are cached in $QUORATE_STOCK_DIR, by default <tmp>/quorate-stock. The folder name of a
// set contains a digest of its Go files, so a version change triggers a rebuild.

import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { ETCD_VERSION } from "../src/base/etcd-version.ts";
import { condaBinaries } from "./conda.ts";
import { ROOT, stockDirectory } from "./paths.ts";
import { run } from "./run.ts";

const MODULES = join(ROOT, "test", "compat");

/**
 * Like etcd's releases, we omit cgo and debug symbols, which also saves time. Commands that use the
 * same settings share Go's build cache.
 */
export const GO_FLAGS: readonly string[] = [
  "-mod=readonly",
  "-buildvcs=false",
  "-gcflags=all=-dwarf=false",
];
export const GO_ENV: NodeJS.ProcessEnv = { ...process.env, GOWORK: "off", CGO_ENABLED: "0" };

type StockSet =
  | "3.7"
  | "3.6"
  | "3.6.0"
  | "3.5"
  | "3.5.16"
  | "3.5.1"
  | "h2spec"
  | "clients"
  | "resolver"
  | "old-watcher"
  | "parity-clients"
  | "benchmark"
  | "control-plane"
  | "kwok"
  | "tests"
  | "proxied-tests";

interface SetDefinition {
  /** The Go module, relative to test/compat. */
  readonly folder: string;
  /** Go packages by binary name. */
  readonly packages: Readonly<Record<string, string>>;
  /** If present, the packages are built as test binaries with these build tags. */
  readonly testTags?: string;
  /** String variables that the linker sets, by their full name. */
  readonly variables?: Readonly<Record<string, string>>;
}

const SETS: Readonly<Record<StockSet, SetDefinition>> = {
  3.7: {
    folder: "stock",
    packages: {
      etcd: "go.etcd.io/etcd/server/v3",
      etcdctl: "go.etcd.io/etcd/etcdctl/v3",
      etcdutl: "go.etcd.io/etcd/etcdutl/v3",
      bbolt: "go.etcd.io/bbolt/cmd/bbolt",
    },
  },
  3.6: { folder: "stock/v36", packages: { etcd: "go.etcd.io/etcd/server/v3" } },
  // Releases that users migrate from. Only full test runs build them.
  "3.6.0": { folder: "stock/v360", packages: { etcd: "go.etcd.io/etcd/server/v3" } },
  3.5: { folder: "stock/v35", packages: { etcd: "go.etcd.io/etcd/server/v3" } },
  "3.5.16": { folder: "stock/v3516", packages: { etcd: "go.etcd.io/etcd/server/v3" } },
  "3.5.1": { folder: "stock/v351", packages: { etcd: "go.etcd.io/etcd/server/v3" } },
  h2spec: { folder: "h2spec", packages: { h2spec: "github.com/summerwind/h2spec/cmd/h2spec" } },
  clients: { folder: "go", packages: { go: "quorate/test/compat/go" } },
  resolver: { folder: "resolver", packages: { resolver: "quorate/test/compat/resolver" } },
  "old-watcher": {
    folder: "stock/v351/watcher",
    packages: { watcher: "quorate.test/stock-v351/watcher" },
  },
  "parity-clients": {
    folder: "parity-clients",
    packages: { clients: "quorate/test/compat/parity-clients" },
  },
  benchmark: {
    folder: "stock/benchmark",
    packages: { benchmark: "go.etcd.io/etcd/v3/tools/benchmark" },
  },
  // Built from source, because conda-forge's Kubernetes packages are too old to use RangeStream.
  "control-plane": {
    folder: "control-plane",
    packages: Object.fromEntries(
      ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl"].map((name) => [
        name,
        `k8s.io/kubernetes/cmd/${name}`,
      ]),
    ),
    // Must match go.mod. The version selects the default feature gates.
    variables: {
      "k8s.io/component-base/version.gitVersion": "v1.37.3",
      "k8s.io/component-base/version.gitMajor": "1",
      "k8s.io/component-base/version.gitMinor": "37",
    },
  },
  // Simulates the nodes of a Kubernetes cluster; see bench/measure/kubernetes.ts.
  kwok: { folder: "kwok", packages: { kwok: "sigs.k8s.io/kwok/cmd/kwok" } },
  // etcd's own end-to-end tests; see test/e2e/etcd-tests.ts.
  tests: {
    folder: "etcd-tests",
    testTags: "e2e",
    packages: {
      common: "go.etcd.io/etcd/tests/v3/common",
      e2e: "go.etcd.io/etcd/tests/v3/e2e",
      robustness: "go.etcd.io/etcd/tests/v3/robustness",
    },
  },
  // The same, with a grpc-proxy in front of each member.
  "proxied-tests": {
    folder: "etcd-tests",
    testTags: "e2e,cluster_proxy",
    packages: {
      common: "go.etcd.io/etcd/tests/v3/common",
      e2e: "go.etcd.io/etcd/tests/v3/e2e",
    },
  },
};
const COMPAT_SETS: readonly StockSet[] = ["3.7", "3.6", "h2spec", "clients", "resolver"];

/** Returns the absolute path of each binary in a set, whether or not it has been built. */
function stockPaths(set: StockSet): Record<string, string> {
  const { folder, packages } = SETS[set];
  const hash = createHash("sha256");
  const sources = readdirSync(join(MODULES, folder)).filter((name) => /\.(go|mod|sum)$/.test(name));
  for (const name of sources.sort()) hash.update(readFileSync(join(MODULES, folder, name)));
  const outdir = join(stockDirectory(), `${set}-${hash.digest("hex").slice(0, 12)}`);
  return Object.fromEntries(Object.keys(packages).map((name) => [name, join(outdir, name)]));
}

/**
 * Returns the absolute path of each binary in a set, by name, after building any that are missing.
 * @throws Error if a build is needed and Go is missing or fails
 */
export function stockBinaries(set: StockSet): Record<string, string> {
  const { folder, packages, testTags, variables = {} } = SETS[set];
  const paths = stockPaths(set);
  const missing = Object.keys(paths).filter((name) => !existsSync(paths[name]!));
  if (missing.length === 0) return paths;
  console.error(`building ${missing.join(", ")} (${set})`);
  // Build in a private folder and rename into place, because another process may be building too.
  const partial = join(dirname(paths[missing[0]!]!), `.${process.pid}`);
  mkdirSync(partial, { recursive: true });
  const command = testTags === undefined ? ["build"] : ["test", "-c", `-tags=${testTags}`];
  // etcd's test module can be one patch release behind ETCD_VERSION. Its tests expect the server to
  // report the version that they were compiled with, so override that version.
  const version = `-X go.etcd.io/etcd/api/v3/version.Version=${ETCD_VERSION}`;
  const settings = Object.entries(variables).map(([name, value]) => `-X ${name}=${value}`);
  if (testTags !== undefined) settings.push(version);
  const ldflags = ["-ldflags=-s -w", ...settings].join(" ");
  try {
    // One command for all packages lets Go compile them in parallel.
    run(
      "go",
      [
        ...command,
        ...GO_FLAGS,
        ldflags,
        "-o",
        `${partial}/`,
        ...missing.map((name) => packages[name]!),
      ],
      {
        cwd: join(MODULES, folder),
        env: GO_ENV,
      },
    );
    for (const name of missing) {
      // Go names a binary after the last element of its package path, ignoring the major version.
      const built = basename(packages[name]!.replace(/\/v\d+$/, ""));
      renameSync(join(partial, testTags === undefined ? built : `${built}.test`), paths[name]!);
    }
  } finally {
    rmSync(partial, { recursive: true, force: true });
  }
  return paths;
}

/** An etcd release that tests can run. A minor version stands for its pinned patch release. */
export type EtcdRelease = Extract<StockSet, `3.${string}`> | "3.4";

/** Returns the path of a release's `etcd`, after building or installing it if necessary. */
export function etcdBinary(release: EtcdRelease): string {
  // The tags of 3.4 are not valid Go module versions, so it comes from conda-forge.
  return release === "3.4" ? join(condaBinaries("etcd"), "etcd") : stockBinaries(release)["etcd"]!;
}

function main(): void {
  const { only, compat, list } = parseArgs({
    options: {
      only: { type: "string", multiple: true },
      compat: { type: "boolean" },
      list: { type: "boolean" },
    },
  }).values;
  const sets = (only ?? (compat ? COMPAT_SETS : Object.keys(SETS))) as readonly StockSet[];
  const unknown = sets.find((set) => !Object.hasOwn(SETS, set));
  if (unknown !== undefined) throw new Error(`no such set: ${unknown}`);
  const pathsOf = list ? stockPaths : stockBinaries;
  console.log(JSON.stringify(Object.fromEntries(sets.map((set) => [set, pathsOf(set)])), null, 2));
}

if (process.argv[1] === fileURLToPath(import.meta.url)) main();
