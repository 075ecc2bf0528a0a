// The leases page: who holds or waits for each lock, who renews each lease, and whose has expired.

import { shortDurationText } from "../../base/duration-text.ts";
import { formatCount, formatTimestamp, formatTimeWindow } from "../format.ts";
import {
  type ClientSelector,
  decodeKey,
  hexId,
  type Int64,
  type TimeWindow,
  toNumber,
} from "../messages.ts";
import {
  Badge,
  Card,
  ClientName,
  type Column,
  KeyLink,
  PageHeader,
  PrefixForm,
  QueryResult,
  Table,
} from "./components.tsx";
import { useQuery } from "./queries.ts";

interface Lease {
  readonly id: string;
  readonly ttl_seconds?: Int64;
  readonly remaining_ms?: Int64;
  readonly key_count?: Int64;
  readonly keys?: readonly string[];
  readonly last_renewal: {
    readonly age_ms?: Int64;
    readonly client?: ClientSelector;
    readonly earlier_client?: ClientSelector;
    readonly is_grant?: boolean;
  };
}

interface Row {
  readonly lease: Lease;
}

interface Contender extends Row {
  readonly name?: string;
  readonly position?: number;
  readonly since: TimeWindow;
  readonly since_requested?: boolean;
}

interface Expiry extends Row {
  readonly revision: string;
  readonly age_ms?: Int64;
  readonly confirmed?: boolean;
}

interface LeasesResponse {
  readonly now_unix_ms: Int64;
  readonly contenders?: readonly Contender[];
  readonly contender_count?: Int64;
  readonly leases?: readonly Lease[];
  readonly lease_count?: Int64;
  readonly expired?: readonly Expiry[];
  readonly expired_count?: Int64;
  readonly recorded_ms?: Int64;
  readonly errors?: readonly string[];
}

/** Each poll visits every key that has a lease. */
const POLL_MS = 10_000;
const ROWS_PER_TABLE = 50;

export function LeasesPage({ subpath }: { readonly subpath: string }) {
  const prefix = decodeURIComponent(subpath);
  const query = useQuery<LeasesResponse>(
    "admin/leases",
    { prefix: btoa(prefix), limit: ROWS_PER_TABLE },
    POLL_MS,
  );
  return (
    <>
      <PageHeader title="Leases and locks">
        <PrefixForm page="leases" prefix={prefix} />
      </PageHeader>
      <QueryResult query={query}>{(data) => <LeaseTables data={data} />}</QueryResult>
    </>
  );
}

function LeaseTables({ data }: { readonly data: LeasesResponse }) {
  const { contenders = [], leases = [], expired = [], errors = [] } = data;
  const nowMs = toNumber(data.now_unix_ms);
  const time = (ageMs: number): string => formatTimestamp(nowMs - ageMs, nowMs);
  const renewed = renewalColumn((ageMs) => `${shortDurationText(ageMs)} ago`);
  const since: Column<Contender> = {
    title: "Since",
    render: (row) =>
      `${row.since_requested ? "requested " : ""}${formatTimeWindow(row.since, nowMs)}`,
  };
  const ended: Column<Expiry> = {
    title: "Expired",
    render: (row) => (
      <>
        {time(toNumber(row.age_ms))}
        {!row.confirmed && " (or revoked)"}
        <div class="note">revision {row.revision}</div>
      </>
    ),
  };
  return (
    <>
      {errors.map((error) => (
        <p key={error} class="missing">
          Some clients may be unknown: {error}.
        </p>
      ))}
      <Card title="Locks and elections" aside={cutOffText(data.contender_count)}>
        <Table
          label="Locks"
          columns={[LOCK, CLIENT, since, renewed, ID]}
          rows={contenders}
          rowKey={({ name, lease }) => `${name} ${lease.id}`}
          empty="No locks are held."
        />
      </Card>
      <Card
        title="Expired leases"
        aside={
          cutOffText(data.expired_count) ??
          `Recording for ${shortDurationText(toNumber(data.recorded_ms))}`
        }
      >
        <Table
          label="Expired leases"
          columns={[KEYS, CLIENT, ended, renewalColumn(time), TTL, ID]}
          rows={expired}
          rowKey={({ revision }) => revision}
          empty="No renewed lease with keys is known to have expired."
        />
      </Card>
      <Card title="Leases" aside={cutOffText(data.lease_count)}>
        <Table
          label="Leases"
          columns={[KEYS, CLIENT, renewed, REMAINING, TTL, ID]}
          rows={leases.map((lease) => ({ lease }))}
          rowKey={({ lease }) => lease.id}
          empty="No leases."
        />
      </Card>
    </>
  );
}

function cutOffText(count: Int64): string | undefined {
  if (toNumber(count) <= ROWS_PER_TABLE) return undefined;
  return `${ROWS_PER_TABLE} of ${formatCount(toNumber(count))}. Enter a prefix to see others.`;
}

function renewalColumn(format: (ageMs: number) => string): Column<Row> {
  return {
    title: "Last renewal",
    render: ({ lease: { last_renewal: last } }) =>
      toNumber(last.age_ms) < 0
        ? "unknown"
        : `${last.is_grant ? "granted " : ""}${format(toNumber(last.age_ms))}`,
  };
}

const LOCK: Column<Contender> = {
  title: "Lock",
  class: "wrap",
  render: ({ name, position }) => (
    <>
      <KeyLink name={`${decodeKey(name)}/`} />{" "}
      {position === undefined ? (
        <Badge severity="neutral">holder</Badge>
      ) : (
        <span class="note">waiter&nbsp;{position}</span>
      )}
    </>
  ),
};

const CLIENT: Column<Row> = {
  title: "Client",
  render: ({ lease }) => {
    const { client, earlier_client: earlier } = lease.last_renewal;
    if (client !== undefined) return <ClientName client={client} />;
    if (earlier === undefined) return "unknown";
    return (
      <>
        unknown, earlier: <ClientName client={earlier} />
      </>
    );
  },
};

const KEYS: Column<Row> = {
  title: "Keys",
  class: "wrap",
  render: ({ lease: { keys = [], key_count: count } }) => (
    <>
      {keys.length === 0 && "–"}
      {keys.map((key) => (
        <div key={key}>
          <KeyLink name={decodeKey(key)} />
        </div>
      ))}
      {toNumber(count) > keys.length && (
        <div class="note">and {formatCount(toNumber(count) - keys.length)} more</div>
      )}
    </>
  ),
};

const REMAINING: Column<Row> = {
  title: "Remaining",
  class: "number optional",
  render: ({ lease: { remaining_ms: ms } }) =>
    toNumber(ms) < 0 ? "unknown" : `${Math.floor(toNumber(ms) / 1000)}s`,
};
const TTL: Column<Row> = {
  title: "TTL",
  class: "number optional",
  render: ({ lease }) => `${toNumber(lease.ttl_seconds)}s`,
};
const ID: Column<Row> = {
  title: "Lease",
  class: "code number optional",
  render: ({ lease }) => hexId(lease.id),
};
