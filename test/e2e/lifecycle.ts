// Runs the runbooks in random order on one cluster with TLS, authentication, backups and a writer,
// because most operational bugs appear only when two features meet.
//
//   npm run test:e2e -- lifecycle [ORDERS] [SEED] [STEPS]
//
// ORDERS is the number of runs. Each run starts a new cluster and uses the next seed. The seed
// decides the order of the steps and which hosts fail. STEPS is a regular expression that selects
// steps by name.
//
// A step injects a failure, checks that `etcdctl status` reports it, and runs the runbook's
// commands as written. After every step, on every host:
//
//   - no acknowledged write is missing, except after the runbook's stated recovery point;
//   - `etcdutl doctor` passes;
//   - a new backup restores with the right content, and no backup in between lacks keys;
//   - `etcdctl status` reports no problem.
//
// The disk-space and memory runbooks are not covered, because injecting those failures needs root.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { addressOf, HOST_NAMES, type MemberHost } from "../integration/operate/hosts.ts";
import { LifecycleCluster } from "../integration/operate/lifecycle-cluster.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import { SEED } from "../support/seed.ts";

const ORDERS = Number(process.argv[3] ?? 1);
const FIRST_SEED = Number(process.argv[4] ?? SEED);
const SELECTED = new RegExp(process.argv[5] ?? "");

const KILL = "systemctl kill etcd";
const CORRUPT_DATABASE = `${KILL}
  dd if=/dev/urandom of=/var/lib/etcd/default/member/snap/db bs=4k seek=2 count=3000`;
const LOSE_DISK = `${KILL}; rm -rf /var/lib/etcd/default`;

/** The hosts that play the runbooks' n1, n2 and n3. */
type Roles = readonly [MemberHost, MemberHost, MemberHost];
type Step = (cluster: LifecycleCluster, roles: Roles) => Promise<unknown>;

const STEPS: Readonly<Record<string, Step>> = {
  async "member-down: restart"(cluster, [, , n3]) {
    await cluster.hosts.run(n3, KILL);
    await cluster.expectStatus("DEGRADED", "member-down");
    await cluster.hosts.runRunbook("member-down", "Restart the member");
  },

  async "member-down: replace"(cluster, [, , n3]) {
    await cluster.hosts.run(n3, LOSE_DISK);
    await cluster.expectStatus("DEGRADED", "member-down");
    await cluster.hosts.runRunbook("member-down", "Replace the member");
  },

  async "corrupted-member: self-repair"({ hosts }, [, , n3]) {
    await hosts.run(n3, `${CORRUPT_DATABASE}; systemctl start --no-block etcd`);
    await hosts.untilHealthy();
  },

  async "corrupted-member: replace"(cluster, [, , n3]) {
    const { hosts } = cluster;
    await hosts.run(n3, CORRUPT_DATABASE);
    await cluster.expectStatus("DEGRADED", "member-down");
    assert.match(await hosts.diagnose("corrupted-member"), /database\s+from\s+a\s+peer/);
    await hosts.runRunbook("member-down", "Replace the member");
    await hosts.runRunbook("corrupted-member", "Clear the alarm");
  },

  async "no-fault-tolerance"(cluster, [n1, n2, n3]) {
    const { hosts } = cluster;
    await hosts.run(n3, LOSE_DISK);
    hosts.endpoints = [n1, n2];
    await cluster.writer.untilProgress();
    const id = `$(etcdctl member list | grep -F //${addressOf(n3)}:2380 | cut -d, -f1)`;
    await hosts.run(n1, `id=${id}; until etcdctl member remove $id; do sleep 1; done`);
    await cluster.expectStatus("DEGRADED", "no-fault-tolerance");
    await hosts.runRunbook("no-fault-tolerance");
  },

  async "no-leader"(cluster, [, n2, n3]) {
    for (const host of [n2, n3]) await cluster.hosts.run(host, KILL);
    await cluster.expectStatus("CRITICAL", "member-down");
    await cluster.hosts.runRunbook("no-leader");
  },

  async "quorum-loss"(cluster, [n1, n2, n3]) {
    const { hosts, writer } = cluster;
    // The recovery point is the end of the survivor's log, so writes up to this revision survive.
    const { revision } = await cluster.contentOn(n1);
    await Promise.all([hosts.run(n2, LOSE_DISK), hosts.run(n3, KILL)]);
    await writer.pause();
    writer.forgetAfter(revision);
    writer.resume();
    await cluster.expectStatus("CRITICAL", "quorum-loss");
    await hosts.runRunbook("quorum-loss");
  },

  async "split-brain: keep the majority"(cluster, [n1, n2, n3]) {
    const { hosts } = cluster;
    await splitBrain(cluster, n1, [n2, n3]);
    hosts.roles = [n2, n3, n1];
    hosts.endpoints = [n2, n3];
    await hosts.runRunbook("member-down", "Replace the member");
  },

  async "split-brain: keep the forced member"(cluster, [n1]) {
    const { hosts } = cluster;
    await splitBrain(cluster, n1, [n1]);
    await hosts.runRunbook("quorum-loss", "Fence the other members");
    // The restart returns the member to its usual peer port, which ends the partition.
    await hosts.run(n1, "systemctl restart etcd");
    await hosts.runRunbook("quorum-loss", "Rebuild the other members");
  },

  async "restore: all disks lost"(cluster) {
    await Promise.all(HOST_NAMES.map((host) => cluster.hosts.run(host, LOSE_DISK)));
    await cluster.expectStatus("UNKNOWN", "member-down");
    await restore(cluster, { reusesToken: false });
  },

  "restore: an old host returns": (cluster, [, , n3]) =>
    restoreWithout(cluster, n3, /* reusesToken */ false),

  "restore: an old host returns, token reused": (cluster, [, , n3]) =>
    restoreWithout(cluster, n3, /* reusesToken */ true),

  async "accidental-delete: from the history"({ hosts }, [n1]) {
    await hosts.run(n1, "etcdctl del --prefix /shop/");
    await hosts.diagnose("accidental-delete");
    await hosts.runRunbook("accidental-delete", "Revert the prefix");
  },

  async "accidental-delete: from a backup"(cluster, [n1]) {
    const { hosts } = cluster;
    // The runbook uses the newest file, so give the chosen backup a timestamp in the future.
    const chosen = "/var/backups/etcd/chosen.db";
    await hosts.run(n1, `cp ${await cluster.newestBackup(n1)} ${chosen}; touch -d 1hour ${chosen}`);
    await hosts.run(n1, "etcdctl del --prefix /shop/");
    await hosts.run(n1, `etcdctl compaction ${(await cluster.contentOn(n1)).revision}`);
    await hosts.runRunbook("accidental-delete", "Export the keys from a backup");
    await hosts.runRunbook("accidental-delete", "Write the keys back");
    await hosts.run(n1, `rm ${chosen}`);
  },

  async "database-space"(cluster) {
    const client = cluster.connect("root", HOST_NAMES);
    const fill = async (): Promise<void> => {
      for (let i = 0; i < 100; i++) {
        await client.kv.put({ key: bytes(`/logs/${i}`), value: new Uint8Array(500_000) });
      }
    };
    await assert
      .rejects(fill(), { message: /database space exceeded/ })
      .finally(() => client.close());
    await cluster.expectStatus("CRITICAL", "database-space");
    await cluster.hosts.runRunbook("database-space");
  },

  async "runaway-client"(cluster, [n1]) {
    await cluster.hosts.runRunbook("runaway-client", "Throttle the client");
    assert.match(
      await cluster.hosts.run(n1, "etcdctl status || true"),
      /^NOTICE +a throttle is limiting/m,
    );
    await cluster.hosts.diagnose("failed-requests");
    await cluster.hosts.runRunbook("runaway-client", "Remove the throttle");
  },

  async certificates(cluster, [, , n3]) {
    const { hosts } = cluster;
    const sign = (name: string, days: number): string =>
      `cd ~/etcd-ca; openssl x509 -req -in ${name}.csr -CA ca.crt -CAkey ca.key -days ${days} \\
        -CAcreateserial -extfile ${name}.ext -out new.crt`;
    // Only "openssl ca" can backdate a certificate, and a new one would count as short-lived.
    const signOld = `cd ~/etcd-ca; : > index.txt
      printf '%s\\n' '[old]' database=index.txt serial=old.srl policy=any '[any]' CN=supplied > old.cnf
      openssl ca -batch -notext -config old.cnf -name old -cert ca.crt -keyfile ca.key -md sha256 \\
        -rand_serial -outdir . -startdate 20200101000000Z -days 3 -in ${n3}.csr -extfile ${n3}.ext -out new.crt`;
    await hosts.run("ca", `${signOld}; mv new.crt ${addressOf(n3)}:/etc/etcd/pki/${n3}.crt`);
    await cluster.expectStatus("DEGRADED", "certificates");
    await hosts.runRunbook("certificates", "Rotate the CA", "Renew certificates");
    await hosts.run("ca", `${sign("shop", 365)}; mv new.crt shop.crt`);
    await hosts.runRunbook("certificates", "Retire the old CA");
  },

  async "backup-failed"(cluster, [, , n3]) {
    const { hosts } = cluster;
    await hosts.run(n3, "mv /var/backups/etcd unmounted; touch /var/backups/etcd");
    await cluster.expectStatus("DEGRADED", "backup-failed");
    await hosts.runRunbook("backup-failed");
    await hosts.run(n3, "rm /var/backups/etcd; mv unmounted /var/backups/etcd");
  },

  "slow-disk: move leadership": ({ hosts }) => hosts.runRunbook("slow-disk"),
};

/**
 * Forces a new cluster on one member while the others cannot reach it. The writer continues on the
 * `kept` hosts, whose data the step preserves.
 */
async function splitBrain(
  cluster: LifecycleCluster,
  forced: MemberHost,
  kept: readonly MemberHost[],
): Promise<void> {
  const { hosts, writer } = cluster;
  await writer.pause();
  // A linearizable read makes the forced member catch up with all acknowledged writes.
  await cluster.contentOn(forced);
  writer.hosts = kept;
  writer.resume();
  await hosts.run(
    forced,
    `cp /etc/default/etcd saved
    printf '%s\\n' ETCD_FORCE_NEW_CLUSTER=true ETCD_LISTEN_PEER_URLS=https://${addressOf(forced)}:2390 \\
      >> /etc/default/etcd
    systemctl restart etcd; mv saved /etc/default/etcd`,
  );
  await cluster.expectStatus("CRITICAL", "split-brain");
  await hosts.runRunbook("split-brain", "Save both sides");
}

async function restore(
  cluster: LifecycleCluster,
  { reusesToken }: { readonly reusesToken: boolean },
): Promise<void> {
  const { hosts, writer } = cluster;
  const [n1] = hosts.roles as Roles;
  await hosts.runRunbook("restore", "Prepare the backup", "Stop all members");
  const directory = "/var/backups/etcd-restore";
  for (const host of HOST_NAMES.filter((name) => reusesToken && !hosts.offline.has(name))) {
    await hosts.run(host, `sed -i s/^token=.*/token=${cluster.token}/ ${directory}/settings`);
  }
  cluster.token = await hosts.run(n1, `. ${directory}/settings; printf %s $token`);
  const status = await hosts.run(n1, `etcdutl snapshot status ${directory}/backup.db -w json`);
  await writer.pause();
  writer.forgetAfter(JSON.parse(status).revision);
  writer.resume();
  await hosts.runRunbook("restore", "Restore and start the members", "Verify");
}

/** Restores the cluster while one host is down. That host then starts with its old data. */
async function restoreWithout(
  cluster: LifecycleCluster,
  absent: MemberHost,
  reusesToken: boolean,
): Promise<void> {
  const { hosts, writer } = cluster;
  await hosts.run(absent, KILL);
  hosts.offline.add(absent);
  await restore(cluster, { reusesToken });
  await writer.untilProgress();
  hosts.offline.delete(absent);
  hosts.endpoints = HOST_NAMES.filter((host) => host !== absent);
  // `command sleep` bypasses the shortened `sleep` function that `hosts.run` defines.
  await hosts.run(
    absent,
    `systemctl start --no-block etcd
    until curl -so /dev/null -m 1 --cacert $ETCDCTL_CACERT --cert /etc/etcd/pki/${absent}.crt \\
      --key /etc/etcd/pki/${absent}.key https://${addressOf(absent)}:2380/version; do sleep 1; done
    command sleep 2 # Long enough for it to win an election, if the others let it.`,
  );
  await cluster.expectStatus("DEGRADED", "member-down");
  await hosts.runRunbook("member-down", "Replace the member");
}

function shuffled<Item>(items: readonly Item[], random: SimRandom): Item[] {
  const rest = [...items];
  return items.map(() => rest.splice(random.below(rest.length), 1)[0]!);
}

function secondsSince(startMs: number): string {
  return `${((performance.now() - startMs) / 1000).toFixed(1)} s`;
}

async function runOrder(seed: number): Promise<void> {
  const random = new SimRandom(seed);
  const cluster = new LifecycleCluster();
  const { hosts, writer } = cluster;
  const interrupt = (): void => {
    hosts.close();
    process.exit(1);
  };
  process.once("SIGINT", interrupt).once("SIGTERM", interrupt);
  try {
    await cluster.start();
    for (const name of shuffled(Object.keys(STEPS), random)) {
      const roles = shuffled(HOST_NAMES, random) as unknown as Roles;
      if (!SELECTED.test(name)) continue;
      const startMs = performance.now();
      process.stdout.write(`  ${name} (${roles.join(" ")}) ... `);
      hosts.roles = roles;
      await STEPS[name]!(cluster, roles);
      hosts.endpoints = HOST_NAMES;
      await writer.pause();
      writer.hosts = HOST_NAMES;
      writer.resume();
      await cluster.check();
      console.log(`ok, ${secondsSince(startMs)}`);
    }
  } catch (error) {
    for (const host of HOST_NAMES) {
      const lines = readFileSync(hosts.path(host, "journal"), "utf8").split("\n");
      const tail = lines.filter((line) => !line.includes('"level":"info"')).slice(-5);
      console.log(`\n--- last warnings on ${host}\n${tail.join("\n")}`);
    }
    throw error;
  } finally {
    process.off("SIGINT", interrupt).off("SIGTERM", interrupt);
    await cluster.close();
  }
}

for (let seed = FIRST_SEED; seed < FIRST_SEED + ORDERS; seed++) {
  const startMs = performance.now();
  console.log(`seed ${seed}`);
  try {
    await runOrder(seed);
    console.log(`seed ${seed} passed in ${secondsSince(startMs)}`);
  } catch (error) {
    console.log(
      error,
      `\nseed ${seed} FAILED; repeat with: npm run test:e2e -- lifecycle 1 ${seed}`,
    );
    process.exitCode = 1;
  }
}
