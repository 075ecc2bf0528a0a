// `npm run cluster -- --demo`: takes three real members through four incidents. It prints each
// command with its output, and exits with status 1 unless every incident ends as promised. The
// members use free ports and a temporary directory, so the demo cannot disturb another cluster.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { constants, tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify, styleText } from "node:util";
import { killOnExit } from "../test/support/kill-on-exit.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../test/support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../test/support/process-cluster.ts";
import { programPath } from "../test/support/programs.ts";

const QUOTA_MB = 10;
const WRITTEN_MB = 4 * QUOTA_MB;
const QUOTA_FLAG = `--quota-backend-bytes=${QUOTA_MB * 1e6}`;
const PRICE = "EUR-100";
const CORRUPTED_PRICE = "EUR-900";
const SHOP = { "/shop/item": "teapot", "/shop/price": PRICE, "/shop/stock": "12" };
/** Time to read the outcome of an incident before the next one begins. */
const READING_PAUSE_MS = 4000;
const IS_TERMINAL = process.stdout.isTTY === true;

/** Returns the exit status. Exiting kills the members. */
export async function runDemo(): Promise<number> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-demo-"));
  // Runs after the handler of kill-on-exit.ts has killed the members.
  const removeData = () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  process.on("exit", removeData);
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.on(signal, () => process.exit(128 + constants.signals[signal]));
  }
  try {
    const cluster = await startCluster(directory);
    const consoleUrl = await findConsoleUrl(cluster);
    await createKeys(cluster, consoleUrl);
    await exceedQuota(cluster);
    await corruptDatabase(cluster, await killLeader(cluster));
    await deleteAndRevert(cluster);
    await etcdctl(cluster, "status");
    console.log("\nAll checks passed.");
    if (!IS_TERMINAL) return 0;
    console.log(`The cluster is still running, and its console is at ${consoleUrl}`);
    console.log("Press Ctrl-C to stop it and delete its data.");
    while (cluster.members.some(({ isRunning }) => isRunning)) await sleep(1000);
    return 0;
  } catch (error) {
    process.off("exit", removeData);
    console.error(`\nThe demo failed: ${(error as Error).message}`);
    console.error(`The members' data and logs are in ${directory}.`);
    return 1;
  }
}

function startCluster(directory: string): Promise<ProcessCluster> {
  heading(`Start three members with ${QUOTA_FLAG}`);
  const options = { flags: [QUOTA_FLAG], peerLinks: "direct" } as const;
  return ProcessCluster.start(directory, [OUR_ETCD, OUR_ETCD, OUR_ETCD], options);
}

/** Chooses a follower, because the leader will be killed. */
async function findConsoleUrl(cluster: ProcessCluster): Promise<string> {
  const leader = await cluster.leader();
  return `http://${cluster.members.find((member) => member !== leader)!.endpoint}/console`;
}

async function createKeys(cluster: ProcessCluster, consoleUrl: string): Promise<void> {
  prompt(`export ETCDCTL_ENDPOINTS=${cluster.endpoints.join(",")}`);
  for (const [key, value] of Object.entries(SHOP)) await etcdctl(cluster, `put ${key} ${value}`);
  await conclude(`The cluster is up. Follow along in the console: ${consoleUrl}`);
}

async function exceedQuota(cluster: ProcessCluster): Promise<void> {
  heading(`1. Write ${WRITTEN_MB} MB with a quota of ${QUOTA_MB} MB`);
  prompt(`bin/etcdctl put /reports/latest < 1MB.txt    # ${WRITTEN_MB} times`);
  for (let count = 0; count < WRITTEN_MB; count++) {
    await runEtcdctl(cluster, "put /reports/latest", "x".repeat(1e6));
    process.stdout.write(".");
  }
  console.log();
  await etcdctl(cluster, "du");
  assert.equal(await etcdctl(cluster, "alarm list"), "");
  await conclude("No write failed and no alarm was raised, because the cluster compacted itself.");
}

/** Returns the killed member. */
async function killLeader(cluster: ProcessCluster): Promise<ClusterMember> {
  const leader = await cluster.leader();
  const { name } = leader.config;
  heading(`2. Kill the leader, ${name}`);
  prompt(`kill -9 ${leader.pid}`);
  await leader.stop("SIGKILL");
  await etcdctl(cluster, "put /reports/latest still-writable");
  assert.match(await etcdctl(cluster, "status"), new RegExp(`^${name} .*unreachable`, "m"));
  await conclude("The other two members keep serving, and status says what to do.");
  return leader;
}

async function corruptDatabase(cluster: ProcessCluster, member: ClusterMember): Promise<void> {
  const { name, dataDir } = member.config;
  heading(`3. Corrupt the database of ${name}, and start it again`);
  const path = join(dataDir, "member", "snap", "db");
  prompt(`sed -i s/${PRICE}/${CORRUPTED_PRICE}/g ${path}`);
  const bytes = readFileSync(path, "latin1");
  assert.ok(bytes.includes(PRICE), `${path} does not contain the price`);
  writeFileSync(path, bytes.replaceAll(PRICE, CORRUPTED_PRICE), "latin1");
  prompt(`bin/etcd --name=${name} ...`);
  member.start();
  for (const message of ["database is corrupted", "replaced the corrupted database"]) {
    const findLine = () => new RegExp(`"msg":"(${message}[^"]*)"`).exec(member.log)?.[1];
    await member.untilReady(() => findLine() !== undefined);
    console.log(`${name} logs: ${findLine()}`);
  }
  await member.untilHealthy();
  const price = await etcdctl({ endpoints: [member.endpoint] }, "get /shop/price");
  assert.equal(price, `/shop/price\n${PRICE}\n`);
  await cluster.assertEqual();
  await conclude(`${name} detected the flipped bit and fetched an intact copy from a peer.`);
}

async function deleteAndRevert(cluster: ProcessCluster): Promise<void> {
  heading("4. Delete a prefix by mistake, and undo it");
  const { header } = await (await cluster.leader()).status();
  assert.equal(await etcdctl(cluster, "del --prefix /shop/"), `${Object.keys(SHOP).length}\n`);
  await etcdctl(cluster, `revert /shop/ --to-revision ${header!.revision} --yes`);
  const expected = `${Object.entries(SHOP).flat().join("\n")}\n`;
  assert.equal(await etcdctl(cluster, "get --prefix /shop/"), expected);
  await conclude("The keys are back, without a restore and without downtime.");
}

type Target = Pick<ProcessCluster, "endpoints">;

/** Prints the command and its output. Returns its standard output. */
async function etcdctl(target: Target, command: string): Promise<string> {
  const { endpoints } = target;
  prompt(
    `${endpoints.length === 1 ? `ETCDCTL_ENDPOINTS=${endpoints} ` : ""}bin/etcdctl ${command}`,
  );
  const { stdout, stderr } = await runEtcdctl(target, command);
  process.stdout.write(stderr + stdout);
  return stdout;
}

/** @throws Error if the command fails */
async function runEtcdctl({ endpoints }: Target, command: string, input = "") {
  const env = {
    ...BARE_ENVIRONMENT,
    ETCDCTL_ENDPOINTS: endpoints.join(","),
    // The defaults of 2 and 5 seconds are too short for a host that is busy with other work.
    ETCDCTL_DIAL_TIMEOUT: "1m",
    ETCDCTL_COMMAND_TIMEOUT: "1m",
  };
  const result = promisify(execFile)(programPath("etcdctl"), command.split(" "), { env });
  killOnExit(result.child);
  // Nothing else keeps this process alive while it waits for the exit status.
  result.child.ref();
  // If etcdctl exits without reading its input, its exit status reports the failure.
  result.child.stdin!.on("error", () => {}).end(input);
  return await result.catch((error) => {
    // `status` reports a DEGRADED or CRITICAL cluster with these exit codes.
    if (command === "status" && [1, 2].includes(error.code)) return error as Awaited<typeof result>;
    throw error;
  });
}

function heading(text: string): void {
  console.log(`\n${styled("bold", `== ${text}`)}\n`);
}

function prompt(command: string): void {
  console.log(styled("cyan", `$ ${command}`));
}

async function conclude(text: string): Promise<void> {
  console.log(`\n${styled("green", `✓ ${text}`)}`);
  if (IS_TERMINAL) await sleep(READING_PAUSE_MS);
}

function styled(style: "bold" | "cyan" | "green", text: string): string {
  return IS_TERMINAL && process.stdout.hasColors() ? styleText(style, text) : text;
}
