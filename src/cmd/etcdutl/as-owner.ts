// The runbooks tell operators to run commands as root, in a directory that belongs to the service
// user. That user can put a symbolic link anywhere in the directory, even while a command runs, so
// no check of the paths would be safe. The command therefore switches to that user's identity,
// which also gives new files the right owner.

import {
  closeSync,
  existsSync,
  lstatSync,
  openSync,
  readdirSync,
  type Stats,
  statSync,
} from "node:fs";
import { userInfo } from "node:os";
import { join, resolve } from "node:path";
import { hasInvalidBytes } from "../../base/byte-text.ts";
import { loadLibc } from "../../io/libc.ts";
import { NodeDisk } from "../../io/node-disk.ts";
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";
import { Exit, ExitCode } from "../common/exit.ts";

type Command = (paths: DataDirOptions) => Promise<void>;

/**
 * Runs `command`. If the process runs as root, it switches to the data's owner for the duration,
 * and passes `command` a path to the data directory that this user can access.
 */
export function asOwner(paths: DataDirOptions, command: Command): Promise<void> {
  return asUser(findOwner(paths), paths, command);
}

/**
 * Returns the user as whom root should fill these directories, or undefined unless they exist and
 * have the same owner.
 */
export function findDirectoryOwner({ dataDir, walDir }: DataDirOptions): Stats | undefined {
  const owner = existsSync(dataDir) ? ownerOf([absolute(dataDir)]) : undefined;
  if (walDir === undefined) return owner;
  return existsSync(walDir) && statSync(walDir).uid === owner?.uid ? owner : undefined;
}

/** Like `asOwner`, for the user that owns `owner`. Without one, it keeps the identity. */
export async function asUser(
  owner: Stats | undefined,
  paths: DataDirOptions,
  command: Command,
): Promise<void> {
  if (owner === undefined) return command(paths);
  const [gid, groups, directory] = [process.getegid!(), process.getgroups!(), absolute(".")];
  const dataDir = absolute(paths.dataDir);
  const walDir = paths.walDir && absolute(paths.walDir);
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
 * Returns a file or directory that the data's owner cannot read and write, although root can. If
 * `member/` belongs to root, the owner is that of the data directory. Changes nothing.
 */
export async function findDeniedPath(
  paths: DataDirOptions,
): Promise<{ readonly path: string; readonly uid: number } | undefined> {
  const owner = findOwner(paths) ?? findDirectoryOwner({ ...paths, walDir: undefined });
  if (owner === undefined) return undefined;
  let path: string | undefined;
  await asUser(owner, paths, async (own) => {
    const { member, snap, wal } = memberPaths(own);
    const denied =
      findDeniedIn(member, /^quorate-/) ??
      findDeniedIn(snap, /^db$|\.snap$/) ??
      findDeniedIn(wal, /\.wal$/);
    path = denied && resolve(denied);
  });
  return path === undefined ? undefined : { path, uid: owner.uid };
}

/** Checks a directory, and the files in it whose names match. */
function findDeniedIn(directory: string, pattern: RegExp): string | undefined {
  let path = directory;
  try {
    const entries = readdirSync(directory, { withFileTypes: true });
    // access(2) would check root's permissions, and a probe file would change the directory.
    const { uid, gid, mode } = statSync(directory);
    const isInGroup = process.getgroups!().includes(gid);
    const writeBit = uid === process.geteuid!() ? 0o200 : isInGroup ? 0o020 : 0o002;
    if ((mode & writeBit) === 0) return directory;
    for (const entry of entries.filter((one) => one.isFile() && pattern.test(one.name))) {
      path = join(directory, entry.name);
      // A member replaces the other files instead of writing to them.
      closeSync(openSync(path, /^db$|\.wal$/.test(entry.name) ? "r+" : "r"));
    }
  } catch (error) {
    // The checks that run as root report all other errors.
    if ((error as NodeJS.ErrnoException).code === "EACCES") return path;
  }
  return undefined;
}

/** Returns the owner of `member/`, or undefined if there is no data. See `ownerOf`. */
function findOwner({ dataDir }: DataDirOptions): Stats | undefined {
  const member = join(absolute(dataDir), "member");
  return existsSync(member) ? ownerOf([absolute(dataDir), member]) : undefined;
}

/**
 * Returns the stats of the file whose owner a command should run as. If one of `paths` is a
 * symbolic link of a user other than root, that file is the link. Otherwise it is the last path.
 * Returns undefined if root owns all of these, or if the process does not run as root.
 */
function ownerOf(paths: readonly string[]): Stats | undefined {
  if (process.geteuid?.() !== 0) return undefined;
  const links = paths.map((path) => lstatSync(path)).filter((stats) => stats.isSymbolicLink());
  return [...links, statSync(paths.at(-1)!)].find(({ uid }) => uid !== 0);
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

/** @throws Exit if Node.js cannot represent the path, because of the working directory's name */
function absolute(path: string): string {
  const resolved = resolve(path);
  if (!hasInvalidBytes(resolved)) return resolved;
  throw new Exit(ExitCode.Error, `the path ${resolved} is not valid UTF-8`);
}
