// Generates configuration files in the layouts that people write, and compares what they mean to
// Quorate and to stock etcd. Each file gives one of its scalars to initial-cluster-state, which
// etcd rejects with a message that quotes the value, before it opens any file or port.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import fc from "fast-check";
import { quote } from "../../src/cli/go-text.ts";
import { FlagValues } from "../../src/config/flags.ts";
import { applyConfigFile } from "../../src/daemon/config/config-file.ts";
import { etcdBinary } from "../../tools/stock.ts";
import { IS_FULL } from "../support/scale.ts";
import { SEED } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";

const KEY = "initial-cluster-state";
const FILE_COUNT = IS_FULL ? 2000 : 150;

const oneOf = fc.constantFrom<string[]>;
const joined = (...parts: (string | fc.Arbitrary<string>)[]): fc.Arbitrary<string> =>
  fc
    .tuple(...parts.map((part) => (typeof part === "string" ? fc.constant(part) : part)))
    .map((texts) => texts.join(""));

const word = oneOf(
  ..."abc a=http://a:2380 /x/é a#b 1:30 2026-01-31 e1 _1 12e3456 007 0x1f 1_0 1e3 on No".split(" "),
);
const lineBreak = oneOf("\n", "\n ", "\n    ", "\n\t", "\n\n");
const gap = fc.oneof(oneOf("", " ", " # note\n", "\n# note\n"), lineBreak);
const end = oneOf("", " ", "\t", " # note", "# note");
const quoted = fc.oneof(
  joined('"', word, fc.oneof(oneOf("", "\\\n", "\\\n  ", "\\t"), lineBreak), word, '"'),
  joined("'", word, fc.oneof(oneOf("", "''"), lineBreak), word, "'"),
);
const scalar = fc.oneof(
  joined(fc.oneof(word, quoted), end),
  joined(word, "\n    ", word),
  joined(oneOf("|", ">", ">-", "|+"), end, "\n    ", word, "\n    ", word),
);
const item = fc.oneof(word, quoted);
const anchored = fc.oneof(
  joined(" [", gap, item, ",", gap, "&it ", item, gap, "]", end),
  joined(" {", gap, "a: ", item, ",", gap, '"b": &it ', item, gap, "}", end),
  joined(oneOf("\n- ", "\n  - ", "\n  a: ", "\n a:\t"), "&it ", scalar),
);
const file = joined(
  oneOf("", "---\n", "# note\n", "%YAML 1.1\n---\n", "\ufeff"),
  fc.oneof(
    joined(KEY, oneOf(": ", " : ", ":\t", ":\n  "), scalar),
    joined("other:", anchored, `\n${KEY}: *it`),
    joined(`${KEY}: first\nother:`, anchored, `\n<<: { ${KEY}: *it }`),
  ),
  oneOf("", "\n", "\n\n", "\nmax-wals: 3", "\n...\n", "\n---\na: b: c"),
);

test("a file that etcd reads gives the same value", async () => {
  const etcd = etcdBinary("3.7");
  const directory = temporaryDirectory("config-file");
  const path = join(directory, "etcd.yaml");
  let compared = 0;
  for (const text of fc.sample(file, { seed: SEED, numRuns: FILE_COUNT })) {
    writeFileSync(path, text);
    const { stderr } = spawnSync(etcd, ["--config-file", path], {
      cwd: directory,
      encoding: "utf8",
    });
    const { error } = JSON.parse(stderr.trim().split("\n").at(-1)!);
    if (error.startsWith("error converting YAML")) continue;
    const values = new FlagValues();
    const ours = await applyConfigFile(path, values).then(
      () => `unexpected clusterState ${quote(String(values.get(KEY)))}`,
      ({ message }) => message,
    );
    assert.equal(ours, error, JSON.stringify(text));
    compared++;
  }
  assert.ok(compared > FILE_COUNT * 0.8, `etcd read only ${compared} files`);
});
