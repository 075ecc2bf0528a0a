// Only the member's own user may read the files that it writes, whatever the umask.

import assert from "node:assert/strict";
import { chmodSync, mkdirSync, readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Client } from "../../../src/client/rpc/client.ts";
import { parseSnapName } from "../../../src/storage/snapshot/snapshots.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";
import { InProcessMember } from "./in-process-member.ts";

const root = temporaryDirectory("files");

function modesOf(directory: string): Map<string, string> {
  const names = readdirSync(directory, { recursive: true }) as string[];
  return new Map(
    names.map((name) => {
      const mode = statSync(join(directory, name)).mode & 0o777;
      return [name, mode.toString(8)];
    }),
  );
}

test("directories have mode 0700 and files 0600, including certificates, keys and snapshots", async () => {
  const umask = process.umask(0);
  const dataDir = join(root, "data");
  const ports = await freePorts();
  const [client, peer] = [`https://127.0.0.1:${ports.client}`, `https://127.0.0.1:${ports.peer}`];
  const member = await InProcessMember.start([
    `--data-dir=${dataDir}`,
    "--auto-tls",
    "--peer-auto-tls",
    "--snapshot-count=5",
    `--listen-client-urls=${client}`,
    `--advertise-client-urls=${client}`,
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
    `--initial-cluster=default=${peer}`,
  ]);
  const tlsClient = new Client({ endpoints: [client], tls: { rejectUnauthorized: false } });
  try {
    for (let count = 0; count < 20; count++) {
      await tlsClient.kv.put({ key: Buffer.from("k"), value: Buffer.from("v") });
    }
    // Snapshots are saved in the background, and shutdown cancels one that is in progress.
    const hasSnapFile = (): boolean =>
      readdirSync(join(dataDir, "member/snap")).some((name) => parseSnapName(name) !== undefined);
    await until(hasSnapFile, { ...atIntervals, what: "a snapshot" });
  } finally {
    tlsClient.close();
    await member.stop();
    process.umask(umask);
  }
  const modes = modesOf(dataDir);
  const wrong = [...modes].filter(
    ([name, mode]) => mode !== (statSync(join(dataDir, name)).isFile() ? "600" : "700"),
  );
  assert.deepEqual(wrong, []);
  for (const file of ["fixtures/client/key.pem", "fixtures/peer/key.pem", "member/snap/db"]) {
    assert.ok(modes.has(file), `${file} is missing`);
  }
  assert.ok([...modes.keys()].some((name) => name.endsWith(".snap")));
});

test("a data directory that other users can read triggers etcd's warning", async () => {
  const dataDir = join(root, "open");
  const directories = [dataDir, join(dataDir, "member"), join(dataDir, "member", "snap")];
  for (const directory of directories) {
    mkdirSync(directory);
    chmodSync(directory, 0o755);
  }
  const ports = await freePorts();
  const [client, peer] = [`http://127.0.0.1:${ports.client}`, `http://127.0.0.1:${ports.peer}`];
  const member = await InProcessMember.start([
    `--data-dir=${dataDir}`,
    `--initial-cluster=default=${peer}`,
    `--listen-client-urls=${client}`,
    `--advertise-client-urls=${client}`,
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
  ]);
  await member.stop();
  const lines = member.lines.filter(({ message }) => message === "check file permission");
  const warningOf = (directory: string): string =>
    `directory "${directory}" exist, but the permission is "drwxr-xr-x". The recommended ` +
    'permission is "-rwx------" to prevent possible unprivileged access to the data';
  assert.deepEqual(
    lines.map(({ fields }) => fields["error"]),
    directories.map(warningOf),
  );
});
