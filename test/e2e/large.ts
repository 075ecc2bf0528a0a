// Runs every etcdctl and etcdutl command and every runbook on the large fixture, on three members
// with TLS, authentication, a writer and 20,000 watches. Needs openssl and 15 GB of disk space.
//
//   npm run test:e2e -- large [OPTIONS] [STEP...]
//
//   --list       prints the steps instead of running them
//   --scale N    multiplies the data and the watches; 0.01 is enough to debug a step; default: 1
//
// After each step, no member has crashed or lost a key, a lease or an acknowledged write, and no
// watch has missed an event. large/steps.test.ts requires a step for each command and runbook.

import { copyFileSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { ROOT } from "../../tools/paths.ts";
import { HOST_NAMES } from "../integration/operate/hosts.ts";
import { largeFixture } from "../support/large-fixture.ts";
import { LargeCluster } from "./large/cluster.ts";
import { COMMAND_STEPS } from "./large/commands.ts";
import { RUNBOOK_STEPS } from "./large/runbooks.ts";
import type { Step } from "./large/step.ts";

const STEPS = [...COMMAND_STEPS, ...RUNBOOK_STEPS];
const LOG_DIRECTORY = join(ROOT, "reports", "large");

const { values: options, positionals: names } = parseArgs({
  args: process.argv.slice(3),
  allowPositionals: true,
  options: { list: { type: "boolean" }, scale: { type: "string", default: "1" } },
});
const selected = names.length === 0 ? STEPS : names.map(findStep);
if (options.list) console.log(selected.map(({ name }) => name).join("\n"));
else await runSteps(selected, Number(options.scale));

function findStep(name: string): Step {
  const step = STEPS.find((one) => one.name === name);
  if (step === undefined) throw new Error(`unknown step ${name}; see --list`);
  return step;
}

async function runSteps(steps: readonly Step[], scale: number): Promise<void> {
  const fixture = await largeFixture(scale);
  const failed: string[] = [];
  let cluster = new LargeCluster(fixture, scale);
  const interrupt = (): void => {
    saveLogs(cluster, "interrupted");
    cluster.hosts.close();
    process.exit(1);
  };
  process.on("SIGINT", interrupt).on("SIGTERM", interrupt);
  for (const { name, kind, actions } of steps) {
    try {
      if (kind !== "offline" && !cluster.isStarted) await timed("(new cluster)", cluster.start());
      const run = async (): Promise<void> => {
        for (const action of actions) await action.run(cluster);
        if (kind !== "offline") await cluster.check(kind === "compacting");
      };
      await timed(name, run());
      if (kind !== "compacting") continue;
    } catch (error) {
      console.log(`FAILED\n${(error as Error).stack}`);
      failed.push(name);
      saveLogs(cluster, name);
      if (kind !== "compacting" && (await isIntact(cluster))) continue;
    }
    saveLogs(cluster, name);
    await cluster.close();
    cluster = new LargeCluster(fixture, scale);
  }
  saveLogs(cluster, "last");
  await cluster.close();
  console.log(`${steps.length - failed.length} passed, ${failed.length} failed`);
  if (failed.length === 0) return;
  console.log(`The members' logs are in ${LOG_DIRECTORY}.`);
  console.log(`To repeat: npm run test:e2e -- large --scale ${scale} ${failed.join(" ")}`);
  process.exitCode = 1;
}

async function isIntact(cluster: LargeCluster): Promise<boolean> {
  const [{ status }] = await Promise.allSettled([cluster.check(/* isCompacted */ false)]);
  return status === "fulfilled";
}

async function timed(name: string, work: Promise<void>): Promise<void> {
  const startMs = performance.now();
  process.stdout.write(`${name} ... `);
  await work;
  console.log(`ok, ${Math.round((performance.now() - startMs) / 1000)} s`);
}

function saveLogs({ hosts }: LargeCluster, name: string): void {
  mkdirSync(LOG_DIRECTORY, { recursive: true });
  for (const host of HOST_NAMES) {
    copyFileSync(hosts.path(host, "journal"), join(LOG_DIRECTORY, `${name}-${host}.log`));
  }
}
