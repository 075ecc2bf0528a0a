// The detail pane of the key browser: one key's metadata, value and history.

import { useRef, useState } from "preact/hooks";
import { mayWriteKey } from "../access.ts";
import { hexId, type KeyValue, type RangeResponse, toNumber } from "../messages.ts";
import { bytesOf, decodeText, formatKey } from "../value-text.ts";
import { call } from "./api.ts";
import { Choice, ConfirmButton, CopyButton, Placeholder, QueryResult } from "./components.tsx";
import { KeyEditor } from "./key-editor.tsx";
import { KeyHistory } from "./key-history.tsx";
import { deleteKey, ownWriteCount } from "./kv.ts";
import { isAllowed } from "./permissions.ts";
import { usePolling } from "./queries.ts";
import { SecretMask } from "./secret-mask.tsx";
import { ValueView } from "./value-view.tsx";
import { drafts } from "./work.ts";

const POLL_MS = 5000;

const TABS = [
  ["value", "Value"],
  ["history", "History"],
] as const;

interface KeyState {
  /** Undefined if the key does not exist. */
  readonly current: KeyValue | undefined;
  /** The store's revision when `current` was read. */
  readonly revision: number;
}

/** The value may be large, so it is fetched only if the key has changed since `known`. */
async function loadKey(
  name: string,
  known: KeyValue | undefined,
  abort: AbortSignal,
): Promise<KeyState> {
  const request = { key: btoa(name), keys_only: known !== undefined, serializable: true };
  const { header, kvs } = await call<RangeResponse>("kv/range", request, abort);
  if (known !== undefined && kvs?.[0]?.mod_revision !== known.mod_revision) {
    return loadKey(name, undefined, abort);
  }
  return { current: known ?? kvs?.[0], revision: toNumber(header.revision) };
}

/** `name` is the key, as a string with one character per byte. */
export function KeyView({ name }: { readonly name: string }) {
  const known = useRef<KeyValue>(undefined);
  const query = usePolling((abort) => loadKey(name, known.current, abort), {
    id: name,
    intervalMs: POLL_MS,
    version: ownWriteCount.value,
  });
  known.current = query.data?.current;
  const [tab, setTab] = useState<"value" | "history">("value");
  const [editedKv, setEditedKv] = useState<KeyValue>();
  const canWrite = isAllowed(mayWriteKey, name);
  // The history has one place in the tree, so that it keeps its state when the key is deleted.
  const renderKey = ({ current, revision }: KeyState) => (
    <>
      {current ? renderCurrent(current) : <Placeholder>This key does not exist.</Placeholder>}
      {(current === undefined || tab === "history") && (
        <KeyHistory name={name} current={current} revision={revision} />
      )}
    </>
  );
  const renderCurrent = (current: KeyValue) => {
    return (
      <>
        <Metadata kv={current} />
        <div class="toolbar">
          <Choice label="View" options={TABS} value={tab} onChange={setTab} />
          {canWrite && (
            <div class="actions">
              <ConfirmButton
                label="Delete"
                question={`Delete ${formatKey(name)} at revision ${current.mod_revision}?`}
                onConfirm={() => deleteKey(name, current)}
              />
            </div>
          )}
        </div>
        {tab === "value" && (
          <SecretMask values={[current.value]}>
            <ValueView base64={current.value}>
              {canWrite && (
                <button type="button" onClick={() => setEditedKv(current)}>
                  Edit
                </button>
              )}
            </ValueView>
          </SecretMask>
        )}
      </>
    );
  };
  const base = drafts.value.get(name)?.base ?? editedKv;
  const text = decodeText(bytesOf(name));
  const close = (): void => setEditedKv(undefined);
  return (
    <>
      <div class="toolbar">
        <h2 class="code">{formatKey(name)}</h2>
        <CopyButton
          text={text ?? formatKey(name)}
          label={text === undefined ? "Copy escaped" : "Copy"}
        />
      </div>
      {base === undefined ? (
        <QueryResult query={query}>{renderKey}</QueryResult>
      ) : (
        <KeyEditor id={name} name={name} base={base} onSaved={close} onCancel={close} />
      )}
    </>
  );
}

function Metadata({ kv }: { readonly kv: KeyValue }) {
  const fields = {
    "Mod revision": kv.mod_revision,
    "Create revision": kv.create_revision,
    Version: kv.version,
    Lease: kv.lease === undefined ? "none" : hexId(kv.lease),
  };
  return (
    <dl class="metadata">
      {Object.entries(fields).map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}
