// `.ci/run`: the checks for every commit. The budget is 15 minutes on two cores, from a fresh clone
// with no Go build cache. Everything else is in nightly.ts.
//
// Tests of real processes spend much of their time waiting, and they have timeouts. They therefore
// run at normal priority, at most two jobs at a time, while CPU-bound jobs use the idle time at
// low priority.

import { installPackages, type Job, JobRunner, WITH_EMBEDDED_NODE } from "./jobs.ts";

const BACKGROUND_NICENESS = 19;
const BINARIES = "dist/ci-binaries";
const CONSOLE: Job = {
  name: "console",
  command: "npm run test:e2e -- console",
  needs: { chromium: "chromium" },
};

const runner = new JobRunner("ci");
const foreground = (name: string, command: string) => runner.run({ name, command });
const background = (name: string, command: string) =>
  runner.run({ name, command }, BACKGROUND_NICENESS);

installPackages([CONSOLE]);
// With fewer garbage collections, the Go compiler needs about 20% less CPU time.
const stockBuilt = background("build-stock", "GOGC=400 npm run stock -- --compat");
// The unit tests run before the build, to prove that they do not depend on it.
await foreground("unit", "npm test");
await foreground("build", "npm run build");

async function testReleaseBinaries(): Promise<void> {
  await foreground(
    "release-smoke",
    `npm run release -- --programs ${BINARIES} && export QUORATE_PROGRAMS=$PWD/${BINARIES} && ` +
      "npm test -- test/integration/process && " +
      "npm test -- test/integration/operate/pages -t 'backup guide'",
  );
}

async function runProcessTests(): Promise<void> {
  // The smaller jobs use less than one core each, so they run alongside the integration tests.
  const smallerJobs = runner.run(CONSOLE).then(testReleaseBinaries);
  // Real processes run on the version of Node.js that ships.
  const integration = foreground(
    "integration",
    `${WITH_EMBEDDED_NODE} npm test -- --tier integration`,
  );
  await Promise.all([integration, smallerJobs]);
  await stockBuilt;
  // No other tests run meanwhile, because the golden transcripts have deadlines of one second.
  await foreground("compat", "npm test -- --tier compat");
}

async function runCpuBoundJobs(): Promise<void> {
  // The Go build goes first, because the compatibility tests wait for it.
  await stockBuilt;
  await Promise.all([
    background("lint", "npm run lint"),
    background("simulator", "npm run sim -- --from 1 --seeds 16"),
  ]);
}

await Promise.all([runProcessTests(), runCpuBoundJobs()]);
runner.finish();
