// Runs a session with the stock CLI tools, once against etcd and once against Quorate. The output
// may differ only in IDs, times and sizes, which are replaced with placeholders.

import assert from "node:assert/strict";
import { test } from "node:test";
import { compareTranscripts, showDifference } from "./golden/compare.ts";
import type { Item } from "./golden/transcript.ts";
import { type ClientVersion, record } from "./session/record.ts";

/** Compares a second time after a difference, because a command may time out on a busy host. */
async function compare(name: string, client: ClientVersion, isRetry = false): Promise<Item[]> {
  const theirs = await record(name, "stock", client);
  const ours = await record(name, "ours", client);
  const differences = compareTranscripts(name, theirs, ours, []).map(showDifference);
  if (differences.length > 0 && !isRetry) return compare(name, client, /* isRetry */ true);
  assert.equal(differences.join("\n\n"), "");
  return ours;
}

function outputOf(items: readonly Item[], command: string): string {
  const step = items.find((item) => item.kind === "step" && item.command === command);
  assert.ok(step?.kind === "step", command);
  return step.output.join("\n");
}

test("etcdctl 3.7.5 has the same output with both servers", { timeout: 600_000 }, async () => {
  const items = await compare("session", "3.7");
  assert.match(outputOf(items, "etcdctl get app/ --prefix"), /^\| app\/name\n\| etcd$/m);
  assert.match(
    outputOf(items, "etcdctl get greeting --rev 2"),
    /etcdserver: mvcc: required revision has been compacted/,
  );
});

test("Debian's etcdctl 3.4 has the same output with both servers", {
  timeout: 600_000,
}, async () => {
  const items = await compare("session", "3.4");
  assert.match(outputOf(items, "etcdctl version"), /etcdctl version: 3\.4\./);
  assert.match(outputOf(items, "etcdctl get app/ --prefix"), /^\| app\/name\n\| etcd$/m);
});

test("etcdutl 3.7.5 handles our snapshot, and a restored member runs", async () => {
  const items = await compare("etcdutl", "3.7");
  assert.match(outputOf(items, 'etcdctl get "" --prefix -w fields'), /"Value" : "2"/);
});
