// Shows what each part of a program does while the network fails: watches, mirrors, locks, an
// election, a registration, reads and writes, all at once, on three members. Prints a table with
// the longest time without a result or an error during the fault, in seconds, and the errors; then
// when the client reported the first lost connection, and when everything went on after the fault.
//
//   npm run story -- outages [SECONDS] [NAME] [ETCD]
//
// SECONDS is the length of each fault (default: 60). It plays only faults whose names contain NAME.
// ETCD is the program of the members, such as stock etcd.

import { setTimeout as sleep } from "node:timers/promises";
import { OUTAGES, OutageWorld, type Progress } from "../client/outages.ts";

const SECONDS = Number(process.argv[3] ?? 60);
const WANTED = process.argv[4] ?? "";
/** Etcd's defaults. */
const FLAGS = ["--heartbeat-interval=100", "--election-timeout=1000"];
const RECOVERY_MS = 30_000;

for (const [at, { name, strike }] of OUTAGES.filter((one) => one.name.includes(WANTED)).entries()) {
  // Watches stay away from a member that has failed, so a second fault there would miss them.
  const world = await OutageWorld.start(FLAGS, process.argv[5]);
  const names = [...new Set(world.parts.map((part) => part.name))];
  if (at === 0) {
    console.log(`| fault | ${names.join(" | ")} | told after | all after |`);
    console.log(`|---|${names.map(() => "---:|").join("")}---:|---:|`);
  }
  for (const part of world.parts) part.forget();
  let told = "–";
  const beganMs = performance.now();
  const forget = world.program.once("disconnected", () => {
    told = secondsSince(beganMs);
  });
  await strike(world);
  await sleep(SECONDS * 1000);
  forget();
  const cells = names.map((one) => cell(world.parts.filter((part) => part.name === one)));
  world.heal();
  console.log(`| ${name} | ${cells.join(" | ")} | ${told} | ${await recovery(world)} |`);
  await world.close();
}
process.exit();

/** Describes the worst of several equal parts. */
function cell(parts: readonly Progress[]): string {
  const worst = Math.max(...parts.map(({ silentMs }) => silentMs));
  const errors = new Map<string, number>();
  for (const part of parts) {
    for (const [code, count] of part.errors) errors.set(code, (errors.get(code) ?? 0) + count);
    if (part.end !== undefined) errors.set(part.end, (errors.get(part.end) ?? 0) + 1);
  }
  return [(worst / 1000).toFixed(1), ...[...errors].map(([code, n]) => `${n} ${code}`)].join(", ");
}

/** Returns the seconds until everything goes on after the network is back, or what does not. */
async function recovery(world: OutageWorld): Promise<string> {
  const beganMs = performance.now();
  const counts = world.parts.map(({ count }) => count);
  const late = () => world.parts.filter(({ count }, at) => count < counts[at]! + 2);
  while (late().length > 0 && performance.now() - beganMs < RECOVERY_MS) await sleep(50);
  const dead = late().map(({ name }) => name);
  return dead.length === 0 ? secondsSince(beganMs) : `dead: ${dead.join(", ")}`;
}

function secondsSince(beganMs: number): string {
  return ((performance.now() - beganMs) / 1000).toFixed(1);
}
