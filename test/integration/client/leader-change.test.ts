// Writes while the leader is killed.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { connect, type Etcd, isEtcdError } from "../../../packages/client/src/index.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";

const FAST_ELECTIONS = ["--heartbeat-interval=50", "--election-timeout=500"];
const HEALTHY_MS = 60_000;

/** Writes until `isOver`; returns the number of writes. */
async function write(etcd: Etcd, name: string, isOver: () => boolean): Promise<number> {
  const store = etcd.with({ retry: "idempotent", timeoutMs: 60_000 });
  for (let n = 1; ; n++) {
    await store.put(name, String(n));
    await store.putAll({ [`${name}/a`]: String(n), [`${name}/b`]: String(n) });
    if (isOver()) return n;
  }
}

test("idempotent writes survive a leader failure, and creates apply at most once", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "quorate-leader-"));
  const cluster = await ProcessCluster.create(directory, [OUR_ETCD, OUR_ETCD, OUR_ETCD]);
  t.after(async () => {
    await cluster.close();
    rmSync(directory, { recursive: true });
  });
  for (const member of cluster.members) member.start(FAST_ELECTIONS);
  await cluster.untilHealthy(HEALTHY_MS);
  await using etcd = await connect(cluster.endpoints);
  let isOver = false;
  const writers = Array.from({ length: 10 }, (_, n) => write(etcd, `w${n}`, () => isOver));
  const creator = (async () => {
    for (let n = 0; !isOver; n++) {
      try {
        assert.equal(await etcd.create(`new/${n}`, "1"), true);
      } catch (error) {
        assert.ok(isEtcdError(error) && error.outcomeUnknown, String(error));
      }
    }
  })();
  for (let round = 0; round < 2; round++) {
    const leader = await cluster.leader();
    await leader.stop("SIGKILL");
    await etcd.put("a", "1", { retry: "idempotent", timeoutMs: 60_000 });
    leader.start(FAST_ELECTIONS);
    await cluster.untilHealthy(HEALTHY_MS);
  }
  isOver = true;
  const counts = await Promise.all(writers);
  await creator;
  for (const [n, count] of counts.entries()) assert.equal(await etcd.get(`w${n}/b`), String(count));
});
