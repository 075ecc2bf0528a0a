// Finds out which directories take their free space from the same pool.
//
// Neither st_dev nor statfs's f_fsid shows that. Both differ between the subvolumes of a Btrfs file
// system and between the datasets of a ZFS pool, which share their space. /proc/self/mountinfo has
// the device number of the superblock, which all subvolumes share, and the name of a ZFS dataset,
// which begins with its pool's. See proc_pid_mountinfo(5).
//
// Every other type is unknown. For example, overlayfs has a device number of its own but uses the
// space of its upper layer, whose path a container cannot resolve. Two NFS or FUSE mounts may also
// lead to one disk.

import { closeSync, openSync, readFileSync } from "node:fs";

/** The types in which each superblock has its own space. */
const OWN_SPACE_TYPES = ["ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "tmpfs"];

/** Implements `Disk.spacePool`. */
export function spacePoolOf(directory: string): string | undefined {
  let descriptor: number | undefined;
  try {
    // The kernel names the mount, so symbolic links and stacked mounts need no handling here.
    descriptor = openSync(directory, "r");
    const fdinfo = readFileSync(`/proc/self/fdinfo/${descriptor}`, "utf8");
    return parseSpacePool(fdinfo, readFileSync("/proc/self/mountinfo", "utf8"));
  } catch {
    // For example, /proc is not mounted.
    return undefined;
  } finally {
    if (descriptor !== undefined) closeSync(descriptor);
  }
}

/** Takes the contents of /proc/self/fdinfo/FD and /proc/self/mountinfo. */
export function parseSpacePool(fdinfo: string, mountinfo: string): string | undefined {
  const mountId = /^mnt_id:\s*(\d+)$/m.exec(fdinfo)?.[1];
  const mount = mountinfo.split("\n").find((line) => line.startsWith(`${mountId} `)) ?? "";
  // Spaces in paths are escaped, so " - " only occurs before the type.
  const [, device, type = "", source = ""] = /^\d+ \d+ (\S+) .*? - (\S+) (\S*)/.exec(mount) ?? [];
  if (type === "zfs") return `zfs ${source.split("/")[0]}`;
  return OWN_SPACE_TYPES.includes(type) ? device : undefined;
}
