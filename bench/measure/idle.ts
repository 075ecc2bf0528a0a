// Measures what three new members cost while they are idle. Both clusters run side by side, because
// idle clusters hardly disturb each other.

import { setTimeout as sleep } from "node:timers/promises";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { type Certificate, type ServerKind, withBothServers } from "../harness/servers.ts";

/** Lets the work of startup finish. */
const SETTLE_SECONDS = 60;
/** Long enough for periodic work, and for the 10 ms resolution of a process's CPU time. */
const WINDOW_SECONDS = 60;

export function measureIdle({ binaries, scale }: Bench, peerTls: Certificate): Promise<Row[]> {
  const start = (kind: ServerKind) => BenchCluster.start(kind, binaries, { peerTls });
  const cpuMsPerSecond = async (cluster: BenchCluster): Promise<number> => {
    await sleep(1000 * SETTLE_SECONDS * scale);
    const before = cluster.cpuSeconds();
    await sleep(1000 * WINDOW_SECONDS * scale);
    // A member that has exited uses no CPU time, which would look like a good result.
    const exited = cluster.members.find(({ isRunning }) => !isRunning);
    if (exited !== undefined) throw new Error(`a member of ${cluster.kind} exited:\n${exited.log}`);
    return (1000 * (cluster.cpuSeconds() - before)) / (WINDOW_SECONDS * scale);
  };
  return withBothServers(start, async (clusters) => {
    const [stock, quorate] = await Promise.all([
      cpuMsPerSecond(clusters.stock),
      cpuMsPerSecond(clusters.quorate),
    ]);
    const row = rowsFor("Idle for 2 min after startup, peer TLS");
    return [
      row("CPU per second", "ms", { stock, quorate }, { maxRatio: 1 }),
      row("RSS", "MB", (kind) => clusters[kind].residentBytes() / 1e6, { maxRatio: 2 }),
    ];
  });
}
