// The clients page: reads, writes and watchers per client, the active throttles, and leases.

import { shortDurationText } from "../../base/duration-text.ts";
import { countOf } from "../../base/english.ts";
import { humanSize } from "../../base/human-size.ts";
import { type ClientTotals, clientId, mergeClients } from "../cluster-stats.ts";
import { formatCount } from "../format.ts";
import {
  type ActivityResponse,
  type ClientSelector,
  type HealthReport,
  hexId,
  type Int64,
  toNumber,
} from "../messages.ts";
import { call, canWrite } from "./api.ts";
import {
  Card,
  ClientName,
  type Column,
  ConfirmButton,
  MissingMembers,
  numberColumn,
  PageHeader,
  Placeholder,
  QueryResult,
  Table,
} from "./components.tsx";
import { useMemberQuery, useQuery } from "./queries.ts";

interface Throttle {
  readonly selector: ClientSelector;
  readonly writes_per_second?: Int64;
  readonly expires_in_ms?: Int64;
  readonly rejected?: Int64;
}

interface LeaseUsage {
  readonly lease: string;
  readonly ttl?: Int64;
  readonly keys?: Int64;
  readonly writes?: Int64;
  readonly bytes?: Int64;
}

interface WritersResponse {
  readonly leases?: readonly LeaseUsage[];
  readonly lease_count?: Int64;
  readonly empty_lease_count?: Int64;
}

const POLL_MS = 5000;
export const ACTIVITY_QUERY = { method: "admin/activity", intervalMs: POLL_MS };
const MAX_LEASES = 10;
/**
 * The limit that the Throttle button sets. It is low enough to reduce the load on the cluster, but
 * still lets the client keep its locks.
 */
const THROTTLED_WRITES_PER_SECOND = 10;

type UpdateThrottle = (action: "add" | "remove", body: object) => Promise<void>;

export function ClientsPage({ health }: { readonly health: HealthReport }) {
  const activity = useMemberQuery<ActivityResponse>(health, ACTIVITY_QUERY);
  const throttles = useQuery<{ throttles?: Throttle[] }>("admin/throttle/list", {}, POLL_MS);
  const update: UpdateThrottle = async (action, body) => {
    await call(`admin/throttle/${action}`, body);
    throttles.refresh();
  };
  return (
    <>
      <PageHeader title="Clients" />
      <QueryResult query={activity}>
        {(results) => (
          <>
            {throttles.data?.throttles !== undefined && (
              <Throttles throttles={throttles.data.throttles} update={update} />
            )}
            <Card title="Readers, writers and watchers" aside="Totals since each member started">
              <MissingMembers results={results} />
              <ClientTable clients={mergeClients(results)} update={update} />
            </Card>
            <Leases />
          </>
        )}
      </QueryResult>
    </>
  );
}

const SIZE_COLUMN_OPTIONS = { format: humanSize, hideOnMobile: true };

const CLIENT_COLUMNS: readonly Column<ClientTotals>[] = [
  { title: "Client", render: ({ client }) => <ClientName client={client} /> },
  numberColumn("Reads", (row) => row.reads),
  numberColumn("Data read", (row) => row.readBytes, SIZE_COLUMN_OPTIONS),
  numberColumn("Writes", (row) => row.writes),
  numberColumn("Data written", (row) => row.writtenBytes, SIZE_COLUMN_OPTIONS),
  numberColumn("Rejected", (row) => row.rejected, { hideOnMobile: true }),
  {
    ...numberColumn("Watchers", (row) => row.watchers),
    render: ({ watchers, unsyncedWatchers }) => (
      <>
        {watchers === 0 ? "–" : formatCount(watchers)}
        {unsyncedWatchers > 0 && <div class="note">{formatCount(unsyncedWatchers)} unsynced</div>}
      </>
    ),
  },
];

function ClientTable(props: {
  readonly clients: readonly ClientTotals[];
  readonly update: UpdateThrottle;
}) {
  const { clients, update } = props;
  if (clients.length === 0) return <Placeholder>No client requests yet.</Placeholder>;
  // These buttons send no duration, so the throttles last for the server's default of one hour.
  const actions: Column<ClientTotals> = {
    title: "Actions",
    class: "number",
    render: ({ client: selector, writes }) =>
      writes > 0 && (
        <div class="actions">
          <ConfirmButton
            label="Throttle"
            question={`Allow ${THROTTLED_WRITES_PER_SECOND} writes per second on each member for one hour?`}
            onConfirm={() =>
              update("add", { selector, writes_per_second: THROTTLED_WRITES_PER_SECOND })
            }
          />
          <ConfirmButton
            label="Block"
            question="Reject this client’s writes on all members for one hour?"
            onConfirm={() => update("add", { selector, block: true })}
          />
        </div>
      ),
  };
  return (
    <Table
      label="Clients"
      columns={canWrite.value ? [...CLIENT_COLUMNS, actions] : CLIENT_COLUMNS}
      rows={clients}
      rowKey={({ client }) => clientId(client)}
      sortBy="Writes"
    />
  );
}

const THROTTLE_COLUMNS: readonly Column<Throttle>[] = [
  { title: "Client", render: ({ selector }) => <ClientName client={selector} /> },
  {
    title: "Limit",
    render: ({ writes_per_second: rate }) =>
      toNumber(rate) === 0 ? "Blocked" : `${countOf(toNumber(rate), "write")} per second`,
  },
  {
    title: "Expires",
    render: ({ expires_in_ms: ms }) =>
      toNumber(ms) < 0 ? "never" : `in ${shortDurationText(toNumber(ms))}`,
  },
  numberColumn("Rejected by this member", (row) => toNumber(row.rejected), { hideOnMobile: true }),
];

function Throttles(props: {
  readonly throttles: readonly Throttle[];
  readonly update: UpdateThrottle;
}) {
  const actions: Column<Throttle> = {
    title: "Actions",
    class: "number",
    render: ({ selector }) => (
      <div class="actions">
        <ConfirmButton
          label="Remove"
          question="Remove this throttle from all members?"
          onConfirm={() => props.update("remove", { selector })}
        />
      </div>
    ),
  };
  return (
    <Card title="Active throttles">
      <Table
        label="Throttles"
        columns={canWrite.value ? [...THROTTLE_COLUMNS, actions] : THROTTLE_COLUMNS}
        rows={props.throttles}
        rowKey={({ selector }) => clientId(selector)}
      />
    </Card>
  );
}

const LEASE_COLUMNS: readonly Column<LeaseUsage>[] = [
  { title: "Lease", class: "code", render: ({ lease }) => hexId(lease) },
  numberColumn("TTL", (row) => toNumber(row.ttl), { format: (seconds) => `${seconds}s` }),
  numberColumn("Keys", (row) => toNumber(row.keys)),
  numberColumn("Writes", (row) => toNumber(row.writes)),
  numberColumn("Data written", (row) => toNumber(row.bytes), SIZE_COLUMN_OPTIONS),
];

function Leases() {
  // `limit` applies to the list of clients, which this card does not show.
  const { data } = useQuery<WritersResponse>("admin/writers", { limit: 1 }, POLL_MS);
  if (data === undefined) return null;
  const total = countOf(toNumber(data.lease_count), "lease");
  const aside = `${total}, ${formatCount(toNumber(data.empty_lease_count))} without keys`;
  return (
    <Card title="Busiest leases" aside={aside}>
      {data.leases === undefined ? (
        <Placeholder>No keys have been written with a lease.</Placeholder>
      ) : (
        <Table
          label="Leases"
          columns={LEASE_COLUMNS}
          rows={data.leases.slice(0, MAX_LEASES)}
          rowKey={({ lease }) => lease}
        />
      )}
    </Card>
  );
}
