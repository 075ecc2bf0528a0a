// The earlier versions of a key. Each one tells the revision before which the next older one is, so
// they are read from the newest on, until a compaction. Where the key did not exist, an older
// version may have been deleted: a watch of the key's past finds that, when somebody asks for it.

import { useEffect, useState } from "preact/hooks";
import { type DiffLine, differences } from "../differences.ts";
import { formsOf, showValue } from "../value-text.ts";
import {
  ask,
  bytesOf,
  type Failure,
  int,
  type KeyValue,
  mayChange,
  type RangeResponse,
  stream,
} from "./member.ts";
import { ConfirmButton, Empty, Problem, Size } from "./parts.tsx";
import { SecretMask } from "./secret-mask.tsx";

/** Reads one version of a key. Without a revision, the newest. */
export async function readVersion(key: string, revision?: number): Promise<KeyValue | undefined> {
  const body = { key, serializable: true, ...(revision === undefined ? {} : { revision }) };
  const { kvs = [] } = await ask<RangeResponse>("kv/range", body);
  return kvs[0];
}

interface Past {
  readonly versions: readonly KeyValue[];
  /** The revision at which to read on; undefined if older ones are compacted. */
  readonly next: number | undefined;
  /** True if the key does not exist at `next`. */
  readonly isGap: boolean;
}

/** Versions that are read at once, unless they are large. */
const VERSIONS = 10;
const VERSIONS_CHARACTERS = 4_000_000;

/** Reads some versions, the newest first, from a revision on. */
async function readPast(key: string, from: number): Promise<Past> {
  const versions: KeyValue[] = [];
  let next = from;
  let characters = 0;
  while (versions.length < VERSIONS && characters < VERSIONS_CHARACTERS) {
    let kv: KeyValue | undefined;
    try {
      kv = await readVersion(key, next);
    } catch (error) {
      if (!/compacted/.test((error as Error).message)) throw error;
      return { versions, next: undefined, isGap: false };
    }
    if (kv === undefined) return { versions, next, isGap: true };
    versions.push(kv);
    characters += kv.value?.length ?? 0;
    next = int(kv.mod_revision) - 1;
  }
  return { versions, next, isGap: false };
}

interface WatchResponse {
  readonly result?: {
    readonly events?: readonly { readonly kv: KeyValue }[];
    readonly compact_revision?: string;
  };
}

/** A member has sent all deletions when none has come for this time. */
const SEARCH_MS = 3000;

/** Returns the last revision before `before` at which the key was deleted, or undefined. */
async function lastDeletion(key: string, before: number, from = 1): Promise<number | undefined> {
  const body = { create_request: { key, start_revision: from, filters: ["NOPUT"] } };
  let last: number | undefined;
  for await (const { result } of stream<WatchResponse>("watch", body, SEARCH_MS)) {
    const compacted = int(result?.compact_revision);
    if (compacted > from) return lastDeletion(key, before, compacted);
    for (const { kv } of result?.events ?? []) {
      if (int(kv.mod_revision) > before) return last;
      last = int(kv.mod_revision);
    }
  }
  return last;
}

export function KeyHistory(props: {
  readonly name: string;
  readonly current: KeyValue | undefined;
  /** The revision of the store. */
  readonly revision: number;
  readonly refresh: () => void;
}) {
  const { name, current, revision, refresh } = props;
  const key = btoa(name);
  const [past, setPast] = useState<Past>();
  const [failure, setFailure] = useState<Failure>();
  const [isBusy, setBusy] = useState(false);
  const load = async (from: number, known: readonly KeyValue[], isGap: boolean): Promise<void> => {
    setBusy(true);
    try {
      const deleted = isGap ? await lastDeletion(key, from) : from + 1;
      const more =
        deleted === undefined
          ? { versions: [], next: undefined, isGap }
          : await readPast(key, deleted - 1);
      setPast({ ...more, versions: [...known, ...more.versions] });
    } catch (error) {
      setFailure(error as Failure);
    }
    setBusy(false);
  };
  useEffect(() => void load(revision, [], false), [key, current?.mod_revision]);
  if (failure !== undefined) return <Problem failure={failure} />;
  if (past === undefined) return <Empty>Loading …</Empty>;
  const { versions, next, isGap } = past;
  return (
    <>
      <ol class="versions">
        {versions.map((kv, at) => (
          <Version
            key={kv.mod_revision}
            kv={kv}
            older={versions[at + 1]}
            current={current}
            isOldest={at === versions.length - 1 && (next === undefined || isGap)}
            refresh={refresh}
          />
        ))}
      </ol>
      {next === undefined ? (
        <p class="note">There are no older versions, or they have been compacted.</p>
      ) : (
        <button
          type="button"
          class="quiet"
          disabled={isBusy}
          onClick={() => load(next, versions, isGap)}
        >
          {isBusy ? "Searching …" : isGap ? "Look for deleted versions" : "Show older versions"}
        </button>
      )}
    </>
  );
}

function Version(props: {
  readonly kv: KeyValue;
  readonly older: KeyValue | undefined;
  readonly current: KeyValue | undefined;
  readonly isOldest: boolean;
  readonly refresh: () => void;
}) {
  const { kv, older, current, isOldest, refresh } = props;
  const [isOpen, setOpen] = useState(false);
  const isCurrent = kv.mod_revision === current?.mod_revision;
  const restore = async (): Promise<string> => {
    const message = await restoreVersion(kv, current);
    refresh();
    return message;
  };
  return (
    <li>
      <details onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>
          Revision {kv.mod_revision}{" "}
          <span class="note">
            <Size bytes={Math.floor(((kv.value?.length ?? 0) * 3) / 4)} />
            {isCurrent && ", current"}
          </span>
        </summary>
        {isOpen &&
          (older === undefined && !isOldest ? (
            <p class="note">Show older versions to see what has changed.</p>
          ) : (
            <SecretMask values={[kv.value, older?.value]}>
              <Changes kv={kv} older={older} />
            </SecretMask>
          ))}
        {!isCurrent && mayChange.value && (
          <ConfirmButton
            label="Restore this one"
            question="Write this version again?"
            onConfirm={restore}
          />
        )}
      </details>
    </li>
  );
}

function Changes({ kv, older }: { readonly kv: KeyValue; readonly older: KeyValue | undefined }) {
  const [after, before] = [bytesOf(kv.value), bytesOf(older?.value)];
  const form = formsOf(after)[0]!;
  const isComparable = formsOf(before).includes(form) || older === undefined;
  const beforeText = older === undefined ? "" : showValue(before, isComparable ? form : "Hex");
  const lines = differences(beforeText, showValue(after, isComparable ? form : "Hex"));
  if (lines === undefined) return <p class="note">Too much has changed to show it line by line.</p>;
  if (!lines.some(({ sign }) => sign === "+" || sign === "-")) {
    return <p class="note">The value is the same as before.</p>;
  }
  return (
    <pre class="changes">
      {lines.map((line, at) => (
        <Line key={at} line={line} />
      ))}
    </pre>
  );
}

function Line({ line: { sign, text } }: { readonly line: DiffLine }) {
  const kind = { "+": "added", "-": "removed", " ": "", "…": "note" }[sign];
  return <span class={kind}>{`${sign} ${text}\n`}</span>;
}

/** Writes an old value again, unless the key has changed since the page has read it. */
async function restoreVersion(old: KeyValue, current: KeyValue | undefined): Promise<string> {
  const { key, value } = old;
  const { succeeded = false, header } = await ask<{
    succeeded?: boolean;
    header: { revision: string };
  }>("kv/txn", {
    compare: [{ key, target: "MOD", mod_revision: current?.mod_revision ?? "0" }],
    success: [{ request_put: { key, value, ignore_lease: current !== undefined } }],
  });
  return succeeded
    ? `Restored as revision ${header.revision}.`
    : "The key has changed meanwhile, so nothing was written. Try again.";
}
