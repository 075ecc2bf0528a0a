// Everything that does not fit into `.ci/run`. Most jobs need root on Debian or Ubuntu, and Go.
//
//     npm run nightly                     all jobs, one after another
//     npm run nightly -- NAME...          only these jobs
//     npm run nightly -- --parallel 3     three jobs at a time; timing checks may then fail
//     npm run nightly -- --resume         only those with no result for this src/ and packages/
//     npm run nightly -- --install        first installs missing Debian packages
//     npm run nightly -- --list [--json]  prints the jobs
//
// The jobs test the release binaries, with a fresh seed unless QUORATE_TEST_SEED is set.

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
const CHROMIUM = { chromium: "chromium" };
const FAULT_TOOLS = { curl: "curl", nft: "nftables", strace: "strace" };
const IPROUTE = { ip: "iproute2" };
/** These jobs test the packages, the image and the chart. */
const ARTIFACT_JOBS = ["install", "portable", "deploy", "package"];

/** Longest first, so that a parallel run does not end with one long job. */
const JOBS: readonly Job[] = [
  {
    name: "parity",
    command: `${E2E} parity --seeds 20`,
    needs: FAULT_TOOLS,
  },
  {
    name: "parity-small",
    // This seed kills the leader of a TLS cluster whose clients hold leases of 4 s.
    command: `${E2E} parity --millicores 150 57349164`,
    needs: FAULT_TOOLS,
  },
  {
    name: "parity-large",
    command: `${E2E} parity --large 1 --seeds 3`,
    needs: FAULT_TOOLS,
  },
  { name: "large", command: `${E2E} large`, needs: { openssl: "openssl" } },
  { name: "compat-full", command: `${FULL_TEST} --tier compat` },
  { name: "etcd-tests", command: `${E2E} etcd-tests`, needs: IPROUTE },
  { name: "etcd-robustness", command: `${E2E} robustness`, needs: { ...IPROUTE, nft: "nftables" } },
  {
    name: "monitoring",
    command: `${E2E} monitoring`,
    needs: { prometheus: "prometheus", promtool: "prometheus", strace: "strace" },
  },
  { name: "routine-week", command: `${E2E} routine-week`, needs: { prometheus: "prometheus" } },
  { name: "lifecycle", command: `${E2E} lifecycle`, needs: { curl: "curl", openssl: "openssl" } },
  {
    name: "sites",
    command: `${E2E} sites`,
    needs: { ...IPROUTE, openssl: "openssl", pg_ctlcluster: "postgresql" },
  },
  { name: "kubernetes", command: `${E2E} kubernetes` },
  {
    name: "etcd-tests-proxied",
    command: `${E2E} etcd-tests TestCtlV3 proxied`,
    needs: IPROUTE,
  },
  { name: "space", command: `${E2E} space && ${E2E} space-kubernetes` },
  { name: "space-limits", command: `${E2E} space-limits && ${E2E} space-limits 3` },
  { name: "flood", command: `${E2E} flood` },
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
  {
    name: "restrictions",
    command: `${E2E} restrictions`,
    needs: { debootstrap: "debootstrap", "systemd-nspawn": "systemd-container" },
  },
  {
    name: "portable",
    command: `${E2E} portable`,
    needs: { gcc: "gcc", busybox: "busybox-static" },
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
    // This is also the test of the newest Node.js, so its processes run the source build.
    name: "coverage",
    command:
      `env -u QUORATE_PROGRAMS ${LONG_TIMEOUT} ${WITH_NEWEST_NODE} bash -c ` +
      `'${RUN} tools/coverage.ts && npm test -- test/integration/{launcher,process}'`,
  },
  { name: "integration-full", command: `${FULL_TEST} --tier integration` },
  { name: "unit-full", command: `${FULL_TEST} --tier unit` },
  { name: "cpu-regression", command: `${WITH_EMBEDDED_NODE} ${RUN} bench/regression.ts` },
  { name: "fuzz", command: `${RUN} test/fuzz/run.ts --seconds 60` },
  { name: "simulator", command: `${SIM} && ${SIM} --minutes 15 --quiet` },
  { name: "simulator-mutants", command: `${SIM} --mutants` },
  { name: "auto-join", command: `${E2E} auto-join` },
  { name: "mixed-soak", command: `${E2E} mixed-soak 5 && ${E2E} mixed-soak 5 1 3.5.1` },
  { name: "outages", command: `${E2E} outages 10` },
  // Release binaries cannot write heap snapshots.
  { name: "churn", command: `env -u QUORATE_PROGRAMS ${WITH_EMBEDDED_NODE} ${E2E} churn` },
  { name: "corruption", command: `${E2E} corruption 20` },
  { name: "power-cuts", command: `${E2E} power-cuts` },
  { name: "continuous-backup", command: `${E2E} continuous-backup`, needs: { age: "age" } },
  {
    name: "object-stores",
    command: `${E2E} object-stores`,
    needs: { "age-keygen": "age", openssl: "openssl" },
  },
  { name: "container", command: `${E2E} container` },
  {
    name: "arm64",
    command: `${E2E} arm64`,
    needs: {
      "/usr/aarch64-linux-gnu/lib/libstdc++.so.6": "libstdc++6-arm64-cross",
      "qemu-aarch64-static": "qemu-user-static",
    },
  },
  { name: "demo", command: `${E2E} demo` },
  { name: "package", command: `${E2E} package` },
  { name: "console-million", command: `${E2E} console --million`, needs: CHROMIUM },
  {
    name: "patroni",
    command: `${E2E} patroni && ${E2E} patroni migration && ${E2E} patroni small`,
    needs: { pg_ctlcluster: "postgresql" },
  },
  {
    name: "patroni-versions",
    command: `${E2E} patroni-versions`,
    needs: { pg_ctlcluster: "postgresql" },
  },
  {
    name: "proxies",
    command: `${E2E} proxies`,
    needs: { curl: "curl", haproxy: "haproxy", javac: "default-jdk-headless", nginx: "nginx" },
  },
  { name: "kubernetes-recovery", command: `${E2E} kubernetes-recovery` },
  { name: "kubeadm-runbooks", command: `${E2E} kubeadm-runbooks` },
];

const { values: options, positionals: names } = parseArgs({
  allowPositionals: true,
  options: {
    install: { type: "boolean" },
    json: { type: "boolean" },
    list: { type: "boolean" },
    parallel: { type: "string", default: "1" },
    resume: { type: "boolean" },
  },
});

const jobs = names.length === 0 ? [...JOBS] : names.map(findJob);
if (options.list) listJobs();
else await runJobs();

function findJob(name: string): Job {
  return JOBS.find((job) => job.name === name) ?? fail(`unknown job ${name}; see --list`);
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
  process.env["QUORATE_TEST_SEED"] ??= `${randomInt(1_000_000_000)}`;
  console.log(`QUORATE_TEST_SEED=${process.env["QUORATE_TEST_SEED"]}`);
  const worker = async (): Promise<void> => {
    for (let job = jobs.shift(); job !== undefined; job = jobs.shift()) {
      if (!options.resume || !runner.resume(job)) await runner.run(job);
    }
  };
  await Promise.all(Array.from({ length: parallel }, worker));
  runner.finish();
}

function fail(message: string): never {
  console.error(message);
  process.exit(1);
}
