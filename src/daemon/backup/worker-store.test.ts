import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { Worker } from "node:worker_threads";
import { WorkerStore } from "./worker-store.ts";

test("a file with many chunks reaches the worker in several messages, in order", async (t) => {
  const location = mkdtempSync(join(tmpdir(), "quorate-worker-store-"));
  const store = new WorkerStore({ location });
  t.after(() => {
    store.close();
    rmSync(location, { recursive: true });
  });
  const postMessage = t.mock.method(Worker.prototype, "postMessage");
  const chunks = Array.from({ length: 50 }, (_, index) => Uint8Array.of(index));
  for (let attempt = 0; attempt < 2; attempt++) {
    assert.equal(await new Promise((resolve) => store.put("file", chunks, resolve)), null);
    assert.deepEqual(readFileSync(join(location, "file")), Buffer.concat(chunks));
  }
  assert.equal(postMessage.mock.callCount(), 6);
});
