// Inspects the data directory before any file in it is opened, to find out whether it is empty,
// holds a member's data, or holds something else. Also records what offline tools need to know.

import { statSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { EVICTED_NAME } from "../additions/auto-join/evicted-data.ts";
import { quote } from "../cli/go-text.ts";
import type { EtcdConfig } from "../config/flags.ts";
import type { Disk } from "../io/io.ts";
import type { PeerTls } from "../net/peer/peer-tls.ts";
import { localRecordsOf, OLD_DATA_NAME } from "../storage/data-dir.ts";
import { Records } from "../storage/local-record-table.ts";
import type { ProcessLogger } from "./telemetry/logger.ts";

/**
 * Logs whether the data directory is empty or holds a member's data. Fails startup if it is
 * unreadable or belongs to a v2 proxy.
 */
export function inspectDataDirectory(config: EtcdConfig, disk: Disk, log: ProcessLogger): void {
  const names = listDirectory(config.dataDir, disk, log);
  for (const name of names) {
    if (name === "member" || name === "proxy" || EVICTED_NAME.test(name)) continue;
    if (OLD_DATA_NAME.test(name)) continue;
    log.warn("found invalid file under data directory", {
      filename: name,
      "data-dir": config.dataDir,
    });
  }
  if (names.includes("proxy")) {
    log.fatal("v2 http proxy has already been deprecated in 3.6", { "dir-type": "proxy" });
  }
  const empty = !names.includes("member");
  log.info(empty ? "Initialize and start etcd server" : "server has already been initialized", {
    "data-dir": config.dataDir,
    "dir-type": empty ? "empty" : "member",
  });
}

/** Warns if an existing directory is accessible to other users, as etcd does. */
export function checkPermissions(dataDir: string, log: ProcessLogger): void {
  const member = join(dataDir, "member");
  for (const directory of [dataDir, member, join(member, "snap")]) {
    const stat = statSync(directory, { throwIfNoEntry: false });
    if (stat === undefined || (stat.mode & 0o777) === 0o700) continue;
    const error =
      `directory ${quote(directory)} exist, but the permission is "${modeText(stat.mode)}". ` +
      'The recommended permission is "-rwx------" to prevent possible unprivileged access to the data';
    log.warn("check file permission", { error });
  }
}

/** Saves the paths of the peer certificates for `etcdutl recover`, which has no TLS flags. */
export function recordPeerTls(
  { config, log }: { readonly config: EtcdConfig; readonly log: ProcessLogger },
  disk: Disk,
  tls: PeerTls | undefined,
): void {
  const records = localRecordsOf(disk, { dataDir: config.dataDir, walDir: undefined });
  const files = tls?.dialFiles;
  try {
    if (files === undefined) records.remove(Records.peerTls);
    else if (!isDeepStrictEqual(records.read(Records.peerTls), files)) {
      records.write(Records.peerTls, files);
    }
  } catch (error) {
    log.warn("failed to record the paths of the peer certificates", { error });
  }
}

/** Formats a mode as `drwxr-xr-x`. */
function modeText(mode: number): string {
  const letters = [..."rwxrwxrwx"];
  return `d${letters.map((letter, index) => ((mode >> (8 - index)) & 1 ? letter : "-")).join("")}`;
}

function listDirectory(directory: string, disk: Disk, log: ProcessLogger): string[] {
  try {
    return disk.list(directory);
  } catch (error) {
    const { code, message: reason } = error as NodeJS.ErrnoException;
    if (code === "ENOENT") return [];
    return log.fatal("failed to list data directory", { dir: directory, error: reason });
  }
}

/** Reports whether the member has been started before, which is the case if it has a WAL. */
export function isMemberInitialized(config: EtcdConfig, disk: Disk): boolean {
  const wal = config.walDir === "" ? join(config.dataDir, "member", "wal") : config.walDir;
  try {
    return disk.list(wal).some((name) => name.endsWith(".wal"));
  } catch {
    return false;
  }
}
