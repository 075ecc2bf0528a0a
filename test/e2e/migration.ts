// Pastes the blocks of docs/guides/migration.md into shells on clean Debian systems with systemd,
// for each way of installing etcd there. deploy.ts does the same for kubeadm.
//
//   apt-get install debootstrap systemd-container
//   npm run test:e2e -- migration [SCENARIO...]      (as root, with Go)
//
// The scenarios are the keys of `SCENARIOS`. By default, all of them run.

import assert from "node:assert/strict";
import { cpSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { etcdBinary } from "../../tools/stock.ts";
import { guideCode } from "../support/guide.ts";
import { releaseDirectory } from "../support/programs.ts";
import { cachedDebianRoot, Machine } from "./machine.ts";

const SCENARIOS: Record<string, () => Promise<void>> = {
  "debian-12": debian12WithDefaults,
  "debian-12-cluster": debian12Cluster,
  "debian-13": debian13WithDefaults,
  "tarball-3.4": tarball34,
  "tarball-3.5-cluster": tarball35Cluster,
};

const INSTALL_DEBIANS_ETCD = "apt-get install --yes ./etcd-server_3.[45]*.deb ./etcd-client*.deb";
const architecture = process.arch === "x64" ? "amd64" : "arm64";
const release = releaseDirectory();
const root = mkdtempSync(join(tmpdir(), "quorate-migration-"));
const hosts: Host[] = [];

/** A machine, and its operator's shell. */
class Host {
  readonly name: string;
  readonly machine: Machine;
  readonly address: string;

  constructor(name: string, machine: Machine, address: string) {
    this.name = name;
    this.machine = machine;
    this.address = address;
  }

  /**
   * Runs commands without `set -e`, as an interactive shell does. Rejects if the last one fails.
   */
  type(commands: string): Promise<string> {
    return this.machine.runConcurrently(`set +e; exec 2>&1
      export ETCDCTL_ENDPOINTS=http://${this.address}:2379\n${commands}`);
  }

  /** Pastes the blocks of a section, after the definitions that earlier blocks have made. */
  paste(heading: string): Promise<string> {
    console.log(`[${this.name}] ${heading}`);
    const setup = guideCode("migration", "Set up for systemd");
    const [dataVariable] = guideCode("migration", "Prepare each host").split(" ");
    return this.type(`${setup}${dataVariable}\n${guideCode("migration", heading)}`);
  }

  ctl(args: string): Promise<string> {
    return this.type(`/opt/quorate/etcdctl --command-timeout=30s ${args}`);
  }

  /** Returns the version that the running server reports. */
  async serverVersion(): Promise<string> {
    return JSON.parse(await this.ctl("endpoint status -w json"))[0].Status.version;
  }
}

/**
 * Boots hosts that share a network, and unpacks the tools. A single one uses etcd's default URLs.
 */
async function boot(suite: string, count: 1 | 3): Promise<Host[]> {
  const folder = mkdtempSync(join(root, suite));
  for (let number = 1; number <= count; number++) {
    const name = `n${number}`;
    const network = hosts[0]?.machine ?? "private";
    const machine = await Machine.start(join(folder, name), cachedDebianRoot(suite), network);
    for (const file of readdirSync(release).filter((name) => name.includes(architecture))) {
      cpSync(join(release, file), join(machine.folder, "srv", file));
    }
    const host = new Host(name, machine, count === 1 ? "127.0.0.1" : `127.0.0.1${number}`);
    hosts.push(host);
    await host.type(guideCode("migration", "1. Get the tools"));
  }
  return hosts;
}

function onAll(action: (host: Host) => Promise<unknown>): Promise<unknown> {
  return Promise.all(hosts.map(action));
}

function clusterFlags({ address }: Host): Record<string, string> {
  const peers = hosts.map((host) => `${host.name}=http://${host.address}:2380`);
  return {
    "listen-client-urls": `http://${address}:2379`,
    "advertise-client-urls": `http://${address}:2379`,
    "listen-peer-urls": `http://${address}:2380`,
    "initial-advertise-peer-urls": `http://${address}:2380`,
    "initial-cluster": peers.join(),
  };
}

/** Installs stock binaries under a unit whose settings are all flags. */
async function installTarball(host: Host, version: "3.4" | "3.5.1"): Promise<void> {
  const { folder } = host.machine;
  cpSync(etcdBinary(version), join(folder, "usr/local/bin/etcd"));
  // Only the way back to 3.4 uses the old etcdctl.
  cpSync(join(dirname(etcdBinary("3.4")), "etcdctl"), join(folder, "usr/local/bin/etcdctl"));
  const settings = { name: host.name, "data-dir": "/var/lib/etcd/default", ...clusterFlags(host) };
  const flags = Object.entries(settings).map(([name, value]) => `--${name} ${value}`);
  const unit = `[Service]
    Type=notify
    User=etcd
    ExecStart=/usr/local/bin/etcd ${flags.join(" \\\n")}\n`;
  writeFileSync(join(folder, "etc/systemd/system/etcd.service"), unit);
  await host.type("useradd --system -d /var/lib/etcd -m etcd && systemctl start etcd");
}

async function assertRuns(version: RegExp, keys: string): Promise<void> {
  for (const host of hosts) {
    assert.match(await host.serverVersion(), version);
    assert.equal(await host.ctl("get key --prefix --print-value-only"), keys);
  }
}

async function checkAndWrite(procedure: RegExp): Promise<void> {
  for (const host of hosts) assert.match(await host.paste("Run the check"), procedure);
  await hosts[0]!.ctl("put key1 a");
}

async function finishAndWrite(): Promise<void> {
  await assertRuns(/^3\.7\./, "a\n");
  // The exit code depends on the health of the host, such as its disk's latency.
  const status = await hosts[0]!.paste("4. Finish").catch(({ stdout }) => stdout as string);
  assert.equal(status.match(/^n\d +\w+ +\w+ +\d/gm)?.length, hosts.length, status);
  await hosts[0]!.ctl("put key2 b");
}

async function goBackTo34(startHeading: string): Promise<void> {
  const [first, ...others] = hosts as [Host, ...Host[]];
  // Steps that are pasted too early must change nothing.
  for (const heading of ["Prepare each host", startHeading])
    await assert.rejects(first.paste(heading));
  await assertRuns(/^3\.7\./, "a\nb\n");

  await first.paste("Back to etcd 3.4");
  for (const { machine } of others) {
    for (const file of ["srv/back.db", "srv/members.txt"]) {
      cpSync(join(first.machine.folder, file), join(machine.folder, file));
    }
  }
  await onAll((host) => host.paste("Prepare each host"));
  await onAll((host) => host.paste(startHeading));
  await assertRuns(/^3\.4\./, "a\nb\n");
}

async function debian12WithDefaults(): Promise<void> {
  const [host] = (await boot("bookworm", 1)) as [Host];
  await host.type(INSTALL_DEBIANS_ETCD);
  await checkAndWrite(/stop the member, replace it/);
  await host.type("systemctl stop etcd");
  await host.paste("Switch a Debian package");
  await finishAndWrite();
  await goBackTo34("Start Debian's etcd 3.4");
}

async function debian12Cluster(): Promise<void> {
  const [first, ...others] = (await boot("bookworm", 3)) as [Host, Host, Host];
  for (const host of hosts) {
    const lines = Object.entries(clusterFlags(host)).map(
      ([name, value]) => `ETCD_${name.toUpperCase().replaceAll("-", "_")}=${value}`,
    );
    await host.type(`${INSTALL_DEBIANS_ETCD} && systemctl stop etcd && rm -r /var/lib/etcd/default &&
      printf '%s\\n' ETCD_PROXY=off ${lines.join(" ")} >>/etc/default/etcd`);
  }
  await onAll((host) => host.type("systemctl start etcd"));
  await checkAndWrite(/stop ALL/);

  // The mistake of switching one member, first while it runs and then after stopping it.
  await assert.rejects(first.paste("Switch a Debian package"), { stdout: /not upgrading/ });
  await assertRuns(/^3\.4\./, "a\n");
  await first.type("systemctl stop etcd");
  const waiting = first.paste("Switch a Debian package");
  await first.type(
    "timeout 120 sh -c 'until journalctl -u etcd | grep \"not joining\"; do sleep 1; done'",
  );
  await assert.rejects(others[0].ctl("status"), { stdout: /Quorate on n1 cannot join etcd 3\.4/ });

  for (const host of others) await host.type("systemctl stop etcd");
  await Promise.all([waiting, ...others.map((host) => host.paste("Switch a Debian package"))]);
  await finishAndWrite();
  await goBackTo34("Start Debian's etcd 3.4");
}

async function debian13WithDefaults(): Promise<void> {
  const [host] = (await boot("trixie", 1)) as [Host];
  await host.type(INSTALL_DEBIANS_ETCD);
  await checkAndWrite(/stop the member, replace it/);
  await host.paste("Switch a Debian package");
  await finishAndWrite();

  await host.type("echo ETCD_BACKUP_DIR=/var/backups/etcd >>/etc/default/etcd");
  await assert.rejects(host.paste("Back to Debian's package"), { stdout: /not have --backup-dir/ });
  await assertRuns(/^3\.7\./, "a\nb\n");
  await host.type("sed -i /BACKUP_DIR/d /etc/default/etcd");
  await host.paste("Back to Debian's package");
  await assertRuns(/^3\.5\./, "a\nb\n");
}

async function tarball34(): Promise<void> {
  const [host] = (await boot("bookworm", 1)) as [Host];
  await installTarball(host, "3.4");
  await checkAndWrite(/stop the member, replace it/);
  await host.type("systemctl stop etcd");
  await host.paste("Switch a tarball");
  await finishAndWrite();
  await goBackTo34("Start a tarball's etcd 3.4");
}

async function tarball35Cluster(): Promise<void> {
  await boot("bookworm", 3);
  await onAll((host) => installTarball(host, "3.5.1"));
  await checkAndWrite(/one member at a time/);
  for (const host of hosts) await host.paste("Switch a tarball");
  await finishAndWrite();
  for (const host of hosts) await host.paste("Back to a tarball");
  await assertRuns(/^3\.5\.1$/, "a\nb\n");
}

for (const name of process.argv.length > 3 ? process.argv.slice(3) : Object.keys(SCENARIOS)) {
  assert.ok(name in SCENARIOS, `unknown scenario ${name}; choose from ${Object.keys(SCENARIOS)}`);
  await SCENARIOS[name]!();
  for (const { machine } of hosts.splice(0)) machine.stop();
  console.log(`✔ ${name}`);
}
rmSync(root, { recursive: true });
