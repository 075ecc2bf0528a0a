// The backups page: the full backups and the restorable times at each member's destination.

import type { MemberResult } from "../cluster-stats.ts";
import { formatCount, formatTimestamp } from "../format.ts";
import { type HealthReport, hexId, type Int64, toNumber } from "../messages.ts";
import {
  AsOf,
  Badge,
  Card,
  type Column,
  MissingMembers,
  PageHeader,
  Placeholder,
  QueryResult,
  Size,
  Table,
} from "./components.tsx";
import { useMemberQuery } from "./queries.ts";

interface Backup {
  readonly name: string;
  readonly unix_ms: Int64;
  readonly revision?: Int64;
  readonly size_bytes?: Int64;
  readonly state?: string;
  readonly verified_size_bytes?: Int64;
  readonly cluster_id?: Int64;
  readonly recipients?: string;
}

interface Period {
  readonly timeline: string;
  readonly from_unix_ms: Int64;
  readonly to_unix_ms: Int64;
  readonly cluster_id?: Int64;
  readonly recipients?: string;
}

interface BackupList {
  readonly location?: string;
  readonly backups?: readonly Backup[];
  readonly periods?: readonly Period[];
  readonly omissions?: readonly string[];
}

/** S3 charges for every listing. */
const POLL_MS = 60_000;

const time = (unixMs: Int64): string => formatTimestamp(toNumber(unixMs), Date.now());

const KEY_COLUMN: Column<Backup | Period> = {
  title: "Key",
  class: "code wrap optional",
  render: ({ recipients = "none" }) => recipients,
};

const PERIOD_COLUMNS: readonly Column<Period>[] = [
  { title: "Restorable from", class: "share", render: (row) => time(row.from_unix_ms) },
  { title: "To", class: "share", render: (row) => time(row.to_unix_ms) },
  { title: "Timeline", class: "code wrap", render: ({ timeline }) => timeline },
  KEY_COLUMN,
];

const BACKUP_COLUMNS: readonly Column<Backup>[] = [
  {
    title: "Full backup",
    class: "wrap",
    render: ({ unix_ms, name }) => (
      <>
        {time(unix_ms)}
        <div class="code note file">{name}</div>
      </>
    ),
  },
  { title: "State", class: "wrap", render: (backup) => <BackupState backup={backup} /> },
  {
    title: "Size",
    class: "number optional",
    render: ({ state, size_bytes }) =>
      state === undefined || toNumber(size_bytes) < 0 ? "–" : <Size bytes={toNumber(size_bytes)} />,
  },
  { title: "Revision", class: "number optional", render: ({ revision }) => toNumber(revision) },
  KEY_COLUMN,
];

function BackupState({ backup }: { readonly backup: Backup }) {
  const verifiedBytes = toNumber(backup.verified_size_bytes);
  if (backup.state === "verified") return <Badge severity="healthy">Verified when written</Badge>;
  if (backup.state !== "corrupted") return <Badge severity="neutral">Not checked</Badge>;
  return (
    <>
      <Badge severity="critical">Corrupted</Badge>
      <div class="note">
        {verifiedBytes > 0 ? `Written with ${formatCount(verifiedBytes)} bytes` : "Empty file"}
      </div>
    </>
  );
}

export function BackupsPage({ health }: { readonly health: HealthReport }) {
  const query = useMemberQuery<BackupList>(health, {
    method: "admin/backup/list",
    intervalMs: POLL_MS,
  });
  return (
    <>
      <PageHeader title="Backups">
        <span class="note">
          The state is based on the file size. To test the content, run{" "}
          <code>etcdutl backup verify</code>.
        </span>
        <AsOf unixMs={query.updatedMs} onRefresh={query.refresh} />
      </PageHeader>
      <QueryResult query={query}>
        {(results) => (
          <>
            <MissingMembers results={results} />
            {byDestination(results).map(({ member, list }) => (
              <Destination
                key={member}
                member={member}
                list={list}
                clusterId={health.header?.cluster_id}
              />
            ))}
          </>
        )}
      </QueryResult>
    </>
  );
}

/**
 * Members that share a destination share a card. Equal paths on different hosts are told apart by
 * their files, whose names are unique. The lists need not be equal, because they are not taken at
 * the same instant.
 */
function byDestination(results: readonly MemberResult<BackupList>[]) {
  const cards: { member: string; readonly list: BackupList }[] = [];
  for (const { member, data } of results) {
    if (data === undefined) continue;
    const names = new Set(data.backups?.map(({ name }) => name));
    const card = cards.find(
      ({ list }) =>
        list.location === data.location && list.backups?.some(({ name }) => names.has(name)),
    );
    if (card === undefined) cards.push({ member, list: data });
    else card.member += `, ${member}`;
  }
  return cards;
}

function Destination(props: {
  readonly member: string;
  readonly list: BackupList;
  readonly clusterId: Int64;
}) {
  const { member, clusterId } = props;
  const { location, backups = [], periods = [], omissions = [] } = props.list;
  if (location === undefined) {
    return (
      <Card title={member}>
        <Placeholder>This member takes no backups, because it has no --backup-dir.</Placeholder>
      </Card>
    );
  }
  // A member that runs an older version does not send the ID.
  const clusterOf = ({ cluster_id = clusterId }: Backup | Period): Int64 => cluster_id;
  const renderCluster = (id: Int64) => {
    const owner = id === clusterId ? member : `cluster ${hexId(id)} at ${member}`;
    return (
      <section key={id}>
        {id !== clusterId && <h3 class="foreign">Backups of another cluster, {hexId(id)}</h3>}
        <Table
          label={`Restorable times of ${owner}`}
          columns={PERIOD_COLUMNS}
          rows={periods.filter((period) => clusterOf(period) === id)}
          rowKey={(row) => `${row.timeline} ${row.from_unix_ms} ${row.recipients}`}
          empty="No time between full backups can be restored. That needs --backup-continuous and an intact full backup."
        />
        <Table
          label={`Full backups of ${owner}`}
          columns={BACKUP_COLUMNS}
          rows={backups.filter((backup) => clusterOf(backup) === id)}
          rowKey={({ name }) => name}
          empty="No full backups."
        />
      </section>
    );
  };
  return (
    <Card title={member} aside={<div class="code path">{location}</div>}>
      {omissions.map((text) => (
        <p key={text} class="missing path">
          {text}
        </p>
      ))}
      {[...new Set([clusterId, ...backups.map(clusterOf)])].map(renderCluster)}
    </Card>
  );
}
