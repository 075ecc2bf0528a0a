// Restarts a member while our client is connected to it. Watches must resume without a gap, the
// session must keep its lock, and calls must reconnect automatically.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { bytes, text } from "../../src/client/rpc/bytes.ts";
import { Candidate } from "../../src/client/rpc/candidate.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { Session } from "../../src/client/rpc/session.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";

const servers = { ours: OUR_ETCD, stock: stockBinaries("3.7")["etcd"]! };
for (const [name, etcd] of Object.entries(servers)) {
  for (const signal of ["SIGTERM", "SIGKILL"] as const) {
    test(`watches and locks survive a restart after ${signal} (${name} server)`, async (t) => {
      const root = mkdtempSync(join(tmpdir(), "quorate-restart-"));
      const ports = await freePorts();
      let member = await MemberProcess.start(etcd, join(root, "data"), ports);
      const client = new Client({ endpoints: [member.endpoint] });
      t.after(async () => {
        client.close();
        await member.stop();
        rmSync(root, { recursive: true, force: true });
      });
      const put = (value: string): Promise<unknown> =>
        client.kv.put({ key: bytes("k"), value: bytes(value) });
      const session = await Session.open(client, { ttlSeconds: 60 });
      const lock = new Candidate(session, "lock");
      await lock.enter();
      const watcher = client.watcher({ key: bytes("k"), startRevision: lock.revision + 1 });
      await put("1");
      const seen = async (): Promise<string[]> =>
        (await watcher.next())!.events.map(({ kv }) => text(kv!.value));
      assert.deepEqual(await seen(), ["1"]);
      await put("2");

      await member.stop(signal);
      member = await MemberProcess.start(etcd, join(root, "data"), ports);

      await put("3");
      const rest: string[] = [];
      while (rest.length < 2) rest.push(...(await seen()));
      assert.deepEqual(rest, ["2", "3"]);
      watcher.close();
      const success = [{ requestPut: { key: bytes("owned"), value: bytes("x") } }];
      const owned = await client.kv.txn({ compare: [lock.ownershipCondition()], success });
      assert.equal(owned.succeeded, true);
      assert.equal(session.signal.aborted, false);
      await lock.leave();
      await session.close();
    });
  }
}
