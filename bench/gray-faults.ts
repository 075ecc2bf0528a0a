// A three-member cluster whose first member can be given a partial fault. The kernel injects the
// faults, so they are the same for etcd and Quorate.
//
// A shell owns each change to the host, and undoes it when its stdin closes. A frozen file system
// or a firewall rule therefore does not outlive the benchmark, even if the benchmark is killed.

import { spawnSync } from "node:child_process";
import { mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { BenchCluster } from "./cluster-servers.ts";
import { type BackgroundLoad, startBackgroundLoad } from "./loads.ts";
import { type Binaries, binaryOf, type ServerKind } from "./servers.ts";

export const SLOW_SYNC_MS = 300;
/**
 * At 20%, TCP's exponential backoff stalls a connection for seconds about once a minute, so chance
 * decides which server fails requests.
 */
export const LOSS_PERCENT = 10;

/** The Debian package of each program that is not part of a base system. */
const PACKAGES = { nft: "nftables", strace: "strace" };

/** A change to the host, as shell commands. */
interface HostChange {
  readonly apply: string;
  /** Runs just before `undo`, and fails if the change had no effect. */
  readonly verify?: string;
  /** Also runs if `apply` has failed halfway. */
  readonly undo: string;
}

interface FaultyMember {
  readonly pid: number;
  /** Unique on this host, so that it identifies the member's sockets. */
  readonly groupId: number;
  /** Holds `disk`, the mount point of the member's own file system. */
  readonly directory: string;
  readonly peerPort: number;
  readonly otherPeerPorts: readonly number[];
}

export type Fault = (member: FaultyMember) => HostChange;

/**
 * Blocks every write to the member's file system. Its log file is elsewhere. The path exists only
 * while that file system is mounted, so this cannot freeze the host's.
 */
export const hungDisk: Fault = ({ directory }) => ({
  apply: `fsfreeze --freeze '${directory}/disk/data'`,
  undo: `fsfreeze --unfreeze '${directory}/disk/data'`,
});

/**
 * Delays each WAL sync once. Quorate syncs with pwrite64 on an O_DSYNC descriptor. etcd uses write,
 * which is not delayed, and then fdatasync.
 */
export const slowDisk: Fault = ({ pid, directory }) => ({
  apply: `strace -f -qq -o '${directory}/trace' -p ${pid} -P '${directory}'/disk/data/member/wal/*.wal \\
      -e trace=pwrite64,fdatasync -e inject=pwrite64,fdatasync:delay_exit=${SLOW_SYNC_MS}ms &
    tracer=$!`,
  verify: `grep -q DELAYED '${directory}/trace'`,
  undo: "kill -KILL $tracer",
});

export const pausedProcess: Fault = ({ pid }) => ({
  apply: `kill -STOP ${pid}`,
  undo: `kill -CONT ${pid}`,
});

export const lossyLink: Fault = (member) =>
  dropPackets(member, `numgen random mod 100 < ${LOSS_PERCENT}`);

export const oneWayPartition: Fault = (member) => dropPackets(member, "");

/**
 * Drops the packets that the member sends to its peers, if they match the nftables expression
 * `condition`. They are dropped on input, because TCP would notice a drop on output immediately.
 * Only the output hook knows a packet's sender, so it records the connections that the member
 * dials.
 */
function dropPackets(member: FaultyMember, condition: string): HostChange {
  const table = `ip quorate_bench_${member.groupId}`;
  const rules = `table ${table} {
    set dialed { type inet_service . inet_service; flags dynamic; size 65535; }
    chain output {
      type filter hook output priority 0;
      tcp dport { ${member.otherPeerPorts.join()} } meta skgid ${member.groupId} add @dialed { tcp sport . tcp dport }
    }
    chain input {
      type filter hook input priority 0;
      tcp sport . tcp dport @dialed ${condition} counter drop
      iif lo tcp sport ${member.peerPort} ${condition} counter drop
    }
  }`;
  return {
    apply: `echo '${rules}' | nft -f -`,
    verify: `nft list table ${table} | grep -q 'packets [1-9]'`,
    undo: `nft delete table ${table}`,
  };
}

/**
 * Applies a change. The result's `end` undoes it.
 * @throws Error if `apply` fails. `end` throws if `verify` fails
 */
function hold({ apply, verify = "true", undo }: HostChange): Promise<BackgroundLoad> {
  const script = `set -e
    undo() { ${undo}; }
    trap undo EXIT
    trap exit HUP INT TERM PIPE
    ${apply}
    echo applied
    read -r line
    ${verify}`;
  return startBackgroundLoad("sh", ["-c", script]);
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
let nextGroupId = 1e9 + 100 * process.pid;

export class FaultyCluster {
  readonly cluster: BenchCluster;
  readonly #directory: string;
  readonly #groupId: number;
  readonly #mount: BackgroundLoad;

  static async start(kind: ServerKind, binaries: Binaries): Promise<FaultyCluster> {
    const directory = mkdtempSync(join(tmpdir(), `quorate-bench-faulty-${kind}-`));
    const groupId = nextGroupId++;
    const firstProgram = join(directory, "etcd.sh");
    const command = `'${binaryOf(kind, binaries)}' "$@" --data-dir='${directory}/disk/data'`;
    const launcher = `#!/bin/sh\nexec setpriv --regid=${groupId} --clear-groups ${command}\n`;
    writeFileSync(firstProgram, launcher, { mode: 0o755 });
    const mount = await hold(mountDisk(directory));
    try {
      const cluster = await BenchCluster.start(kind, binaries, { firstProgram });
      return new FaultyCluster(cluster, directory, groupId, mount);
    } catch (error) {
      await mount.end();
      throw error;
    }
  }

  private constructor(
    cluster: BenchCluster,
    directory: string,
    groupId: number,
    mount: BackgroundLoad,
  ) {
    this.cluster = cluster;
    this.#directory = directory;
    this.#groupId = groupId;
    this.#mount = mount;
  }

  /** Injects a fault into the first member. Call the result's `end` before `stop`. */
  inject(fault: Fault): Promise<BackgroundLoad> {
    const { members } = this.cluster;
    const [peerPort = 0, ...otherPeerPorts] = members.map(({ config }) => config.peerPort);
    const { pid } = members[0]!;
    const [groupId, directory] = [this.#groupId, this.#directory];
    return hold(fault({ pid, groupId, directory, peerPort, otherPeerPorts }));
  }

  async stop(): Promise<void> {
    await this.cluster.stop().finally(() => this.#mount.end());
  }
}

/**
 * Mounts a new file system at `disk`, and removes the directory afterwards. The image is sparse,
 * and large enough that no member runs short of space.
 */
function mountDisk(directory: string): HostChange {
  const [image, disk] = [`'${directory}/image'`, `'${directory}/disk'`];
  return {
    apply: `truncate -s 8G ${image}; mkfs.ext4 -q -E lazy_journal_init=1 ${image}
      mkdir ${disk}; mount -o loop,noinit_itable ${image} ${disk}`,
    // If the benchmark was killed, the fault may not have been undone yet, and the member may
    // still be running.
    undo: `if mountpoint -q ${disk}; then
        fsfreeze --unfreeze ${disk} 2>/dev/null || true
        umount --lazy ${disk}
      fi
      rm -r '${directory}'`,
  };
}
