// Property: stopping a member that `etcdctl member ok-to-stop` has approved never costs the quorum,
// unless another fault follows. The real command runs against clusters with random lasting faults,
// some of which began in the instant before it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { MessageType } from "../../../src/wire/generated/messages/raft.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  AlarmAction,
  AlarmType,
  encodeAlarmRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { Code, RpcError } from "../../../src/wire/status.ts";
import { FakeStream } from "../../support/fake-call.ts";
import type { FakeCall } from "../../support/fake-cluster.ts";
import { type FakeSetup, type RunResult, run } from "../../support/fake-etcdctl.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { dropMessages, restartAsEtcd } from "../roles.ts";
import { SimRandom } from "../sim-random.ts";
import { TestCluster } from "../test-cluster.ts";

const STEP_MS = 20;
const COMMAND_TIMEOUT_MS = 5000;
const ENDPOINTS = "--endpoints=http://m1:2379,http://m2:2379";
const RESERVED_FOR_M3 = /^NOT OK.*: m3 was approved/;

const FAULTS: Readonly<Record<string, (cluster: TestCluster, at: number, peer: number) => void>> = {
  kill: (cluster, at) => cluster.kill(at),
  restart: (cluster, at) => {
    cluster.kill(at);
    cluster.start(at);
  },
  freeze: (cluster, at) => cluster.node(at).machine.pause(1e6),
  hangDisk: (cluster, at) => cluster.diskOf(at).hang(),
  dropAppends: (cluster, at) => dropMessages(cluster, at, MessageType.MsgApp),
  isolate: ({ world }, at) => world.network.isolate(BigInt(at)),
  cutOneWay: ({ world }, at, peer) => world.network.cut(BigInt(at), BigInt(peer)),
  cutLink: ({ world }, at, peer) => world.network.partition([BigInt(at)], [BigInt(peer)]),
};

interface Setup {
  /** These members have no admin API. */
  readonly etcd?: readonly number[];
  /** The members' client ports do not serve /metrics. */
  readonly hidesMetrics?: boolean;
}

/** Runs command lines concurrently, on the cluster's clock. */
async function runAll(
  cluster: TestCluster,
  commands: readonly string[][],
  { etcd = [], hidesMetrics = false }: Setup = {},
): Promise<RunResult[]> {
  const { world } = cluster;
  const sleep = (ms: number) => new Promise<void>((resolve) => world.schedule.after(ms, resolve));
  const numberAt = (endpoint: string) => Number(/m(\d)/.exec(endpoint)![1]);
  const respond = async (at: number, { path, message }: FakeCall): Promise<Uint8Array> => {
    if (etcd.includes(at) && path === Paths.Admin.Status)
      throw new RpcError(Code.Unimplemented, "");
    let call: { response?: Uint8Array | undefined; error?: unknown } = {};
    cluster.node(at).machine.clock.whenAwake(() => {
      call = cluster.api(at).call(path, message);
    });
    for (let waitedMs = 0; waitedMs < COMMAND_TIMEOUT_MS; waitedMs += STEP_MS) {
      await sleep(STEP_MS);
      if (call.response !== undefined) return call.response;
      if (call.error !== undefined) throw call.error;
    }
    throw new RpcError(Code.DeadlineExceeded, "context deadline exceeded");
  };
  let isDone = false;
  let hasConnected = false;
  const setup: FakeSetup = {
    time: { sleep, nowMs: () => world.nowMs },
    byEndpoint: (endpoint) => {
      hasConnected = true;
      const at = numberAt(endpoint);
      return {
        isUp: at <= cluster.size && cluster.node(at).isReady,
        respond: (call) => respond(at, call),
      };
    },
    async *stream({ path, message }) {
      yield await new Promise<Uint8Array>((resolve) => {
        const call = new FakeStream((bytes) => resolve(bytes.slice()));
        cluster.api(cluster.leader!).open(path, call).onMessage(message, 0, message.length);
      });
    },
    fetchText: async (endpoint) =>
      hidesMetrics
        ? undefined
        : `process_start_time_seconds ${cluster.node(numberAt(endpoint)).generation}\n`,
  };
  const results = Promise.all(
    commands.map((args) => {
      const endpoints = args.includes("--self") ? [] : [ENDPOINTS];
      return run(["member", "ok-to-stop", ...endpoints, ...args], setup);
    }),
  ).finally(() => {
    isDone = true;
  });
  while (!isDone) {
    if (hasConnected) world.runFor(STEP_MS);
    await setImmediate();
  }
  return results;
}

async function okToStop(cluster: TestCluster, args: string[], setup?: Setup): Promise<RunResult> {
  return (await runAll(cluster, [args], setup))[0]!;
}

/** Returns true if some member commits a write within 30 s. */
function commits(cluster: TestCluster): boolean {
  const request = encodePutRequest({ key: Buffer.from("after") });
  const calls: { readonly response?: unknown }[] = [];
  for (let second = 0; second < 30; second++) {
    for (const { number, machine } of cluster.nodes.filter(({ isReady }) => isReady)) {
      machine.clock.whenAwake(() => calls.push(cluster.api(number).call(Paths.KV.Put, request)));
    }
    if (cluster.world.runUntil(() => calls.some(({ response }) => response), 1000)) return true;
  }
  return false;
}

test("stopping an approved member never costs the quorum", async (t) => {
  let approvals = 0;
  let seed = SEED;
  for (; approvals < scaled(4, 200); seed++) {
    const random = new SimRandom(seed);
    const cluster = TestCluster.started({ size: random.pick([3, 3, 4, 5]), seed });
    const numbers = cluster.nodes.map(({ number }) => number);
    const etcd = random.oneIn(3) ? [random.pick(numbers)] : [];
    for (const at of etcd) restartAsEtcd(cluster, at);
    cluster.world.runFor(2000);
    // Leave the members with cached reports from before the faults.
    for (const at of numbers) cluster.report(at);
    const faults = numbers
      .filter(() => random.oneIn(3))
      .map((at) => {
        // A leader receives no appends, so dropping them would take effect only when it steps down.
        // That can be after the check, which the property excludes.
        const isLeader = cluster.node(at).member === cluster.leader;
        const names = Object.keys(FAULTS).filter((name) => !isLeader || name !== "dropAppends");
        const name = random.pick(names);
        const peer = random.pick(numbers.filter((other) => other !== at));
        FAULTS[name]!(cluster, at, peer);
        return `${name} m${at} (m${peer})`;
      });
    cluster.world.runFor(random.pick([0, 0, 500, 3000, 10_000]));
    const target = random.pick(numbers);
    const { code, out, err } = await okToStop(cluster, [`m${target}`], { etcd });
    const story = `seed ${seed}, ${cluster.size} members, ${faults}: ${out}${err}`;
    assert.ok(code === 0 || faults.length > 0, story);
    if (code !== 0 || faults.length === 0) continue;
    approvals++;
    if (cluster.node(target).isUp) cluster.kill(target);
    assert.ok(commits(cluster), story);
  }
  t.diagnostic(`${approvals} approvals despite a fault, in ${seed - SEED} clusters`);
});

test("the leader must stay if its followers have just lost each other", async () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  for (const at of [2, 3]) cluster.report(at);
  cluster.world.network.partition([2n], [3n]);
  assert.match((await okToStop(cluster, ["m1"])).out, /^NOT OK.*do not all reach each other/);
  assert.equal((await okToStop(cluster, ["m2"])).code, 0);
});

test("--wait lasts until the previous member is back, even if all members run etcd", async () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.stop(3);
  const refusal = await okToStop(cluster, ["m2", "--wait=3s"], { etcd: [1, 2, 3] });
  assert.deepEqual(
    [refusal.code, refusal.out],
    [1, "NOT OK to stop m2: no quorum is confirmed without it (m3: connection refused)\n"],
  );
  cluster.world.schedule.after(5000, () => cluster.launch(3));
  const { code, out } = await okToStop(cluster, ["m2", "--wait=1m"], { etcd: [1, 2, 3] });
  assert.deepEqual([code, out], [0, "OK to stop m2: m1 and m3 form a quorum without it\n"]);
});

test("--wait does not wait if the cluster needs every voter", async () => {
  const { code, out, err } = await okToStop(TestCluster.started({ size: 2 }), ["m1", "--wait=1m"]);
  assert.deepEqual([code, out, err], [1, "NOT OK to stop m1: the quorum needs every voter\n", ""]);
});

test("the only member is approved only with --allow-single", async () => {
  const cluster = TestCluster.started({ size: 1 });
  assert.equal((await okToStop(cluster, ["m1"])).code, 1);
  assert.equal((await okToStop(cluster, ["m1", "--allow-single"])).code, 0);
  assert.notEqual((await okToStop(cluster, ["m2", "--allow-single"])).code, 0);
});

test("a voter whose files are gone does not count, and must not stop if it is the only one", async () => {
  for (const path of ["/data", "/data/member/wal", "/data/member/snap/db"]) {
    const cluster = TestCluster.started({ size: 3 });
    cluster.diskOf(2).rename(path, "/moved");
    assert.match((await okToStop(cluster, ["m1"])).out, /^NOT OK.*m2: files deleted/);
    assert.equal((await okToStop(cluster, ["m2"])).code, 0);
  }
  const single = TestCluster.started({ size: 1 });
  single.diskOf(1).rename("/data", "/moved");
  assert.match((await okToStop(single, ["m1", "--allow-single"])).out, /^NOT OK.*deleted/);
});

test("of concurrent requests, exactly one member's are approved, without a new revision", async () => {
  for (const size of [3, 5]) {
    const cluster = TestCluster.started({ size });
    const { revision } = cluster.leader!.status;
    const names = cluster.nodes.flatMap(({ number }) => [`m${number}`, `m${number}`]);
    const results = await runAll(
      cluster,
      names.map((name) => [name]),
    );
    const approved = names.filter((_, index) => results[index]!.code === 0);
    assert.deepEqual(approved, [approved[0], approved[0]]);
    for (const { out } of results.filter(({ code }) => code !== 0))
      assert.match(out, new RegExp(`: ${approved[0]} was approved`));
    assert.equal(cluster.leader!.status.revision, revision);
  }
});

test("an approval excludes the others until the member has restarted and caught up", async () => {
  const cluster = TestCluster.started({ size: 5 });
  cluster.elect(1);
  assert.equal((await okToStop(cluster, ["m3"])).code, 0);
  assert.match((await okToStop(cluster, ["m4"])).out, RESERVED_FOR_M3);
  cluster.stop(3);
  assert.match((await okToStop(cluster, ["m4"])).out, RESERVED_FOR_M3);
  assert.equal((await okToStop(cluster, ["m3"])).code, 0);
  cluster.start(3);
  cluster.awaitReady();
  cluster.world.network.isolate(3n);
  assert.match((await okToStop(cluster, ["m4"])).out, RESERVED_FOR_M3);
  cluster.world.network.heal();
  cluster.world.runFor(5000);
  // Its new process needs an approval of its own.
  assert.equal((await okToStop(cluster, ["m3"])).code, 0);
  assert.match((await okToStop(cluster, ["m4"])).out, RESERVED_FOR_M3);
  cluster.restart(3);
  cluster.awaitReady();
  assert.equal((await okToStop(cluster, ["m4"])).code, 0);
});

test("an unused approval expires two minutes after the last request for it", async () => {
  const cluster = TestCluster.started({ size: 3 });
  for (let count = 0; count < 2; count++) {
    assert.equal((await okToStop(cluster, ["m3"])).code, 0);
    cluster.world.runFor(110_000);
    assert.match((await okToStop(cluster, ["m2"])).out, RESERVED_FOR_M3);
  }
  cluster.world.runFor(10_000);
  assert.equal((await okToStop(cluster, ["m2"])).code, 0);
});

test("a start time that either command cannot read is not taken for a restart", async () => {
  for (const hidesMetrics of [true, false]) {
    const cluster = TestCluster.started({ size: 3 });
    assert.equal((await okToStop(cluster, ["m3"], { hidesMetrics })).code, 0);
    const { out } = await okToStop(cluster, ["m2"], { hidesMetrics: !hidesMetrics });
    assert.match(out, RESERVED_FOR_M3);
  }
});

test("under NOSPACE, earlier approvals count, and a new one says that it is not reserved", async () => {
  const cluster = TestCluster.started({ size: 3 });
  assert.match((await okToStop(cluster, ["m3", "-w", "json"])).out, /"reserved":true/);
  const alarm = { action: AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE, memberID: 1n };
  cluster.api(1).complete(Paths.Maintenance.Alarm, encodeAlarmRequest(alarm));
  assert.match((await okToStop(cluster, ["m2"])).out, RESERVED_FOR_M3);
  assert.match((await okToStop(cluster, ["m3"])).out, /^OK.*nothing is reserved.*space exceeded/);
});

test("as a preStop hook, it waits while there is a quorum to protect, and no longer", async () => {
  const cluster = TestCluster.started({ size: 3 });
  const hook = ["--self", "--endpoints=http://m2:2379", "--wait=10m", "--isolation-timeout=10s"];
  cluster.stop(3);
  cluster.world.schedule.after(30_000, () => cluster.launch(3));
  assert.match((await okToStop(cluster, hook)).out, /^OK.*: m1 and m3 form a quorum/);
  for (const at of [1, 3]) cluster.stop(at);
  const startMs = cluster.world.nowMs;
  assert.equal((await okToStop(cluster, hook)).code, 1);
  assert.ok(cluster.world.nowMs - startMs < 20_000);
  assert.match((await okToStop(cluster, ["--self", ENDPOINTS])).err, /needs a single endpoint/);
});
