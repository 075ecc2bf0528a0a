// Everything that does not fit into `.ci/run`. Most jobs need root on Debian or Ubuntu, and Go.
// docs/internals/testing.md explains the three sets of jobs.
//
//     npm run nightly                     the nightly set, with a fresh seed
//     npm run nightly -- --set release    another set; repeat the option to run several
//     npm run nightly -- NAME...          only these jobs, from any set
//     npm run nightly -- --parallel 3     three jobs at a time; timing checks may then fail
//     npm run nightly -- --resume         only those with no result for this src/ and packages/
//     npm run nightly -- --install        first installs missing Debian packages
//     npm run nightly -- --list [--json]  prints the jobs instead of running them
//
// The jobs test the release binaries. QUORATE_TEST_SEED overrides the seed.

import { randomInt } from "node:crypto";
import { parseArgs } from "node:util";
import {
  installPackages,
  type Job,
  JobRunner,
  missingPackages,
  WITH_EMBEDDED_NODE,
  WITH_NEWEST_NODE,
} from "./jobs.ts";

const LONG_TIMEOUT = "QUORATE_TEST_MINUTES=60";
const FULL_TEST = `QUORATE_TEST_FULL=1 ${LONG_TIMEOUT} ${WITH_EMBEDDED_NODE} npm test --`;
const RUN = "node --import ./tools/register.js";
const E2E = "npm run test:e2e --";
const SIM = `${WITH_EMBEDDED_NODE} npm run sim --`;
const FAULT_TOOLS = { curl: "curl", nft: "nftables", strace: "strace" };
const IPROUTE = { ip: "iproute2" };
const POSTGRESQL = { pg_ctlcluster: "postgresql" };
/** These jobs test the packages, the image and the chart. */
const ARTIFACT_JOBS = ["install", "portable", "deploy", "package"];
/** The default of test/support/seed.ts. With it, a release does not depend on chance. */
const FIXED_SEED = "1";

/** With these sizes, the set takes less than two hours on two cores. */
const NIGHTLY_JOBS: readonly Job[] = [
  { name: "fuzz", command: `${RUN} test/fuzz/run.ts --seconds 30` },
  { name: "unit-full", command: `${FULL_TEST} --tier unit` },
  { name: "integration-full", command: `${FULL_TEST} --tier integration` },
  { name: "compat-full", command: `${FULL_TEST} --tier compat` },
  // The seeds that have found bugs run in addition to this count.
  { name: "simulator-kept", command: `QUORATE_TEST_FULL=1 ${SIM} --seeds 1 --jobs 2 --quiet` },
  {
    name: "simulator",
    command: `${SIM} --from $QUORATE_TEST_SEED --seeds 175 --jobs 2 --quiet --coverage`,
  },
  {
    name: "parity",
    // Release binaries cannot overwrite lent bytes. The other parity jobs test those binaries.
    command: `QUORATE_PROGRAMS="$PWD/bin" QUORATE_TEST_OVERWRITE=1 ${WITH_EMBEDDED_NODE} ${E2E} parity --seeds 3`,
    needs: FAULT_TOOLS,
  },
  {
    name: "etcd-robustness",
    command: `${E2E} robustness`,
    needs: { ...IPROUTE, nft: "nftables", setpriv: "util-linux" },
  },
  { name: "kubernetes", command: `${E2E} kubernetes` },
  {
    name: "patroni",
    command: `${E2E} patroni && ${E2E} patroni migration && ${E2E} patroni small`,
    needs: POSTGRESQL,
  },
  {
    name: "space",
    command:
      `${E2E} space && ${E2E} space-kubernetes && ` +
      `${E2E} flood one small many tight three large`,
  },
];

/** A release needs these in addition. Their budget is four hours on two cores. */
const RELEASE_JOBS: readonly Job[] = [
  { name: "simulator-mutants", command: `${SIM} --mutants` },
  { name: "large", command: `${E2E} large`, needs: { openssl: "openssl" } },
  { name: "etcd-tests", command: `${E2E} etcd-tests`, needs: IPROUTE },
  {
    name: "monitoring",
    command: `${E2E} monitoring && ${E2E} monitoring-fleet && ${E2E} size-alerts && ${E2E} routine-week`,
    needs: { prometheus: "prometheus", promtool: "prometheus", strace: "strace" },
  },
  {
    name: "deploy",
    command: `${E2E} deploy`,
    needs: {
      ...IPROUTE,
      "/usr/lib/cni/ptp": "containernetworking-plugins",
      "age-keygen": "age",
      catatonit: "catatonit",
      containerd: "containerd",
      curl: "curl",
      iptables: "iptables",
      promtool: "prometheus",
      umoci: "umoci",
    },
  },
  {
    name: "install",
    command: `${E2E} install && ${E2E} migration`,
    needs: {
      ar: "binutils",
      debootstrap: "debootstrap",
      runc: "runc",
      skopeo: "skopeo",
      "systemd-nspawn": "systemd-container",
      umoci: "umoci",
      xz: "xz-utils",
    },
  },
  { name: "space-limits", command: `${E2E} space-limits && ${E2E} space-limits 3` },
  { name: "memory-limits", command: `${E2E} memory-limits` },
  { name: "patroni-versions", command: `${E2E} patroni-versions`, needs: POSTGRESQL },
  { name: "power-cuts", command: `${E2E} power-cuts` },
  { name: "lifecycle", command: `${E2E} lifecycle`, needs: { curl: "curl", openssl: "openssl" } },
  {
    name: "object-stores",
    command: `${E2E} object-stores && ${E2E} continuous-backup && ${E2E} kubernetes-recovery`,
    needs: { "age-keygen": "age", openssl: "openssl" },
  },
  {
    name: "restrictions",
    command: `${E2E} restrictions`,
    needs: { debootstrap: "debootstrap", "systemd-nspawn": "systemd-container" },
  },
  { name: "container", command: `${E2E} container` },
  { name: "package", command: `${E2E} package` },
  {
    name: "portable",
    command: `${E2E} portable`,
    needs: { gcc: "gcc", busybox: "busybox-static" },
  },
  { name: "corruption", command: `${E2E} corruption 20` },
  {
    name: "kubeadm-runbooks",
    command: `${E2E} kubeadm-runbooks && ${E2E} kubernetes-nospace`,
    needs: { openssl: "openssl" },
  },
];

/** These measure something, or repeat another job under other conditions. No release needs them. */
const ON_DEMAND_JOBS: readonly Job[] = [
  {
    // This is also the test of the newest Node.js, so its processes run the source build.
    name: "coverage",
    command:
      `env -u QUORATE_PROGRAMS ${LONG_TIMEOUT} ${WITH_NEWEST_NODE} bash -c ` +
      `'${RUN} tools/coverage.ts && npm test -- test/integration/{launcher,process}'`,
  },
  { name: "cpu-regression", command: `${WITH_EMBEDDED_NODE} ${RUN} bench/regression.ts` },
  { name: "console-million", command: `${E2E} console --million`, needs: { chromium: "chromium" } },
  {
    name: "parity-small",
    // This seed kills the leader of a TLS cluster whose clients hold leases of 4 s.
    command: `${E2E} parity --millicores 150 57349164`,
    needs: FAULT_TOOLS,
  },
  { name: "parity-large", command: `${E2E} parity --large 1 --seeds 3`, needs: FAULT_TOOLS },
  {
    name: "sites",
    command: `${E2E} sites`,
    needs: { ...IPROUTE, ...POSTGRESQL, openssl: "openssl" },
  },
  {
    name: "proxies",
    command: `${E2E} proxies`,
    needs: { curl: "curl", haproxy: "haproxy", javac: "default-jdk-headless", nginx: "nginx" },
  },
  // Release binaries cannot write heap snapshots.
  { name: "churn", command: `env -u QUORATE_PROGRAMS ${WITH_EMBEDDED_NODE} ${E2E} churn` },
  { name: "demo", command: `${E2E} demo` },
  { name: "etcd-tests-proxied", command: `${E2E} etcd-tests TestCtlV3 proxied`, needs: IPROUTE },
];

const SETS = new Map([
  ["nightly", NIGHTLY_JOBS],
  ["release", RELEASE_JOBS],
  ["on-demand", ON_DEMAND_JOBS],
]);

const { values: options, positionals: names } = parseArgs({
  allowPositionals: true,
  options: {
    install: { type: "boolean" },
    json: { type: "boolean" },
    list: { type: "boolean" },
    parallel: { type: "string", default: "1" },
    resume: { type: "boolean" },
    set: { type: "string", multiple: true },
  },
});

const setNames = options.set ?? (names.length === 0 ? ["nightly"] : []);
const jobs = [...new Set([...setNames.flatMap(findSet), ...names.map(findJob)])];
if (options.list) listJobs();
else await runJobs();

function findSet(name: string): readonly Job[] {
  return SETS.get(name) ?? fail(`unknown set ${name}; choose from ${[...SETS.keys()].join(", ")}`);
}

function findJob(name: string): Job {
  const all = [...SETS.values()].flat();
  const job = all.find((job) => job.name === name);
  return job ?? fail(`unknown job ${name}; choose from ${all.map(({ name }) => name).join(", ")}`);
}

function listJobs(): void {
  if (options.json) console.log(JSON.stringify(jobs.map(({ name }) => name)));
  else for (const { name, command } of jobs) console.log(`${name.padEnd(20)} ${command}`);
}

async function runJobs(): Promise<void> {
  const parallel = Number(options.parallel);
  if (!(parallel >= 1)) fail("--parallel needs a positive number");
  if (options.install) installPackages(jobs);
  const missing = missingPackages(jobs);
  if (missing.length > 0) fail(`missing Debian packages: ${missing.join(" ")}; pass --install`);
  const runner = new JobRunner("nightly");
  // Build up front, so that parallel jobs do not replace each other's binaries.
  await runner.buildPrograms();
  if (!process.env["QUORATE_RELEASE"] && jobs.some(({ name }) => ARTIFACT_JOBS.includes(name))) {
    await runner.run({ name: "build-artifacts", command: "npm run release" });
    process.env["QUORATE_RELEASE"] = "dist/release";
  }
  // The jobs would test missing or outdated binaries, and `--resume` would adopt their results.
  if (runner.hasFailed()) return runner.finish();
  const isNightly = jobs.every((job) => NIGHTLY_JOBS.includes(job));
  const requiredSeed = process.env["QUORATE_TEST_SEED"] ?? (isNightly ? undefined : FIXED_SEED);
  process.env["QUORATE_TEST_SEED"] = requiredSeed ?? `${randomInt(1_000_000_000)}`;
  console.log(`QUORATE_TEST_SEED=${process.env["QUORATE_TEST_SEED"]}`);
  const worker = async (): Promise<void> => {
    for (let job = jobs.shift(); job !== undefined; job = jobs.shift()) {
      if (!options.resume || !runner.resume(job, requiredSeed)) await runner.run(job);
    }
  };
  await Promise.all(Array.from({ length: parallel }, worker));
  runner.finish();
}

function fail(message: string): never {
  console.error(message);
  process.exit(1);
}
