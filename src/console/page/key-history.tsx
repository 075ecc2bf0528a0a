// The revision history of a key (client/history.ts), with diffs.
//
// The list consists of the events that have been loaded, and of gaps. A write to the key adds a gap
// at the top, and a full page leaves one below it. Loading a gap replaces only that row, so the rest
// of the list keeps its state, and a gap that failed can be loaded again.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { findTimes, type HistoryEvent, historyEndText, readHistory } from "../../client/history.ts";
import { mayWriteKey } from "../access.ts";
import { formatTimeWindow } from "../format.ts";
import { decodeKey, hexId, type KeyValue } from "../messages.ts";
import { Choice, ConfirmButton, ErrorMessage, Placeholder, Size } from "./components.tsx";
import { historySource, restoreVersion, revisionAt } from "./kv.ts";
import { OldLease } from "./old-lease.tsx";
import { isAllowed } from "./permissions.ts";
import { SecretMask } from "./secret-mask.tsx";
import { DiffView, ValueView } from "./value-view.tsx";

/** The revisions in (after, upTo], which have not been loaded. */
interface Gap {
  readonly kind: "gap";
  readonly upTo: number;
  readonly after: number;
  readonly error?: string;
}

type Row =
  | HistoryEvent<KeyValue>
  | Gap
  | { readonly kind: "compaction"; readonly revision: number };

const MAX_PAGE_EVENTS = 10;
const MAX_PAGE_BASE64_BYTES = 4_000_000;
/** Beyond this number of rows, new changes load only on request, because a key can change forever. */
const MAX_FOLLOWED_ROWS = 100;

/** Loads the history and follows it up to `upTo`. Rows are newest first. */
function useHistory(name: string, upTo: number) {
  const [rows, setRows] = useState<readonly Row[]>([]);
  const [times, setTimes] = useState<ReadonlyMap<number, string>>(new Map());
  const [loading, setLoading] = useState<Gap>();
  const coveredRevision = useRef(0);
  const [controller] = useState(() => new AbortController());
  useEffect(() => () => controller.abort(), []);
  const { signal } = controller;
  const date = async (events: readonly HistoryEvent<KeyValue>[]): Promise<void> => {
    // The times need a quorum, and the history is useful without them.
    const found = await findTimes(events, (revision) => revisionAt({ revision }, signal)).catch(
      () => undefined,
    );
    const texts = events.map(({ revision }): [number, string] => {
      const samples = found?.get(revision);
      if (samples === undefined) return [revision, "time unknown"];
      const { sampleUnixMs: after_unix_ms, nextSampleUnixMs: before_unix_ms } = samples;
      return [revision, formatTimeWindow({ after_unix_ms, before_unix_ms }, Date.now())];
    });
    setTimes((old) => new Map([...old, ...texts]));
  };
  const load = async (gap: Gap): Promise<void> => {
    setLoading(gap);
    const bounds = { ...gap, maxEvents: MAX_PAGE_EVENTS, maxBytes: MAX_PAGE_BASE64_BYTES };
    const found = await readHistory(historySource(name, signal), bounds).then(
      ({ events, end }): Row[] => {
        void date(events);
        if (end.kind === "limit")
          return [...events, { kind: "gap", upTo: end.upTo, after: gap.after }];
        return end.kind === "compaction" ? [...events, end] : [...events];
      },
      ({ message }: Error) => [{ ...gap, error: message }],
    );
    setRows((old) => old.flatMap((row) => (row === gap ? found : [row])));
    setLoading(undefined);
  };
  useEffect(() => {
    if (upTo === coveredRevision.current || loading !== undefined) return;
    // The revision is lower than before if the cluster has been restored.
    const kept = upTo > coveredRevision.current ? rows : [];
    const [top] = kept;
    const after = top === undefined ? 0 : top.kind === "gap" ? top.after : coveredRevision.current;
    const gap: Gap = { kind: "gap", upTo, after };
    coveredRevision.current = upTo;
    setRows([gap, ...kept.slice(top?.kind === "gap" ? 1 : 0)]);
    if (kept.length < MAX_FOLLOWED_ROWS) void load(gap);
  }, [upTo, loading]);
  return { rows, times, loading, load };
}

export function KeyHistory(props: {
  /** The key. Preact reserves the prop name `key`. */
  readonly name: string;
  readonly current: KeyValue | undefined;
  /** The store's revision when `current` was read. */
  readonly revision: number;
}) {
  const { name, current, revision } = props;
  // The key may have been written long before a compaction, so it is read at the store's revision.
  const upTo = useMemo(() => revision, [current?.mod_revision ?? -revision]);
  const { rows, times, loading, load } = useHistory(name, upTo);
  const renderRow = (row: Row, i: number) => {
    switch (row.kind) {
      case "gap":
        // A refresh must not make the list jump.
        if (row === loading && i === 0 && rows.length > 1) return null;
        return (
          <li key={`gap ${row.after}`}>
            <ErrorMessage message={row.error && `The list is incomplete. ${row.error}`} />
            <button
              type="button"
              class="link"
              disabled={loading !== undefined}
              onClick={() => load(row)}
            >
              {row === loading ? "Searching the history…" : gapLabel(row)}
            </button>
          </li>
        );
      case "compaction":
        return (
          <li key={`end ${rows.length - i}`} class="deletion note">
            {historyEndText(row.revision)}
          </li>
        );
      case "delete":
        return (
          <li key={row.revision} class="deletion">
            Revision {row.revision} <span class="note">deleted</span>
            <Time text={times.get(row.revision)} />
          </li>
        );
      case "put": {
        const previous = rows[i + 1];
        return (
          <Version
            key={row.revision}
            kv={row.version}
            time={times.get(row.revision)}
            previous={previous?.kind === "put" ? previous.version : undefined}
            readRevision={row.readRevision}
            current={current}
            isLastLoaded={previous?.kind === "gap"}
          />
        );
      }
    }
  };
  return (
    <>
      <ol class="versions">{rows.map(renderRow)}</ol>
      <p class="note">
        Times are approximate. To find out who made a change, search the audit log for its revision.
      </p>
    </>
  );
}

function gapLabel({ after, error }: Gap): string {
  if (error !== undefined) return "Try again";
  return after === 0 ? "Show older versions" : "Show the changes that are missing here";
}

function Time({ text }: { readonly text: string | undefined }) {
  return <span class="note time">{text}</span>;
}

interface RestoreProps {
  readonly kv: KeyValue;
  /** The revision at which `kv` was read. */
  readonly readRevision: number;
  readonly current: KeyValue | undefined;
}

interface VersionProps extends RestoreProps {
  readonly time: string | undefined;
  /** Undefined if `kv` created the key, or if the version before it is not available. */
  readonly previous: KeyValue | undefined;
  /** True if older versions have not been loaded yet. */
  readonly isLastLoaded: boolean;
}

function Version(props: VersionProps) {
  const { kv, previous, current } = props;
  const [isOpen, setOpen] = useState(false);
  const isCurrent = kv.mod_revision === current?.mod_revision;
  return (
    <li>
      <details onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>
          Revision {kv.mod_revision}{" "}
          <span class="note">
            <Size bytes={atob(kv.value ?? "").length} />
            {kv.lease !== undefined && `, lease ${hexId(kv.lease)}`}
            {isCurrent && ", current"}
          </span>
          <Time text={props.time} />
        </summary>
        {isOpen && (
          <SecretMask values={[kv.value, previous?.value]}>
            <VersionContent {...props} />
          </SecretMask>
        )}
        {isOpen && !isCurrent && isAllowed(mayWriteKey, decodeKey(kv.key)) && (
          <div class="actions">
            <Restore {...props} />
          </div>
        )}
      </details>
    </li>
  );
}

const VIEWS = [
  ["diff", "Changes"],
  ["value", "Full value"],
] as const;

function VersionContent({ kv, previous, isLastLoaded }: VersionProps) {
  const [view, setView] = useState<"diff" | "value">("diff");
  if (previous === undefined) {
    const missing = isLastLoaded
      ? "Load older versions to see the changes."
      : "The changes are unknown, because the previous version has been compacted.";
    return (
      <>
        <Placeholder>{kv.version === "1" ? "This revision created the key." : missing}</Placeholder>
        <ValueView base64={kv.value} />
      </>
    );
  }
  return (
    <>
      <div class="toolbar">
        <Choice label="Version view" options={VIEWS} value={view} onChange={setView} />
      </div>
      {view === "diff" ? (
        <DiffView before={previous.value} after={kv.value} />
      ) : (
        <ValueView base64={kv.value} />
      )}
    </>
  );
}

/** An existing key keeps its lease. A deleted key gets its old lease back, if that is alive. */
function Restore(props: RestoreProps) {
  const { kv, current } = props;
  if (current === undefined) {
    return (
      <OldLease kv={kv}>
        {(lease, note) => <RestoreButton {...props} lease={lease} leaseNote={note} />}
      </OldLease>
    );
  }
  const keptLease = current.lease;
  const leaseNote =
    keptLease !== undefined
      ? `The key keeps its current lease, ${hexId(keptLease)}.`
      : kv.lease === undefined
        ? ""
        : "The key stays without a lease, so it will never expire.";
  return <RestoreButton {...props} lease={undefined} leaseNote={leaseNote} />;
}

function RestoreButton(
  props: RestoreProps & { readonly lease: string | undefined; readonly leaseNote: string },
) {
  const { kv, readRevision, current, lease, leaseNote } = props;
  return (
    <ConfirmButton
      label="Restore"
      question={`Write this value as a new revision? ${leaseNote}`}
      onConfirm={() => restoreVersion(kv, readRevision, { expected: current, lease })}
    />
  );
}
