import assert from "node:assert/strict";
import { test } from "node:test";
import { recoverNonUtf8Arguments } from "./raw-arguments.ts";

test("an invalid byte in the script's path does not add arguments", (t) => {
  const { argv } = process;
  t.after(() => (process.argv = argv));
  process.argv = ["node", "/opt/\ufffd/etcd"];
  recoverNonUtf8Arguments();
  assert.deepEqual(process.argv, ["node", "/opt/\ufffd/etcd"]);
});
