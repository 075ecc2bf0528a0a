// Mutants that make `etcdctl status` wrong, one or more for each verdict of the status oracle and
// for each rule of the outage oracle.

import { Health } from "../../../src/additions/health/health.ts";
import { LinkHistory } from "../../../src/additions/health/link-history.ts";
import { LinkMonitor } from "../../../src/additions/health/link-monitor.ts";
import { StarvationMeter } from "../../../src/additions/health/starvation-meter.ts";
import { WaitMonitor } from "../../../src/additions/health/wait-monitor.ts";
import { Raft } from "../../../src/raft/raft.ts";
import { Elections } from "../../../src/server/cluster/elections.ts";
import { newWaits, type PeerLink } from "../../../src/wire/generated/messages/quorate.ts";
import { RequestCounter } from "../../../src/wire/request-outcomes.ts";
import type { PlanOverrides } from "../cluster/swarm.ts";
import type { Mutant } from "./mutants.ts";
import { combine, replace, replaceGetter } from "./replace.ts";

const during = (...incidents: string[]): PlanOverrides => ({ diagnosis: true, incidents });

const hideWaits = (): (() => void) => replace(WaitMonitor.prototype, "report", () => newWaits);

export const statusMutants: readonly Mutant[] = [
  {
    name: "status ignores clock offsets",
    overrides: during("clockSkew"),
    violates: /^status tells the truth \(missed\)/,
    inject: () =>
      replace(LinkMonitor.prototype, "report", (report) => {
        return function (this: LinkMonitor) {
          return report.call(this).map((link) => ({ ...link, clockOffsetMs: 0 }));
        };
      }),
  },
  {
    name: "status blames the network for a starved member",
    overrides: during("starvation"),
    violates: /^status tells the truth \(misattributed\).*link-/,
    inject: () => replaceGetter(StarvationMeter.prototype, "unresponsiveMs", () => () => 0),
  },
  {
    name: "status never forgets a disruption",
    overrides: during("lossyLink"),
    violates: /^status tells the truth \(not cleared in time\)/,
    inject: () => {
      const peaks = new WeakMap<LinkHistory, PeerLink>();
      return replace(LinkHistory.prototype, "report", (report) => {
        return function (this: LinkHistory, ...args) {
          const link = report.apply(this, args);
          if (link.disruptions >= (peaks.get(this)?.disruptions ?? 0)) peaks.set(this, link);
          const { disruptions, longestDisruptionMs } = peaks.get(this)!;
          return { ...link, disruptions, longestDisruptionMs };
        };
      });
    },
  },
  {
    name: "status counts leadership transfers as lost leaders",
    overrides: during("maintenance"),
    violates: /^status tells the truth \(false alarms\)/,
    inject: () => replaceGetter(Raft.prototype, "transferTerm", () => () => -1),
  },
  {
    name: "status reports a healthy cluster as leaderless",
    overrides: during(),
    violates: /^status tells the truth \(false alarms\).*CRITICAL/,
    inject: () => replaceGetter(Elections.prototype, "leaderId", () => () => 0n),
  },
  {
    name: "status counts a dead voter toward the fault tolerance",
    overrides: during("crash"),
    violates: /^status tells the truth \(wrong fault tolerance\)/,
    inject: () =>
      replace(Health.prototype, "report", (report) => {
        return function (this: Health, audience, done) {
          report.call(this, audience, (result) => {
            if (!("status" in result) || result.faultTolerance < 0) done(result);
            else done({ ...result, faultTolerance: (result.members.length - 1) >> 1 });
          });
        };
      }),
  },
  {
    name: "a leader behind a wrong MTU never steps down",
    overrides: { ...during("smallPackets"), members: 3 },
    violates: /^a leader that cannot commit is replaced/,
    inject: () => replace(Raft.prototype, "stepDown", () => () => {}),
  },
  {
    name: "status relies on its cause checks to notice failing clients",
    overrides: { outages: true, members: 1, faults: ["hungDisk"] },
    violates: /^status is not HEALTHY while clients are failing/,
    inject: () =>
      combine(
        replace(RequestCounter.prototype, "recordAbandoned", () => () => {}),
        replace(RequestCounter.prototype, "recordResponse", () => () => {}),
        hideWaits(),
      ),
  },
  {
    name: "no metric shows that commits have stopped",
    overrides: { outages: true, members: 1, faults: ["hungDisk"] },
    violates: /^a critical alert's condition is met while no write commits/,
    inject: () =>
      combine(
        replace(Health.prototype, "scrapedReport", () => () => undefined),
        replaceGetter(WaitMonitor.prototype, "isCaughtUp", () => () => true),
      ),
  },
];
