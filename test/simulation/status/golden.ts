// Golden files of `etcdctl status`. REWRITE=1 updates them; review the result with `git diff`.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { findRoot } from "../../support/repository.ts";

/**
 * Compares the output and exit code with `testdata/<name>.txt`. `condition` describes the state of
 * the cluster, and is the first line of that file.
 */
export function assertGolden(
  name: string,
  condition: string,
  { out, code }: { readonly out: string; readonly code: number },
): void {
  const path = join(findRoot(), "test/simulation/status/testdata", `${name}.txt`);
  const actual = `# ${condition}\n# exit code ${code}\n\n${out}`;
  if (process.env["REWRITE"] === "1") writeFileSync(path, actual);
  assert.equal(actual, readFileSync(path, "utf8"));
}
