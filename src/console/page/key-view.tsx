// The detail pane of the key browser: one key's metadata, value and history.

import { useEffect, useMemo, useState } from "preact/hooks";
import { formatCount } from "../format.ts";
import { decodeBytes, hexId, type KeyValue, type RangeResponse, toNumber } from "../messages.ts";
import {
  availableFormats,
  editableText,
  formatKey,
  formatValue,
  type ValueFormat,
} from "../value-text.ts";
import { type ApiError, canWrite } from "./api.ts";
import {
  Choice,
  ConfirmButton,
  CopyButton,
  Placeholder,
  QueryResult,
  Size,
} from "./components.tsx";
import { KeyEditor } from "./key-editor.tsx";
import { KeyHistory } from "./key-history.tsx";
import { deleteKey, readKey } from "./kv.ts";
import { useQuery } from "./queries.ts";
import { SecretMask } from "./secret-mask.tsx";

const POLL_MS = 5000;
/** Longer values are truncated until the operator expands them, because wrapping them is slow. */
const MAX_PREVIEW_CHARACTERS = 100_000;

const TABS = [
  ["value", "Value"],
  ["history", "History"],
] as const;

/** `name` is the key, as a string with one character per byte. */
export function KeyView(props: { readonly name: string; readonly onWrite: () => void }) {
  const { name } = props;
  // The value may be large, so poll only the metadata and fetch the value when the key changes.
  const request = { key: btoa(name), keys_only: true, serializable: true };
  const query = useQuery<RangeResponse>("kv/range", request, POLL_MS);
  const current = query.data?.kvs?.[0];
  const [kvWithValue, setKvWithValue] = useState<KeyValue>();
  const [error, setError] = useState<ApiError>();
  const [tab, setTab] = useState<"value" | "history">("value");
  const [editedKv, setEditedKv] = useState<KeyValue>();
  useEffect(() => {
    setError(undefined);
    if (current !== undefined) readKey(name).then(setKvWithValue, setError);
  }, [name, current?.mod_revision]);
  const onWrite = (): void => {
    setEditedKv(undefined);
    query.refresh();
    props.onWrite();
  };
  const renderContent = (revision: number) => {
    if (editedKv !== undefined) {
      const cancel = (): void => setEditedKv(undefined);
      return <KeyEditor name={name} base={editedKv} onSaved={onWrite} onCancel={cancel} />;
    }
    const history = (
      <KeyHistory name={name} current={current} revision={revision} onWrite={onWrite} />
    );
    if (current === undefined) {
      return (
        <>
          <Placeholder>This key does not exist.</Placeholder>
          {history}
        </>
      );
    }
    return (
      <>
        <Metadata kv={current} />
        <div class="toolbar">
          <Choice label="View" options={TABS} value={tab} onChange={setTab} />
          {canWrite.value && (
            <div class="actions">
              <ConfirmButton
                label="Delete"
                question={`Delete this key at revision ${current.mod_revision}?`}
                onConfirm={() => deleteKey(name, current).then(onWrite)}
              />
            </div>
          )}
        </div>
        {tab === "history" && history}
        {tab === "value" && error !== undefined && <Placeholder>{error.message}</Placeholder>}
        {tab === "value" && kvWithValue !== undefined && (
          <SecretMask values={[kvWithValue.value]}>
            <Value base64={kvWithValue.value} onEdit={() => setEditedKv(kvWithValue)} />
          </SecretMask>
        )}
      </>
    );
  };
  return (
    <>
      <div class="toolbar">
        <h2 class="code">{formatKey(name)}</h2>
        <CopyButton text={formatKey(name)} />
      </div>
      <QueryResult query={query}>
        {({ header }) => renderContent(toNumber(header.revision))}
      </QueryResult>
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

function Value(props: { readonly base64: string | undefined; readonly onEdit: () => void }) {
  const [preferred, setPreferred] = useState<ValueFormat>();
  const [isExpanded, setExpanded] = useState(false);
  const value = useMemo(() => decodeBytes(props.base64), [props.base64]);
  const formats = useMemo(() => availableFormats(value), [value]);
  const isEditable = useMemo(() => editableText(value) !== undefined, [value]);
  const format = preferred !== undefined && formats.includes(preferred) ? preferred : formats[0]!;
  const text = useMemo(() => formatValue(value, format), [value, format]);
  const isTruncated = !isExpanded && text.length > MAX_PREVIEW_CHARACTERS;
  return (
    <>
      <div class="toolbar">
        <Choice
          label="Format"
          options={formats.map((name) => [name, name] as const)}
          value={format}
          onChange={setPreferred}
        />
        <div class="actions">
          <span class="note">
            <Size bytes={value.length} />
          </span>
          <CopyButton text={text} />
          {canWrite.value && (
            <button
              type="button"
              disabled={!isEditable}
              title={isEditable ? undefined : "Only UTF-8 text with LF line endings can be edited."}
              onClick={props.onEdit}
            >
              Edit
            </button>
          )}
        </div>
      </div>
      {value.length === 0 ? (
        <Placeholder>The value is empty.</Placeholder>
      ) : (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it
        <pre tabIndex={0}>{isTruncated ? text.slice(0, MAX_PREVIEW_CHARACTERS) : text}</pre>
      )}
      {isTruncated && (
        <button type="button" class="link" onClick={() => setExpanded(true)}>
          Show all {formatCount(text.length)} characters
        </button>
      )}
    </>
  );
}
