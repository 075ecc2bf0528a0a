// A form that creates a key or edits its value as text.

import { useEffect, useRef, useState } from "preact/hooks";
import { decodeBytes, type KeyValue } from "../messages.ts";
import { editableText, formatKey, parseKey, utf8ByteString } from "../value-text.ts";
import { ErrorMessage } from "./components.tsx";
import { putKey } from "./kv.ts";

export function KeyEditor(props: {
  /** The key to edit, or the initial name of a new key. */
  readonly name: string;
  /** The key's KeyValue at the time editing began. If undefined, the form creates a new key. */
  readonly base: KeyValue | undefined;
  readonly onSaved: (key: string) => void;
  readonly onCancel: () => void;
}) {
  const { name, base } = props;
  const [keyText, setKeyText] = useState(formatKey(name));
  const [value, setValue] = useState(() => editableText(decodeBytes(base?.value)) ?? "");
  const [error, setError] = useState<string>();
  const [isBusy, setBusy] = useState(false);
  const form = useRef<HTMLFormElement>(null);
  useEffect(() => form.current?.querySelector<HTMLElement>("input, textarea")?.focus(), []);
  const submit = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    const key = base === undefined ? parseKey(keyText) : name;
    setBusy(true);
    // The write fails if another client has changed or created the key in the meantime.
    await putKey(key, btoa(utf8ByteString(value)), base).then(
      () => props.onSaved(key),
      ({ message }: Error) => setError(message),
    );
    setBusy(false);
  };
  return (
    <form ref={form} onSubmit={submit}>
      {base === undefined && (
        <label>
          Key name
          <input
            class="code"
            required
            spellcheck={false}
            autocapitalize="off"
            value={keyText}
            onInput={(event) => setKeyText(event.currentTarget.value)}
          />
        </label>
      )}
      <label>
        New value
        <textarea
          class="code"
          rows={12}
          spellcheck={false}
          autocapitalize="off"
          value={value}
          onInput={(event) => setValue(event.currentTarget.value)}
        />
      </label>
      <div class="actions">
        <button type="submit" class="primary" disabled={isBusy}>
          {base === undefined ? "Create" : "Save"}
        </button>
        <button type="button" onClick={props.onCancel}>
          Cancel
        </button>
        <ErrorMessage message={error} />
      </div>
    </form>
  );
}
