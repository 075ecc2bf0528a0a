// Builds the health report, and the measurements that only it uses.

import type { MemberCore } from "../../server/core.ts";
import type { AttachedMember } from "../../server/member/hooks.ts";
import type { EvictedData } from "../auto-join/evicted-data.ts";
import type { Backups } from "../backup/backups.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";
import { FollowerLagMeter } from "./follower-lag.ts";
import { Health } from "./health.ts";
import { LinkMonitor } from "./link-monitor.ts";
import { LocalReport } from "./local-report.ts";
import { OutageRecorder } from "./outage-recorder.ts";
import { Prober } from "./probes.ts";
import type { ProcessStats } from "./resources.ts";
import { StarvationMeter } from "./starvation-meter.ts";
import { WaitMonitor } from "./wait-monitor.ts";

export interface HealthSubsystem {
  readonly health: Health;
  readonly local: LocalReport;
  readonly links: LinkMonitor;
  readonly followerLag: FollowerLagMeter;
  readonly starvation: StarvationMeter;
  readonly waits: WaitMonitor;
  readonly outages: OutageRecorder;
}

interface HealthSubsystemDeps extends AttachedMember {
  readonly usage: UsageMonitor;
  readonly events: EventLog;
  readonly backups: Backups | undefined;
  readonly evictedData: EvictedData | undefined;
  readonly processStats: (() => ProcessStats) | undefined;
  readonly cpuMs: (() => number) | undefined;
}

export function createHealth(core: MemberCore, deps: HealthSubsystemDeps): HealthSubsystem {
  const { random } = core;
  const { events, usage, cpuMs } = deps;
  const { peerStatus, elections } = deps.cluster;
  const starvation = new StarvationMeter({ ...core, random: random.fork("starvation"), cpuMs });
  const links = new LinkMonitor({ ...core, starvation });
  const followerLag = new FollowerLagMeter(core);
  const waits = new WaitMonitor({ ...core, reads: deps.replication.reads, peerStatus });
  const outages = new OutageRecorder({ ...core, waits, events });
  const local = new LocalReport({ ...core, ...deps, links, followerLag, starvation, waits });
  const prober = new Prober({ ...core, ...deps, peerStatus, links });
  const instanceId = Buffer.from(random.fork("instance").bytes(8)).toString("hex");
  const health = new Health({ ...core, local, prober, peerStatus, elections, usage, instanceId });
  return { health, local, links, followerLag, starvation, waits, outages };
}
