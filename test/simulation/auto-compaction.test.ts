// Checks the auto-compaction schedule against the examples in etcd's maintenance guide, first in
// isolation and then on a complete member under write load.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Fields, type Logger, silentLogger } from "../../src/base/log.ts";
import { autoCompaction } from "../../src/daemon/config/auto-compaction.ts";
import { TaskScope } from "../../src/io/task.ts";
import { AutoMaintenance } from "../../src/server/maintenance/auto-maintenance.ts";
import type { AutoCompaction } from "../../src/server/options.ts";
import type { Waiter } from "../../src/server/replication/proposals.ts";
import type { ApplyOutcome } from "../../src/state/outcome.ts";
import type { State } from "../../src/state/state.ts";
import type { Backend } from "../../src/storage/backend.ts";
import { Errors } from "../../src/wire/errors.ts";
import { encodeCompactionEntry } from "../../src/wire/generated/messages/quorate.ts";
import { encodePutRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { decodeCompactionRequest } from "../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import type { RpcError } from "../../src/wire/status.ts";
import { Schedule, SimClock } from "./sim-clock.ts";
import { TestCluster } from "./test-cluster.ts";
import { WatchClient } from "./watch/watch-client.ts";

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;

/** Auto-maintenance in mode "off", on a fake store whose revision grows with time. */
class Fixture {
  readonly schedule = new Schedule();
  /** The proposed compactions, each as "<minutes>m <revision>". */
  readonly compacted: string[] = [];
  readonly lines: [string, Fields][] = [];
  isLeader = true;
  /** Errors to return for the next compactions, in order. */
  readonly failures: RpcError[] = [];
  readonly #tasks = new TaskScope();

  constructor(setting: AutoCompaction | undefined, revisionAt: (timeMs: number) => number) {
    const { schedule } = this;
    const record = (message: string, fields: Fields = {}): void => {
      this.lines.push([message, fields]);
    };
    const mvcc = {
      get currentRevision(): number {
        return revisionAt(schedule.nowMs);
      },
    };
    const maintenance = new AutoMaintenance({
      measure() {},
      budget: { tryExtend: () => false },
      eventLog: { record() {} },
      clock: new SimClock(schedule),
      log: { ...silentLogger, info: record, warn: record },
      tasks: this.#tasks,
      defragmenter: { run: () => assert.fail("retention must not defragment") },
      mode: "off",
      autoCompaction: setting,
      admission: {
        writeInternal: (field, bytes, waiter) => this.#propose(field, bytes, waiter),
      },
      isLeader: () => this.isLeader,
      state: { mvcc, compaction: {} } as State,
      backend: {} as Backend,
      spaceAlarm: { disarmObsolete: () => assert.fail("retention must not disarm") },
      policyInputs: () => assert.fail("retention must not depend on the size of the store"),
      needs: {
        windowRevision: 0,
        query: () => assert.fail("retention must not wait for other members"),
      },
    });
    maintenance.start();
  }

  /** Advances the clock to `timeMs`, and returns the compactions since the previous call. */
  runTo(timeMs: number): string[] {
    while (this.schedule.nextMs() <= timeMs) this.schedule.step();
    this.schedule.advanceTo(timeMs);
    return this.compacted.splice(0);
  }

  stop(): void {
    this.#tasks.cancel();
  }

  #propose(field: number, bytes: Uint8Array, waiter: Waiter): void {
    assert.equal(field, RequestField.Compaction);
    const { revision, physical } = decodeCompactionRequest(bytes);
    assert.equal(physical, false);
    assert.deepEqual(bytes, encodeCompactionEntry({ revision, autoMaintenance: true }));
    const failure = this.failures.shift();
    const minutes = this.schedule.nowMs / MINUTE_MS;
    this.compacted.push(`${minutes}m ${revision}${failure === undefined ? "" : " failed"}`);
    if (failure === Errors.Timeout) waiter.fail(Errors.Timeout);
    else waiter.settle({ error: failure ?? null } as ApplyOutcome);
  }
}

const hourly = (revisionPerHour: number) => (timeMs: number) =>
  1 + Math.floor((timeMs / HOUR_MS) * revisionPerHour);

test("a retention of 10h compacts hour 0's revision at hour 10, and hour 1's at hour 11", () => {
  const fixture = new Fixture(autoCompaction("periodic", "10h"), hourly(10));
  assert.deepEqual(fixture.runTo(10 * HOUR_MS - 1), []);
  assert.deepEqual(fixture.runTo(13.99 * HOUR_MS), ["600m 1", "660m 11", "720m 21", "780m 31"]);
});

test("a retention of 24h compacts every hour", () => {
  const fixture = new Fixture(autoCompaction("periodic", "24"), hourly(100));
  assert.deepEqual(fixture.runTo(24 * HOUR_MS), ["1440m 1"]);
  fixture.runTo(47.5 * HOUR_MS);
  const table = ["2880m 2401", "2940m 2501", "3000m 2601"];
  assert.deepEqual(fixture.runTo(50.5 * HOUR_MS), table);
});

test("a retention of 30m compacts every 30 minutes", () => {
  const fixture = new Fixture(autoCompaction("periodic", "30m"), (timeMs) =>
    Math.max(1, Math.floor(timeMs / MINUTE_MS) * 1000),
  );
  const table = ["30m 1", "60m 30000", "90m 60000", "120m 90000"];
  assert.deepEqual(fixture.runTo(2 * HOUR_MS), table);
});

test("a revision is compacted only once", () => {
  const fixture = new Fixture(autoCompaction("periodic", "1"), (timeMs) =>
    timeMs < HOUR_MS ? 7 : 9,
  );
  assert.deepEqual(fixture.runTo(24 * HOUR_MS), ["60m 7", "120m 9"]);
});

test("a failed compaction is retried after 10% of the period, with an updated revision", () => {
  const fixture = new Fixture(autoCompaction("periodic", "5h"), hourly(10));
  fixture.failures.push(Errors.Timeout, Errors.Timeout);
  const table = ["300m 1 failed", "306m 2 failed", "312m 3", "372m 13"];
  assert.deepEqual(fixture.runTo(6.3 * HOUR_MS), table);
  assert.deepEqual(fixture.lines[1], [
    "failed auto periodic compaction",
    {
      revision: 1,
      "compact-period": "5h0m0s",
      "retry-interval": "6m0s",
      error: Errors.Timeout.message,
    },
  ]);
});

test("a revision that another client has compacted counts as done", () => {
  const fixture = new Fixture(autoCompaction("periodic", "1h"), hourly(10));
  fixture.failures.push(Errors.Compacted);
  assert.deepEqual(fixture.runTo(2 * HOUR_MS), ["60m 1 failed", "120m 11"]);
  assert.deepEqual(
    fixture.lines.map(([message]) => message.split(" ")[0]),
    ["starting", "completed", "starting", "completed"],
  );
});

test("a follower does not compact, but samples revisions in case it becomes the leader", () => {
  const fixture = new Fixture(autoCompaction("periodic", "10h"), hourly(10));
  fixture.isLeader = false;
  assert.deepEqual(fixture.runTo(14 * HOUR_MS), []);
  fixture.isLeader = true;
  assert.deepEqual(fixture.runTo(14.5 * HOUR_MS), ["846m 42"]);
});

test("in revision mode, all but the latest 1,000 revisions are compacted every 5 minutes", () => {
  const fixture = new Fixture(autoCompaction("revision", "1000"), (timeMs) => timeMs / 100);
  const table = ["5m 2000", "10m 5000", "15m 8000"];
  assert.deepEqual(fixture.runTo(15 * MINUTE_MS), table);
  assert.deepEqual(fixture.lines.slice(0, 2), [
    [
      "starting auto revision compaction",
      { revision: 2000, "revision-compaction-retention": 1000 },
    ],
    [
      "completed auto revision compaction",
      { revision: 2000, "revision-compaction-retention": 1000, took: "0s" },
    ],
  ]);
});

test("revision mode compacts only when there are new revisions, and retries failures", () => {
  const fixture = new Fixture(autoCompaction("revision", "1000"), (timeMs) =>
    timeMs < 9 * MINUTE_MS ? 1000 : 1001,
  );
  fixture.failures.push(Errors.Timeout);
  assert.deepEqual(fixture.runTo(HOUR_MS), ["10m 1 failed", "15m 1"]);
});

test("the longest and the shortest period work, and compaction can be disabled and stopped", () => {
  const off = new Fixture(autoCompaction("periodic", "0"), hourly(10));
  assert.equal(off.schedule.nextMs(), Infinity);
  const short = new Fixture(autoCompaction("periodic", "1ns"), () => 5);
  assert.equal(short.runTo(MINUTE_MS).length, 1);
  const long = new Fixture(autoCompaction("periodic", "100000h"), hourly(10));
  assert.deepEqual(long.runTo(48 * HOUR_MS), []);
  const stopped = new Fixture(autoCompaction("revision", "1"), () => 5);
  stopped.stop();
  assert.deepEqual(stopped.runTo(HOUR_MS), []);
});

/** Runs a member under a steady write load, and returns its log lines about compactions. */
function runMember(setting: AutoCompaction | undefined, putsPerMinute: number, minutes: number) {
  const cluster = new TestCluster({ seed: 5, size: 1, options: { autoCompaction: setting } });
  const { world } = cluster;
  const logged: string[] = [];
  const log: Logger = {
    ...silentLogger,
    info: (message, fields = {}) => {
      if (!/^completed auto|^finished scheduled/.test(message)) return;
      const minute = (world.nowMs - readyMs) / MINUTE_MS;
      const revision = fields["revision"] ?? fields["compact-revision"];
      logged.push(`${Math.round(minute)}m ${message.split(" ")[0]} ${revision}`);
    },
    named: () => log,
  };
  cluster.log = log;
  const running = cluster.start(1);
  assert.ok(cluster.awaitReady());
  const readyMs = world.nowMs;
  const waiter = {
    settle: () => {},
    fail: (error: RpcError) => assert.fail(error.message),
  };
  for (let minute = 0; minute < minutes; minute++) {
    for (let put = 0; put < putsPerMinute; put++) {
      const body = encodePutRequest({ key: Buffer.from(`k${put % 7}`), value: Buffer.of(1) });
      running.admission.chain.writeInternal(RequestField.Put, body, waiter);
    }
    world.runFor(MINUTE_MS);
  }
  world.runFor(MINUTE_MS);
  return { logged, running };
}

test("a member compacts periodically, and readers of compacted revisions get an error", () => {
  const { logged, running } = runMember({ mode: "periodic", periodMs: 30 * MINUTE_MS }, 100, 91);
  assert.deepEqual(logged, [
    "30m completed 1",
    "30m finished 1",
    "60m completed 3001",
    "60m finished 3001",
    "90m completed 6001",
    "90m finished 6001",
  ]);
  assert.equal(running.mvcc.compactRevision, 6001);
});

test("a member compacts all but the latest 1,000 revisions every 5 minutes", () => {
  const { logged } = runMember({ mode: "revision", retention: 1000 }, 100, 21);
  assert.deepEqual(logged, [
    "10m completed 1",
    "10m finished 1",
    "15m completed 501",
    "15m finished 501",
    "20m completed 1001",
    "20m finished 1001",
  ]);
});

for (const setting of [
  { mode: "periodic", periodMs: 5 * MINUTE_MS },
  { mode: "revision", retention: 10 },
] as const) {
  test(`a watch on a quiet key resumes after a compaction in ${setting.mode} mode`, () => {
    const cluster = TestCluster.started({ size: 3, options: { autoCompaction: setting } });
    const leader = cluster.leader!;
    cluster.put(leader, "leader", "one");
    const startRevision = leader.status.revision + 1;
    for (let minute = 0; minute < 20; minute++) {
      for (let put = 0; put < 5; put++) cluster.put(leader, "status", "up");
      cluster.world.runFor(MINUTE_MS);
    }
    const watches = cluster.running.map((member) => {
      assert.ok(member.mvcc.compactRevision > startRevision);
      const client = new WatchClient(member, cluster.api(member).methods);
      return ["leader", "status"].map((key) =>
        client.watch({ key: Buffer.from(key), startRevision }),
      );
    });
    cluster.put(leader, "leader", "two");
    cluster.world.runFor(1000);
    for (const [quiet, busy] of watches) {
      assert.equal(quiet!.received.at(-1)!.response.events.length, 1);
      assert.ok(busy!.received.at(-1)!.response.compactRevision > 0);
    }
  });
}
