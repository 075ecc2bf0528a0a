// The metrics page: all charts, and every resource and certificate that the health report checks.

import { useState } from "preact/hooks";
import { shortDurationText } from "../../base/duration-text.ts";
import { resourceName, usageText } from "../../wire/health-report.ts";
import { capitalize, formatDate } from "../format.ts";
import {
  type Certificate,
  type HealthReport,
  memberName,
  type Resource,
  toNumber,
} from "../messages.ts";
import { now } from "./api.ts";
import { ALL_CHARTS, ChartGrid, type TimeWindow, useTimeSeries } from "./charts.tsx";
import {
  Badge,
  Card,
  Choice,
  type Column,
  Meter,
  PageHeader,
  QueryResult,
  severityOf,
  Table,
} from "./components.tsx";

const WINDOWS = [
  ["hour", "Last hour"],
  ["day", "Last day"],
] as const;

export function MetricsPage({ health }: { readonly health: HealthReport }) {
  const [window, setWindow] = useState<TimeWindow>("hour");
  const series = useTimeSeries(health, window);
  const members = (health.members ?? []).filter(({ reachable }) => reachable);
  const resources = [
    ...members.flatMap((member) => withMember(member.report?.resources, memberName(member))),
    ...withMember(health.prefix_quotas, "all"),
  ].sort((a, b) => a.kind.localeCompare(b.kind));
  const certificates = members.flatMap((member) =>
    withMember(member.report?.certificates, memberName(member)),
  );
  return (
    <>
      <PageHeader title="Metrics">
        <Choice label="Time range" options={WINDOWS} value={window} onChange={setWindow} />
      </PageHeader>
      <div class="card">
        <QueryResult query={series}>
          {(data) => <ChartGrid charts={ALL_CHARTS} series={data} />}
        </QueryResult>
      </div>
      <Card title="Resources" aside="Projections assume the current growth rate">
        <Table
          label="Resources"
          columns={RESOURCE_COLUMNS}
          rows={resources}
          rowKey={({ member, kind, scope, unit }) => `${member} ${kind} ${scope} ${unit}`}
        />
      </Card>
      {certificates.length > 0 && (
        <Card title="Certificates">
          <Table
            label="Certificates"
            columns={CERTIFICATE_COLUMNS}
            rows={certificates}
            rowKey={(certificate) => JSON.stringify(certificate)}
          />
        </Card>
      )}
    </>
  );
}

type OnMember<T> = T & { readonly member: string };

function withMember<T>(items: readonly T[] | undefined, member: string): OnMember<T>[] {
  return (items ?? []).map((item) => ({ ...item, member }));
}

function SeverityText(props: { readonly text: string; readonly severity: string | undefined }) {
  if (props.severity === undefined) return <>{props.text}</>;
  return <Badge severity={severityOf(props.severity)}>{props.text}</Badge>;
}

const RESOURCE_COLUMNS: readonly Column<OnMember<Resource>>[] = [
  {
    title: "Resource",
    class: "wrap",
    render: ({ kind, scope = "" }) => capitalize(resourceName({ kind, scope })),
  },
  { title: "Member", render: ({ member }) => member },
  {
    title: "Usage",
    render: ({ used, limit, unit, severity, age_ms }) => (
      <>
        {usageText({ used: toNumber(used), limit: toNumber(limit), unit, ageMs: toNumber(age_ms) })}
        {toNumber(limit) > 0 && (
          <Meter fraction={toNumber(used) / toNumber(limit)} severity={severityOf(severity)} />
        )}
      </>
    ),
  },
  {
    title: "Time until full",
    class: "number optional",
    render: ({ exhausted_in_ms, severity }) => {
      const ms = toNumber(exhausted_in_ms);
      // A negative value means that exhaustion is not projected within a year.
      if (ms < 0) return "–";
      return (
        <SeverityText text={ms === 0 ? "exhausted" : shortDurationText(ms)} severity={severity} />
      );
    },
  },
];

function expiryText(unixMs: number): string {
  // `now` is a signal that changes every second. `peek` reads it without subscribing to changes.
  const nowMs = now.peek();
  if (unixMs === 0) return "unreadable";
  if (unixMs <= nowMs) return "expired";
  return `${formatDate(unixMs, nowMs)} (in ${shortDurationText(unixMs - nowMs)})`;
}

const CERTIFICATE_COLUMNS: readonly Column<OnMember<Certificate>>[] = [
  { title: "Subject", class: "wrap", render: ({ subject }) => subject ?? "–" },
  { title: "Type", render: ({ kind }) => (kind === "ca" ? "CA" : kind) },
  { title: "Member", render: ({ member }) => member },
  { title: "Source", class: "optional code wrap", render: ({ source }) => source ?? "–" },
  {
    title: "Expires",
    render: ({ expires_unix_ms, severity }) => (
      <SeverityText text={expiryText(toNumber(expires_unix_ms))} severity={severity} />
    ),
  },
];
