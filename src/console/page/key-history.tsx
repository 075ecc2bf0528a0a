// The revision history of a key, with diffs.
//
// Reading a key at its mod revision minus one returns its previous version, so the history is
// walked backward until it reaches the compaction revision. If the key does not exist at some
// revision, it may have been deleted earlier. Finding that deletion requires a watch that replays
// the history. The replay is expensive, so it runs automatically only if the key does not exist
// now. If the key exists, the operator must request the replay.

import { useEffect, useRef, useState } from "preact/hooks";
import { diffWithContext } from "../diff.ts";
import { decodeBytes, type KeyValue, toNumber } from "../messages.ts";
import { availableFormats, formatValue } from "../value-text.ts";
import { canWrite } from "./api.ts";
import { ConfirmButton, Placeholder, Size } from "./components.tsx";
import { readKey, replayDeletions, restoreVersion } from "./kv.ts";
import { SecretMask } from "./secret-mask.tsx";

interface StoredVersion extends KeyValue {
  /** The revision at which it was read. Its mod revision may have been compacted. */
  readonly readRevision: number;
}

interface HistoryPage {
  /** Newest first. */
  readonly versions: readonly StoredVersion[];
  /** The revision at which to continue; undefined at the end of the history. */
  readonly next: number | undefined;
  /** True if the key does not exist at `next`. */
  readonly isAbsentAtNext: boolean;
}

const MAX_PAGE_VERSIONS = 10;
const MAX_PAGE_BASE64_BYTES = 4_000_000;

async function readHistoryPage(key: string, from: number): Promise<HistoryPage> {
  const versions: StoredVersion[] = [];
  let next = from;
  let bytes = 0;
  while (versions.length < MAX_PAGE_VERSIONS && bytes < MAX_PAGE_BASE64_BYTES) {
    let kv: KeyValue | undefined;
    try {
      kv = await readKey(key, next);
    } catch (error) {
      if (!/compacted/.test((error as Error).message)) throw error;
      return { versions, next: undefined, isAbsentAtNext: false };
    }
    if (kv === undefined) return { versions, next, isAbsentAtNext: true };
    versions.push({ ...kv, readRevision: next });
    bytes += kv.value?.length ?? 0;
    next = toNumber(kv.mod_revision) - 1;
  }
  return { versions, next, isAbsentAtNext: false };
}

/** Reads the versions before the key's last deletion at or before `revision`. */
async function readPageBeforeDeletion(
  key: string,
  revision: number,
  signal: AbortSignal,
): Promise<HistoryPage> {
  let deletedAt: number | undefined;
  for await (const deletion of replayDeletions({ key }, signal)) {
    if (deletion.revision > revision) break;
    deletedAt = deletion.revision;
  }
  if (deletedAt === undefined) return { versions: [], next: undefined, isAbsentAtNext: true };
  return readHistoryPage(key, deletedAt - 1);
}

export function KeyHistory(props: {
  /** The key. Preact reserves the prop name `key`. */
  readonly name: string;
  readonly current: KeyValue | undefined;
  /** The store's revision when `current` was read. */
  readonly revision: number;
  readonly onWrite: () => void;
}) {
  const { name, current, revision, onWrite } = props;
  const [history, setHistory] = useState<HistoryPage>();
  const [error, setError] = useState<Error>();
  const [isBusy, setBusy] = useState(false);
  const controller = useRef(new AbortController());
  const loadMore = async ({ versions, next, isAbsentAtNext }: HistoryPage): Promise<void> => {
    const { signal } = controller.current;
    setBusy(true);
    const page = await (isAbsentAtNext
      ? readPageBeforeDeletion(name, next!, signal)
      : readHistoryPage(name, next!)
    ).catch((reason: Error) => reason);
    if (signal.aborted) return;
    setError(page instanceof Error ? page : undefined);
    if (!(page instanceof Error))
      setHistory({ ...page, versions: [...versions, ...page.versions] });
    setBusy(false);
  };
  useEffect(() => {
    controller.current = new AbortController();
    void loadMore({ versions: [], next: revision, isAbsentAtNext: current === undefined });
    return () => controller.current.abort();
  }, [name, current?.mod_revision]);
  if (error !== undefined) return <Placeholder>{error.message}</Placeholder>;
  if (history === undefined) return <Placeholder>Searching the history…</Placeholder>;
  const { versions, next, isAbsentAtNext } = history;
  const moreLabel = isAbsentAtNext ? "Search for deleted versions" : "Show older versions";
  return (
    <>
      <ol class="versions">
        {versions.map((kv, i) => (
          <Version
            key={kv.mod_revision}
            kv={kv}
            previous={versions[i + 1]}
            isCurrent={kv.mod_revision === current?.mod_revision}
            canDiff={i < versions.length - 1 || next === undefined || isAbsentAtNext}
            onRestore={() => restoreVersion(kv, kv.readRevision, current).then(onWrite)}
          />
        ))}
      </ol>
      {next === undefined ? (
        <p class="note">There are no older versions, or they have been compacted.</p>
      ) : (
        <button type="button" class="link" disabled={isBusy} onClick={() => loadMore(history)}>
          {isBusy ? "Searching…" : moreLabel}
        </button>
      )}
    </>
  );
}

function Version(props: {
  readonly kv: KeyValue;
  readonly previous: KeyValue | undefined;
  readonly isCurrent: boolean;
  /** False if the previous version has not been loaded yet. */
  readonly canDiff: boolean;
  readonly onRestore: () => Promise<void>;
}) {
  const { kv, previous, isCurrent, canDiff, onRestore } = props;
  const [isOpen, setOpen] = useState(false);
  return (
    <li>
      <details onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>
          Revision {kv.mod_revision}{" "}
          <span class="note">
            <Size bytes={atob(kv.value ?? "").length} />
            {isCurrent && ", current"}
          </span>
        </summary>
        {isOpen && !canDiff && <p class="note">Load older versions to see the diff.</p>}
        {isOpen && canDiff && (
          <SecretMask values={[kv.value, previous?.value]}>
            <Diff kv={kv} previous={previous} />
          </SecretMask>
        )}
        {!isCurrent && canWrite.value && (
          <div class="actions">
            <ConfirmButton
              label="Restore"
              question="Write this value as a new revision?"
              onConfirm={onRestore}
            />
          </div>
        )}
      </details>
    </li>
  );
}

const LINE_CLASSES = { "+": "added", "-": "removed", " ": "", "…": "note" };

function Diff(props: { readonly kv: KeyValue; readonly previous: KeyValue | undefined }) {
  const { kv, previous } = props;
  const [after, before] = [decodeBytes(kv.value), decodeBytes(previous?.value)];
  const best = availableFormats(after)[0]!;
  const format = previous === undefined || availableFormats(before).includes(best) ? best : "Hex";
  const beforeText = previous === undefined ? "" : formatValue(before, format);
  const lines = diffWithContext(beforeText, formatValue(after, format));
  if (lines === undefined) return <p class="note">The diff is too large to display.</p>;
  if (!lines.some(({ sign }) => sign === "+" || sign === "-")) {
    return <p class="note">The value is unchanged.</p>;
  }
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it
    <pre class="diff" tabIndex={0}>
      {lines.map(({ sign, text }, i) => (
        <span key={i} class={LINE_CLASSES[sign]}>{`${sign} ${text}\n`}</span>
      ))}
    </pre>
  );
}
