// Pieces that several views use.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { humanSize } from "../../base/human-size.ts";
import { parentsOf } from "../key-tree.ts";
import { keyText } from "../value-text.ts";
import type { Failure, Live } from "./member.ts";

export function Section(props: {
  readonly title: string;
  readonly note?: ComponentChildren;
  readonly children: ComponentChildren;
}) {
  return (
    <section>
      <header class="section-head">
        <h2>{props.title}</h2>
        {props.note !== undefined && <div class="note">{props.note}</div>}
      </header>
      {props.children}
    </section>
  );
}

/** Shows data as soon as there are some, and otherwise why there are none. */
export function Loaded<T>(props: {
  readonly live: Live<T>;
  readonly children: (data: T) => ComponentChildren;
}) {
  const { data, failure } = props.live;
  if (data !== undefined) return <>{props.children(data)}</>;
  if (failure !== undefined) return <Problem failure={failure} />;
  return <p class="empty">Loading …</p>;
}

export function Problem({ failure }: { readonly failure: Failure }) {
  return <p class="empty">{failure.message}</p>;
}

export function Empty({ children }: { readonly children: ComponentChildren }) {
  return <p class="empty">{children}</p>;
}

/** Returns the address of a view for a prefix, which may contain any bytes. */
export function addressOf(view: string, name: string): string {
  return `#/${view}/${encodeURIComponent(name)}`;
}

/** Links to the directories above a key or directory, whose own name follows. */
export function Path({ name, view }: { readonly name: string; readonly view: string }) {
  const parents = parentsOf(name);
  const last = parents.at(-1)?.length ?? 0;
  return (
    <nav class="path" aria-label="Directories">
      <a href={`#/${view}`}>all keys</a>
      {parents.map((parent, at) => (
        <a key={parent} class="code" href={addressOf(view, parent)}>
          {keyText(parent.slice(parents[at - 1]?.length ?? 0))}
        </a>
      ))}
      {name.endsWith("/") && <span class="code">{keyText(name.slice(last))}</span>}
    </nav>
  );
}

/** Links to a key or directory in the view of all keys. */
export function KeyLink({ name }: { readonly name: string }) {
  const isDirectory = name === "" || name.endsWith("/");
  return (
    <a class="code" href={addressOf(isDirectory ? "keys" : "keys/at", name)}>
      {keyText(name)}
    </a>
  );
}

/** Begins a sentence with a capital letter, unless one of the names is first. */
export function sentence(text: string, names: readonly string[] = []): string {
  const isName = names.some((name) => text.startsWith(`${name} `));
  return isName ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

/** A size with its unit, such as 2.1 GB. */
export function Size({ bytes }: { readonly bytes: number }) {
  return <span title={`${bytes} bytes`}>{humanSize(Math.max(0, bytes))}</span>;
}

/** How much of a whole something is. */
export function Share(props: {
  readonly part: number;
  readonly whole: number;
  /** "warning" or "critical" colors the bar. */
  readonly level?: string;
}) {
  const { part, whole, level = "" } = props;
  const share = whole > 0 ? Math.min(1, part / whole) : 0;
  return (
    <span class={`share ${level}`} role="img" aria-label={`${Math.round(share * 100)} %`}>
      <span style={{ width: `${share * 100}%` }} />
    </span>
  );
}

const COPIED_MS = 1500;

export function CopyButton({ text }: { readonly text: string }) {
  const [isCopied, setCopied] = useState(false);
  const copy = async (): Promise<void> => {
    await copyText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), COPIED_MS);
  };
  return (
    <button type="button" class="quiet copy" onClick={copy}>
      {isCopied ? "Copied" : "Copy"}
    </button>
  );
}

async function copyText(text: string): Promise<void> {
  if (navigator.clipboard !== undefined) return navigator.clipboard.writeText(text);
  // Without TLS, browsers only offer the old way.
  const area = document.createElement("textarea");
  area.value = text;
  document.body.append(area);
  area.select();
  document.execCommand("copy");
  area.remove();
}

export function Command({ text }: { readonly text: string }) {
  return (
    <div class="command">
      <code>{text}</code>
      <CopyButton text={text} />
    </div>
  );
}

/** Asks before it acts: the first click shows what will happen. */
export function ConfirmButton(props: {
  readonly label: string;
  readonly question: string;
  readonly onConfirm: () => Promise<string>;
}) {
  const [state, setState] = useState<"idle" | "asked" | "busy" | { readonly result: string }>(
    "idle",
  );
  const act = async (): Promise<void> => {
    setState("busy");
    const result = await props.onConfirm().catch((error: Error) => error.message);
    setState({ result });
  };
  if (state === "asked") {
    return (
      <span class="confirm" role="alertdialog" aria-label={props.question}>
        {props.question}{" "}
        <button type="button" class="danger" onClick={act}>
          {props.label}
        </button>{" "}
        <button type="button" class="quiet" onClick={() => setState("idle")}>
          Cancel
        </button>
      </span>
    );
  }
  return (
    <span class="confirm">
      <button type="button" disabled={state === "busy"} onClick={() => setState("asked")}>
        {props.label}
      </button>
      {typeof state === "object" && <span role="status"> {state.result}</span>}
    </span>
  );
}
