import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "../../../../../test/support/fake-etcdctl.ts";
import { encodeBackupResponse } from "../../../../wire/generated/messages/quorate.ts";
import { Code, RpcError } from "../../../../wire/status.ts";

const PROGRESS = encodeBackupResponse({ step: "copying", doneBytes: 1000, totalBytes: 4000 });
const DONE = encodeBackupResponse({
  step: "done",
  path: "/backups/new.db",
  revision: 21,
  keyCount: 20,
  sizeBytes: 4000,
});
const SAVED = "saved a verified backup of revision 21 (20 keys, 4.0 kB) to /backups/new.db\n";

test("backup prints the result, and its progress only on a terminal", async () => {
  const stream = () => [PROGRESS, DONE];
  const { code, out, err } = await run(["backup"], { stream });
  assert.deepEqual([code, out, err], [0, `127.0.0.1:2379 ${SAVED}`, ""]);
  const onTerminal = await run(["backup"], { stream, isStderrTerminal: true });
  assert.match(onTerminal.err, /25% copying 1\.0 kB of 4\.0 kB/);
  assert.equal(JSON.parse((await run(["backup", "-w", "json"], { stream })).out).revision, 21);
  assert.deepEqual((await run(["backup", "-w", "table"], { stream })).calls, []);
});

test("backup tries the endpoints in order, and stops at the first success", async () => {
  let attemptCount = 0;
  const { code, out, err } = await run(["backup", "--endpoints=a:1,b:1,c:1,d:1"], {
    byEndpoint: (endpoint) => ({ isUp: endpoint !== "a:1" }),
    *stream() {
      if (attemptCount++ === 0) throw new RpcError(Code.Aborted, "backup failed: disk full");
      yield DONE;
    },
  });
  assert.deepEqual([code, out, attemptCount], [0, `c:1 ${SAVED}`, 2]);
  assert.match(err, /^warning: a:1: .*refused\nwarning: b:1: .*disk full\n$/);
});

test("backup fails if the stream ends without a result", async () => {
  const { code, out } = await run(["backup"], { stream: () => [PROGRESS] });
  assert.notEqual(code, 0);
  assert.equal(out, "");
});
