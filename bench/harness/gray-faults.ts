// A three-member cluster whose first member can be given a partial fault.

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { BackgroundProcess } from "../../test/support/background-process.ts";
import { type Fault, hold, mountDisk, newGroupId } from "../../test/support/host-faults.ts";
import { BenchCluster } from "./cluster-servers.ts";
import { type Binaries, binaryOf, type ServerKind } from "./servers.ts";

export class FaultyCluster {
  readonly cluster: BenchCluster;
  readonly #directory: string;
  readonly #groupId: number;
  readonly #mount: BackgroundProcess;

  static async start(kind: ServerKind, binaries: Binaries): Promise<FaultyCluster> {
    const directory = mkdtempSync(join(tmpdir(), `quorate-bench-faulty-${kind}-`));
    const groupId = newGroupId();
    const firstProgram = join(directory, "etcd.sh");
    const command = `'${binaryOf(kind, binaries)}' "$@" --data-dir='${directory}/data'`;
    const launcher = `#!/bin/sh\nexec setpriv --regid=${groupId} --clear-groups ${command}\n`;
    writeFileSync(firstProgram, launcher, { mode: 0o755 });
    const mount = await hold(mountDisk(join(directory, "data")));
    try {
      const cluster = await BenchCluster.start(kind, binaries, { firstProgram });
      return new FaultyCluster(cluster, directory, groupId, mount);
    } catch (error) {
      await mount.end();
      rmSync(directory, { recursive: true });
      throw error;
    }
  }

  private constructor(
    cluster: BenchCluster,
    directory: string,
    groupId: number,
    mount: BackgroundProcess,
  ) {
    this.cluster = cluster;
    this.#directory = directory;
    this.#groupId = groupId;
    this.#mount = mount;
  }

  /** Injects a fault into the first member. Call the result's `end` before `stop`. */
  inject(fault: Fault): Promise<BackgroundProcess> {
    const { members } = this.cluster;
    const [peerPort = 0, ...otherPeerPorts] = members.map(({ config }) => config.peerPort);
    const { pid } = members[0]!;
    const [groupId, dataDir] = [this.#groupId, join(this.#directory, "data")];
    return hold(fault({ pid, groupId, dataDir, peerPort, otherPeerPorts }));
  }

  async stop(): Promise<void> {
    await this.cluster.stop().finally(() => this.#mount.end());
    rmSync(this.#directory, { recursive: true });
  }
}
