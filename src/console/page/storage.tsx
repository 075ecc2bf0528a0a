// The storage page: what fills the database, by prefix and by key, and how fast it is growing.

import { shortDurationText } from "../../base/duration-text.ts";
import { humanSize } from "../../base/human-size.ts";
import { breakDown } from "../../base/prefix-breakdown.ts";
import { usageText } from "../../wire/health-report.ts";
import { capitalize, formatCount } from "../format.ts";
import { decodeKey, type Int64, toNumber } from "../messages.ts";
import { decodeUrlKey, formatKey } from "../value-text.ts";
import {
  Breadcrumbs,
  Card,
  type Column,
  KeyLink,
  Meter,
  numberColumn,
  PageHeader,
  Placeholder,
  pageUrl,
  QueryResult,
  Table,
} from "./components.tsx";
import { useQuery } from "./queries.ts";

const COUNTERS = [
  "keys",
  "live_bytes",
  "history_bytes",
  "creates",
  "updates",
  "deletes",
  "written_bytes",
] as const;

type PrefixUsage = { readonly prefix?: string; readonly depth?: number } & {
  readonly [counter in (typeof COUNTERS)[number]]?: Int64;
};

export interface UsageResponse {
  readonly prefixes?: readonly PrefixUsage[];
  readonly largest?: readonly KeyUsage[];
  readonly most_written?: readonly KeyUsage[];
  readonly findings?: readonly Finding[];
  readonly uptime_ms?: Int64;
}

interface KeyUsage {
  readonly key: string;
  readonly bytes?: Int64;
  readonly version?: Int64;
}

interface Finding {
  readonly subject?: string;
  readonly text: string;
  readonly advice?: string;
}

interface ForecastResponse {
  readonly window_ms?: Int64;
  readonly db_size?: Int64;
  readonly db_size_in_use?: Int64;
  readonly live_bytes?: Int64;
  readonly history_bytes?: Int64;
  readonly in_use_bytes_per_hour?: Int64;
  readonly exhausted_in_ms?: Int64;
  readonly next_action?: string;
}

interface QuotaUsage {
  readonly prefix?: string;
  readonly max_bytes?: Int64;
  readonly max_keys?: Int64;
  readonly bytes?: Int64;
  readonly keys?: Int64;
  readonly problem?: string;
}

/** Poll slowly, because the member scans all keys to find the largest. */
const POLL_MS = 30_000;
/** A growth rate measured over less than ten minutes is mostly noise. */
const MIN_FORECAST_WINDOW_MS = 600_000;
const MAX_TOP_KEYS = 10;
/** Reaches the namespaces of a custom resource, /registry/GROUP/RESOURCE/NAMESPACE/. */
const MAX_DEPTH = 5;

/** `subpath` is the percent-encoded prefix to break down. */
export function StoragePage({ subpath }: { readonly subpath: string }) {
  const prefix = btoa(decodeUrlKey(subpath));
  const usage = useQuery<UsageResponse>("admin/usage", { prefix, depth: MAX_DEPTH }, POLL_MS);
  const forecast = useQuery<ForecastResponse>("admin/forecast", {}, POLL_MS);
  return (
    <>
      <PageHeader title="Storage" />
      <Card title="Database file" aside="On the connected member">
        <QueryResult query={forecast}>{(data) => <DatabaseFile forecast={data} />}</QueryResult>
      </Card>
      <QueryResult query={usage}>
        {({ findings, prefixes = [], uptime_ms, largest = [], most_written = [] }) => (
          <>
            {findings !== undefined && <Findings findings={findings} />}
            <Prefixes rows={prefixes} uptimeMs={toNumber(uptime_ms)} />
            <PrefixQuotas />
            <div class="columns">
              <TopKeys
                title="Largest keys"
                keys={largest}
                column={numberColumn("Size", (row) => toNumber(row.bytes), { format: humanSize })}
              />
              <TopKeys
                title="Most frequently written keys"
                keys={most_written.filter(({ version }) => toNumber(version) > 1)}
                column={numberColumn("Version", (row) => toNumber(row.version))}
              />
            </div>
          </>
        )}
      </QueryResult>
    </>
  );
}

function DatabaseFile({ forecast }: { readonly forecast: ForecastResponse }) {
  const [live, history] = [toNumber(forecast.live_bytes), toNumber(forecast.history_bytes)];
  const [inUse, fileSize] = [toNumber(forecast.db_size_in_use), toNumber(forecast.db_size)];
  const segments = [
    { label: "Live data", bytes: live, color: "--series-1" },
    { label: "History", bytes: history, color: "--series-2" },
    { label: "Overhead", bytes: Math.max(0, inUse - live - history), color: "--series-3" },
    { label: "Free pages", bytes: Math.max(0, fileSize - inUse), color: "--muted" },
  ];
  return (
    <>
      <p>
        <strong class="large">{humanSize(fileSize)}</strong> on disk
      </p>
      <div class="stacked-bar" aria-hidden="true">
        {segments.map(({ label, bytes, color }) => (
          <span key={label} style={{ flexGrow: bytes, background: `var(${color})` }} />
        ))}
      </div>
      <ul class="legend">
        {segments.map(({ label, bytes, color }) => (
          <li key={label}>
            <span class="swatch" style={{ background: `var(${color})` }} />
            {label} <strong>{humanSize(bytes)}</strong>
          </li>
        ))}
      </ul>
      <p class="note">
        {growthText(forecast)}
        {forecast.next_action !== undefined && ` Pending maintenance: ${forecast.next_action}`}
      </p>
    </>
  );
}

function growthText(forecast: ForecastResponse): string {
  if (toNumber(forecast.window_ms) < MIN_FORECAST_WINDOW_MS) {
    return "The growth rate is available 10 minutes after startup.";
  }
  const bytesPerHour = toNumber(forecast.in_use_bytes_per_hour);
  if (bytesPerHour <= 0) return "The database has no sustained growth.";
  const growth = `Growing by ${humanSize(bytesPerHour)} per hour.`;
  const exhaustedInMs = toNumber(forecast.exhausted_in_ms);
  // -1 means that there is no projection.
  if (exhaustedInMs < 0) return growth;
  return `${growth} Without compaction, the quota would be full in ${shortDurationText(exhaustedInMs)}.`;
}

function Findings({ findings }: { readonly findings: readonly Finding[] }) {
  return (
    <Card title="Causes of growth" aside="In the whole database">
      {findings.map(({ subject, text, advice }) => (
        <article key={text} class="problem">
          {subject !== undefined && (
            <h3>
              <KeyLink name={decodeKey(subject)} />
            </h3>
          )}
          <p>{capitalize(text)}.</p>
          {advice !== undefined && <p class="note">{capitalize(advice)}.</p>}
        </article>
      ))}
    </Card>
  );
}

const totalBytes = (row: PrefixUsage): number =>
  toNumber(row.live_bytes) + toNumber(row.history_bytes);

/** Returns the usage of the keys under `parent` that are not in any of `children`. */
function remainder(parent: PrefixUsage, children: readonly PrefixUsage[]): PrefixUsage {
  return Object.fromEntries(
    COUNTERS.map((name) => [
      name,
      String(
        children.reduce((rest, child) => rest - toNumber(child[name]), toNumber(parent[name])),
      ),
    ]),
  );
}

const PREFIX_COUNTER_COLUMNS: readonly Column<PrefixUsage>[] = [
  numberColumn("Size", totalBytes, { format: humanSize }),
  numberColumn("History", (row) => toNumber(row.history_bytes), { format: humanSize }),
  numberColumn("Keys", (row) => toNumber(row.keys)),
  numberColumn("Key growth", (row) => toNumber(row.creates) - toNumber(row.deletes), {
    format: (count) => `${count > 0 ? "+" : ""}${formatCount(count)}`,
    hideOnMobile: true,
  }),
  numberColumn(
    "Writes",
    (row) => toNumber(row.creates) + toNumber(row.updates) + toNumber(row.deletes),
    { hideOnMobile: true },
  ),
  numberColumn("Data written", (row) => toNumber(row.written_bytes), {
    format: humanSize,
    hideOnMobile: true,
  }),
];

function Prefixes(props: { readonly rows: readonly PrefixUsage[]; readonly uptimeMs: number }) {
  // The first row is the requested prefix.
  const [parent = {}] = props.rows;
  const children = breakDown(props.rows, totalBytes, ({ prefix }) => decodeKey(prefix) === "/");
  const parentName = decodeKey(parent.prefix);
  const rows = [...children, remainder(parent, children)].filter((row) => totalBytes(row) > 0);
  const columns: Column<PrefixUsage>[] = [
    {
      title: "Prefix",
      class: "wrap",
      render: ({ prefix }) =>
        prefix === undefined ? (
          <a href={pageUrl("keys", parentName)}>{children.length === 0 ? "All" : "Other"} keys</a>
        ) : (
          <a class="code" href={pageUrl("storage", decodeKey(prefix))}>
            {formatKey(decodeKey(prefix).slice(parentName.length))}
          </a>
        ),
    },
    {
      title: "Share",
      class: "optional share",
      render: (row) => <Meter fraction={totalBytes(row) / totalBytes(parent)} />,
    },
    ...PREFIX_COUNTER_COLUMNS,
  ];
  return (
    <Card
      title="Usage by prefix"
      aside={`Writes cover the last ${shortDurationText(props.uptimeMs)}`}
    >
      <Breadcrumbs name={parentName} page="storage" />
      {rows.length === 0 ? (
        <Placeholder>No keys.</Placeholder>
      ) : (
        <Table
          label="Prefixes"
          columns={columns}
          rows={rows}
          rowKey={({ prefix = "" }) => prefix}
          sortBy="Size"
        />
      )}
    </Card>
  );
}

function QuotaCell(props: { readonly used: Int64; readonly limit: Int64; readonly unit: string }) {
  const [used, limit] = [toNumber(props.used), Math.max(0, toNumber(props.limit))];
  return (
    <>
      {usageText({ used, limit, unit: props.unit })}
      {limit > 0 && <Meter fraction={used / limit} />}
    </>
  );
}

const QUOTA_COLUMNS: readonly Column<QuotaUsage>[] = [
  {
    title: "Prefix",
    class: "wrap",
    render: ({ prefix, problem }) => (
      <>
        <KeyLink name={decodeKey(prefix)} />
        {problem !== undefined && <div class="error">Not enforced: {problem}</div>}
      </>
    ),
  },
  {
    title: "Size",
    render: (row) => <QuotaCell used={row.bytes} limit={row.max_bytes} unit="bytes" />,
  },
  {
    title: "Keys",
    render: (row) => <QuotaCell used={row.keys} limit={row.max_keys} unit="count" />,
  },
];

function PrefixQuotas() {
  const quotas = useQuery<{ quotas?: QuotaUsage[] }>("admin/quotas", {}, POLL_MS).data?.quotas;
  if (quotas === undefined) return null;
  return (
    <Card title="Prefix quotas">
      <Table
        label="Prefix quotas"
        columns={QUOTA_COLUMNS}
        rows={quotas}
        rowKey={({ prefix = "" }) => prefix}
      />
    </Card>
  );
}

const KEY_COLUMN: Column<KeyUsage> = {
  title: "Key",
  class: "wrap",
  render: ({ key }) => <KeyLink name={decodeKey(key)} />,
};

function TopKeys(props: {
  readonly title: string;
  readonly keys: readonly KeyUsage[];
  readonly column: Column<KeyUsage>;
}) {
  const { title, keys, column } = props;
  return (
    <Card title={title} aside="In the whole database">
      {keys.length === 0 ? (
        <Placeholder>None.</Placeholder>
      ) : (
        <Table
          label={title}
          columns={[KEY_COLUMN, column]}
          rows={keys.slice(0, MAX_TOP_KEYS)}
          rowKey={({ key }) => key}
        />
      )}
    </Card>
  );
}
