// Compares the expected and actual output of each step, and applies known-differences.md.

import type { Item, Step } from "./transcript.ts";

export interface Difference {
  readonly transcript: string;
  readonly number: string;
  readonly command: string;
  readonly expected: readonly string[];
  readonly actual: readonly string[];
  /** The reason why the difference is accepted, if it is. */
  readonly knownReason: string | undefined;
}

export interface KnownDifference {
  readonly transcript: string;
  readonly first: number;
  readonly last: number;
  /**
   * The Quorate binaries that cause this difference. It is not accepted unless one of them runs.
   */
  readonly programs: readonly string[];
  readonly reason: string;
}

export function compareTranscripts(
  transcript: string,
  expected: readonly Item[],
  actual: readonly Item[],
  known: readonly KnownDifference[],
): Difference[] {
  const steps = new Map(
    actual.flatMap((item) => (item.kind === "step" ? [[item.number, item] as const] : [])),
  );
  return expected.flatMap((item) => {
    if (item.kind !== "step") return [];
    const other = steps.get(item.number);
    if (other !== undefined && sameOutput(item, other)) return [];
    const number = Number(item.number);
    const entry = known.find(
      (candidate) =>
        candidate.transcript === transcript &&
        number >= candidate.first &&
        number <= candidate.last,
    );
    const { command, output } = item;
    return [
      {
        transcript,
        number: item.number,
        command,
        expected: output,
        actual: other?.output ?? ["not performed"],
        knownReason: entry?.reason,
      },
    ];
  });
}

function sameOutput(a: Step, b: Step): boolean {
  return comparable(a.output).join("\n") === comparable(b.output).join("\n");
}

/** Log lines are ignored, because their text, caller and count differ between implementations. */
const LOG_LINE = /^\| (?:\{"level":"|<TS><0x09>(?:debug|info|warn|error)<0x09>)/;

/** Go prints one or two spaces between protobuf fields, depending on a hash of the binary. */
const MESSAGE_TEXT = /^\| (?:memberID:\S+ +alarm:|Error: marshal unsupported for type )/;

function comparable(output: readonly string[]): string[] {
  let part = "";
  return output.flatMap((line) => {
    if (!line.startsWith("|")) part = line;
    else if (LOG_LINE.test(line)) return [];
    if (MESSAGE_TEXT.test(line)) return [line.replace(/ {2,}/g, " ")];
    return [part.startsWith("body") ? withoutRandomSpaces(line) : line];
  });
}

/**
 * Go's protobuf library randomly adds a space after the commas of its JSON, and a space or U+00A0
 * after `proto:`. The choice depends on a hash of the binary.
 */
function withoutRandomSpaces(line: string): string {
  const text = line.replace(/(proto:)(?:<U\+00A0>| )/g, "$1 ");
  if (!/^\| [[{]/.test(text)) return text.replace(/ {2,}/g, " ");
  return text.replace(/("(?:[^"\\]|\\.)*")|\s+/g, (_, quoted?: string) => quoted ?? "");
}

/**
 * Parses entries of the form ``- `ctl-put 041-043` (etcdctl, etcd): reason``. `-043` is optional.
 */
export function parseKnown(markdown: string): KnownDifference[] {
  const entry = /^- `([\w-]+) (\d+)(?:-(\d+))?` \(([^)]*)\): (.*(?:\n {2}.*)*)/gm;
  return [...markdown.matchAll(entry)].map((match) => ({
    transcript: match[1]!,
    first: Number(match[2]),
    last: Number(match[3] ?? match[2]),
    programs: match[4]!.split(/,\s*/),
    reason: match[5]!.replace(/\s+/g, " "),
  }));
}

/** Returns the known differences that no longer occur in the transcripts that were run. */
export function staleKnown(
  known: readonly KnownDifference[],
  found: readonly Difference[],
  performed: readonly string[],
): KnownDifference[] {
  const covers = (entry: KnownDifference, { transcript, number }: Difference) =>
    transcript === entry.transcript &&
    Number(number) >= entry.first &&
    Number(number) <= entry.last;
  return known.filter(
    (entry) =>
      performed.includes(entry.transcript) &&
      !found.some((difference) => covers(entry, difference)),
  );
}

/** Formats the difference like a patch. */
export function showDifference(difference: Difference): string {
  const head = `${difference.transcript} ${difference.number}: $ ${difference.command}`;
  const expected = new Set(difference.expected);
  const actual = new Set(difference.actual);
  const lines = [
    ...difference.expected.filter((line) => !actual.has(line)).map((line) => `  - ${line}`),
    ...difference.actual.filter((line) => !expected.has(line)).map((line) => `  + ${line}`),
  ];
  const order = lines.length === 0 ? ["  (the same lines in another order)"] : lines;
  return [
    head,
    ...(difference.knownReason === undefined ? [] : [`  known: ${difference.knownReason}`]),
    ...order,
  ].join("\n");
}
