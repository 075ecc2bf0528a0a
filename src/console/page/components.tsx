// Components that several pages share.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { humanSize } from "../../base/human-size.ts";
import type { MemberResult } from "../cluster-stats.ts";
import { formatCount, formatTimestamp } from "../format.ts";
import { parentPrefixes } from "../key-tree.ts";
import type { ClientSelector } from "../messages.ts";
import { encodeUrlKey, formatKey, parseKey } from "../value-text.ts";
import type { Query } from "./queries.ts";

export function PageHeader(props: {
  readonly title: string;
  readonly children?: ComponentChildren;
}) {
  return (
    <div class="page-header">
      <h1>{props.title}</h1>
      {props.children}
    </div>
  );
}

export function Card(props: {
  readonly title: string;
  readonly aside?: ComponentChildren;
  readonly children: ComponentChildren;
}) {
  return (
    <section class="card">
      <div class="card-header">
        <h2>{props.title}</h2>
        {props.aside !== undefined && <div class="note">{props.aside}</div>}
      </div>
      {props.children}
    </section>
  );
}

/** Renders the query's data, marked if it is outdated, or else its error or a loading message. */
export function QueryResult<T>(props: {
  readonly query: Query<T>;
  readonly children: (data: T) => ComponentChildren;
}) {
  const { data, error } = props.query;
  if (data === undefined) {
    return (
      <Placeholder>
        {error?.message ?? "Loading…"}
        {error !== undefined && <RetryButton query={props.query} />}
      </Placeholder>
    );
  }
  return (
    <>
      <OutdatedNotice query={props.query} />
      {props.children(data)}
    </>
  );
}

export function OutdatedNotice({ query }: { readonly query: Query<unknown> }) {
  const { error, updatedMs } = query;
  if (error === undefined || updatedMs === undefined) return null;
  return (
    <p class="outdated" role="status">
      Outdated: last updated at {formatTimestamp(updatedMs, Date.now())}. {error.message}
      <RetryButton query={query} />
    </p>
  );
}

function RetryButton({ query }: { readonly query: Query<unknown> }) {
  return (
    <button type="button" class="link" onClick={query.refresh}>
      Try again
    </button>
  );
}

/** Dates a list that is too costly to refresh often. `unixMs` is undefined while it is loading. */
export function AsOf(props: {
  readonly unixMs: number | undefined;
  readonly onRefresh: () => void;
}) {
  if (props.unixMs === undefined) return null;
  return (
    <p class="note">
      As of {formatTimestamp(props.unixMs, Date.now())}
      <button type="button" class="link" onClick={props.onRefresh}>
        Refresh
      </button>
    </p>
  );
}

export function Placeholder({ children }: { readonly children: ComponentChildren }) {
  return <p class="placeholder">{children}</p>;
}

/** Names the members whose data is missing from a cluster-wide view. */
export function MissingMembers({
  results,
}: {
  readonly results: readonly MemberResult<unknown>[];
}) {
  return (
    <>
      {results
        .filter(({ data }) => data === undefined)
        .map(({ member, error }) => (
          <p key={member} class="missing">
            No data from {member}. {error}
          </p>
        ))}
    </>
  );
}

export type Severity = "healthy" | "warning" | "critical" | "neutral";

export function severityOf(level: string | undefined): Severity {
  if (level === "NOTICE") return "neutral";
  if (level === "CRITICAL") return "critical";
  return level === "WARNING" || level === "DEGRADED" ? "warning" : "healthy";
}

export function Badge(props: {
  readonly severity: Severity;
  readonly children: ComponentChildren;
}) {
  return <span class={`badge ${props.severity}`}>{props.children}</span>;
}

/** A row of buttons of which one is selected (a segmented control). */
export function Choice<T extends string>(props: {
  readonly label: string;
  readonly options: readonly (readonly [value: T, label: string])[];
  readonly value: T;
  readonly onChange: (value: T) => void;
}) {
  return (
    <fieldset class="choice" aria-label={props.label}>
      {props.options.map(([value, label]) => (
        <button
          key={value}
          type="button"
          aria-pressed={value === props.value}
          onClick={() => props.onChange(value)}
        >
          {label}
        </button>
      ))}
    </fieldset>
  );
}

export interface Column<Row> {
  readonly title: string;
  readonly render: (row: Row) => ComponentChildren;
  /** Makes the column sortable, in descending order. */
  readonly sortValue?: (row: Row) => number;
  /** CSS classes: "number" aligns right, and "optional" hides the column on a phone. */
  readonly class?: string;
}

/** Returns a sortable, right-aligned column that shows a dash for 0. */
export function numberColumn<Row>(
  title: string,
  value: (row: Row) => number,
  { format = formatCount, hideOnMobile = false } = {},
): Column<Row> {
  return {
    title,
    render: (row) => (value(row) === 0 ? "–" : format(value(row))),
    sortValue: value,
    class: hideOnMobile ? "number optional" : "number",
  };
}

const ROWS_PER_PAGE = 100;

export function Table<Row>(props: {
  readonly label: string;
  readonly columns: readonly Column<Row>[];
  readonly rows: readonly Row[];
  readonly rowKey: (row: Row) => string;
  /** The title of the column to sort by initially. Without it, the table is not sortable. */
  readonly sortBy?: string;
  /** Shown instead of a table without rows. */
  readonly empty?: string;
}) {
  const { label, columns, rowKey } = props;
  const [sortBy, setSortBy] = useState(props.sortBy);
  const [limit, setLimit] = useState(ROWS_PER_PAGE);
  const sortKeyOf = columns.find(({ title }) => title === sortBy)?.sortValue;
  const rows = sortKeyOf ? props.rows.toSorted((a, b) => sortKeyOf(b) - sortKeyOf(a)) : props.rows;
  if (rows.length === 0 && props.empty) return <Placeholder>{props.empty}</Placeholder>;
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it
    <div class="table" tabIndex={0}>
      <table aria-label={label}>
        <thead>
          <tr>
            {columns.map(({ title, sortValue, class: className }) => (
              <th
                key={title}
                class={className}
                aria-sort={title === sortBy ? "descending" : undefined}
              >
                {sortValue && sortBy !== undefined ? (
                  <button type="button" onClick={() => setSortBy(title)}>
                    {title}
                  </button>
                ) : (
                  title
                )}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.slice(0, limit).map((row) => (
            <tr key={rowKey(row)}>
              {columns.map(({ title, render, class: className }) => (
                <td key={title} class={className}>
                  {render(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > limit && (
        <button type="button" class="link" onClick={() => setLimit(limit + ROWS_PER_PAGE)}>
          Show more ({formatCount(rows.length - limit)} remaining)
        </button>
      )}
    </div>
  );
}

/** Shows a client's most specific identifier, followed by the others. */
export function ClientName({ client }: { readonly client: ClientSelector | undefined }) {
  const identifiers = [client?.user, client?.certificate_name, client?.address, client?.agent];
  const [name = "Other clients", ...rest] = identifiers.filter(Boolean);
  return (
    <div class="client">
      <strong>{name}</strong>
      <div class="note">{rest.join(" · ")}</div>
    </div>
  );
}

/** Returns the URL of a page for a key or prefix, which may contain any bytes. */
export function pageUrl(page: string, key: string): string {
  return `#/${page}/${encodeUrlKey(key)}`;
}

/** A field for the prefix that a page shows. The prefix is kept in the URL. */
export function PrefixForm({ page, prefix }: { readonly page: string; readonly prefix: string }) {
  const submit = (event: SubmitEvent): void => {
    event.preventDefault();
    const text = new FormData(event.currentTarget as HTMLFormElement).get("prefix");
    location.hash = pageUrl(page, parseKey(String(text)));
  };
  return (
    <form key={prefix} class="search actions" onSubmit={submit}>
      <input
        name="prefix"
        class="search code"
        placeholder="Key prefix"
        aria-label="Key prefix"
        spellcheck={false}
        autocomplete="off"
        defaultValue={formatKey(prefix)}
      />
      <button type="submit">Show</button>
    </form>
  );
}

/** Links to each parent prefix of a key or prefix. */
export function Breadcrumbs({ name, page }: { readonly name: string; readonly page: string }) {
  const parents = parentPrefixes(name);
  return (
    <nav class="breadcrumbs" aria-label="Prefix">
      <a href={`#/${page}`}>All keys</a>
      {parents.map((parent, i) => (
        <a key={parent} class="code" href={pageUrl(page, parent)}>
          {formatKey(parent.slice(parents[i - 1]?.length ?? 0))}
        </a>
      ))}
      {name.endsWith("/") && (
        <span class="code">{formatKey(name.slice(parents.at(-1)?.length ?? 0))}</span>
      )}
    </nav>
  );
}

/** Links to a key or prefix in the key browser. */
export function KeyLink({ name }: { readonly name: string }) {
  const isPrefix = name === "" || name.endsWith("/");
  return (
    <a class="code" href={pageUrl(isPrefix ? "keys" : "keys/at", name)}>
      {formatKey(name)}
    </a>
  );
}

export function Size({ bytes }: { readonly bytes: number }) {
  return <span title={`${formatCount(bytes)} bytes`}>{humanSize(Math.max(0, bytes))}</span>;
}

/** A bar for a fraction from 0 to 1. It is decorative, so show the value as text too. */
export function Meter(props: { readonly fraction: number; readonly severity?: Severity }) {
  return (
    <span class={`meter ${props.severity ?? ""}`} aria-hidden="true">
      <span style={{ width: `${Math.min(1, props.fraction) * 100}%` }} />
    </span>
  );
}

const COPY_FEEDBACK_MS = 1500;

export function CopyButton(props: { readonly text: string; readonly label?: string }) {
  const { text, label = "Copy" } = props;
  const [isCopied, setCopied] = useState(false);
  const copy = async (): Promise<void> => {
    await copyToClipboard(text);
    setCopied(true);
    setTimeout(() => setCopied(false), COPY_FEEDBACK_MS);
  };
  return (
    <button type="button" class="link" onClick={copy}>
      {isCopied ? "Copied" : label}
    </button>
  );
}

async function copyToClipboard(text: string): Promise<void> {
  if (navigator.clipboard !== undefined) return navigator.clipboard.writeText(text);
  // The Clipboard API is available only over TLS and on localhost. Copying from a hidden field
  // would lose carriage returns.
  const setText = (event: ClipboardEvent): void => {
    event.clipboardData!.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", setText);
  document.execCommand("copy");
  document.removeEventListener("copy", setText);
}

interface Confirmation {
  readonly question: string;
  readonly onConfirm: () => Promise<void>;
}

/**
 * A button that asks for confirmation. It captures `question` and `onConfirm` on the first click,
 * so that a background refresh cannot change what the operator confirms.
 */
export function ConfirmButton(props: Confirmation & { readonly label: string }) {
  const [pending, setPending] = useState<Confirmation>();
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<string>();
  const confirm = async ({ onConfirm }: Confirmation): Promise<void> => {
    setPending(undefined);
    setError(undefined);
    setBusy(true);
    await onConfirm().catch(({ message }: Error) => setError(message));
    setBusy(false);
  };
  if (pending !== undefined) {
    return (
      <span class="confirm" role="alertdialog" aria-label={pending.question}>
        {pending.question}
        <button type="button" class="danger" onClick={() => confirm(pending)}>
          {props.label}
        </button>
        <button type="button" onClick={() => setPending(undefined)}>
          Cancel
        </button>
      </span>
    );
  }
  return (
    <>
      <button type="button" disabled={isBusy} onClick={() => setPending(props)}>
        {props.label}
      </button>
      <ErrorMessage message={error} />
    </>
  );
}

export function ErrorMessage({ message }: { readonly message: string | undefined }) {
  if (message === undefined) return null;
  return (
    <span class="error" role="alert">
      {message}
    </span>
  );
}
