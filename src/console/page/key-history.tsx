// The revision history of a key (client/history.ts), with diffs.
//
// The search for deletions is expensive, so it runs automatically only if the key does not exist
// now. If the key exists, the operator must request it.

import { useEffect, useRef, useState } from "preact/hooks";
import {
  type HistoryEvent,
  type HistoryStep,
  historyEndText,
  walkHistory,
} from "../../client/history.ts";
import { diffWithContext } from "../diff.ts";
import { decodeBytes, type KeyValue, toNumber } from "../messages.ts";
import { availableFormats, formatValue } from "../value-text.ts";
import { canWrite } from "./api.ts";
import { ConfirmButton, Placeholder, Size } from "./components.tsx";
import { deletionReplay, readKey, restoreVersion } from "./kv.ts";
import { SecretMask } from "./secret-mask.tsx";

interface History {
  /** Newest first. */
  readonly events: readonly HistoryEvent<KeyValue>[];
  /** The step at which loading has paused or ended. Undefined before the first page. */
  readonly lastStep?: HistoryStep<KeyValue>;
  readonly steps: AsyncIterator<HistoryStep<KeyValue>, void>;
}

const MAX_PAGE_EVENTS = 10;
const MAX_PAGE_BASE64_BYTES = 4_000_000;

function openHistory(key: string, revision: number, abort: AbortSignal): History {
  const store = {
    read: (at: number) => readKey(key, at),
    modRevisionOf: (kv: KeyValue) => toNumber(kv.mod_revision),
    replay: deletionReplay({ key }, abort),
  };
  return { events: [], steps: walkHistory(store, revision) };
}

async function withNextPage({ events: loaded, steps }: History): Promise<History> {
  const events = [...loaded];
  for (let bytes = 0; ; ) {
    const lastStep = (await steps.next()).value!;
    if (lastStep.kind === "replay" && events.length === 0) continue;
    if (lastStep.kind === "replay" || lastStep.kind === "end") return { events, lastStep, steps };
    events.push(lastStep);
    if (lastStep.kind === "put") bytes += lastStep.version.value?.length ?? 0;
    const isFull =
      events.length >= loaded.length + MAX_PAGE_EVENTS || bytes >= MAX_PAGE_BASE64_BYTES;
    if (isFull) return { events, lastStep, steps };
  }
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
  const [history, setHistory] = useState<History>();
  const [error, setError] = useState<Error>();
  const [isBusy, setBusy] = useState(false);
  const controller = useRef(new AbortController());
  const loadMore = async (loaded: History): Promise<void> => {
    const { signal } = controller.current;
    setBusy(true);
    const page = await withNextPage(loaded).catch((reason: Error) => reason);
    if (signal.aborted) return;
    setError(page instanceof Error ? page : undefined);
    if (!(page instanceof Error)) setHistory(page);
    setBusy(false);
  };
  useEffect(() => {
    controller.current = new AbortController();
    void loadMore(openHistory(name, revision, controller.current.signal));
    return () => controller.current.abort();
  }, [name, current?.mod_revision]);
  if (error !== undefined) return <Placeholder>{error.message}</Placeholder>;
  if (history === undefined) return <Placeholder>Searching the history…</Placeholder>;
  const { events, lastStep } = history;
  const moreLabel =
    lastStep?.kind === "replay" ? "Search for deleted versions" : "Show older versions";
  const renderEvent = (event: HistoryEvent<KeyValue>, i: number) => {
    if (event.kind === "delete") {
      return (
        <li key={event.revision} class="deletion">
          Revision {event.revision} <span class="note">deleted</span>
        </li>
      );
    }
    const { version, readRevision } = event;
    const previous = events[i + 1];
    return (
      <Version
        key={event.revision}
        kv={version}
        previous={previous?.kind === "put" ? previous.version : undefined}
        isCurrent={version.mod_revision === current?.mod_revision}
        canDiff={event !== lastStep}
        onRestore={() => restoreVersion(version, readRevision, current).then(onWrite)}
      />
    );
  };
  return (
    <>
      <ol class="versions">{events.map(renderEvent)}</ol>
      {lastStep?.kind === "end" ? (
        <p class="note">{historyEndText(lastStep.compactRevision)}</p>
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
