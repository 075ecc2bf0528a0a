// Slow and expensive requests on all members. Large range reads are a common cause of etcd outages,
// so they are listed even when they are fast.

import { humanSize } from "../../base/human-size.ts";
import { clientId } from "../cluster-stats.ts";
import { formatCount, formatLatency, formatTimestamp } from "../format.ts";
import {
  type ActivityResponse,
  type CostlyRequest,
  decodeKey,
  type HealthReport,
  toNumber,
} from "../messages.ts";
import { formatRange } from "../value-text.ts";
import { now } from "./api.ts";
import { ACTIVITY_QUERY } from "./clients.tsx";
import {
  ClientName,
  type Column,
  MissingMembers,
  numberColumn,
  PageHeader,
  Placeholder,
  QueryResult,
  Table,
} from "./components.tsx";
import { useMemberQuery } from "./queries.ts";

type Row = CostlyRequest & { readonly member: string };

const COLUMNS: readonly Column<Row>[] = [
  {
    title: "Request",
    class: "wrap",
    render: ({ method, key, range_end }) => (
      <>
        <strong>{method}</strong>
        <div class="code">{formatRange(decodeKey(key), decodeKey(range_end))}</div>
      </>
    ),
  },
  { title: "Client", render: ({ client }) => <ClientName client={client} /> },
  { title: "Member", class: "optional", render: ({ member }) => member },
  numberColumn("Count", (row) => toNumber(row.count)),
  numberColumn("Max time", (row) => toNumber(row.max_duration_us), { format: formatLatency }),
  numberColumn("Max keys", (row) => toNumber(row.max_keys)),
  numberColumn("Max size", (row) => toNumber(row.max_bytes), { format: humanSize }),
  numberColumn("Last seen", (row) => toNumber(row.last_unix_ms), {
    format: (unixMs) => formatTimestamp(unixMs, now.peek()),
  }),
];

export function SlowRequestsPage({ health }: { readonly health: HealthReport }) {
  const query = useMemberQuery<ActivityResponse>(health, ACTIVITY_QUERY);
  return (
    <>
      <PageHeader title="Slow and expensive requests" />
      <QueryResult query={query}>
        {(results) => {
          const rows = results.flatMap(({ member, data }) =>
            (data?.costly_requests ?? []).map((request) => ({ ...request, member })),
          );
          const thresholds = results.find(({ data }) => data !== undefined)?.data;
          return (
            <>
              <div class="card">
                <MissingMembers results={results} />
                {rows.length === 0 ? (
                  <Placeholder>No slow or expensive requests.</Placeholder>
                ) : (
                  <Table
                    label="Slow and expensive requests"
                    columns={COLUMNS}
                    rows={rows}
                    // Members group requests by range end, because all pages of a paginated read
                    // have the same one.
                    rowKey={({ member, client, method, key, range_end }) =>
                      `${member} ${clientId(client)} ${method} ${range_end ?? key}`
                    }
                    sortBy="Last seen"
                  />
                )}
              </div>
              <p class="note">
                Lists requests that took longer than {toNumber(thresholds?.slow_threshold_ms)} ms,
                and reads that returned more than{" "}
                {formatCount(toNumber(thresholds?.expensive_keys))} keys or{" "}
                {humanSize(toNumber(thresholds?.expensive_bytes))}. Repeated requests are grouped,
                and each member keeps its 100 most recent groups.
              </p>
            </>
          );
        }}
      </QueryResult>
    </>
  );
}
