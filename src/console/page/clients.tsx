// The clients page: rates, connections and watches per client, and the active throttles.

import { useState } from "preact/hooks";
import { shortDurationText } from "../../base/duration-text.ts";
import { countOf } from "../../base/english.ts";
import { humanSize } from "../../base/human-size.ts";
import { type ClientRates, isActive, watchLagText } from "../../client/client-rates.ts";
import { clientId, type MemberResult, mergeClients } from "../cluster-stats.ts";
import { formatRounded } from "../format.ts";
import {
  type ActivityResponse,
  type ClientSelector,
  type HealthReport,
  type Int64,
  toNumber,
} from "../messages.ts";
import { call } from "./api.ts";
import {
  Card,
  Choice,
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
import { mayChangeSettings } from "./permissions.ts";
import { useMemberQuery, useQuery } from "./queries.ts";

interface Throttle {
  readonly selector: ClientSelector;
  readonly writes_per_second?: Int64;
  readonly reads_per_second?: Int64;
  readonly expires_in_ms?: Int64;
  readonly rejected?: Int64;
}

const POLL_MS = 5000;
/** Rates appear only after the second poll. */
const RATE_POLL_MS = 2000;
export const ACTIVITY_QUERY = { method: "admin/activity", intervalMs: POLL_MS };
/**
 * The limit that the Throttle button sets. It is low enough to reduce the load on the cluster, but
 * still lets the client keep its locks.
 */
const THROTTLED_WRITES_PER_SECOND = 10;

type UpdateThrottle = (action: "add" | "remove", body: object) => Promise<void>;

export function ClientsPage({ health }: { readonly health: HealthReport }) {
  const [view, setView] = useState<View>("now");
  const activity = useMemberQuery<ActivityResponse>(health, {
    ...ACTIVITY_QUERY,
    intervalMs: RATE_POLL_MS,
  });
  const throttles = useQuery<{ throttles?: Throttle[] }>("admin/throttle/list", {}, POLL_MS);
  const update: UpdateThrottle = async (action, body) => {
    await call(`admin/throttle/${action}`, body);
    throttles.refresh();
  };
  return (
    <>
      <PageHeader title="Clients">
        <Choice
          label="Period"
          options={[
            ["now", "Now"],
            ["totals", "Totals"],
          ]}
          value={view}
          onChange={setView}
        />
      </PageHeader>
      <QueryResult query={activity}>
        {(results) => (
          <>
            {throttles.data?.throttles !== undefined && (
              <Throttles throttles={throttles.data.throttles} update={update} />
            )}
            <Card
              title="Readers, writers and watchers"
              aside={view === "now" ? "Connected or active, on all members" : periodText(results)}
            >
              <MissingMembers results={results} />
              {view === "now" && activity.previous === undefined ? (
                <Placeholder>Loading…</Placeholder>
              ) : (
                <ClientTable
                  key={view}
                  view={view}
                  clients={mergeClients(activity.previous ?? [], results)}
                  update={update}
                />
              )}
            </Card>
          </>
        )}
      </QueryResult>
    </>
  );
}

const SIZE_COLUMN_OPTIONS = { format: humanSize, hideOnMobile: true };

const RATE_OPTIONS = { format: formatRounded };

type ClientRow = ClientRates<ClientSelector>;

const NAME_COLUMN: Column<ClientRow> = {
  title: "Client",
  render: ({ client }) => <ClientName client={client} />,
};

const RATE_COLUMNS: readonly Column<ClientRow>[] = [
  NAME_COLUMN,
  numberColumn("Writes/s", (row) => row.writesPerSecond, RATE_OPTIONS),
  numberColumn("Written/s", (row) => Math.round(row.writtenBytesPerSecond), SIZE_COLUMN_OPTIONS),
  numberColumn("Rejected/s", (row) => row.rejectedPerSecond, {
    ...RATE_OPTIONS,
    hideOnMobile: true,
  }),
  numberColumn("Reads/s", (row) => row.readsPerSecond, RATE_OPTIONS),
  numberColumn("Read/s", (row) => Math.round(row.readBytesPerSecond), SIZE_COLUMN_OPTIONS),
  numberColumn("Connections", (row) => row.connections, { hideOnMobile: true }),
  numberColumn("Watches", (row) => row.watchers),
  {
    ...numberColumn("Watch lag", (row) => row.queuedBytes),
    render: (row) => watchLagText(row) || "–",
  },
];

const TOTAL_COLUMNS: readonly Column<ClientRow>[] = [
  NAME_COLUMN,
  numberColumn("Writes", (row) => row.writes),
  numberColumn("Data written", (row) => row.writtenBytes, SIZE_COLUMN_OPTIONS),
  numberColumn("Rejected", (row) => row.rejected, { hideOnMobile: true }),
  numberColumn("Reads", (row) => row.reads),
  numberColumn("Data read", (row) => row.readBytes, SIZE_COLUMN_OPTIONS),
];

const VIEWS = {
  now: { columns: RATE_COLUMNS, sortBy: "Writes/s" },
  totals: { columns: TOTAL_COLUMNS, sortBy: "Writes" },
};
type View = keyof typeof VIEWS;

/** Each member counts from its own startup. */
function periodText(results: readonly MemberResult<ActivityResponse>[]): string {
  const periods = results.flatMap(({ member, data }) =>
    data ? `${member} ${shortDurationText(toNumber(data.uptime_ms))} ago` : [],
  );
  return `Including clients that have left, since each member started: ${periods.join(", ")}`;
}

function ClientTable(props: {
  readonly view: View;
  readonly clients: readonly ClientRow[];
  readonly update: UpdateThrottle;
}) {
  const { view, update } = props;
  const { columns, sortBy } = VIEWS[view];
  const clients = view === "now" ? props.clients.filter(isActive) : props.clients;
  // The button sends no duration, so the throttle lasts for the server's default of one hour.
  const actions: Column<ClientRow> = {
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
        </div>
      ),
  };
  return (
    <Table
      label="Clients"
      columns={mayChangeSettings.value ? [...columns, actions] : columns}
      rows={clients}
      rowKey={({ client }) => clientId(client)}
      sortBy={sortBy}
    />
  );
}

function limitText(rate: number, noun: string): string {
  if (rate < 0) return "–";
  return rate === 0 ? "Blocked" : `${countOf(rate, noun)} per second`;
}

const THROTTLE_COLUMNS: readonly Column<Throttle>[] = [
  { title: "Client", render: ({ selector }) => <ClientName client={selector} /> },
  { title: "Write limit", render: (row) => limitText(toNumber(row.writes_per_second), "write") },
  { title: "Read limit", render: (row) => limitText(toNumber(row.reads_per_second), "read") },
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
        columns={mayChangeSettings.value ? [...THROTTLE_COLUMNS, actions] : THROTTLE_COLUMNS}
        rows={props.throttles}
        rowKey={({ selector }) => clientId(selector)}
      />
    </Card>
  );
}
