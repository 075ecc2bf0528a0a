// The rules for space, history, other resources and throttles. See problems.ts for the conventions.

import { shortDurationText } from "../../base/duration-text.ts";
import { countOf, listOf, numberText, percentOf } from "../../base/english.ts";
import { humanSize } from "../../base/human-size.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import { printable, shellWord } from "../../base/printable.ts";
import { ratesOf, selectorText, sumRejections } from "../../server/admission/throttle-keys.ts";
import { hasRetention } from "../../server/cluster/settings.ts";
import { GUARANTEED_QUOTA_RATIO } from "../../state/accounting/quota.ts";
import type { MemberHealth, Resource } from "../../wire/generated/messages/quorate.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import {
  displayName,
  historyAgeText,
  LIVE_DATA_SCOPE,
  memberNameById,
  resourceName,
  usageText,
} from "../../wire/health-report.ts";
import {
  type KnownProblem,
  newProblem,
  type ResourceKind,
  type Severity,
} from "../../wire/problem-table.ts";
import { keyHistoryText } from "../usage/usage.ts";
import { type Cluster, groupBy, onHost } from "./observation.ts";

export function noSpaceProblems({ members, alarms, space, isKubernetes }: Cluster): KnownProblem[] {
  const raisedBy = alarms
    .filter(({ alarm }) => alarm === AlarmType.NOSPACE)
    .map(({ memberID }) => memberNameById({ members }, memberID));
  if (raisedBy.length === 0) return [];
  const problem = newProblem("no-space", {
    summary: "the backend quota is exhausted, and writes are rejected",
    details: [`${listOf(raisedBy)} raised the NOSPACE alarm.`],
    checks: ["etcdctl du", "etcdctl top"],
  });
  if (space === undefined) return [{ ...problem, fixes: ["etcdctl reclaim"] }];
  const { liveBytes, quotaBytes, largestPrefixes, reclaimsAutomatically } = space;
  const live = `Live data takes ${usageText({ used: liveBytes, limit: quotaBytes, unit: "bytes" })}`;
  if (liveBytes < GUARANTEED_QUOTA_RATIO * quotaBytes) {
    problem.details.push(`${live}, so compaction and defragmentation can free enough space.`);
    problem.fixes.push("etcdctl reclaim");
    return [problem];
  }
  problem.details.push(`${live}, which compaction cannot free.`);
  if (largestPrefixes !== "") {
    problem.details.push(`The largest prefixes are ${printable(largestPrefixes)}.`);
  }
  const excess = humanSize(liveBytes - GUARANTEED_QUOTA_RATIO * quotaBytes);
  problem.details.push(
    reclaimsAutomatically
      ? `Writes resume below ${percentOf(GUARANTEED_QUOTA_RATIO, 1)} of the quota, so delete more than ${excess} or raise the quota.`
      : "Delete keys or raise the quota.",
    reclaimsAutomatically
      ? "The alarm then clears by itself."
      : 'After that, clear the alarm with "etcdctl reclaim".',
    isKubernetes ? KUBERNETES_NO_SPACE_ADVICE : NO_SPACE_ADVICE,
  );
  return [problem];
}

const NO_SPACE_ADVICE =
  'If a client keeps adding keys, first stop it with "etcdctl throttle add" or "etcdctl quota set".';

/** A throttle would hit the whole control plane, because the API server is the only client. */
const KUBERNETES_NO_SPACE_ADVICE =
  'If objects such as events keep being added, first limit their prefix with "etcdctl quota set". ' +
  'Then delete the objects themselves, because "kubectl delete namespace" fails during the alarm.';

export function retentionProblems(cluster: Cluster): KnownProblem[] {
  const report = cluster.reporting.find((member) => member.report.retentionCutShort)?.report;
  if (report === undefined) return [];
  const promised = hasRetention(report.settings)
    ? "--auto-compaction-retention asks for"
    : "the usual five minutes";
  const age = historyAgeText(report.historyAgeMs);
  return [
    newProblem("retention-cut-short", {
      summary: `less history is kept than ${promised}`,
      details: [
        age === "" ? "More did not fit." : `It ${age}, because more did not fit.`,
        ...historyDetails(cluster),
        ...heaviestWriterDetails(cluster),
        "Slow watchers and paged lists may have to start over.",
        cluster.isKubernetes
          ? "To keep more, slow down the controller that writes these objects, or raise the quota, the memory limit or the disk space."
          : "To keep more, write less, delete keys, or raise the quota, the memory limit or the disk space.",
      ],
      checks: ["etcdctl auto-maintenance", "etcdctl top"],
    }),
  ];
}

function historyDetails({ history }: Cluster): string[] {
  if (history?.largestKey !== undefined) {
    const key = printable(Buffer.from(history.largestKey.key, "latin1").toString());
    return [`The key ${key} has ${keyHistoryText(history.largestKey)}.`];
  }
  if (history === undefined || history.largestPrefixes === "") return [];
  return [`The prefixes with the most history are ${printable(history.largestPrefixes)}.`];
}

/** A client can write through several members, so this adds up the rates that they report. */
function heaviestWriterDetails({ reporting }: Cluster): string[] {
  const reports = reporting.map(({ report }) => report).filter((report) => report.heaviestWriter);
  const [heaviest] = groupBy(reports, (report) => selectorText(report.heaviestWriter!))
    .map((group) => ({
      name: selectorText(group[0].heaviestWriter!),
      rate: group.reduce((sum, report) => sum + report.heaviestWriterBytesPerSecond, 0),
    }))
    .sort((a, b) => b.rate - a.rate);
  if (heaviest === undefined) return [];
  return [`The heaviest writer, at ${humanSize(heaviest.rate)}/s, is ${printable(heaviest.name)}.`];
}

interface ResourceAdvice {
  readonly impact: string;
  readonly checks: string[];
}

const RESOURCE_ADVICE: Readonly<Record<ResourceKind, ResourceAdvice>> = {
  "backend-quota": {
    impact: "Writes are rejected when the quota is exhausted.",
    checks: ["etcdctl du", "etcdctl top"],
  },
  "prefix-quota": {
    impact: "Writes under the prefix are rejected when its quota is exhausted.",
    checks: ["etcdctl quota list"],
  },
  disk: {
    impact: "A member exits when it cannot write its WAL or database.",
    checks: [],
  },
  inodes: {
    impact: "Without a free inode, backups fail, and a member exits when it needs a new file.",
    checks: [],
  },
  memory: {
    impact:
      "A member rejects new keys and leases when its RSS or its JavaScript heap is close to the limit, so that it is not OOM-killed.",
    checks: ["etcdctl du"],
  },
  connections: {
    impact:
      "When the limit is reached, the member closes connections, starting with the client address that has the most connections.",
    checks: [],
  },
};

export function resourceProblems({ reporting, prefixQuotas, alarms }: Cluster): KnownProblem[] {
  const isNoSpace = alarms.some(({ alarm }) => alarm === AlarmType.NOSPACE);
  const affected = reporting
    .flatMap((member) => member.report.resources.map((resource) => ({ member, resource })))
    .filter(
      ({ resource }) => resource.severity !== "" && Object.hasOwn(RESOURCE_ADVICE, resource.kind),
    )
    .filter(({ resource }) => !(isNoSpace && resource.kind === "backend-quota"));
  // Members hold the same data and tend to fill up together, so report them together.
  const groups = groupBy(affected, ({ resource }) => `${resource.kind} ${resource.severity}`);
  const problems = groups.map(([{ member, resource }, ...others]) => {
    const problem = resourceProblem(resource, member);
    const alsoAffected = others.map(({ member, resource }) => {
      return `${resourceName(resource)} on ${displayName(member)} (${percentOf(resource.used, resource.limit)})`;
    });
    if (alsoAffected.length > 0) problem.details.push(`Also affected: ${listOf(alsoAffected)}.`);
    return problem;
  });
  const affectedQuotas = prefixQuotas.filter(({ severity }) => severity !== "");
  return [...problems, ...affectedQuotas.map((quota) => resourceProblem(quota, undefined))];
}

function resourceProblem(resource: Resource, member: MemberHealth | undefined): KnownProblem {
  const { scope, used, limit, exhaustedInMs } = resource;
  const kind = resource.kind as ResourceKind;
  const advice = RESOURCE_ADVICE[kind];
  const subject = `${resourceName(resource)}${member ? ` on ${displayName(member)}` : ""}`;
  const percent = percentOf(used, limit);
  const isFillable = kind === "disk" || kind.endsWith("-quota");
  let summary = `${subject} is ${isFillable ? `${percent} full` : `at ${percent} of its limit`}`;
  if (kind === "backend-quota" && scope === LIVE_DATA_SCOPE)
    summary = `${subject} takes ${percent} of the backend quota`;
  // `exhaustedInMs` is 0 if the resource is exhausted, and -1 if exhaustion is not projected.
  if (exhaustedInMs > 0)
    summary += ` and is projected to run out in ${shortDurationText(exhaustedInMs)}`;
  if (kind === "memory" && member !== undefined && exhaustedInMs === 0) {
    summary = `${displayName(member)} is low on memory and is rejecting new keys and leases`;
  }
  const noun = { connections: "connection", inodes: "inode" }[resource.kind] ?? "key";
  const usage =
    resource.unit === "count"
      ? `${numberText(used)} of ${countOf(limit, noun)}`
      : usageText(resource);
  const df = { disk: "df -h", inodes: "df -i" }[resource.kind];
  // `withoutPaths` replaces a path with a description in parentheses.
  const path = scope.startsWith("(") ? "" : ` ${shellWord(scope)}`;
  const command = kind === "connections" ? connectionsCommand(member) : df && df + path;
  const hostCheck = command && member ? [onHost(command, member)] : [];
  // A caller who may not see a quota's prefix does not learn its size either.
  const isHidden = kind === "prefix-quota" && scope === "";
  const details = [isHidden ? "Only administrators see which prefix it is." : `Usage is ${usage}.`];
  const address = member?.report?.mostConnectedAddress;
  if (kind === "connections" && address) {
    details.push(`The address with the most connections is ${printable(address)}.`);
  }
  return newProblem(kind, {
    severity: resource.severity as Severity,
    memberId: member?.id ?? 0n,
    summary,
    details: [...details, advice.impact],
    checks: [...hostCheck, ...advice.checks],
  });
}

/** Lists the connections to a member's client ports, or all of them if its URLs are redacted. */
function connectionsCommand(member: MemberHealth | undefined): string {
  const urls = (member?.clientUrls ?? []).filter((url) => URL.canParse(url));
  const ports = new KeyedSet(urls.map((url) => new URL(url).port).filter((port) => port !== ""));
  const filter = [...ports].map((port) => `sport = :${port}`).join(" or ");
  return filter === "" ? "ss -tn" : `ss -tn '${filter}'`;
}

export function throttleProblems({ reporting, reporterId }: Cluster): KnownProblem[] {
  // Put the reporter first, because `sumRejections` returns the throttles of the first member.
  const ownEntries = reporting.filter(({ id }) => id === reporterId);
  const others = reporting.filter(({ id }) => id !== reporterId);
  const throttles = sumRejections([...ownEntries, ...others].map(({ report }) => report.throttles));
  return throttles.map(({ selector, expiresInMs, rejected, ...limit }) => {
    const client = selector === undefined ? "a client" : selectorText(selector);
    const rates = ratesOf(limit);
    const effects = rates.map(([kind, rate]) => `${rate === 0 ? "blocking" : "limiting"} ${kind}s`);
    const allowed = rates.filter(([, rate]) => rate > 0).map(([kind, rate]) => countOf(rate, kind));
    const total = `The throttle limits matching clients to a total of ${allowed.join(" and ")} per second on each member.`;
    const expiry =
      expiresInMs < 0 ? "never expires" : `expires in ${shortDurationText(expiresInMs)}`;
    return newProblem("throttle-active", {
      summary: `a throttle is ${effects.join(" and ")} from ${client}`,
      details: [
        ...(allowed.length === 0 ? [] : [total]),
        `The throttle has rejected ${countOf(rejected, "request")} and ${expiry}. Remove it if it is no longer needed.`,
      ],
      checks: ["etcdctl throttle list"],
      fixes: selector === undefined ? [] : [`etcdctl throttle remove ${client}`],
    });
  });
}
