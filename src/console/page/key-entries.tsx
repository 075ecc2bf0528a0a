// The list of links in the left pane of the key browser, and the URLs of that browser.

import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { parentPrefixes } from "../key-tree.ts";
import { decodeUrlKey, encodeUrlKey, formatKey } from "../value-text.ts";
import { pageUrl } from "./components.tsx";

/** What the key browser shows. */
export interface KeysView {
  /** The prefix or search text that the list shows and that actions apply to. */
  readonly prefix: string;
  readonly selected: string | undefined;
}

export function directoryOf(key: string): string {
  return parentPrefixes(key).at(-1) ?? "";
}

/** Parses "PREFIX", "PREFIX?new", "at/KEY" or "at/KEY?list=PREFIX". Names are percent-encoded. */
export function parseKeysPath(subpath: string): KeysView & { readonly isCreating: boolean } {
  const [, at, name = "", isNew, list] = /^(at\/)?(.*?)(?:(\?new)|\?list=(.*))?$/.exec(subpath)!;
  const key = decodeUrlKey(name);
  const isCreating = isNew !== undefined;
  if (at === undefined || key === "") return { prefix: key, selected: undefined, isCreating };
  const prefix = list === undefined ? directoryOf(key) : decodeUrlKey(list);
  return { prefix, selected: key, isCreating };
}

/** Returns the URL that opens a key and keeps the list of `prefix` beside it. */
function keyUrl(key: string, prefix: string): string {
  const list = prefix === directoryOf(key) ? "" : `?list=${encodeUrlKey(prefix)}`;
  return pageUrl("keys/at", key) + list;
}

interface Entry {
  readonly name: string;
  readonly isDirectory?: boolean;
  readonly note?: ComponentChildren;
}

export function KeyEntries(
  props: KeysView & {
    readonly entries: readonly Entry[];
    /** The number of bytes to omit from the start of each name. */
    readonly omittedBytes: number;
  },
) {
  const { prefix, selected, entries, omittedBytes } = props;
  const list = useRef<HTMLUListElement>(null);
  const isSelected = ({ name, isDirectory }: Entry): boolean => name === selected && !isDirectory;
  useEffect(() => {
    // Scroll only the list, because `scrollIntoView` would also move the page.
    const box = list.current!;
    const row = box.querySelector<HTMLElement>("[aria-current]");
    if (row === null) return;
    const topPx = row.offsetTop - box.scrollTop;
    if (topPx < 0 || topPx + row.offsetHeight > box.clientHeight) {
      box.scrollTop = row.offsetTop - box.clientHeight / 2;
    }
  }, [selected, entries.some(isSelected)]);
  return (
    <ul class="entries" ref={list} onKeyDown={moveFocus}>
      {entries.map((entry) => (
        <li key={entry.name}>
          <a
            href={entry.isDirectory ? pageUrl("keys", entry.name) : keyUrl(entry.name, prefix)}
            aria-current={isSelected(entry) ? "true" : undefined}
          >
            <span class="code">{formatKey(entry.name.slice(omittedBytes)) || "(this key)"}</span>
            {entry.note !== undefined && <span class="note number">{entry.note}</span>}
          </a>
        </li>
      ))}
    </ul>
  );
}

/** Moves the focus between list entries with the arrow keys. */
function moveFocus(event: KeyboardEvent): void {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step === undefined) return;
  const links = [...(event.currentTarget as Element).querySelectorAll("a")];
  links[links.indexOf(document.activeElement as HTMLAnchorElement) + step]?.focus();
  event.preventDefault();
}
