// Makes the package for Debian and Ubuntu. It is called etcd-server, as Debian's own, so that it
// replaces that one as an upgrade: data, user, /etc/default/etcd and the service stay. A package of
// another name would leave Debian's in the state "removed", and purging that deletes the data.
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
LimitNOFILE=65536
# MemoryDenyWriteExecute=yes is not possible: V8 compiles to machine code while it runs.

[Install]
WantedBy=multi-user.target
Alias=etcd2.service
`;

/** It is no part of the package: so dpkg never asks whether to replace the operator's file. */
const DEFAULTS = `## Flags of etcd(1), as environment variables; "etcd --help" lists them. For example:
## ETCD_NAME=default
## ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379
`;

/** Debian's package had a script for System V, which this one has not. */
const REMOVE_OLD = 'dpkg-maintscript-helper rm_conffile /etc/init.d/etcd 3.7~ etcd-server -- "$@"';

const SCRIPTS = {
  preinst: `#!/bin/sh
set -e
${REMOVE_OLD}
`,
  postinst: `#!/bin/sh
set -e
${REMOVE_OLD}
if [ "$1" = configure ]; then
  if ! getent passwd etcd >/dev/null; then
    adduser --system --group --quiet --no-create-home --home /var/lib/etcd etcd
  fi
  mkdir -p /var/lib/etcd
  # Not the files below it: an operator may have mounted something there.
  chown etcd:etcd /var/lib/etcd
  chmod 700 /var/lib/etcd
  # For ETCD_BACKUP_DIR: the user cannot make a directory there.
  if [ ! -e /var/backups/etcd ]; then install -d -o etcd -g etcd -m 700 /var/backups/etcd; fi
  if [ ! -e /etc/default/etcd ]; then
    cat >/etc/default/etcd <<"END"
${DEFAULTS}END
  fi
  # The links of Debian's script for System V.
  if [ ! -e /etc/init.d/etcd ]; then update-rc.d etcd remove >/dev/null || true; fi
fi
# An operator who has disabled the service finds it disabled after an upgrade.
if deb-systemd-helper --quiet was-enabled etcd.service; then
  deb-systemd-helper enable etcd.service >/dev/null || true
else
  deb-systemd-helper update-state etcd.service >/dev/null || true
fi
if [ -d /run/systemd/system ]; then
  systemctl --system daemon-reload || true
  if [ -n "$2" ]; then action=restart; else action=start; fi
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
${REMOVE_OLD}
if [ -d /run/systemd/system ]; then systemctl --system daemon-reload || true; fi
if [ "$1" = purge ]; then
  deb-systemd-helper purge etcd.service >/dev/null 2>&1 || true
  rm -f /etc/default/etcd
  if [ -d /var/lib/etcd ]; then echo "etcd-server: the data stay in /var/lib/etcd" >&2; fi
  if [ -d /var/backups/etcd ]; then rmdir --ignore-fail-on-non-empty /var/backups/etcd; fi
fi
`,
};

const AUTHORS = "The Quorate authors <quorate@localhost>";
const DEPENDS = [
  "libc6 (>= 2.28)",
  "libstdc++6 (>= 6)",
  "libgcc-s1 | libgcc1",
  "adduser",
  "init-system-helpers (>= 1.54~)",
];

const control = (version, processor, size) => `Package: etcd-server
Version: ${version}
Architecture: ${processor}
Installed-Size: ${size}
Maintainer: ${AUTHORS}
Depends: ${DEPENDS.join(", ")}
Provides: etcd-client (= ${version}), etcd
Conflicts: etcd-client, etcd
Replaces: etcd-client, etcd
Section: net
Priority: optional
Description: highly-available key value store
 Quorate is etcd written in TypeScript: the replicated, revisioned key-value
 store in which Kubernetes and Patroni keep their state. This package has the
 server etcd and the tools etcdctl and etcdutl. It replaces Debian's packages
 etcd-server and etcd-client, and keeps their data.
`;

const COPYRIGHT = `Quorate is licensed under the Apache License 2.0, which is in
/usr/share/common-licenses/Apache-2.0. LICENSES.txt beside this file has the
licences of the packages inside.
`;

/** Debian's tools show this text before an upgrade. */
const changelog = (version, date) => `etcd-server (${version}) stable; urgency=medium

  * CHANGELOG.md beside this file tells what is new.

 -- ${AUTHORS}  ${new Date(date * 1000).toUTCString().replace("GMT", "+0000")}
`;

/**
 * `files` is a folder with the programs and their documents; the package is written to `output`.
 */
export function debianPackage({ run, version, etcdVersion, processor, files, output, date }) {
  // etcd's version comes first, because Debian compares it with that of its own packages.
  const full = `${etcdVersion}+quorate${version}`;
  const folder = join(output, "debian");
  const write = (path, content, mode) => {
    mkdirSync(join(folder, path, ".."), { recursive: true });
    writeFileSync(join(folder, path), content, { mode });
  };
  const names = ["etcd", "etcdctl", "etcdutl"];
  // etcdutl is a link.
  const bytes = ["etcd", "etcdctl"].map((name) => statSync(join(files, name)).size);
  write("DEBIAN/control", control(full, processor, Math.ceil((bytes[0] + bytes[1]) / 1024)));
  for (const [name, text] of Object.entries(SCRIPTS)) write(`DEBIAN/${name}`, text, 0o755);
  write("usr/lib/systemd/system/etcd.service", SERVICE);
  const documents = "usr/share/doc/etcd-server";
  for (const name of ["README.md", "CHANGELOG.md", "NOTICE", "LICENSES.txt"]) {
    write(`${documents}/${name}`, readFileSync(join(files, name)));
  }
  for (const name of ["docs", "deploy"]) {
    cpSync(join(files, name), join(folder, documents, name), { recursive: true });
  }
  write(`${documents}/copyright`, COPYRIGHT);
  write(`${documents}/changelog.gz`, gzipSync(changelog(full, date), { level: 9 }));
  cpSync(join(files, "lib"), join(folder, "usr/lib"), { recursive: true });
  const bin = join(folder, "usr/bin");
  mkdirSync(bin, { recursive: true });
  for (const name of names) linkSync(join(files, name), join(bin, name));
  const file = join(output, `etcd-server_${full}_${processor}.deb`);
  const env = { ...process.env, SOURCE_DATE_EPOCH: date };
  run("dpkg-deb", ["--root-owner-group", "-Zgzip", "-z6", "--build", folder, file], { env });
  rmSync(folder, { recursive: true });
}
