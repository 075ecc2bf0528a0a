// Builds the health report, the measurements that only it uses, and diagnostics.

import type { Authentication } from "../auth/authentication.ts";
import type { MemberCore } from "../core.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";
import { Diagnostics, type DiagnosticsSources } from "./diagnostics.ts";
import { Elections } from "./elections.ts";
import { FollowerLagMeter } from "./follower-lag.ts";
import { Health, type HealthSources } from "./health.ts";
import { LinkMonitor } from "./link-monitor.ts";
import { OutageRecorder } from "./outage-recorder.ts";
import { StarvationMeter } from "./starvation-meter.ts";
import { WaitMonitor, type WaitMonitorDeps } from "./wait-monitor.ts";

export interface HealthSubsystem {
  readonly reporter: Health;
  readonly diagnostics: Diagnostics;
  readonly links: LinkMonitor;
  readonly followerLag: FollowerLagMeter;
  readonly starvation: StarvationMeter;
  readonly elections: Elections;
  readonly waits: WaitMonitor;
  readonly outages: OutageRecorder;
}

interface HealthSubsystemDeps extends HealthSources, DiagnosticsSources {
  readonly backups: HealthSources["backups"] & DiagnosticsSources["backups"];
  readonly auth: Pick<Authentication, "checkAdminCall">;
  readonly reads: WaitMonitorDeps["reads"];
  readonly peerStatus: HealthSources["peerStatus"] & WaitMonitorDeps["peerStatus"];
  readonly usage: UsageMonitor;
  readonly events: EventLog;
  readonly cpuMs: (() => number) | undefined;
}

export function createHealth(core: MemberCore, deps: HealthSubsystemDeps): HealthSubsystem {
  const { random } = core;
  const { events, cpuMs } = deps;
  const starvation = new StarvationMeter({ ...core, random: random.fork("starvation"), cpuMs });
  const links = new LinkMonitor({ ...core, starvation });
  const followerLag = new FollowerLagMeter(core);
  const elections = new Elections(core);
  const waits = new WaitMonitor({ ...core, ...deps });
  const outages = new OutageRecorder({ ...core, waits, events });
  const instanceId = Buffer.from(random.fork("instance").bytes(8)).toString("hex");
  const reporter = new Health({
    ...core,
    ...deps,
    links,
    followerLag,
    starvation,
    elections,
    waits,
    instanceId,
  });
  const diagnostics = new Diagnostics({ ...core, ...deps });
  return { reporter, diagnostics, links, followerLag, starvation, elections, waits, outages };
}
