// Every value that the documentation shows for a server flag means the same on the command line, in
// the environment and in a configuration file.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { silentLogger } from "../../src/base/log.ts";
import { environmentName, type ServerFlag } from "../../src/config/flag.ts";
import { FLAGS, FlagValues } from "../../src/config/flags.ts";
import { parseCommandLine } from "../../src/daemon/config/command-line.ts";
import { applyConfigFile, fileKeyOf } from "../../src/daemon/config/config-file.ts";
import { applyEnvironment } from "../../src/daemon/config/environment.ts";
import { FLAG_CASES } from "../compat/flags/table.ts";
import { listFiles, readTextFile } from "../support/repository.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";

const path = join(temporaryDirectory("flag-values"), "etcd.yaml");
const pages = ["README.md", ...listFiles("docs/").filter((name) => name.endsWith(".md"))];
const manual = pages.map((page) => readTextFile(page).text).join("\n");

/** A variable of a shell or of systemd, a sed command, an abbreviation, or a word in capitals. */
const PLACEHOLDER = /[$%…<]|^\/d$|\.\.\.|\b(N|HOST|IP|URL|URLS|SIZE|BYTES)\b/;

/** Returns the default, the words that the help quotes, and the values in the manual and tests. */
function valuesOf({ name, kind, defaultValue, help }: ServerFlag): Set<string> {
  const assignment = RegExp(
    String.raw`(?:--${name}|\b${environmentName(name)})=(?:"(.*?)"|'(.*?)'|([^\s\`'"]*[^\s\`'",.]))`,
    "g",
  );
  const tested = FLAG_CASES.find((flagCase) => flagCase.name === name)?.good ?? [];
  const assigned = [...`${manual} ${tested.join(" ")}`.matchAll(assignment)];
  const quoted = kind.goType === "string" ? [...help.matchAll(/ ?'([a-z]+)'/g)] : [];
  const shown = [...assigned, ...quoted].map((match) => match.slice(1).join(""));
  const values = [kind.format(defaultValue), ...shown.filter((text) => !PLACEHOLDER.test(text))];
  return new Set(values.filter((text) => text !== ""));
}

for (const flag of FLAGS) {
  test(`--${flag.name}`, async () => {
    const { name } = flag;
    const key = fileKeyOf(name);
    for (const text of valuesOf(flag)) {
      const [byFlag, byVariable, byFile] = [new FlagValues(), new FlagValues(), new FlagValues()];
      assert.deepEqual(parseCommandLine([`--${name}=${text}`], byFlag), {
        kind: "parsed",
        rest: [],
      });
      applyEnvironment({ [environmentName(name)]: text }, byVariable, silentLogger);
      // ETCD_VERSION is reserved, as in etcd.
      if (name !== "version") assert.deepEqual(byVariable.get(name), byFlag.get(name), text);
      if (key === undefined) continue;
      const keys = key.split(".").map((part, depth) => `${" ".repeat(depth)}${part}:`);
      for (const value of [JSON.stringify(text), ...(text.startsWith("*") ? [] : [text])]) {
        writeFileSync(path, `${keys.join("\n")} ${value}\n`);
        assert.deepEqual(await applyConfigFile(path, byFile), []);
        const [fromFile, fromFlag] = [byFile, byFlag].map((values) =>
          name.endsWith("-json") ? JSON.parse(values.get(name) as string) : values.get(name),
        );
        assert.deepEqual(fromFile, fromFlag, value);
        assert.ok(byFile.isSet(name));
        byFile.clear();
      }
    }
  });
}
