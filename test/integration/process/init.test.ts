// The command line of `etcd init`, against real members. simulation/auto-join.test.ts checks the
// protocol.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readdirSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { freePort } from "../../support/ports.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";

const root = temporaryDirectory("init");
const workingDirectory = join(root, "cwd");
mkdirSync(workingDirectory);
const secretFile = join(root, "secret");
writeFileSync(secretFile, "0123456789abcdef\n");
const secretFlag = `--auto-join-secret-file=${secretFile}`;

/** Runs a shell command line that starts with "etcd". */
async function run(line: string, variables: Record<string, string> = {}) {
  const child = spawn("sh", ["-c", line.replace(/^etcd/, 'exec "$0"'), OUR_ETCD], {
    cwd: workingDirectory,
    env: { ...BARE_ENVIRONMENT, ...variables },
  });
  const [out, err, [code]] = await Promise.all([
    text(child.stdout),
    text(child.stderr),
    once(child, "close"),
  ]);
  return { code, out, err };
}

type Options = NonNullable<Parameters<typeof ProcessCluster.create>[2]>;

async function startFounders(t: TestContext, name: string, count: number, options: Options) {
  const directory = join(root, name);
  mkdirSync(directory);
  const cluster = await ProcessCluster.create(directory, Array(count).fill(OUR_ETCD), {
    ...options,
    peerLinks: "direct",
    hasDefaultTimeouts: true,
    flags: ["--auto-join", ...(options.flags ?? [])],
  });
  t.after(() => cluster.close());
  for (const member of cluster.members) member.start();
  return cluster;
}

async function loggedCommand(member: ClusterMember): Promise<string> {
  const find = () => member.log.split("\n").find((line) => /"command":.*}$/.test(line));
  await until(() => find() !== undefined, atIntervals);
  return JSON.parse(find()!).command;
}

test("the logged command creates the cluster once, and late volumes create none", async (t) => {
  const cluster = await startFounders(t, "secret-cluster", 3, { flags: [secretFlag] });
  const m1 = cluster.members[0]!;
  const command = await loggedCommand(m1);
  const list = cluster.members.map(({ config }) => `${config.name}=${config.peerUrl}`).join();
  const environment = { ETCD_INITIAL_CLUSTER: list, ETCD_AUTO_JOIN_SECRET_FILE: secretFile };
  const created = await run(command, environment);
  assert.equal(created.code, 0, created.err);
  const id = /^Created cluster (\w+)\.\n$/.exec(created.out)![1];
  await cluster.untilHealthy();
  await m1.client.kv.put({ key: bytes("key") });

  const out = `Cluster ${id} exists. Nothing was changed.\n`;
  assert.deepEqual(await run("etcd init", environment), { code: 3, out, err: "" });
  const file = join(root, "etcd.json");
  writeFileSync(
    file,
    JSON.stringify({ "initial-cluster": list, "auto-join-secret-file": secretFile }),
  );
  const allowed = await run(`etcd init --allow-existing --config-file ${file}`);
  assert.deepEqual(allowed, { code: 0, out, err: "" });

  await Promise.all(cluster.members.map((member) => member.stop()));
  for (const { config } of cluster.members) renameSync(config.dataDir, `${config.dataDir}.volume`);
  for (const member of cluster.members) member.start();
  await until(() => m1.log.includes("no founder has data"), atIntervals);
  for (const { config } of cluster.members) {
    renameSync(config.dataDir, `${config.dataDir}.hidden`);
    renameSync(`${config.dataDir}.volume`, config.dataDir);
  }
  await cluster.untilHealthy();
  assert.equal((await m1.client.kv.range({ key: bytes("key") })).count, 1);
});

test("the logged command works with peer certificates, and with --peer-auto-tls", async (t) => {
  const tls = new ClusterCertificates(root, new CertificateAuthority(root));
  const autoTls = { hasPeerTlsFlags: true, flags: [secretFlag, "--peer-auto-tls"] };
  for (const [name, options] of Object.entries({ tls: { tls }, autoTls })) {
    const cluster = await startFounders(t, name, 1, options);
    const { code, err } = await run(await loggedCommand(cluster.members[0]!));
    assert.equal(code, 0, err);
    await cluster.untilHealthy();
  }
  assert.deepEqual(readdirSync(workingDirectory), []);
});

test("a timeout and invalid input are reported", async () => {
  const list = `--initial-cluster=m1=http://127.0.0.1:${await freePort()}`;
  for (const [args, code, message] of [
    [`${list} ${secretFlag} --timeout 1s`, 1, /^Waiting: .*m1: .*refused.*\nerror: timed out: /],
    [secretFlag, 1, /--initial-cluster is not set/],
    [list, 1, /the peers' credentials are missing/],
    [`${list} --auto-join-secret-file=missing`, 1, /open missing: no such file/],
    ["--timeout=soon", 2, /--timeout must be a positive duration/],
    ["--unknown", 2, /flag provided but not defined/],
    ["now", 2, /"now" is not a valid flag/],
  ] as const) {
    const result = await run(`etcd init ${args}`);
    assert.match(result.err, message);
    assert.equal(result.code, code, args);
  }
});
