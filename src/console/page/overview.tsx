// The cluster's health report, this member's activity, and its auto-maintenance log. The server
// evaluates all thresholds, so this page agrees with `etcdctl status`.

import { signal } from "@preact/signals";
import { spanText } from "../../base/duration-text.ts";
import { countOf } from "../../base/english.ts";
import { backupText, resourceName, usageText } from "../../wire/health-report.ts";
import { dayText, momentText } from "../figures.ts";
import { type Int64, int, type Live, now, useLive } from "./member.ts";
import { Command, Empty, Loaded, Section, Share, Size, sentence } from "./parts.tsx";
import { type History, Plots } from "./plots.tsx";

/** `HealthReport` of proto/quorate.proto as the JSON gateway encodes it, without zero values. */
export interface Status {
  readonly status: string;
  readonly summary: string;
  readonly reporter_id: string;
  readonly fault_tolerance?: number;
  readonly members?: readonly MemberHealth[];
  readonly problems?: readonly Problem[];
  readonly prefix_quotas?: readonly Resource[];
}

interface MemberHealth {
  readonly id: string;
  readonly name?: string;
  readonly client_urls?: readonly string[];
  readonly role: string;
  readonly status: string;
  readonly reachable?: boolean;
  readonly etcd_version?: string;
  readonly raft_lag?: Int64;
  readonly revision?: Int64;
  readonly checksum?: string;
  readonly compared_index?: Int64;
  readonly diverged?: boolean;
  readonly report?: {
    readonly version?: string;
    readonly db_size?: Int64;
    readonly resources?: readonly Resource[];
    readonly certificates?: readonly Certificate[];
    readonly backup?: {
      readonly age_ms?: Int64;
      readonly revision?: Int64;
      readonly key_count?: Int64;
    };
  };
}

interface Resource {
  readonly kind: string;
  readonly scope?: string;
  readonly unit: string;
  readonly used?: Int64;
  readonly limit?: Int64;
  readonly exhausted_in_ms?: Int64;
  readonly severity?: string;
}

interface Certificate {
  readonly kind: string;
  readonly subject?: string;
  readonly source?: string;
  readonly expires_unix_ms?: Int64;
  readonly severity?: string;
}

interface Problem {
  readonly severity: string;
  readonly summary: string;
  readonly details?: readonly string[];
  readonly checks?: readonly string[];
  readonly fixes?: readonly string[];
  readonly runbook?: string;
}

interface Actions {
  readonly auto_maintenance?: string;
  readonly actions?: readonly MaintenanceAction[];
}

interface MaintenanceAction {
  readonly unix_ms: string;
  readonly action: string;
  readonly reason?: string;
  readonly result?: string;
  readonly bytes_before?: Int64;
  readonly bytes_after?: Int64;
}

const ACTIONS_MS = 30_000;
/** How many of the latest actions are shown. */
const ACTIONS_MAX = 8;

export function Overview({ status }: { readonly status: Live<Status> }) {
  return (
    <Loaded live={status}>
      {(data) => (
        <>
          <ClusterStatus status={data} />
          <Activity />
          <AutoMaintenance />
        </>
      )}
    </Loaded>
  );
}

export function ClusterStatus({ status }: { readonly status: Status }) {
  const { members = [], problems = [] } = status;
  return (
    <>
      <div class={`health ${status.status.toLowerCase()}`} role="status">
        <h1>
          {status.status}: {status.summary}
        </h1>
        {status.fault_tolerance === -1 && (
          <p class="note">
            This is the view of one member. Other members may see the cluster differently.
          </p>
        )}
      </div>
      {problems.map((problem) => (
        <ProblemCard key={problem.summary} problem={problem} names={members.map(nameOf)} />
      ))}
      <Members members={members} />
      <Resources status={status} />
    </>
  );
}

function nameOf({ id, name }: MemberHealth): string {
  return name || BigInt(id).toString(16);
}

function ProblemCard(props: { readonly problem: Problem; readonly names: readonly string[] }) {
  const { severity, summary, details = [], checks = [], fixes = [], runbook } = props.problem;
  const labeled = (label: string, commands: readonly string[]) =>
    commands.length > 0 && (
      <>
        <p class="note">{label}</p>
        {commands.map((command) => (
          <Command key={command} text={command} />
        ))}
      </>
    );
  return (
    <article class={`problem-card ${severity.toLowerCase()}`}>
      <h2>{sentence(summary, props.names)}</h2>
      <p>{details.join(" ")}</p>
      {labeled("Check", checks)}
      {labeled("Fix", fixes)}
      {labeled("Runbook", runbook === undefined ? [] : [`etcdctl runbook ${runbook}`])}
    </article>
  );
}

function Members({ members }: { readonly members: readonly MemberHealth[] }) {
  const indexes = members.map((one) => int(one.compared_index)).filter((index) => index > 0);
  const note =
    indexes.length < 2 ? undefined : `Checksums compared at Raft index ${Math.max(...indexes)}`;
  return (
    <Section title="Members" note={note}>
      <div class="wide">
        <table>
          <thead>
            <tr>
              <th>Name</th>
              <th>Role</th>
              <th>Status</th>
              <th class="number extra">Raft lag</th>
              <th class="number">DB size</th>
              <th class="extra">Version</th>
              <th class="number extra">Revision</th>
              <th class="extra">Checksum</th>
            </tr>
          </thead>
          <tbody>
            {members.map((member) => (
              <MemberRow key={member.id} member={member} />
            ))}
          </tbody>
        </table>
      </div>
      {members.map((member) => (
        <LastBackup key={member.id} member={member} />
      ))}
    </Section>
  );
}

function LastBackup({ member }: { readonly member: MemberHealth }) {
  const backup = member.reachable === true ? member.report?.backup : undefined;
  if (backup === undefined) return null;
  const text = backupText({
    ageMs: int(backup.age_ms),
    revision: int(backup.revision),
    keyCount: int(backup.key_count),
  });
  return (
    <p class="note">
      Last backup of {nameOf(member)}: {text}
    </p>
  );
}

function MemberRow({ member }: { readonly member: MemberHealth }) {
  const { client_urls = [], role, status, etcd_version, report } = member;
  const lag = int(member.raft_lag);
  const diverged = member.diverged === true ? "bad" : "";
  return (
    <tr>
      <th scope="row" title={client_urls.join(", ")}>
        {nameOf(member)}
      </th>
      <td>{role}</td>
      <td class={status === "healthy" || status === "reachable" ? "" : "bad"}>{status}</td>
      <td class="number extra">{lag < 0 ? "–" : lag}</td>
      <td class="number">{report === undefined ? "–" : <Size bytes={int(report.db_size)} />}</td>
      <td class="extra">
        {report?.version ?? (etcd_version === undefined ? "–" : `etcd ${etcd_version}`)}
      </td>
      <td class={`number extra ${diverged}`}>{int(member.revision) || "–"}</td>
      <td class={`extra code ${diverged}`}>{member.checksum || "–"}</td>
    </tr>
  );
}

/** A resource or a certificate, as a row of the list. */
interface Check {
  readonly name: string;
  readonly member: string;
  /** From 0 to 1. */
  readonly usage: number;
  readonly when: string;
  readonly detail: string;
  readonly severity: string | undefined;
}

function dueText(inMs: number): string {
  return `in ${spanText(inMs)}, ${dayText(now.peek() + inMs, now.peek())}`;
}

function resourceCheck(resource: Resource, member: string): Check {
  const { kind, scope = "", unit, severity } = resource;
  const [used, limit] = [int(resource.used), int(resource.limit)];
  const inMs = int(resource.exhausted_in_ms);
  return {
    name: resourceName({ kind, scope }),
    member,
    usage: limit > 0 ? used / limit : 0,
    when: inMs < 0 ? "" : inMs === 0 ? "exhausted" : `full ${dueText(inMs)}`,
    detail: usageText({ used, limit, unit }),
    severity,
  };
}

function certificateCheck(certificate: Certificate, member: string): Check {
  const { kind, subject = "", source = "", severity } = certificate;
  const expiresMs = int(certificate.expires_unix_ms);
  const inMs = expiresMs - now.peek();
  return {
    name: `${kind === "ca" ? "CA" : kind} certificate ${subject}`,
    member,
    usage: 0,
    when: expiresMs === 0 ? "unreadable" : inMs <= 0 ? "expired" : `expires ${dueText(inMs)}`,
    detail: source,
    severity,
  };
}

function Resources({ status }: { readonly status: Status }) {
  const { members = [], prefix_quotas = [] } = status;
  const checks = [
    ...members
      .filter(({ reachable }) => reachable)
      .flatMap((member) => [
        ...(member.report?.resources ?? []).map((one) => resourceCheck(one, nameOf(member))),
        ...(member.report?.certificates ?? []).map((one) => certificateCheck(one, nameOf(member))),
      ]),
    ...prefix_quotas.map((quota) => resourceCheck(quota, "")),
  ];
  const failing = checks.filter(({ severity }) => severity !== undefined);
  const passing = checks.filter(({ severity }) => severity === undefined);
  return (
    <Section title="Resources" note="Projected at the current rate">
      {failing.length > 0 && <CheckList checks={failing} />}
      {passing.length > 0 && (
        <details class="far">
          <summary>
            {countOf(passing.length, failing.length > 0 ? "other check" : "check")} OK
          </summary>
          <CheckList checks={passing} />
        </details>
      )}
    </Section>
  );
}

function CheckList({ checks }: { readonly checks: readonly Check[] }) {
  return (
    <ul class="resources">
      {checks.map(({ name, member, usage, when, detail, severity = "" }, at) => (
        <li key={`${at} ${name}`}>
          <div class="resource-name">
            {sentence(name)} <span class="note">{member}</span>
          </div>
          <Share part={usage} whole={1} level={severity.toLowerCase()} />
          <div class="resource-when">{when}</div>
          <p class="note">{detail}</p>
        </li>
      ))}
    </ul>
  );
}

const span = signal<"hour" | "day">("hour");
const HISTORY_MS = { hour: 15_000, day: 300_000 };

function Activity() {
  const history = useLive<History>(
    "admin/timeseries",
    { window: span.value },
    HISTORY_MS[span.value],
  );
  const choice = (name: "hour" | "day") => (
    <button
      type="button"
      class="quiet"
      aria-pressed={span.value === name}
      onClick={() => {
        span.value = name;
      }}
    >
      Last {name}
    </button>
  );
  return (
    <Section
      title="This member"
      note={<div class="choices">{[choice("hour"), choice("day")]}</div>}
    >
      <Loaded live={history}>{(data) => <Plots history={data} />}</Loaded>
    </Section>
  );
}

const MODES: Readonly<Record<string, string>> = {
  on: "This member compacts and defragments by itself.",
  observe: "This member only reports what it would do (--auto-maintenance=observe).",
  off: "Compaction and defragmentation are left to you (--auto-maintenance=off).",
};

function AutoMaintenance() {
  const live = useLive<Actions>("admin/maintenance-log", {}, ACTIONS_MS);
  return (
    <Section title="Auto-maintenance" note={MODES[live.data?.auto_maintenance ?? ""]}>
      <Loaded live={live}>
        {({ actions = [] }) =>
          actions.length === 0 ? (
            <Empty>Nothing had to be done since this member started.</Empty>
          ) : (
            <ul class="actions">
              {actions
                .slice(-ACTIONS_MAX)
                .reverse()
                .map((action) => (
                  <ActionRow key={`${action.unix_ms} ${action.action}`} action={action} />
                ))}
            </ul>
          )
        }
      </Loaded>
    </Section>
  );
}

function ActionRow({ action }: { readonly action: MaintenanceAction }) {
  const freed = int(action.bytes_before) - int(action.bytes_after);
  return (
    <li>
      <time>{momentText(int(action.unix_ms), now.peek())}</time>
      <div>
        <strong>{action.action}</strong> {action.result}
        {freed > 0 && (
          <>
            , freed <Size bytes={freed} />
          </>
        )}
        <p class="note">{action.reason}</p>
      </div>
    </li>
  );
}
