// The runbooks tell operators to run commands as root, in a directory that belongs to the service
// user. That user can put a symbolic link anywhere in the directory, even while a command runs, so
// no check of the paths would be safe. The command therefore switches to that user's identity,
// which also gives new files the right owner.

import { existsSync, lstatSync, type Stats, statSync } from "node:fs";
import { userInfo } from "node:os";
import { resolve } from "node:path";
import { loadLibc } from "../../io/libc.ts";
import { NodeDisk } from "../../io/node-disk.ts";
import type { DataDirOptions } from "../../storage/data-dir.ts";
import { Exit, ExitCode } from "../common/exit.ts";

/**
 * Runs `command`. If the process runs as root, it switches to the data's owner for the duration,
 * and passes `command` a path to the data directory that this user can access.
 */
export async function asOwner(
  paths: DataDirOptions,
  command: (paths: DataDirOptions) => Promise<void>,
): Promise<void> {
  const owner = process.geteuid?.() === 0 ? findOwner(resolve(paths.dataDir)) : undefined;
  if (owner === undefined) return command(paths);
  const [gid, groups, directory] = [process.getegid!(), process.getgroups!(), process.cwd()];
  const dataDir = resolve(paths.dataDir);
  const walDir = paths.walDir && resolve(paths.walDir);
  // The user may be unable to read this installation, so load the addon for file locks now.
  loadLibc();
  try {
    // Enter the directory before giving up root, because a container's volume is often under a
    // directory that only root can enter. The command can then reach the data as ".".
    process.chdir(dataDir);
    becomeUser(owner);
    await command({ dataDir: new NodeDisk().isDirectory(dataDir) ? dataDir : ".", walDir });
  } catch (error) {
    const text = error instanceof Exit ? error.text : (error as Error).message;
    if (!text?.includes("permission denied")) throw error;
    throw new Exit(
      ExitCode.Error,
      `${text}; this command runs as the data's owner. If that path is a symbolic link, remove ` +
        `it. Otherwise run "chown -hR ${owner.uid} ${dataDir}"`,
    );
  } finally {
    process.seteuid!(0);
    process.setegid!(gid);
    process.setgroups!(groups);
    process.chdir(directory);
  }
}

/**
 * Returns the stats of the file whose owner the command should run as. If the data directory or
 * `member/` is a symbolic link of a user other than root, that file is the link. Otherwise it is
 * `member/` itself. Returns undefined if there is no data, or if root owns all of these.
 */
function findOwner(dataDir: string): Stats | undefined {
  const member = `${dataDir}/member`;
  if (!existsSync(member)) return undefined;
  const links = [lstatSync(dataDir), lstatSync(member)].filter((stats) => stats.isSymbolicLink());
  return [...links, statSync(member)].find(({ uid }) => uid !== 0);
}

function becomeUser({ uid, gid }: Stats): void {
  process.seteuid!(uid);
  const account = currentAccount();
  process.seteuid!(0);
  // A supplementary group may be what lets the user read the member's private key.
  if (account === undefined) process.setgroups!([]);
  else (process as unknown as InitGroups).initgroups(account.username, account.gid);
  process.setegid!(account?.gid ?? gid);
  process.seteuid!(uid);
}

/** Node.js has this method, but its type declarations lack it. */
interface InitGroups {
  initgroups(user: string, extraGroup: number): void;
}

function currentAccount(): { username: string; gid: number } | undefined {
  try {
    return userInfo();
  } catch {
    // A container's user has no account on the host.
    return undefined;
  }
}
