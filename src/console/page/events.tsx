// The web console's log of cluster events, such as elections and backups, merged from all members.

import { useState } from "preact/hooks";
import { type MergedEvent, mergeEvents } from "../cluster-stats.ts";
import { formatTimestamp } from "../format.ts";
import { type EventsResponse, type HealthReport, toNumber } from "../messages.ts";
import { now } from "./api.ts";
import {
  Badge,
  Card,
  Choice,
  type Column,
  MissingMembers,
  PageHeader,
  Placeholder,
  QueryResult,
  Table,
} from "./components.tsx";
import { useMemberQuery } from "./queries.ts";

const EVENTS_QUERY = { method: "admin/events", intervalMs: 10_000 };
const RECENT_EVENT_COUNT = 5;

const FILTERS = [
  ["", "All"],
  ["peer", "Member failures"],
  ["quorum", "Quorum"],
  ["election", "Elections"],
  ["membership", "Membership"],
  ["compaction", "Compactions"],
  ["backup", "Backups"],
  ["maintenance", "Maintenance"],
] as const;

export function EventsPage({ health }: { readonly health: HealthReport }) {
  const [filter, setFilter] = useState<string>("");
  const query = useMemberQuery<EventsResponse>(health, EVENTS_QUERY);
  return (
    <>
      <PageHeader title="Events">
        <Choice label="Event type" options={FILTERS} value={filter} onChange={setFilter} />
      </PageHeader>
      <div class="card">
        <QueryResult query={query}>
          {(results) => (
            <>
              <MissingMembers results={results} />
              <EventTable
                events={mergeEvents(results).filter(({ kind }) => filter === "" || kind === filter)}
              />
            </>
          )}
        </QueryResult>
      </div>
      <p class="note">
        Each member keeps its last 50 events of each type, even across restarts. Auto-maintenance
        mode: {health.auto_maintenance}.
      </p>
    </>
  );
}

export function RecentEvents({ health }: { readonly health: HealthReport }) {
  const query = useMemberQuery<EventsResponse>(health, EVENTS_QUERY);
  return (
    <Card title="Recent events" aside={<a href="#/events">All events</a>}>
      <QueryResult query={query}>
        {(results) => <EventTable events={mergeEvents(results).slice(0, RECENT_EVENT_COUNT)} />}
      </QueryResult>
    </Card>
  );
}

const COLUMNS: readonly Column<MergedEvent>[] = [
  {
    title: "Time",
    class: "narrow",
    // `now` is a signal that ticks every second. `peek` reads it without rerendering on each tick.
    render: ({ unix_ms }) => formatTimestamp(toNumber(unix_ms), now.peek()),
  },
  {
    title: "Type",
    class: "narrow optional",
    render: ({ kind, failed }) => <Badge severity={failed ? "critical" : "neutral"}>{kind}</Badge>,
  },
  { title: "Member", class: "narrow", render: ({ member }) => member ?? "all" },
  { title: "Event", class: "wrap", render: ({ text }) => text },
];

function EventTable({ events }: { readonly events: readonly MergedEvent[] }) {
  if (events.length === 0) return <Placeholder>No events.</Placeholder>;
  const rowKey = ({ unix_ms, member, text }: MergedEvent) => `${unix_ms} ${member} ${text}`;
  return <Table label="Events" columns={COLUMNS} rows={events} rowKey={rowKey} />;
}
