// Runs every command that Quorate adds with `-w json --hex`. The list of commands comes from the
// command trees, so a new command fails this test until it has a case here.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { promisify } from "node:util";
import type { Command } from "../../../src/cli/command.ts";
import { commandTree as ctlTree } from "../../../src/cmd/etcdctl/root.ts";
import { commandTree as utlTree } from "../../../src/cmd/etcdutl/root.ts";
import {
  BARE_ENVIRONMENT,
  MemberProcess,
  memberFlags,
  OUR_ETCD,
} from "../../support/member-process.ts";
import { freePort, freePorts } from "../../support/ports.ts";
import { type ProgramName, programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

/** Above 2^53 and odd, so that no JSON number can hold it. */
const LEASE_ID = 0x7123456789abcdefn;
const directory = temporaryDirectory("json-output");
let member: MemberProcess;
let memberId = "";

type Case = readonly [
  command: string,
  /** Separated by spaces. Paths are relative to the test's directory. */
  args: string | (() => Promise<string>),
  /** Returns values that the output must have, by their dotted paths. */
  expected: () => Readonly<Record<string, unknown>>,
];

const fromMember = () => ({ "header.member_id": memberId });

/** The cases run in this order, and some use what earlier ones have created. */
const CASES: readonly Case[] = [
  ["etcdctl status", "", () => ({ leader_id: memberId, "members.0.id": memberId })],
  ["etcdctl runbook", "", () => ({ "names.0": "accidental-delete" })],
  ["etcdctl runbook", "quorum-loss", () => ({ name: "quorum-loss" })],
  ["etcdctl ls", "/a/", () => ({ ...fromMember(), count: 1 })],
  ["etcdctl du", "", fromMember],
  ["etcdctl top", "--interval=10ms", () => ({ db_size_quota: 2 ** 31 })],
  ["etcdctl history", "/a/k", () => ({ "events.0.kv.lease": LEASE_ID.toString(16) })],
  ["etcdctl history", "/a/ --prefix", fromMember],
  ["etcdctl lease inspect", "", fromMember],
  ["etcdctl auth can", "root Put /a/k", () => ({ allowed: true })],
  ["etcdctl quota set", "/a/ :5", fromMember],
  ["etcdctl quota list", "", () => ({ "quotas.0.max_keys": 5 })],
  ["etcdctl quota remove", "/a/", () => ({ deleted: 1 })],
  ["etcdctl apply", writeAccessFile, () => ({ changed: true, "changes.0.role": "app" })],
  ["etcdctl auth export", "", () => ({ "roles.app": [] })],
  ["etcdctl throttle add", "user=app --rate=5", fromMember],
  ["etcdctl throttle list", "", () => ({ "throttles.0.writes_per_second": 5 })],
  ["etcdctl throttle remove", "user=app", fromMember],
  ["etcdctl auto-maintenance", "", fromMember],
  ["etcdctl export", "/b/ b.jsonl", () => ({ keys: 1 })],
  ["etcdctl import", "b.jsonl --dest-prefix=/c/ --dry-run", () => ({ "plan.create.count": 1 })],
  ["etcdctl revert", "/b/ --to-revision=2 --yes", () => ({ result: "reverted" })],
  ["etcdctl backup", "", fromMember],
  ["etcdctl reclaim", "--force --snapshot= --dry-run", () => ({})],
  ["etcdctl member ok-to-stop", "m1 --allow-single", () => ({ member: "m1", ok: true })],
  ["etcdctl member replace", replaceLearner, fromMember],
  ["etcdutl backup list", "backups", () => ({ "ranges.0.memberIds.0": memberId })],
  ["etcdutl backup verify", "backups", () => ({ ok: true, "timelines.0.problems": [] })],
  ["etcdutl backup restore", "backups --output=s.db", () => ({ path: "s.db" })],
  ["etcdutl backup restore", restoreWithAbsentPeer, () => ({ path: "copy" })],
  ["etcdutl backup remove", removeEarlierTimeline, () => ({ fullBackups: 1, removed: true })],
  ["etcdutl snapshot suggest-bump", "s.db", () => ({})],
  ["etcdutl doctor", "s.db", () => ({ healthy: true })],
  ["etcdutl recover", "--snapshot=s.db --output=r.db", () => ({ path: "r.db" })],
  ["etcdutl recover", "--data-dir=copy --yes", () => ({ member: "a", "report.keys": 1 })],
];

before(async () => {
  const backups = join(directory, "backups");
  mkdirSync(backups);
  const flags = [`--backup-dir=${backups}`];
  member = await MemberProcess.start(OUR_ETCD, join(directory, "m1"), await freePorts(), flags);
  await member.client.lease.leaseGrant({ id: LEASE_ID, ttl: 3600 });
  const { header } = await member.client.kv.put({ key: Buffer.from("/a/k"), lease: LEASE_ID });
  await member.client.kv.put({ key: Buffer.from("/b/k") });
  memberId = header!.memberId.toString(16);
});

after(() => member.stop());

const unusedUrl = async () => `http://127.0.0.1:${await freePort()}`;

async function writeAccessFile(): Promise<string> {
  await writeFile(join(directory, "access.yaml"), "roles: { app: [] }");
  return "-f access.yaml";
}

async function replaceLearner(): Promise<string> {
  const peerURLs = [await unusedUrl()];
  const added = await member.client.cluster.memberAdd({ peerURLs, isLearner: true });
  return `${added.member!.id.toString(16)} --peer-urls=${await unusedUrl()} --yes --auto-promote=false`;
}

/** Creates a member without a quorum, which gives `recover` something to do. */
async function restoreWithAbsentPeer(): Promise<string> {
  const [own, other] = [await unusedUrl(), await unusedUrl()];
  const cluster = `--initial-advertise-peer-urls=${own} --initial-cluster=a=${own},b=${other}`;
  return `backups --data-dir=copy --name=a --bump-revision=0 ${cluster}`;
}

async function removeEarlierTimeline(): Promise<string> {
  writeFileSync(join(directory, "backups", "1-2-20200101T000000Z-r1-k1-tabc-i1-c0.db"), "");
  return "backups --timeline=abc --yes";
}

/** Returns the standard output. */
async function run(line: string): Promise<string> {
  const [program, ...args] = line.split(" ").filter((word) => word !== "");
  const env = { ...BARE_ENVIRONMENT, ETCDCTL_ENDPOINTS: member.endpoint };
  const path = programPath(program as ProgramName);
  return (await promisify(execFile)(path, args, { cwd: directory, env })).stdout;
}

/** Only the commands that Quorate adds set `noAbbreviation`. The hidden ones are etcd's aliases. */
function ownCommands<Context>(command: Command<Context>, isInOwnGroup = false): string[] {
  const { name, commands, hidden, noAbbreviation = isInOwnGroup } = command;
  if (commands === undefined) return noAbbreviation && !hidden ? [name] : [];
  return commands
    .flatMap((child) => ownCommands(child, noAbbreviation))
    .map((rest) => `${name} ${rest}`);
}

test("every command that Quorate adds has a case", () => {
  assert.deepEqual(
    [...new Set(CASES.map(([command]) => command))].sort(),
    [...ownCommands(ctlTree().root), ...ownCommands(utlTree().root)].sort(),
  );
});

for (const [command, args, expected] of CASES) {
  test(`${command} prints one JSON object, without a number that a parser rounds`, async () => {
    const words = typeof args === "string" ? args : await args();
    const hex = command.startsWith("etcdctl") ? "--hex" : "";
    const output = await run(`${command} ${words} -w json ${hex}`);
    const parsed: unknown = JSON.parse(output, (name, value: unknown) => {
      if (typeof value === "number") assert.ok(Math.abs(value) < 2 ** 53, `${name} is rounded`);
      return value;
    });
    assert.match(output, /^\{.+\}\n$/);
    for (const [path, value] of Object.entries(expected())) {
      const actual = path.split(".").reduce((parent, name) => Object(parent)[name], parsed);
      assert.deepEqual(actual, value, `${path} in ${output}`);
    }
  });
}

test("etcd validate prints its findings as JSON, and keeps its exit code", async () => {
  const flags = memberFlags("new", await freePorts()).join(" ");
  const valid = JSON.parse(await run(`etcd validate -w json ${flags}`));
  assert.deepEqual([valid.ok, valid.errors, valid.settings.name], [true, [], "m1"]);
  assert.match(valid.warnings.join(), /would start without data/);
  const failure = await run(`etcd validate ${flags} --force-new-cluster --write-out=json`).catch(
    (error) => error,
  );
  const invalid = JSON.parse(failure.stdout);
  assert.deepEqual([failure.code, invalid.ok], [1, false]);
  assert.match(invalid.errors.join(), /--force-new-cluster is set/);
  await assert.rejects(run("etcd validate -w table"), { code: 2 });
});

test("IDs stay numbers without --hex, and in the commands for which etcd ignores it", async () => {
  const asNumber = new RegExp(`"member_id":${BigInt(`0x${memberId}`)},`);
  assert.match(await run("etcdctl du -w json"), asNumber);
  assert.match(await run("etcdctl get k -w json --hex"), asNumber);
});
