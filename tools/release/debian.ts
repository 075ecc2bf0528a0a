// Builds the package for Debian and Ubuntu. It has the name of Debian's own package, etcd-server,
// so that it installs as an upgrade and keeps the data, the user, /etc/default/etcd and the
// service. Any other name would leave Debian's package in the "removed" state, and purging it
// deletes the data.

import {
  cpSync,
  linkSync,
  mkdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { ETCD_VERSION, MIN_PEER_VERSION, PRODUCT_VERSION } from "../../src/base/etcd-version.ts";
import { run } from "../run.ts";
import { type Architecture, BINARIES, createArchive, SOURCE_DATE_EPOCH } from "./common.ts";
import { debianMaintainer } from "./stamp.ts";

/** etcd's version comes first, because dpkg compares it with the versions of Debian's packages. */
const VERSION = `${ETCD_VERSION}+quorate${PRODUCT_VERSION}`;

// Nice=-5 would be simpler, but older versions of systemd then fail the unit wherever the priority
// cannot be raised, as in an unprivileged container.
const SERVICE = `[Unit]
Description=etcd - highly-available key value store (Quorate)
Documentation=file:/usr/share/doc/etcd-server/README.md
After=network-online.target
Wants=network-online.target

[Service]
Type=notify
User=etcd
Environment=DAEMON_ARGS=
Environment=ETCD_NAME=%H
Environment=ETCD_DATA_DIR=/var/lib/etcd/default
EnvironmentFile=-/etc/default/%p
ExecStart=/usr/bin/etcd $DAEMON_ARGS
Restart=on-failure
RestartSec=1
# Restart a member that is frozen for 60 s. Unlike WatchdogSec, this does not kill stock etcd.
Environment=WATCHDOG_USEC=60000000
LimitNOFILE=65536
# Raise the priority of all threads to -5 where the host allows it.
ExecStartPost=-+/usr/bin/renice -5 -g $MAINPID
# MemoryDenyWriteExecute=yes is not supported, because V8's JIT compiler needs executable memory.

[Install]
WantedBy=multi-user.target
Alias=etcd2.service
`;

/** Written by postinst instead of being a conffile, so that dpkg never prompts to replace it. */
const DEFAULTS = `## etcd(1) flags as environment variables; "etcd --help" lists them. For example:
## ETCD_NAME=default
## ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379
`;

const PIN_FILE = "etc/apt/preferences.d/quorate";

/**
 * A distribution's packages have the priority 500, or 990 in the default release. From 1000 on, apt
 * would downgrade. After a return to the distribution's package, the pin matches nothing.
 */
const PIN = `Explanation: Keeps apt from replacing Quorate with a newer etcd-server of the distribution.
Package: etcd-server
Pin: version /quorate/
Pin-Priority: 999
`;

/** Debian's package has a System V init script, which ours does not need. */
const REMOVE_INIT_SCRIPT =
  'dpkg-maintscript-helper rm_conffile /etc/init.d/etcd 3.7~ etcd-server -- "$@"';

const MAINTAINER_SCRIPTS = {
  // Stopping etcd is how the operator confirms. If only one member is stopped and replaced, it
  // waits for the others without harming them.
  preinst: `#!/bin/sh
set -e
if [ "$1" = upgrade ] && dpkg --compare-versions "$2" lt ${MIN_PEER_VERSION}~ &&
  start-stop-daemon --status --name etcd --user etcd &&
  [ "$(env -i ETCDCTL_API=3 /usr/bin/etcdctl member list 2>/dev/null | wc -l)" != 1 ]; then
  cat >&2 <<END
etcd-server: not upgrading, because etcd $2 is running, and cannot share a cluster with Quorate.
Run "systemctl stop etcd" on ALL members, and then install this package on each of them.
Debian's package now restarts this member, as after any aborted upgrade.
See usr/share/doc/etcd-server/docs/guides/migration.md in this package.
END
  exit 1
fi
${REMOVE_INIT_SCRIPT}
`,
  postinst: `#!/bin/sh
set -e
${REMOVE_INIT_SCRIPT}
if [ "$1" = configure ]; then
  if ! getent passwd etcd >/dev/null; then
    adduser --system --group --quiet --no-create-home --home /var/lib/etcd etcd
  fi
  mkdir -p /var/lib/etcd
  # Not recursive, because an operator may have mounted something under it.
  chown etcd:etcd /var/lib/etcd
  chmod 700 /var/lib/etcd
  # For ETCD_BACKUP_DIR, because the etcd user cannot create a directory in /var/backups.
  if [ ! -e /var/backups/etcd ]; then install -d -o etcd -g etcd -m 700 /var/backups/etcd; fi
  if [ ! -e /etc/default/etcd ]; then
    cat >/etc/default/etcd <<"END"
${DEFAULTS}END
  fi
  # Remove the links to Debian's System V init script.
  if [ ! -e /etc/init.d/etcd ]; then update-rc.d etcd remove >/dev/null || true; fi
fi
# A disabled service stays disabled across an upgrade.
if deb-systemd-helper --quiet was-enabled etcd.service; then
  deb-systemd-helper enable etcd.service >/dev/null || true
else
  deb-systemd-helper update-state etcd.service >/dev/null || true
fi
if [ -d /run/systemd/system ]; then
  systemctl --system daemon-reload || true
  if [ -n "$2" ]; then action=restart; else action=start; fi
  if dpkg --compare-versions "$2" lt-nl ${MIN_PEER_VERSION}~; then
    echo "etcd-server: this member waits until a quorum runs Quorate" >&2
  fi
  deb-systemd-invoke "$action" etcd.service || true
fi
`,
  prerm: `#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
  deb-systemd-invoke stop etcd.service || true
fi
`,
  postrm: `#!/bin/sh
set -e
${REMOVE_INIT_SCRIPT}
if [ -d /run/systemd/system ]; then systemctl --system daemon-reload || true; fi
if [ "$1" = purge ]; then
  deb-systemd-helper purge etcd.service >/dev/null 2>&1 || true
  rm -f /etc/default/etcd
  if [ -d /var/lib/etcd ]; then echo "etcd-server: keeping the data in /var/lib/etcd" >&2; fi
  if [ -d /var/backups/etcd ]; then rmdir --ignore-fail-on-non-empty /var/backups/etcd; fi
fi
`,
};

const MAINTAINER = debianMaintainer(process.env);
const DEPENDS = [
  "libc6 (>= 2.28)",
  "libstdc++6 (>= 6)",
  "libgcc-s1 | libgcc1",
  "adduser",
  "init-system-helpers (>= 1.54~)",
];

// With a conflict, apt would remove etcd-client before preinst can reject the upgrade.
const control = (arch: Architecture, sizeKiB: number): string => `Package: etcd-server
Version: ${VERSION}
Architecture: ${arch}
Installed-Size: ${sizeKiB}
Maintainer: ${MAINTAINER}
Depends: ${DEPENDS.join(", ")}
Provides: etcd-client (= ${VERSION}), etcd
Conflicts: etcd
Replaces: etcd-client, etcd
Section: net
Priority: optional
Description: highly-available key value store
 Quorate is etcd written in TypeScript: the replicated, revisioned key-value
 store in which Kubernetes and Patroni keep their state. This package provides
 the etcd server, etcdctl and etcdutl. It replaces Debian's packages
 etcd-server and etcd-client, and keeps their data.
`;

const COPYRIGHT = `Quorate is licensed under the Apache License 2.0, which is in
/usr/share/common-licenses/Apache-2.0. LICENSES.txt in this directory contains
the licenses of the bundled packages.
`;

/** Debian's tools show this text before an upgrade. */
const CHANGELOG = `etcd-server (${VERSION}) stable; urgency=medium

  * See CHANGELOG.md in this directory.

 -- ${MAINTAINER}  ${new Date(SOURCE_DATE_EPOCH * 1000).toUTCString().replace("GMT", "+0000")}
`;

/** Writes the package to `outdir`. `staging` holds the content of the release archive. */
export function buildDebianPackage(arch: Architecture, staging: string, outdir: string): void {
  const folder = join(outdir, "debian");
  const write = (path: string, content: string | Uint8Array, mode = 0o666): void => {
    mkdirSync(join(folder, path, ".."), { recursive: true });
    writeFileSync(join(folder, path), content, { mode });
  };
  const sizeBytes = BINARIES.length * statSync(join(staging, "etcd")).size;
  write("DEBIAN/control", control(arch, Math.ceil(sizeBytes / 1024)));
  for (const [name, text] of Object.entries(MAINTAINER_SCRIPTS))
    write(`DEBIAN/${name}`, text, 0o755);
  write("usr/lib/systemd/system/etcd.service", SERVICE);
  write(PIN_FILE, PIN);
  write("DEBIAN/conffiles", `/${PIN_FILE}\n`);
  const documents = "usr/share/doc/etcd-server";
  for (const name of ["README.md", "CHANGELOG.md", "NOTICE", "LICENSES.txt"]) {
    write(`${documents}/${name}`, readFileSync(join(staging, name)));
  }
  for (const name of ["docs", "deploy"]) {
    cpSync(join(staging, name), join(folder, documents, name), { recursive: true });
  }
  write(`${documents}/copyright`, COPYRIGHT);
  write(`${documents}/changelog.gz`, gzipSync(CHANGELOG, { level: 9 }));
  cpSync(join(staging, "lib"), join(folder, "usr/lib"), { recursive: true });
  const bin = join(folder, "usr/bin");
  mkdirSync(bin, { recursive: true });
  for (const name of BINARIES) linkSync(join(staging, name), join(bin, name));
  const file = join(outdir, `etcd-server_${VERSION}_${arch}.deb`);
  // dpkg-deb cannot compress with a large dictionary, so assemble the package as in deb(5).
  const members = ["debian-binary", "control.tar.gz", "data.tar.xz"] as const;
  writeFileSync(join(outdir, members[0]), "2.0\n");
  createArchive(join(outdir, members[1]), join(folder, "DEBIAN"));
  rmSync(join(folder, "DEBIAN"), { recursive: true });
  createArchive(join(outdir, members[2]), folder);
  run("ar", ["rcD", file, ...members], { cwd: outdir });
  for (const name of members) rmSync(join(outdir, name));
  rmSync(folder, { recursive: true });
}
