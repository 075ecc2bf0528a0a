// Runs three releases of Patroni side by side, on a cluster with authentication that is migrated
// from etcd 3.5.1. A watcher with etcd's Go client 3.5 follows each leader key. They go through
// three quotas of history, a rolling restart and a quorum loss, and must fare no worse than on a
// cluster that stays on etcd 3.5.1 with a larger quota. Needs Go, and what patroni.ts needs.
//
//   npm run test:e2e -- patroni-versions

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { chmodSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { etcdBinary, stockBinaries } from "../../tools/stock.ts";
import { legacyAccessAdvice, operatorOf } from "../compat/cluster/operator.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../support/process-cluster.ts";
import { eventually, until } from "../support/until.ts";
import { NEWEST_PATRONI, PASSWORD, Postgres, patroniBin } from "./patroni-node.ts";

/** 3.0.2 is in Debian 12. */
const VERSIONS = ["2.1.7", "3.0.2", NEWEST_PATRONI];
/** With these settings, a primary is meant to survive the quorum loss. */
const DCS = { ttl: 70, loop_wait: 2, retry_timeout: 30, failsafe_mode: true };
const QUORUM_LOSS_MS = 14_000;
const QUOTA_BYTES = 8_000_000;
const VALUE_BYTES = 100_000;
/** Short, so that the members forget the tokens that they do not see, as after a long uptime. */
const TOKEN_TTL_SECONDS = 10;
/** How long Patroni may take to act on a failure that it has already seen. */
const REACTION_MS = 3000 * DCS.loop_wait;
const WAIT = { next: () => sleep(300), waitMs: 120_000 };

/** Two PostgreSQL servers under one release of Patroni, and the watcher of their leader key. */
class Database {
  readonly version: string;
  readonly primary: Postgres;
  readonly replica: Postgres;
  readonly #endpoints: readonly string[];
  #watcher: ChildProcess | undefined;
  #watcherOutput = "";
  #startTime = "";

  constructor(directory: string, bin: string, index: number, endpoints: readonly string[]) {
    this.version = VERSIONS[index]!;
    this.#endpoints = endpoints;
    const parent = join(directory, this.version);
    mkdirSync(parent);
    const scope = { name: this.version, index };
    const etcd3 = { hosts: endpoints, username: "patroni", password: PASSWORD };
    this.primary = new Postgres(1, { parent, bin, scope, etcd3, dcs: DCS });
    this.replica = new Postgres(2, { parent, bin, scope, etcd3, dcs: DCS });
  }

  async startPrimary(): Promise<void> {
    this.primary.start();
    await this.wasDemoted();
    const args = [this.#endpoints.join(), "patroni", PASSWORD, `/service/${this.version}/leader`];
    const program = stockBinaries("old-watcher")["watcher"]!;
    this.#watcher = spawn(program, args, { stdio: ["ignore", "pipe", "ignore"] });
    this.#watcher.stdout!.on("data", (text) => (this.#watcherOutput += text));
    await until(() => this.#watcherOutput === "pg1\n", WAIT);
  }

  async startReplica(): Promise<void> {
    this.replica.start();
    await until(() => this.replica.isReplica(), { ...WAIT, what: `${this.version}'s replica` });
  }

  /** Waits for the primary, and reports whether a demotion has restarted it since the last call. */
  async wasDemoted(): Promise<boolean> {
    await until(() => this.primary.isPrimary(), { ...WAIT, what: `${this.version}'s primary` });
    const before = this.#startTime;
    this.#startTime = this.primary.sql("select pg_postmaster_start_time()");
    return this.#startTime !== before;
  }

  /** Moves the leader key, and reports whether the watcher sees that. */
  async isSwitchoverSeen(): Promise<boolean> {
    await this.primary.switchover(this.replica);
    await until(() => this.replica.isPrimary(), { ...WAIT, what: `${this.version}'s switchover` });
    const isSeen = (): boolean => this.#watcherOutput.endsWith("pg2\n");
    await until(isSeen, { ...WAIT, waitMs: REACTION_MS }).catch(() => {
      console.log(`  the watcher of ${this.version} printed: ${this.#watcherOutput}`);
    });
    return isSeen();
  }

  kill(): void {
    this.#watcher?.kill("SIGKILL");
    this.primary.kill();
    this.replica.kill();
  }
}

async function enableAuth(cluster: ProcessCluster): Promise<void> {
  const { ctl } = operatorOf(cluster.members[0]!);
  for (const line of [
    `user add root:${PASSWORD}`,
    `user add patroni:${PASSWORD}`,
    "role add patroni",
    "role grant-permission patroni readwrite /service/ --prefix",
    "user grant-role patroni patroni",
    "auth enable",
  ]) {
    assert.match(await ctl(line), /^0 /);
  }
}

/** Unlike a read, this needs no login. */
function untilHealthy(member: ClusterMember): Promise<void> {
  return member.untilReady(async () => (await member.probe("/health")).status === 200);
}

async function restartEach(cluster: ProcessCluster, program: string): Promise<void> {
  for (const member of cluster.members) {
    await member.stop("SIGTERM");
    member.start([], program);
    await untilHealthy(member);
  }
}

/** Overwrites a key that no one watches. Only Quorate must have compacted its history. */
async function writeHistory({ endpoints }: ProcessCluster, isCompacted: boolean): Promise<void> {
  const client = new Client({ endpoints, username: "root", password: PASSWORD });
  const key = Buffer.from("/other");
  const put = () => client.kv.put({ key, value: Buffer.alloc(VALUE_BYTES) });
  try {
    const { revision } = (await put()).header!;
    for (let bytes = 0; bytes < 3 * QUOTA_BYTES; bytes += VALUE_BYTES) await put();
    const read = client.kv.range({ key, revision });
    await (isCompacted ? assert.rejects(read, { message: /has been compacted/ }) : read);
  } finally {
    client.close();
  }
}

/** Kills the followers, so that the leader steps down in the middle of its clients' requests. */
async function loseQuorum(cluster: ProcessCluster, program: string): Promise<void> {
  const leader = await eventually(() => cluster.leader());
  const followers = cluster.members.filter((member) => member !== leader);
  await Promise.all(followers.map((member) => member.stop("SIGKILL")));
  await sleep(QUORUM_LOSS_MS);
  for (const member of followers) member.start([], program);
  await Promise.all(cluster.members.map(untilHealthy));
}

/** Runs the scenario with members that change to `program`, and returns what went wrong. */
async function run(directory: string, bins: readonly string[], program: string): Promise<string[]> {
  const isOurs = program === OUR_ETCD;
  mkdirSync(directory);
  const cluster = await ProcessCluster.start(directory, Array(3).fill(etcdBinary("3.5.1")), {
    flags: [
      `--quota-backend-bytes=${isOurs ? QUOTA_BYTES : 100 * QUOTA_BYTES}`,
      `--auth-token-ttl=${TOKEN_TTL_SECONDS}`,
    ],
    peerLinks: "direct",
    hasDefaultTimeouts: true,
  });
  const databases = bins.map((bin, at) => new Database(directory, bin, at, cluster.endpoints));
  const forEach = (action: (database: Database) => Promise<void>) =>
    Promise.all(databases.map(action));
  const steps = {
    async migration() {
      for (const member of isOurs ? cluster.members : []) {
        const setting = await legacyAccessAdvice(member, { ETCDCTL_USER: `root:${PASSWORD}` });
        member.env = { ...member.env, ...setting };
      }
      await restartEach(cluster, program);
    },
    "startup of the replicas": () => forEach((database) => database.startReplica()),
    history: () => writeHistory(cluster, /* isCompacted */ isOurs),
    "rolling restart": () => restartEach(cluster, program),
    "quorum loss": () => loseQuorum(cluster, program),
  };
  const harms: string[] = [];
  try {
    await enableAuth(cluster);
    await forEach((database) => database.startPrimary());
    for (const [name, step] of Object.entries(steps)) {
      console.log(`${isOurs ? "Quorate" : "etcd"}: ${name}`);
      await step();
      await sleep(REACTION_MS);
      await forEach(async (database) => {
        if (await database.wasDemoted()) harms.push(`${database.version}: demoted in the ${name}`);
      });
    }
    await forEach(async (database) => {
      if (!(await database.isSwitchoverSeen())) harms.push(`${database.version}: blind watcher`);
    });
    return harms;
  } catch (error) {
    for (const { primary, replica } of databases)
      console.error(primary.logTail(), replica.logTail());
    throw error;
  } finally {
    for (const database of databases) database.kill();
    await cluster.close();
  }
}

const root = mkdtempSync(join(tmpdir(), "quorate-patroni-"));
try {
  chmodSync(root, 0o755);
  const bins = VERSIONS.map((version) => patroniBin(root, version));
  const withEtcd = await run(join(root, "etcd"), bins, etcdBinary("3.5.1"));
  const withQuorate = await run(join(root, "quorate"), bins, OUR_ETCD);
  console.log({ withEtcd, withQuorate });
  // A watcher that also fails with etcd would prove nothing.
  assert.doesNotMatch(withEtcd.join(), /watcher/);
  assert.deepEqual(
    withQuorate.filter((harm) => !withEtcd.includes(harm)),
    [],
  );
  console.log("passed");
} finally {
  rmSync(root, { recursive: true, force: true });
}
