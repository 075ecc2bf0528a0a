// Runbooks have root run commands in a directory that belongs to the service user. That user can
// put a symbolic link anywhere in it, even while the command runs, so no check of the paths would
// be safe. The command takes that user's identity instead, which also gives new files their owner.

import { existsSync, lstatSync, type Stats, statSync } from "node:fs";
import { userInfo } from "node:os";
import { resolve } from "node:path";
import { libcFunction } from "../../io/libc.ts";
import { NodeDisk } from "../../io/node-disk.ts";
import type { DataDirOptions } from "../../storage/data-dir.ts";
import { Exit, ExitCode } from "../common/exit.ts";

/** If the process is root, runs `command` as the data's owner, with paths that work for it. */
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
  libcFunction("int flock(int fd, int operation)");
  try {
    // A container's volume is often under a directory that only root can enter.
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

/** Returns undefined for absent data and for root's, unless a user's link leads to it. */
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
