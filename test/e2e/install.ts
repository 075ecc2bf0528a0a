// Installs the output of `npm run release` by following docs/guides/install.md on clean Debian
// systems, each running systemd in a container. Covers a fresh install, replacing Debian's etcd and
// keeping its data, an upgrade under write load, the watchdog, rollbacks and removal. Also runs the
// OCI image with a read-only root, as kubeadm's static pod does.
//
//   apt-get install debootstrap systemd-container skopeo umoci runc
//   npm run test:e2e -- install [bookworm]      (as root, with Go; the default is trixie)

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import {
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { stockBinaries } from "../../tools/stock.ts";
import { guideCode } from "../support/guide.ts";
import { releaseDirectory } from "../support/programs.ts";
import { atIntervals, until } from "../support/until.ts";
import { cachedDebianRoot, Machine, run } from "./machine.ts";

const suite = process.argv[3] ?? "trixie";
const architecture = process.arch === "x64" ? "amd64" : "arm64";
const release = releaseDirectory();
const root = mkdtempSync(join(tmpdir(), "quorate-install-"));

/** Boots a machine that has the release files in /srv. */
async function startMachine(name: string, system: string): Promise<Machine> {
  const machine = await Machine.start(join(root, name), system, "private");
  const files = readdirSync(release).filter((file) => file.includes(architecture));
  for (const file of files) copyFileSync(join(release, file), join(machine.folder, "srv", file));
  return machine;
}

/** Builds a package with a higher version number. */
function buildNewerPackage(machine: Machine): void {
  const [name] = readdirSync(release).filter((file) => file.endsWith(`${architecture}.deb`));
  const folder = join(root, "newer");
  run("dpkg-deb", "-R", join(release, name!), folder);
  const control = join(folder, "DEBIAN", "control");
  const text = readFileSync(control, "utf8");
  writeFileSync(control, text.replace(/^(Version: .*)$/m, "$1.1"));
  run(
    "dpkg-deb",
    "--root-owner-group",
    "-Znone",
    "-b",
    folder,
    join(machine.folder, "srv/newer.deb"),
  );
  rmSync(folder, { recursive: true });
}

/** Shortens the unit's watchdog to 4 s, and checks that it restarts only a frozen member. */
function checkWatchdog(machine: Machine): void {
  const output = machine.run(`show() { systemctl show --value --property "$1" etcd; }
    sed -i s/WATCHDOG_USEC=60000000/WATCHDOG_USEC=4000000/ "$(show FragmentPath)"
    systemctl daemon-reload; systemctl restart etcd; systemctl daemon-reload
    kill -STOP "$(show MainPID)"
    timeout 60 sh -c 'until etcdctl get greeting 2>/dev/null; do sleep 1; done'
    journalctl -u etcd | grep -c "Watchdog timeout"; show NRestarts`);
  assert.match(output, /hello\n1\n1\n$/);
}

/** Checks the priority of all threads, and that the unit starts where it cannot be raised. */
function checkPriority(machine: Machine): void {
  const output = machine.run(`priorities() { systemctl restart etcd
      cut -d " " -f 19 /proc/"$(systemctl show --value --property MainPID etcd)"/task/*/stat | sort -u; }
    priorities
    mount --bind /bin/false /usr/bin/renice; priorities; umount /usr/bin/renice`);
  assert.equal(output, "-5\n0\n");
}

/** Offers a newer etcd-server in a repository, which apt must install only on request. */
function checkPin(machine: Machine): void {
  const output = machine.run(`mkdir repository
    printf '%s\\n' "Package: etcd-server" "Version: 99.0-1" "Architecture: ${architecture}" \\
      "Filename: etcd.deb" "Size: 1" >repository/Packages
    echo "deb [trusted=yes] file:/srv/repository ./" >repository.list
    apt() { apt-get -o Dir::Etc::SourceList=/srv/repository.list -o APT::Get::List-Cleanup=0 "$@"; }
    apt update >/dev/null 2>&1
    for command in upgrade dist-upgrade "install etcd-server=99.0-1"; do
      apt --simulate $command | grep -c "^Inst etcd-server" || true
    done`);
  assert.equal(output, "0\n0\n1\n");
}

/** Only elapsed time can show that the shortened watchdog does not fire. */
const OUTLAST_WATCHDOG = "sleep 6; systemctl show --property NRestarts --property ActiveState etcd";

async function testWatchdogAndRollback(system: string): Promise<void> {
  const machine = await startMachine("rollback", system);
  machine.run(guideCode("install", "Any other Linux"));
  checkWatchdog(machine);
  const assertState = (state: string, commands: string): void => {
    const lines = machine.run(`${commands}\n${OUTLAST_WATCHDOG}`).trim().split("\n");
    assert.deepEqual(lines.slice(-2).sort(), [`ActiveState=${state}`, "NRestarts=0"]);
  };
  mkdirSync(join(machine.folder, "srv/stock"));
  for (const [name, path] of Object.entries(stockBinaries("3.7"))) {
    copyFileSync(path, join(machine.folder, "srv/stock", name));
  }
  const switchTo = (folder: string): string => `systemctl stop etcd
    cp ${folder}/etcd* /usr/local/bin/
    for name in etcd etcdctl etcdutl; do cmp ${folder}/$name /usr/local/bin/$name; done
    systemctl start etcd; etcdctl get greeting | grep hello`;
  assertState("active", switchTo("stock"));
  machine.run(switchTo("quorate-*"));
  // A second member that never starts takes the quorum away, and then delays startup.
  assertState("active", "etcdctl member add absent --peer-urls=http://127.0.0.1:1");
  assertState("activating", "systemctl stop etcd; systemctl start --no-block etcd");
  machine.run(`mkdir alone; tar xf quorate-*.tar.xz -C alone --strip-components=1 --wildcards '*/etcdutl'
    alone/etcdutl version`);
  machine.stop();
}

function checkDownloadSizes(): void {
  for (const file of readdirSync(release).filter((name) => name.includes(architecture))) {
    const { size } = statSync(join(release, file));
    assert.ok(size < 60e6, `${file} has ${size} bytes, so it stores the executable repeatedly`);
  }
}

async function testFreshInstall(system: string): Promise<void> {
  const machine = await startMachine("new", system);
  assert.match(machine.run(guideCode("install", "Debian and Ubuntu")), /greeting\nhello/);
  machine.run("systemd-analyze verify etcd.service; systemctl is-enabled etcd");
  checkPriority(machine);
  checkPin(machine);
  checkWatchdog(machine);
  buildNewerPackage(machine);
  const upgraded = machine.run(`echo ETCD_SNAPSHOT_COUNT=5000 >>/etc/default/etcd
    (for at in $(seq 100); do etcdctl put /busy/$at 1 --command-timeout=30s; done) >/srv/puts &
    apt-get install --yes ./newer.deb; wait
    grep -c OK /srv/puts; tail -n 1 /etc/default/etcd`);
  assert.match(upgraded, /\n100\nETCD_SNAPSHOT_COUNT=5000\n$/);
  machine.run(`(echo ETCD_BACKUP_DIR=/var/backups/etcd; cat /etc/default/etcd) >/srv/settings
    cp /srv/settings /etc/default/etcd; systemctl restart etcd
    until ls /var/backups/etcd/*.db.gz; do sleep 1; done`);
  const removed = machine.run(`apt-get remove --yes etcd-server; ! systemctl is-active etcd
    apt-get install --yes ./newer.deb; etcdctl get greeting; tail -n 1 /etc/default/etcd`);
  assert.match(removed, /greeting\nhello\nETCD_SNAPSHOT_COUNT=5000\n$/);
  const purged = machine.run(`apt-get purge --yes etcd-server
    find /etc /usr/bin /var/lib/systemd -name "*etcd*"; ls /var/lib/etcd`);
  assert.match(purged, /\ndefault\n$/);
  assert.doesNotMatch(purged, /\n\/(?:etc|usr|var)/);
  machine.stop();
}

async function testReplaceDebianPackage(system: string): Promise<void> {
  const machine = await startMachine("debian", system);
  machine.run(`apt-get install --yes ./etcd-server_3.[0-6]*.deb ./etcd-client*.deb
    export ETCDCTL_API=3
    for at in 1 2 3; do etcdctl put key$at kept; done
    echo ETCD_SNAPSHOT_COUNT=5000 >>/etc/default/etcd; systemctl restart etcd`);
  const after = machine.run(`apt-get install --yes ./etcd-server_*quorate*.deb
    etcd --version; systemctl is-active etcd; etcdctl get key --prefix --print-value-only
    tail -n 1 /etc/default/etcd; find /etc -name "*etcd*" | grep rc | wc -l`);
  assert.match(after, /Quorate.*\nactive\nkept\nkept\nkept\nETCD_SNAPSHOT_COUNT=5000\n0\n$/s);
  machine.stop();
}

async function testTarball(system: string): Promise<void> {
  const machine = await startMachine("archive", system);
  assert.match(machine.run(guideCode("install", "Any other Linux")), /greeting\nhello/);
  checkPriority(machine);
  // Password hashing and backup verification must keep working after the binaries are deleted.
  machine.run(`(echo ETCD_BACKUP_DIR=/var/backups/etcd; echo ETCD_BACKUP_INTERVAL=1s) \
      >/etc/default/etcd
    systemctl restart etcd; rm /usr/local/bin/etcd /usr/local/bin/etcdutl
    etcdctl put changed 1; etcdctl user add ann:secret
    until journalctl -u etcd | grep "saved a backup and verified it"; do sleep 1; done`);
  machine.stop();
}

/** Runs the image as a container runtime does, with a read-only root. */
async function testImage(): Promise<void> {
  const [archive] = readdirSync(release).filter((file) => file.endsWith("-oci.tar"));
  const [layout, bundle, data] = ["layout", "bundle", "data"].map((name) => join(root, name));
  run("skopeo", "copy", `oci-archive:${join(release, archive!)}`, `oci:${layout}:etcd`);
  run("umoci", "unpack", "--image", `${layout}:etcd`, bundle!);
  mkdirSync(data!, { mode: 0o700 });
  const file = join(bundle!, "config.json");
  const config = JSON.parse(readFileSync(file, "utf8"));
  config.process.terminal = false;
  config.process.args = ["etcd", "--data-dir=/var/lib/etcd", "--name=node1"];
  config.root.readonly = true;
  delete config.linux.resources;
  const mount = { type: "bind", source: data, options: ["rbind", "rw", "noexec"] };
  config.mounts = config.mounts.filter(({ type }: { type: string }) => type !== "cgroup");
  config.mounts.push({ ...mount, destination: "/var/lib/etcd" });
  writeFileSync(file, JSON.stringify(config));
  const name = `quorate-${process.pid}`;
  const container = spawn("runc", ["run", "--bundle", bundle!, name], { stdio: "ignore" });
  const exited = new Promise((resolve) => container.once("exit", resolve));
  const inside = (...args: readonly string[]): string =>
    spawnSync("runc", ["exec", name, ...args], { encoding: "utf8" }).stdout;
  const isHealthy = (): boolean =>
    inside("etcdctl", "endpoint", "health", "-w", "json").includes("true");
  await until(isHealthy, { ...atIntervals, what: "a healthy container" });
  assert.equal(inside("etcdctl", "put", "a", "1"), "OK\n");
  // The tools must lock files even though the image has neither a shell nor flock(1).
  inside("etcdctl", "snapshot", "save", "/var/lib/etcd/a.db");
  for (const tool of ["etcdctl", "etcdutl"]) {
    const folder = `--data-dir=/var/lib/etcd/${tool}`;
    run("runc", "exec", name, tool, "snapshot", "restore", "/var/lib/etcd/a.db", folder);
    run("runc", "exec", name, tool, "defrag", folder);
  }
  run("runc", "kill", name, "TERM");
  assert.equal(await exited, 0);
  console.log("\nthe image runs with a read-only root and a noexec volume, and stops on SIGTERM");
}

checkDownloadSizes();
const system = cachedDebianRoot(suite);
await testFreshInstall(system);
await testReplaceDebianPackage(system);
await testTarball(system);
await testWatchdogAndRollback(system);
await testImage();
rmSync(root, { recursive: true });
