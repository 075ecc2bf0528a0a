// Shows a value in a format of the operator's choice, or the difference between two values.

import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { diffValues } from "../diff.ts";
import { formatCount } from "../format.ts";
import { decodeBytes } from "../messages.ts";
import { availableFormats, decodeText, formatValue, type ValueFormat } from "../value-text.ts";
import { Choice, CopyButton, Placeholder, Size } from "./components.tsx";

/** Longer values are truncated until the operator expands them, because wrapping them is slow. */
const MAX_PREVIEW_CHARACTERS = 100_000;
const NEWLINE = 0x0a;

/** `children` are further buttons for the toolbar. */
export function ValueView(props: {
  readonly base64: string | undefined;
  readonly children?: ComponentChildren;
}) {
  const [preferred, setPreferred] = useState<ValueFormat>();
  const [isExpanded, setExpanded] = useState(false);
  const value = useMemo(() => decodeBytes(props.base64), [props.base64]);
  const formats = useMemo(() => availableFormats(value), [value]);
  const format = preferred !== undefined && formats.includes(preferred) ? preferred : formats[0]!;
  const text = useMemo(() => formatValue(value, format), [value, format]);
  // The clipboard holds only text.
  const exactText = useMemo(() => decodeText(value), [value]);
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
            {formats.includes("Text") && value.at(-1) === NEWLINE && ", ends with a newline"}
          </span>
          {exactText === undefined ? (
            <CopyButton text={text} label={`Copy as ${format}`} />
          ) : (
            <CopyButton text={exactText} />
          )}
          <button type="button" class="link" onClick={() => download(value)}>
            Download
          </button>
          {props.children}
        </div>
      </div>
      {value.length === 0 ? (
        <Placeholder>The value is empty.</Placeholder>
      ) : (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it
        <pre class={format === "Hex" ? "hex" : undefined} tabIndex={0}>
          {isTruncated ? text.slice(0, MAX_PREVIEW_CHARACTERS) : text}
        </pre>
      )}
      {isTruncated && (
        <button type="button" class="link" onClick={() => setExpanded(true)}>
          Show all {formatCount(text.length)} characters
        </button>
      )}
    </>
  );
}

function download(value: Uint8Array<ArrayBuffer>): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([value], { type: "application/octet-stream" }));
  link.download = "value";
  link.click();
  URL.revokeObjectURL(link.href);
}

const LINE_CLASSES = { "+": "added", "-": "removed", " ": "", "…": "note" };

/** Both values are in base64. */
export function DiffView(props: {
  readonly before: string | undefined;
  readonly after: string | undefined;
}) {
  const { before, after } = props;
  const diff = useMemo(() => diffValues(decodeBytes(before), decodeBytes(after)), [before, after]);
  if (diff.kind !== "changed") {
    const isUnchanged = diff.kind === "unchanged";
    return (
      <Placeholder>
        {isUnchanged ? "The value is unchanged." : "The diff is too large to display."}
      </Placeholder>
    );
  }
  return (
    <>
      {diff.isOnlyWhitespace && <p class="note">Only whitespace changed.</p>}
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it */}
      <pre class={diff.format === "Hex" ? "diff hex" : "diff"} tabIndex={0}>
        {diff.lines.map(({ sign, text }, i) => (
          <span key={i} class={LINE_CLASSES[sign]}>{`${sign} ${text}\n`}</span>
        ))}
      </pre>
    </>
  );
}
