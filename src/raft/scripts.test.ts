// Runs the data-driven tests in testdata/. See test/simulation/raft/script-cluster.ts for the
// commands.

import { readdirSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";
import { fileURLToPath } from "node:url";
import { ScriptCluster } from "../../test/simulation/raft/script-cluster.ts";
import { runScript } from "../../test/support/script.ts";

const directory = fileURLToPath(new URL("testdata", import.meta.url));
for (const file of readdirSync(directory).filter((name) => name.endsWith(".txt"))) {
  test(`script ${file.slice(0, -4)}`, () => {
    runScript(join(directory, file), new ScriptCluster().execute);
  });
}
