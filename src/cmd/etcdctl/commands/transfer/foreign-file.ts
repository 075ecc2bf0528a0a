// Names the files that people bring to `etcdctl import` by mistake. This only chooses the error
// message for a file whose first line has been rejected, so a wrong guess cannot import anything.

import { fileText } from "../../../../cli/file-text.ts";

const compressedWith = (tool: string): string =>
  `the file is compressed; decompress it with ${tool}`;

/** The offset and bytes of each format's magic number. */
const BINARY_KINDS: readonly (readonly [offset: number, hex: string, problem: string])[] = [
  [0, "1f8b", compressedWith("gunzip")],
  [0, "28b52ffd", compressedWith("unzstd")],
  [0, "fd377a585a", compressedWith("unxz")],
  [0, "425a68", compressedWith("bunzip2")],
  [0, "504b0304", compressedWith("unzip")],
  [257, "7573746172", "the file is a tar archive; unpack it"],
  [
    16,
    "edda0ced",
    'the file is a snapshot; convert it with "etcdctl export PREFIX --snapshot FILE"',
  ],
  [0, "7b002200", "the file is UTF-16 without a byte order mark; save it as UTF-8"],
  [0, "007b0022", "the file is UTF-16 without a byte order mark; save it as UTF-8"],
];

const EXPORT_AGAIN = 'import reads only the output of "etcdctl export"';

/** The first match counts. */
const TEXT_KINDS: readonly (readonly [pattern: RegExp, problem: string])[] = [
  [/^(age-encryption\.org|-----BEGIN AGE)/, 'the file is encrypted; decrypt it with "age -d"'],
  [
    /^\[.*"quorate-export"/s,
    `the export has become a JSON array; convert it with "jq -c '.[]' FILE"`,
  ],
  [/^\{\s*\n.*"quorate-export"/s, 'the export has been indented; convert it with "jq -c . FILE"'],
  [
    /^\{.*"quorate-export".*\} *\{/,
    `the export has lost its line breaks; convert it with "jq -c . FILE"`,
  ],
  [/^[^{].*\n\{.*"quorate-export"/s, "other text precedes the export; delete those lines"],
  [/^\[\s*\{\s*"key":.*"flags":/s, `the file is from "consul kv export", and ${EXPORT_AGAIN}`],
  [/^\{\s*"header":/, `the file is from "etcdctl get -w json", and ${EXPORT_AGAIN}`],
  [/^[^{]|^\{\s*\n/, `the file is not an export, and ${EXPORT_AGAIN}`],
];

/** Returns what the file that begins with `head` is, unless it looks like a damaged export. */
export function foreignFileProblem(head: Buffer): string | undefined {
  const text = fileText(head).trimStart();
  const binary = BINARY_KINDS.find(([offset, hex]) => head.toString("hex", offset).startsWith(hex));
  return binary?.[2] ?? TEXT_KINDS.find(([pattern]) => pattern.test(text))?.[1];
}
