// `.ci/run [GROUP...]`: the checks for every commit. The budget is 30 minutes on two cores, from a
// fresh clone with no Go build cache. Everything else is in nightly.ts.
//
// Tests of real processes spend much of their time waiting, and they have timeouts. They therefore
// run at normal priority, while CPU-bound jobs use the idle time at low priority.

import {
  installPackages,
  type Job,
  JobRunner,
  missingPackages,
  WITH_EMBEDDED_NODE,
} from "./jobs.ts";

const GROUPS = ["unit", "integration", "compat", "static"] as const;
const BACKGROUND_NICENESS = 19;
const CONSOLE: Job = {
  name: "console",
  command: "npm run test:e2e -- console",
  needs: { chromium: "chromium" },
};

const selected: readonly string[] = process.argv.length > 2 ? process.argv.slice(2) : GROUPS;
const isSelected = (group: (typeof GROUPS)[number]) => selected.includes(group);
if (GROUPS.filter(isSelected).length < selected.length) {
  console.error(`usage: .ci/run [${GROUPS.join("|")}]...`);
  process.exit(2);
}

const runner = new JobRunner("ci");
const foreground = (name: string, command: string) => runner.run({ name, command });
const background = (name: string, command: string) =>
  runner.run({ name, command }, BACKGROUND_NICENESS);

if (isSelected("integration") && process.env["CI"]) installPackages([CONSOLE]);
// With fewer garbage collections, the Go compiler needs about 20% less CPU time.
const stockBuilt =
  isSelected("compat") && background("build-stock", "GOGC=400 npm run stock -- --compat");
// The unit tests run before the build, to prove that they do not depend on it.
if (isSelected("unit")) await foreground("unit", "npm test");
await Promise.all([runProcessTests(), runCpuBoundJobs()]);
runner.finish();

async function runProcessTests(): Promise<void> {
  if (isSelected("integration") || isSelected("compat")) await runner.buildPrograms();
  if (isSelected("integration")) {
    await Promise.all([
      foreground("integration", `${WITH_EMBEDDED_NODE} npm test -- --tier integration`),
      runSmallerJobs(),
    ]);
  }
  await stockBuilt;
  // No other tests run meanwhile, because the golden transcripts use etcd's default timeouts.
  if (isSelected("compat"))
    await foreground("compat", `${WITH_EMBEDDED_NODE} npm test -- --tier compat`);
}

async function runSmallerJobs(): Promise<void> {
  const missing = missingPackages([CONSOLE]);
  if (missing.length === 0) await runner.run(CONSOLE);
  else runner.skip(CONSOLE, `install ${missing.join(" ")}, or set CI=1 to have that done`);
  // `npm start` must work on the Node.js that is installed.
  await foreground("source-build", "npm test -- test/integration/launcher");
}

async function runCpuBoundJobs(): Promise<void> {
  // The Go build goes first, because the compatibility tests wait for it.
  await stockBuilt;
  // It reuses the modules and the compiled packages of that build.
  if (isSelected("compat"))
    await background("go-vet", "GOGC=400 node --import ./tools/register.js tools/vet.ts");
  if (!isSelected("static")) return;
  await Promise.all([
    background("lint", "npm run lint"),
    // Some seeds that have found bugs run in addition to this count.
    background("simulator", `${WITH_EMBEDDED_NODE} npm run sim -- --seeds 1`),
  ]);
}
