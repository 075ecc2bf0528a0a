// A form that creates a key or edits its value. Every change goes into a draft (work.ts), which is
// kept until it is saved or canceled.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { countOf } from "../../base/english.ts";
import { humanSize } from "../../base/human-size.ts";
import { mayWriteKey } from "../access.ts";
import { hexId, type KeyValue } from "../messages.ts";
import {
  bestInput,
  INPUT_FORMATS,
  type InputFormat,
  insertExactly,
  parseInput,
  toInput,
  type ValueInput,
} from "../value-input.ts";
import { byteString, formatKey, parseKey } from "../value-text.ts";
import { Choice, ErrorMessage } from "./components.tsx";
import { ConflictError, putKey } from "./kv.ts";
import { OldLease } from "./old-lease.tsx";
import { access } from "./permissions.ts";
import { SecretMask } from "./secret-mask.tsx";
import { DiffView, ValueView } from "./value-view.tsx";
import { type Draft, drafts, NEW_KEY, setDraft, visibleDraft } from "./work.ts";

/** @fixed The largest --max-request-bytes that etcd recommends. */
const MAX_FILE_BYTES = 10 << 20;

export function KeyEditor(props: {
  /** The key to edit, or `NEW_KEY`. */
  readonly id: string;
  /** The key to edit, or the initial name of a new key. */
  readonly name: string;
  /** The version to start from, unless there is a draft. */
  readonly base: KeyValue | undefined;
  readonly onSaved: (key: string) => void;
  readonly onCancel: () => void;
}) {
  const { id, name } = props;
  const initial = useMemo<Draft>(
    () => ({
      keyText: formatKey(name),
      base: props.base,
      input: bestInput(atob(props.base?.value ?? "")),
    }),
    [name],
  );
  const draft = drafts.value.get(id) ?? initial;
  const { keyText, base, input, isSaving: isBusy = false } = draft;
  const value = useMemo(() => parseInput(input), [input]);
  const [error, setError] = useState<Error>();
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => {
    form.current!.querySelector<HTMLElement>("input, textarea")!.focus();
    visibleDraft.value = id;
    return () => {
      if (visibleDraft.peek() === id) visibleDraft.value = undefined;
    };
  }, []);
  const key = id === NEW_KEY ? parseKey(keyText) : name;
  const isDenied = key !== "" && access.value !== undefined && !mayWriteKey(access.value, key);
  const update = (changes: Partial<Draft>): void => {
    setDraft(id, { ...(drafts.peek().get(id) ?? initial), ...changes });
    if (!(error instanceof ConflictError) || "keyText" in changes) setError(undefined);
  };
  const save = async (expected: KeyValue | undefined, lease?: string): Promise<void> => {
    if (value instanceof Error) return;
    update({ isSaving: true });
    try {
      await putKey(key, { value: btoa(value), expected, lease });
    } catch (failure) {
      // A logout has discarded the draft.
      if (drafts.peek().has(id)) update({ isSaving: false });
      setError(failure as Error);
      return;
    }
    setDraft(id, undefined);
    // The operator may have moved on while the request was in flight.
    if (form.current !== null) props.onSaved(key);
  };
  const submit = (event: SubmitEvent): void => {
    event.preventDefault();
    void save(base);
  };
  const cancel = (): void => {
    setDraft(id, undefined);
    props.onCancel();
  };
  const canSave = !isBusy && access.value !== undefined && !isDenied && !(value instanceof Error);
  return (
    <form ref={form} onSubmit={submit}>
      {id === NEW_KEY && (
        <label>
          Key name
          <input
            class="code"
            required
            readOnly={isBusy}
            spellcheck={false}
            autocapitalize="off"
            value={keyText}
            onInput={(event) => update({ keyText: event.currentTarget.value })}
          />
        </label>
      )}
      <ValueField
        input={input}
        value={value}
        isBusy={isBusy}
        onChange={(changed) => update({ input: changed })}
        onError={setError}
      />
      <div class="actions">
        <button type="submit" class="primary" disabled={!canSave}>
          {isBusy ? "Saving…" : id === NEW_KEY ? "Create" : "Save"}
        </button>
        {/* A write that has been sent cannot be recalled. */}
        <button type="button" disabled={isBusy} onClick={cancel}>
          Cancel
        </button>
        <ErrorMessage message={isDenied ? "You may not write this key." : error?.message} />
      </div>
      {error instanceof ConflictError && (
        <Conflict
          base={base}
          current={error.current}
          canSave={canSave}
          onSave={(lease) => save(error.current, lease)}
        />
      )}
    </form>
  );
}

function ValueField(props: {
  readonly input: ValueInput;
  /** What `input` stands for. */
  readonly value: string | Error;
  readonly isBusy: boolean;
  readonly onChange: (input: ValueInput) => void;
  readonly onError: (error: Error) => void;
}) {
  const { input, value, onChange, onError } = props;
  const { format } = input;
  const convert = (to: InputFormat): void => {
    if (value instanceof Error) {
      // Reading the same text in another format would change the meaning of its escapes or digits.
      onError(new Error(`Correct the value first, because it is not valid as ${format}.`));
      return;
    }
    const converted = toInput(value, to);
    if (converted !== undefined) onChange(converted);
    else onError(new Error(`${to} cannot hold this value's line endings or binary data.`));
  };
  const field = useRef<HTMLTextAreaElement>(null);
  const cursor = useRef<number>(undefined);
  useLayoutEffect(() => {
    if (cursor.current !== undefined)
      field.current!.setSelectionRange(cursor.current, cursor.current);
    cursor.current = undefined;
  });
  // The field would turn carriage returns into line feeds.
  const keepCarriageReturns = (event: Event, inserted: string | null | undefined): void => {
    if (!inserted?.includes("\r") || format === "Hex" || format === "Base64" || props.isBusy)
      return;
    event.preventDefault();
    const { selectionStart: start, selectionEnd: end } = event.currentTarget as HTMLTextAreaElement;
    const result = insertExactly(input, { start, end }, inserted);
    cursor.current = result.cursor;
    onChange(result.input);
  };
  const loadFile = async (picker: HTMLInputElement): Promise<void> => {
    const file = picker.files?.[0];
    if (file === undefined) return;
    if (file.size > MAX_FILE_BYTES) {
      throw new Error(`The file is larger than ${humanSize(MAX_FILE_BYTES)}. Use etcdctl put.`);
    }
    onChange(bestInput(byteString(new Uint8Array(await file.arrayBuffer()))));
    picker.value = "";
  };
  const hasCrlf =
    (format === "CRLF text" || format === "Escaped") &&
    typeof value === "string" &&
    value.includes("\r\n");
  return (
    <>
      <label>
        New value
        <textarea
          ref={field}
          class="code"
          rows={12}
          readOnly={props.isBusy}
          spellcheck={false}
          autocapitalize="off"
          value={input.text}
          onPaste={(event) => keepCarriageReturns(event, event.clipboardData?.getData("text"))}
          onDrop={(event) => keepCarriageReturns(event, event.dataTransfer?.getData("text"))}
          onBeforeInput={(event) => keepCarriageReturns(event, event.data)}
          onInput={(event) => onChange({ format, text: event.currentTarget.value })}
        />
      </label>
      <div class="toolbar">
        <Choice
          label="Input format"
          options={INPUT_FORMATS.map((name) => [name, name] as const)}
          value={format}
          onChange={convert}
        />
        {value instanceof Error ? (
          <ErrorMessage message={value.message} />
        ) : (
          <span class="note">{countOf(value.length, "byte")}</span>
        )}
      </div>
      {hasCrlf && (
        <p class="note editor-note">
          {format === "Escaped"
            ? "Each CR is shown as \\r. A line without one ends in a bare LF."
            : "Every line ends in CRLF, including those that you add."}
          <button
            type="button"
            class="link"
            onClick={() => onChange(bestInput(value.replaceAll("\r\n", "\n")))}
          >
            Convert to LF
          </button>
        </p>
      )}
      <label>
        Or load a file
        <input type="file" onChange={(event) => loadFile(event.currentTarget).catch(onError)} />
      </label>
    </>
  );
}

/** Shows what another client has written, and lets the operator save over it. */
function Conflict(props: {
  readonly base: KeyValue | undefined;
  readonly current: KeyValue | undefined;
  readonly canSave: boolean;
  readonly onSave: (lease: string | undefined) => void;
}) {
  const { base, current } = props;
  const action = (lease: string | undefined, note: string) => (
    <>
      <button
        type="button"
        class="danger"
        disabled={!props.canSave}
        onClick={() => props.onSave(lease)}
      >
        {current === undefined ? "Recreate the key" : `Overwrite revision ${current.mod_revision}`}
      </button>
      <span class="note">This saves your draft. You can edit it first. {note}</span>
    </>
  );
  const leaseText = current?.lease === undefined ? "no lease" : `lease ${hexId(current.lease)}`;
  const leaseNote =
    current?.lease === base?.lease ? "" : `The key now has ${leaseText}, and stays that way.`;
  return (
    <section class="conflict">
      {current !== undefined && (
        <SecretMask values={[base?.value, current.value]}>
          <h3>The value at revision {current.mod_revision}</h3>
          <ValueView base64={current.value} />
          {base !== undefined && <h3>Changes since you began to edit</h3>}
          {base !== undefined && <DiffView before={base.value} after={current.value} />}
        </SecretMask>
      )}
      <div class="actions">
        {current === undefined && base !== undefined ? (
          <OldLease kv={base}>{action}</OldLease>
        ) : (
          action(undefined, leaseNote)
        )}
      </div>
    </section>
  );
}
