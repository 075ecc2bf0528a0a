// Parses YAML into a tree that knows its lines. Every scalar is text, as in YAML's failsafe schema,
// so a user named `no` or a key such as `007` means what it says.
//
// The configuration file's parser (cli/yaml.ts) would guess types as Go does, and its library takes
// four times as long, which is almost half of a run with 1,000 users.

import { EVENT_ID, getScalarValue, parseEvents, SCALAR_STYLE, YAMLException } from "js-yaml";
import { partitionPoint } from "../../../../base/lists.ts";

export type Node = { readonly line: number } & (
  | { readonly kind: "text"; readonly text: string }
  /** Nothing after a colon or a dash. */
  | { readonly kind: "blank" }
  /** The items of a mapping are its keys and values in turn. */
  | { readonly kind: "list" | "mapping"; readonly items: Node[] }
);

export interface Problem {
  readonly line: number;
  readonly text: string;
}

/** A problem never quotes the source, which may hold a password. An alias can form a cycle. */
export function parseYamlTree(source: string): Node | Problem {
  const lineEnds = Array.from(source.matchAll(/\n/g), ({ index }) => index);
  const lineAt = (offset: number): number => 1 + partitionPoint(lineEnds, (end) => end < offset);
  // Either would silently turn a name or a key into another one.
  const invalidAt = source.search(/[\0\ufffd]/);
  if (invalidAt >= 0)
    return { line: lineAt(invalidAt), text: "this is not valid text; save the file as UTF-8" };
  let events: ReturnType<typeof parseEvents>;
  try {
    events = parseEvents(source, {});
  } catch (error) {
    if (!(error instanceof YAMLException)) throw error;
    const line = (error.mark?.line ?? 0) + 1;
    const pasted = source.indexOf("\u00a0");
    const hint = pasted < 0 ? "" : `; line ${lineAt(pasted)} has a no-break space (U+00A0)`;
    return { line, text: `invalid YAML: ${error.reason.replace(/(: | ").*/s, "")}${hint}` };
  }

  const documents: Node[] = [];
  const open: Node[][] = [];
  const anchors = new Map<string, Node>();
  // A blank value has no position, and keeps the line of its key.
  let line = 1;
  for (const event of events) {
    if (event.type === EVENT_ID.DOCUMENT) open.push(documents);
    else if (event.type === EVENT_ID.POP) open.pop();
    else if (event.type === EVENT_ID.ALIAS) {
      line = lineAt(event.anchorStart);
      const node = anchors.get(source.slice(event.anchorStart, event.anchorEnd));
      if (node === undefined)
        return { line, text: "the alias has no anchor; quote a value that begins with *" };
      open.at(-1)!.push(node);
    } else {
      if (event.tagStart >= 0)
        return {
          line: lineAt(event.tagStart),
          text: "tags, which begin with !, are not supported",
        };
      const start = event.type === EVENT_ID.SCALAR ? event.valueStart : event.start;
      if (start >= 0) line = lineAt(start);
      let node: Node;
      if (event.type === EVENT_ID.SCALAR) {
        const text = getScalarValue(source, event);
        const isBlank = text === "" && event.style === SCALAR_STYLE.PLAIN;
        node = isBlank ? { line, kind: "blank" } : { line, kind: "text", text };
      } else node = { line, kind: event.type === EVENT_ID.MAPPING ? "mapping" : "list", items: [] };
      if (event.anchorStart >= 0)
        anchors.set(source.slice(event.anchorStart, event.anchorEnd), node);
      open.at(-1)!.push(node);
      if ("items" in node) open.push(node.items);
    }
  }
  const [first, second] = documents.filter(({ kind }) => kind !== "blank");
  if (second !== undefined) return { line: second.line, text: "the file has several documents" };
  // With --prune, a file that a failed command has left empty would delete everything.
  return first ?? { line: 1, text: "the file is empty" };
}
