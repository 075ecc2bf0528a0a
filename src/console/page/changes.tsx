// The changes page: the revisions that changed a prefix, and the command that reverts each.

import { useState } from "preact/hooks";
import { historyEndText, revertCommandText } from "../../client/history.ts";
import { mayReadAll, prefixRange } from "../access.ts";
import { formatTimeWindow } from "../format.ts";
import { prefixEnd } from "../key-tree.ts";
import { type Change, type ChangesResponse, decodeKey, toNumber } from "../messages.ts";
import { bytesOf, decodeText, decodeUrlKey, formatKey } from "../value-text.ts";
import { user } from "./api.ts";
import {
  Card,
  Choice,
  type Column,
  CopyButton,
  KeyLink,
  numberColumn,
  PageHeader,
  Placeholder,
  PrefixForm,
  pageUrl,
  QueryResult,
  Table,
} from "./components.tsx";
import { permittedParts } from "./kv.ts";
import { access } from "./permissions.ts";
import { useQuery } from "./queries.ts";

/** Each poll visits every key under the prefix. */
const POLL_MS = 60_000;
const ROWS_PER_PAGE = 25;

export function ChangesPage({ subpath }: { readonly subpath: string }) {
  const prefix = decodeUrlKey(subpath);
  const [filter, setFilter] = useState<"all" | "deletes">("all");
  return (
    <>
      <PageHeader title="Changes">
        <PrefixForm page="changes" prefix={prefix} />
        <Choice
          label="Kind"
          options={[
            ["all", "All"],
            ["deletes", "Deletions"],
          ]}
          value={filter}
          onChange={setFilter}
        />
      </PageHeader>
      {access.value === undefined || mayReadAll(access.value, prefix) ? (
        <ChangeList
          key={`${filter} ${prefix}`}
          prefix={prefix}
          deletesOnly={filter === "deletes"}
        />
      ) : (
        <ReadablePrefixes />
      )}
    </>
  );
}

/** Listing changes requires permission to read the whole prefix. */
function ReadablePrefixes() {
  const prefixes = permittedParts(prefixRange(""))
    .filter(({ key, rangeEnd }) => rangeEnd === prefixEnd(key))
    .map(({ key }) => key);
  return (
    <Card title={`Choose a prefix that user ${user.value} can read`}>
      {prefixes.length === 0 && <Placeholder>This user can read no whole prefix.</Placeholder>}
      <ul class="entries">
        {prefixes.map((prefix) => (
          <li key={prefix}>
            <a class="code" href={pageUrl("changes", prefix)}>
              {formatKey(prefix)}
            </a>
          </li>
        ))}
      </ul>
    </Card>
  );
}

function ChangeList({
  prefix,
  deletesOnly,
}: {
  readonly prefix: string;
  readonly deletesOnly: boolean;
}) {
  const [upTo, setUpTo] = useState(0);
  const range = { key: btoa(prefix || "\0"), range_end: btoa(prefixEnd(prefix)) };
  const request = { ...range, revision: upTo, limit: ROWS_PER_PAGE, deletes_only: deletesOnly };
  const query = useQuery<ChangesResponse>("admin/changes", request, POLL_MS);
  const showLatest = (): void => (upTo === 0 ? query.refresh() : setUpTo(0));
  return (
    <Card
      title="Revisions, newest first"
      aside={
        <button type="button" class="link" onClick={showLatest}>
          Show latest
        </button>
      }
    >
      <QueryResult query={query}>
        {({ changes = [], more, compact_revision: compacted }) => (
          <>
            <Table
              label="Changes"
              columns={columnsFor(prefix)}
              rows={changes}
              rowKey={({ revision }) => revision}
              empty="The history has no such changes under this prefix."
            />
            {more && (
              <button
                type="button"
                class="link"
                onClick={() => setUpTo(toNumber(changes.at(-1)!.revision) - 1)}
              >
                Show earlier
              </button>
            )}
            {!more && compacted !== undefined && (
              <p class="note">{historyEndText(toNumber(compacted))}</p>
            )}
          </>
        )}
      </QueryResult>
    </Card>
  );
}

function columnsFor(prefix: string): Column<Change>[] {
  const prefixText = decodeText(bytesOf(prefix)) ?? "";
  const revert: Column<Change> = {
    title: "Revert command",
    class: "wrap optional",
    render: (row) => {
      const command = revertCommandText(prefixText, {
        revision: toNumber(row.revision),
        puts: toNumber(row.puts),
      });
      return (
        <>
          <code>{command}</code> <CopyButton text={command} />
        </>
      );
    },
  };
  return [
    { title: "Revision", render: ({ revision }) => revision },
    { title: "Time", render: ({ time }) => formatTimeWindow(time, Date.now()) },
    numberColumn("Puts", ({ puts }) => toNumber(puts)),
    numberColumn("Deletes", ({ deletes }) => toNumber(deletes)),
    {
      title: "First key",
      class: "wrap optional",
      render: (row) => <KeyLink name={decodeKey(row.first_key)} />,
    },
    // Without a prefix, the command would revert every application's keys. A binary prefix cannot
    // be copied as text.
    ...(prefixText === "" ? [] : [revert]),
  ];
}
