// Disk, process and network faults for real members. The kernel injects them, so they are the same
// for etcd and Quorate. They need root.
//
// A shell owns each change to the host, and undoes it when its stdin closes. A frozen file system
// or a firewall rule therefore does not outlive a test, even if the test is killed.

import { spawnSync } from "node:child_process";
import { type BackgroundProcess, startBackgroundProcess } from "./background-process.ts";

/** The Debian package of each program that is not part of a base system. */
const PACKAGES = { nft: "nftables", strace: "strace" };

/** A change to the host, as shell commands. */
export interface HostChange {
  readonly apply: string;
  /** Runs just before `undo`, and fails if the change had no effect. */
  readonly verify?: string;
  /** Also runs if `apply` has failed halfway. */
  readonly undo: string;
}

export interface FaultyMember {
  readonly pid: number;
  /** Unique on this host, so that it identifies the member's sockets. */
  readonly groupId: number;
  /** For `hungDisk`, it must be the mount point of `mountDisk`. */
  readonly dataDir: string;
  readonly peerPort: number;
}

export type Fault = (member: FaultyMember) => HostChange;

/**
 * Blocks every write to the member's file system. Its log file is elsewhere. Fails unless the data
 * directory is a mount point, so that it cannot freeze the host's file system.
 */
export const hungDisk: Fault = ({ dataDir }) => ({
  apply: `mountpoint -q '${dataDir}'; fsfreeze --freeze '${dataDir}/member'`,
  undo: `fsfreeze --unfreeze '${dataDir}/member'`,
});

/**
 * Delays each sync of the current WAL segment once. Quorate syncs with pwrite64 on an O_DSYNC
 * descriptor. etcd uses write, which is not delayed, and then fdatasync.
 */
export const slowDisk =
  (delayMs: number): Fault =>
  ({ pid, dataDir }) => ({
    apply: `strace -f -qq -o '${dataDir}.trace' -p ${pid} -P "$(ls '${dataDir}'/member/wal/*.wal | tail -n 1)" \\
      -e trace=pwrite64,fdatasync -e inject=pwrite64,fdatasync:delay_exit=${delayMs}ms &
    tracer=$!`,
    verify: `grep -q DELAYED '${dataDir}.trace'`,
    undo: "kill -KILL $tracer",
  });

export const pausedProcess: Fault = ({ pid }) => ({
  apply: `kill -STOP ${pid}`,
  undo: `kill -CONT ${pid}`,
});

/**
 * Drops all packets between the member and `peers`, in both directions. They are dropped on input,
 * because TCP would notice a drop on output immediately. Only the output hook knows a packet's
 * sender, so it records the connections.
 */
export const partitionFrom =
  (peers: readonly FaultyMember[]): Fault =>
  (member) => {
    const table = `ip quorate_test_${member.groupId}`;
    const dials = peers.flatMap((peer) => [
      `${member.groupId} . ${peer.peerPort}`,
      `${peer.groupId} . ${member.peerPort}`,
    ]);
    const rules = `table ${table} {
    set dialed { type inet_service . inet_service; flags dynamic; size 65535; }
    chain output {
      type filter hook output priority 0;
      meta skgid . tcp dport { ${dials.join()} } add @dialed { tcp sport . tcp dport }
    }
    chain input {
      type filter hook input priority 0;
      tcp sport . tcp dport @dialed drop
      tcp dport . tcp sport @dialed drop
    }
  }`;
    return { apply: `echo '${rules}' | nft -f -`, undo: `nft delete table ${table}` };
  };

/**
 * Applies a change. The result's `end` undoes it.
 * @throws Error if `apply` fails. `end` throws if `verify` fails
 */
export function hold({ apply, verify = "true", undo }: HostChange): Promise<BackgroundProcess> {
  const script = `set -e
    undo() { ${undo}; }
    trap undo EXIT
    trap exit HUP INT TERM PIPE
    ${apply}
    echo applied
    read -r line
    ${verify}`;
  return startBackgroundProcess("sh", ["-c", script]);
}

/** @throws Error if this host cannot inject the faults */
export function checkFaultTools(): void {
  if (process.getuid?.() !== 0) throw new Error("injecting disk and network faults needs root");
  for (const [program, name] of Object.entries(PACKAGES)) {
    if (spawnSync(program, ["--version"]).error === undefined) continue;
    throw new Error(`${program} is missing; install it (Debian: ${name})`);
  }
}

/** Above the IDs of real groups. */
let nextGroupId = 1e9 + 500 * process.pid;

/** Returns a value for `FaultyMember.groupId`. Start the member with `setpriv --regid`. */
export function newGroupId(): number {
  return nextGroupId++;
}

/**
 * Mounts a new file system at `dataDir`, which must not exist yet. The image is sparse, and by
 * default large enough that no member runs short of space.
 */
export function mountDisk(dataDir: string, sizeBytes: number = 8 * 2 ** 30): HostChange {
  const [image, disk] = [`'${dataDir}.image'`, `'${dataDir}'`];
  return {
    apply: `truncate -s ${sizeBytes} ${image}; mkfs.ext4 -q -E lazy_journal_init=1 ${image}
      mkdir ${disk}; mount -o loop,noinit_itable ${image} ${disk}; rmdir ${disk}/lost+found`,
    // If the test was killed, the fault may not have been undone yet, and the member may
    // still be running.
    undo: `if mountpoint -q ${disk}; then
        fsfreeze --unfreeze ${disk} 2>/dev/null || true
        umount --lazy ${disk}
      fi
      rm -f ${image}`,
  };
}
