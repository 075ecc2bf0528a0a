// A transcript is a list of commands with the output of the stock binaries. One text file holds
// both the script and the expected output, so recording it again produces a reviewable diff.
//
// A transcript never pauses for a fixed time, but waits for a condition, such as `do: synced 1`. A
// step shortens `--command-timeout` only if no server has to respond within it.
//
//     # a comment
//     do: server --quota-backend-bytes 2097152      runs before the next step, not recorded
//
//     === 007
//     $ etcdctl put foo new --prev-kv               or: $ POST /v3/kv/put, then "> " lines
//     stdin:                                        and other lines of the input
//     | text
//     during: etcdctl put w1 a                      runs while the program is running …
//     signal: SIGINT                                … which then gets this signal
//     background: NAME                              runs until `do: interrupt NAME` or `await`
//     grants: LEASE1                                names the lease that the step creates
//     stdout:                                       the output starts here
//     | OK
//     stderr:
//     exit: 0

export interface Step {
  readonly kind: "step";
  readonly number: string;
  /** The command after `$ `. */
  readonly command: string;
  /** The lines between the command and its output. */
  readonly input: readonly string[];
  readonly output: readonly string[];
}

/** A comment, an empty line, or a `do:` line. */
interface Directive {
  readonly kind: "comment" | "do";
  readonly text: string;
}

export type Item = Step | Directive;

const OUTPUT_START = /^(?:stdout|stderr|exit|status|header|body|files|tree)\b/;

export function parseTranscript(text: string): Item[] {
  const items: Item[] = [];
  const lines = text.trimEnd().split("\n");
  for (let at = 0; at < lines.length; ) {
    const line = lines[at++]!;
    const number = /^=== (\w+)$/.exec(line)?.[1];
    if (number !== undefined) {
      const end = lines.indexOf("", at);
      const block = lines.slice(at, end < 0 ? lines.length : end);
      at += block.length;
      items.push(parseStep(number, block));
    } else if (line.startsWith("do: ")) {
      items.push({ kind: "do", text: line.slice(4) });
    } else if (line !== "") {
      if (!line.startsWith("#")) throw new Error(`line ${at} of a transcript: ${line}`);
      items.push({ kind: "comment", text: line });
    }
  }
  return items;
}

function parseStep(number: string, block: readonly string[]): Step {
  const [first = "", ...rest] = block;
  if (!first.startsWith("$ ")) throw new Error(`step ${number} has no command`);
  const found = rest.findIndex((line) => OUTPUT_START.test(line));
  const split = found < 0 ? rest.length : found;
  return {
    kind: "step",
    number,
    command: first.slice(2),
    input: rest.slice(0, split),
    output: rest.slice(split),
  };
}

export function showTranscript(items: readonly Item[]): string {
  const parts: string[] = [];
  let count = 0;
  let before = "";
  for (const item of items) {
    if (item.kind === "step") {
      count++;
      const number = String(count).padStart(3, "0");
      parts.push(
        ["", `=== ${number}`, `$ ${item.command}`, ...item.input, ...item.output].join("\n"),
      );
    } else {
      const text = item.kind === "do" ? `do: ${item.text}` : item.text;
      parts.push(before === "step" ? `\n${text}` : text);
    }
    before = item.kind;
  }
  return `${parts.join("\n").trimStart()}\n`;
}

/** Splits a command line into words like a shell; only quotes and backslashes are special. */
export function splitWords(line: string): string[] {
  const words: string[] = [];
  const word = /\s*((?:[^\s"'\\]|\\.|"(?:[^"\\]|\\.)*"|'[^']*')+)/gy;
  for (let match = word.exec(line); match !== null; match = word.exec(line)) {
    words.push(
      match[1]!.replace(
        /\\(.)|"((?:[^"\\]|\\.)*)"|'([^']*)'/g,
        (_, escaped, double, single) =>
          escaped ?? (double === undefined ? single : double.replace(/\\(["\\])/g, "$1")),
      ),
    );
  }
  return words;
}
