// One key: what the store knows of it, and its value in readable forms.

import { useEffect, useMemo, useState } from "preact/hooks";
import { countText } from "../figures.ts";
import { type Form, formsOf, keyText, showValue } from "../value-text.ts";
import { KeyHistory, readVersion } from "./key-history.tsx";
import {
  bytesOf,
  type Failure,
  int,
  type KeyValue,
  type RangeResponse,
  useLive,
} from "./member.ts";
import { CopyButton, Empty, Loaded, Problem, Size } from "./parts.tsx";
import { SecretMask } from "./secret-mask.tsx";

const EVERY_MS = 5000;
/** Browsers need long to break more text into lines. */
const SHOWN_CHARACTERS = 100_000;

export function KeyView({ name }: { readonly name: string }) {
  const key = btoa(name);
  // The value may be large, so only its revision is read again and again.
  const live = useLive<RangeResponse>(
    "kv/range",
    { key, keys_only: true, serializable: true },
    EVERY_MS,
  );
  const current = live.data?.kvs?.[0];
  const [newest, setNewest] = useState<KeyValue>();
  const [failure, setFailure] = useState<Failure>();
  const [view, setView] = useState<"value" | "history">("value");
  useEffect(() => {
    if (current !== undefined) readVersion(key).then(setNewest, setFailure);
  }, [key, current?.mod_revision]);
  const tab = (one: "value" | "history", label: string) => (
    <button type="button" role="tab" aria-selected={view === one} onClick={() => setView(one)}>
      {label}
    </button>
  );
  return (
    <article class="detail">
      <h1 class="code">
        {keyText(name)} <CopyButton text={keyText(name)} />
      </h1>
      <Loaded live={live}>
        {() => (
          <>
            {current === undefined ? (
              <Empty>This key does not exist. Its history may have it.</Empty>
            ) : (
              <Facts kv={newest ?? current} />
            )}
            <div class="tabs" role="tablist">
              {tab("value", "Value")}
              {tab("history", "History")}
            </div>
            {view === "history" && (
              <KeyHistory
                name={name}
                current={current}
                revision={int(live.data?.header.revision)}
                refresh={live.refresh}
              />
            )}
            {view === "value" && failure !== undefined && <Problem failure={failure} />}
            {view === "value" && current !== undefined && newest !== undefined && (
              <SecretMask values={[newest.value]}>
                <Value base64={newest.value} />
              </SecretMask>
            )}
          </>
        )}
      </Loaded>
    </article>
  );
}

function Facts({ kv }: { readonly kv: KeyValue }) {
  return (
    <dl class="facts">
      <div>
        <dt>Revision</dt>
        <dd>{kv.mod_revision}</dd>
      </div>
      <div>
        <dt>Created at</dt>
        <dd>{kv.create_revision}</dd>
      </div>
      <div>
        <dt>Written</dt>
        <dd>{countText(int(kv.version))} ×</dd>
      </div>
      {kv.lease !== undefined && (
        <div>
          <dt>Lease</dt>
          <dd class="code">{BigInt(kv.lease).toString(16)}</dd>
        </div>
      )}
    </dl>
  );
}

function Value({ base64 }: { readonly base64: string | undefined }) {
  const [chosen, setChosen] = useState<Form>();
  const [isWhole, setWhole] = useState(false);
  const value = useMemo(() => bytesOf(base64), [base64]);
  const forms = useMemo(() => formsOf(value), [value]);
  const form = chosen !== undefined && forms.includes(chosen) ? chosen : forms[0]!;
  const text = useMemo(() => showValue(value, form), [value, form]);
  if (value.length === 0) return <Empty>The value is empty.</Empty>;
  const isCut = !isWhole && text.length > SHOWN_CHARACTERS;
  return (
    <>
      <div class="value-head">
        <div class="choices">
          {forms.map((one) => (
            <button
              key={one}
              type="button"
              class="quiet"
              aria-pressed={one === form}
              onClick={() => setChosen(one)}
            >
              {one}
            </button>
          ))}
        </div>
        <span class="note">
          <Size bytes={value.length} /> <CopyButton text={text} />
        </span>
      </div>
      <pre>{isCut ? text.slice(0, SHOWN_CHARACTERS) : text}</pre>
      {isCut && (
        <button type="button" class="quiet" onClick={() => setWhole(true)}>
          Show all {countText(text.length)} characters
        </button>
      )}
    </>
  );
}
