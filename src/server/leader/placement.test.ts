// Where leadership goes. test/simulation/status/slow-disk.test.ts covers the rules for disks.

// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { SimCall } from "../../../test/simulation/cluster/sim-call.ts";
import { flipBitIn } from "../../../test/simulation/corruption.ts";
import { dropMessages, restartAsEtcd } from "../../../test/simulation/roles.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { scaled, variants } from "../../../test/support/scale.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { PeerError } from "../../io/peer-error.ts";
import { MessageType } from "../../wire/generated/messages/raft.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { MemberOptions } from "../options.ts";

const PREFERRED = { leaderPriority: 1 };
const ARBITER = { leaderPriority: -1 };
const LONG_TIMEOUT = { electionMs: 5000 };

/** One member per site, with the given options. m1 leads, and no operator has chosen it. */
class Sites {
  readonly cluster: TestCluster;

  constructor(...options: Partial<MemberOptions>[]) {
    const cluster = new TestCluster({ size: Math.max(3, options.length), status: true });
    this.cluster = cluster;
    for (const [index, own] of options.entries()) cluster.configure(index + 1, own);
    cluster.startAll();
    assert.ok(cluster.awaitReady());
    if (this.leader !== 1) {
      // Without the announcement, this is not an operator's choice.
      cluster.node(this.leader).member!.tasks.spawn("test", this.#handOver());
      assert.ok(cluster.until(() => cluster.leader === cluster.member(1)));
    }
    this.wait(6);
  }

  *#handOver() {
    yield* this.cluster.leader!.cluster.leadership.handOver(this.cluster.member(1).id);
  }

  get leader(): number {
    assert.ok(this.cluster.until(() => this.cluster.leader !== undefined));
    return this.cluster.numberOf(this.cluster.leader!);
  }

  /** The automatic transfers and attempts of all members. */
  get transfers(): string[] {
    const events = this.cluster.running.flatMap(({ additions }) => additions.events.list());
    return events
      .filter(({ text }) => text.includes(" leadership to "))
      .sort((a, b) => a.unixMs - b.unixMs)
      .map(({ text }) => text);
  }

  wait(seconds: number): void {
    this.cluster.world.runFor(1000 * seconds);
  }

  cutLink(one: number, other: number): void {
    this.cluster.world.network.partition([BigInt(one)], [BigInt(other)]);
  }

  dropLargePackets(from: number, to: number): void {
    this.cluster.world.network.degrade(BigInt(from), BigInt(to), { maxBytes: 1400 });
  }

  /** Puts a large value every second. Returns the longest time without a success, in seconds. */
  longestOutage(at: number, seconds: number): number {
    const request = encodePutRequest({ key: Buffer.from("key"), value: new Uint8Array(3000) });
    let [last, longest] = [0, 0];
    for (let second = 0; second < seconds; second++) {
      // The transport, which the simulator bypasses, counts the outcomes.
      const counter = this.cluster.member(at).metrics.requests.counterFor(Paths.KV.Put)!;
      const { now } = counter;
      const call = new SimCall((response) => {
        counter.recordResponse(response instanceof Uint8Array ? null : response, now);
        if (response instanceof Uint8Array) last = second;
      });
      this.cluster.api(at).call(Paths.KV.Put, request, call);
      this.wait(1);
      longest = Math.max(longest, second - last);
    }
    return longest;
  }

  heal(): void {
    this.cluster.world.network.heal();
  }
}

for (const [name, options] of Object.entries({ priority: ARBITER, timeout: LONG_TIMEOUT })) {
  test(`an arbiter (by ${name}) succeeds a leader neither after a kill nor at shutdown`, () => {
    for (const arbiter of [2, 3]) {
      for (const end of ["kill", "stop"] as const) {
        const sites = arbiter === 2 ? new Sites({}, options, {}) : new Sites({}, {}, options);
        sites.cluster[end](1);
        assert.deepEqual([sites.leader, sites.transfers], [5 - arbiter, []]);
      }
    }
  });
}

test("an arbiter does not succeed a leader that is quarantined", () => {
  for (const arbiter of [2, 3]) {
    const sites = arbiter === 2 ? new Sites({}, ARBITER, {}) : new Sites({}, {}, ARBITER);
    const { cluster } = sites;
    cluster.put(cluster.member(1), "key", "<value>");
    sites.wait(1);
    flipBitIn(cluster.diskOf(1), "<value>");
    cluster.member(1).integrity.scrubber.start();
    assert.ok(cluster.until(() => sites.leader !== 1));
    assert.equal(sites.leader, 5 - arbiter);
  }
});

for (const direction of variants(["both", "out", "in"], 1)) {
  test(`leadership moves around a failed link (${direction}), and back when it is stable`, () => {
    const sites = new Sites(PREFERRED, {}, ARBITER);
    const { cluster } = sites;
    cluster.grant(cluster.member(1), 7n, /* ttl */ 15);
    cluster.put(cluster.member(1), "lock", "held", () => {}, 7n);
    sites.wait(1);
    if (direction !== "in") cluster.world.network.cut(1n, 2n);
    if (direction !== "out") cluster.world.network.cut(2n, 1n);
    sites.wait(9);
    assert.equal(sites.leader, 3);
    for (const member of cluster.running) cluster.writeFor(3000, member);
    assert.deepEqual([cluster.failures, cluster.read(cluster.member(2), "lock")], [[], "held"]);
    sites.wait(40);
    sites.heal();
    sites.wait(28);
    assert.equal(sites.leader, 3);
    sites.wait(9);
    assert.deepEqual(sites.transfers, [
      "Transferred leadership to m3, because it reaches voting members that m1 cannot reach",
      "Transferred leadership to m1, because it has a higher leader priority",
    ]);
  });
}

test("with five members, leadership moves around the link between two sites", () => {
  const sites = new Sites({}, {}, {}, {}, LONG_TIMEOUT);
  sites.cluster.world.network.partition([1n, 2n], [3n, 4n]);
  sites.wait(10);
  assert.equal(sites.leader, 5);
  sites.heal();
  sites.wait(40);
  assert.match(
    sites.transfers.slice(1).join(),
    /^[^,]*, because it has a shorter election timeout$/,
  );
});

test("with equal priorities, leadership moves around a failed link and then stays", () => {
  const sites = new Sites();
  sites.cutLink(1, 2);
  sites.wait(10);
  sites.heal();
  sites.wait(60);
  assert.deepEqual([sites.leader, sites.transfers.length], [3, 1]);
});

test("with default settings, a member that is paused, cut off or down moves nothing", () => {
  const sites = new Sites();
  const { cluster } = sites;
  for (const seconds of variants([7, 2, 5.5, 12], 1)) {
    cluster.world.machine(2n).pause(1000 * seconds);
    sites.wait(seconds + 6);
    cluster.world.network.isolate(2n);
    sites.wait(seconds);
    sites.heal();
    sites.wait(6);
    cluster.kill(2);
    sites.wait(seconds);
    cluster.start(2);
    sites.wait(6);
  }
  sites.cutLink(2, 3);
  sites.wait(15);
  sites.heal();
  cluster.diskOf(2).hang();
  cluster.writeFor(15_000, cluster.member(1));
  assert.deepEqual([sites.leader, sites.transfers], [1, []]);
});

test("with default settings, a mixed cluster moves nothing during a rolling restart", () => {
  const sites = new Sites();
  for (const at of [3, 1, 2]) {
    restartAsEtcd(sites.cluster, at);
    sites.wait(35);
  }
  assert.deepEqual(sites.transfers, []);
});

test("an etcd member has priority 0", () => {
  const sites = new Sites(ARBITER, ARBITER, ARBITER);
  restartAsEtcd(sites.cluster, 3);
  sites.wait(45);
  assert.equal(sites.leader, 3);
});

test("leadership stops returning to a flapping link", () => {
  // With two arbiters, only m1's backoff is under test.
  const sites = new Sites(PREFERRED, ARBITER, ARBITER);
  for (let round = 0; round < scaled(3, 8); round++) {
    sites.cutLink(1, 2);
    sites.wait(10);
    assert.equal(sites.leader, 3);
    sites.heal();
    sites.wait(45);
  }
  assert.equal(sites.transfers.length, 3);
});

test("a member whose links fail in turn does not keep leases from expiring", () => {
  const sites = new Sites();
  const { cluster } = sites;
  cluster.grant(cluster.member(1), 7n, /* ttl */ 20);
  cluster.put(cluster.member(1), "lock", "held", () => {}, 7n);
  for (let round = 0; round < 12; round++) {
    sites.cutLink(round % 2 === 0 ? 1 : 3, 2);
    sites.wait(8);
    sites.heal();
    sites.wait(6);
  }
  assert.equal(cluster.read(cluster.member(1), "lock"), undefined);
});

test("a flapping link and an arbiter's slow disk do not move leadership back and forth", () => {
  const sites = new Sites({}, {}, ARBITER);
  const { cluster } = sites;
  cluster.diskOf(3).syncMs = [150, 150];
  const waitWithWrites = (seconds: number): void => {
    for (let second = 0; second < seconds; second++) {
      cluster.put(cluster.member(3), "key", "value");
      sites.wait(1);
    }
  };
  const rounds = 12;
  for (let round = 0; round < rounds; round++) {
    sites.cutLink(1, 2);
    waitWithWrites(10);
    assert.equal(sites.leader, 3);
    sites.heal();
    waitWithWrites(12);
  }
  assert.ok(sites.transfers.length < 2 * rounds - 2, sites.transfers.join("\n"));
});

test("leadership does not move to a member that a TLS error separates from another", () => {
  const sites = new Sites({}, PREFERRED, {});
  const error = new PeerError("tls", "certificate signed by unknown authority");
  sites.cluster.failProbes(2, 3, error);
  sites.cluster.failProbes(3, 2, error);
  sites.cutLink(2, 3);
  sites.wait(70);
  assert.deepEqual([sites.leader, sites.transfers], [1, []]);
});

test("leadership stops returning to a host that keeps crashing", () => {
  const sites = new Sites(PREFERRED);
  for (let round = 0; round < 2; round++) {
    sites.cluster.restart(1);
    sites.wait(45);
  }
  assert.equal(sites.transfers.length, 1);
  sites.wait(25);
  assert.equal(sites.leader, 1);
});

test("move-leader outlasts a restart of the preferred member, but not the hold", () => {
  const hold = { maxPlacementWaitMs: 120_000 };
  const sites = new Sites({ ...PREFERRED, ...hold }, hold, { ...ARBITER, ...hold });
  sites.cluster.elect(3);
  sites.wait(40);
  sites.cluster.restart(1);
  sites.wait(70);
  assert.deepEqual([sites.leader, sites.transfers], [3, []]);
  sites.wait(15);
  assert.equal(sites.leader, 1);
});

test("move-leader does not wait for a third member", () => {
  const { cluster } = new Sites();
  cluster.world.machine(3n).pause(5000);
  cluster.member(1).cluster.leadership.move(cluster.member(2).id, () => {});
  cluster.world.runFor(200);
  assert.equal(cluster.numberOf(cluster.leader!), 2);
});

test("the hold of move-leader yields to a fault, and ends with the next change of leader", () => {
  const sites = new Sites(PREFERRED, {}, ARBITER);
  sites.cluster.elect(2);
  sites.cutLink(1, 2);
  sites.wait(10);
  assert.equal(sites.leader, 3);
  sites.heal();
  sites.wait(40);
  assert.equal(sites.leader, 1);
});

test("leadership does not return to a preferred member whose disk was slow", () => {
  const sites = new Sites(PREFERRED);
  const { cluster } = sites;
  cluster.diskOf(1).syncMs = [300, 300];
  cluster.writeFor(13_000, cluster.member(2));
  cluster.diskOf(1).syncMs = [1, 1];
  sites.wait(70);
  assert.match(sites.transfers.join(), /^[^,]*, because m1's disk is slow$/);
});

test("a failed transfer around a link is repeated with exponential backoff", () => {
  const sites = new Sites();
  const { handlers } = sites.cluster.world.network.networkOf(3n)!;
  const onMessage = handlers!.onMessage.bind(handlers);
  handlers!.onMessage = (message) => {
    if (message.type !== MessageType.MsgTimeoutNow) onMessage(message);
  };
  sites.cutLink(1, 2);
  sites.wait(70);
  assert.deepEqual([sites.leader, sites.transfers.length], [1, 4]);
  assert.match(sites.transfers[0]!, /^Failed to transfer leadership to m3/);
});

test("a failed transfer for a priority is repeated only after the voter has restarted", () => {
  const sites = new Sites({}, PREFERRED, {});
  dropMessages(sites.cluster, 2, MessageType.MsgTimeoutNow);
  sites.wait(200);
  assert.deepEqual([sites.leader, sites.transfers.length], [1, 1]);
  sites.cluster.stop(2);
  sites.wait(1);
  sites.cluster.start(2);
  sites.wait(70);
  assert.equal(sites.leader, 2);
});

/** Returns sites in which the one transfer to m2 has failed, because it cannot replicate. */
function afterFailedTransfer(...options: Partial<MemberOptions>[]): Sites {
  const sites = new Sites(...options);
  for (const to of [1, 3]) sites.dropLargePackets(2, to);
  const seconds = sites.longestOutage(1, 45);
  assert.ok(seconds <= 16, `${seconds} s`);
  assert.deepEqual([sites.transfers.length, sites.leader === 2], [1, false]);
  return sites;
}

for (const [name, options] of Object.entries({
  priority: [{}, PREFERRED, {}],
  timeout: [{ electionMs: 2000 }, {}, { electionMs: 2000 }],
})) {
  test(`a transfer (by ${name}) that has blocked writes is repeated only after a restart`, () => {
    const sites = afterFailedTransfer(...options);
    assert.ok(sites.longestOutage(1, 70) <= 1);
    // Nor does the member succeed a leader that shuts down, or one that has forgotten the failure.
    for (const at of [1, 3, 1]) {
      sites.cluster.stop(at);
      sites.cluster.start(at);
      assert.notEqual(sites.leader, 2);
      sites.wait(35);
      assert.notEqual(sites.leader, 2);
    }
    sites.heal();
    sites.cluster.restart(2);
    sites.wait(45);
    assert.equal(sites.leader, 2);
  });
}

test("a member under which writes were blocked takes over for a newer link failure", () => {
  const sites = afterFailedTransfer({}, PREFERRED, {});
  sites.heal();
  sites.wait(20);
  sites.cutLink(1, 3);
  sites.wait(15);
  assert.equal(sites.leader, 2);
  assert.equal(sites.cluster.member(2).additions.local.report().failedAsLeaderAgeMs, 0);
});

test("a transfer that stops only one voter's writes is undone", () => {
  for (const [from, to] of [
    [2, 3],
    [3, 2],
  ] as const) {
    const sites = new Sites({}, PREFERRED, {});
    sites.dropLargePackets(from, to);
    const seconds = sites.longestOutage(3, 55);
    assert.ok(seconds <= 18, `${seconds} s`);
    sites.longestOutage(3, 70);
    assert.equal(sites.transfers.length, 2);
    assert.match(
      sites.transfers[1]!,
      /to m1, because writes were blocked after m2 had taken over$/,
    );
  }
});

test("a voter's restart, pause or hung disk does not undo a transfer", () => {
  const sites = new Sites({}, PREFERRED, {});
  const { cluster } = sites;
  assert.ok(cluster.until(() => sites.leader === 2));
  cluster.kill(3);
  cluster.writeFor(8000, cluster.member(2));
  cluster.start(3);
  sites.wait(3);
  cluster.world.machine(3n).pause(8000);
  cluster.writeFor(12_000, cluster.member(2));
  cluster.diskOf(3).hang();
  cluster.writeFor(15_000, cluster.member(2));
  assert.equal(sites.transfers.length, 1);
});

test("slow storage that all voters share does not undo a transfer", () => {
  const sites = new Sites({}, PREFERRED, {});
  assert.ok(sites.cluster.until(() => sites.leader === 2));
  sites.wait(3);
  for (const at of [1, 2, 3]) sites.cluster.diskOf(at).syncMs = [6000, 6000];
  sites.longestOutage(2, 25);
  assert.deepEqual([sites.leader, sites.transfers.slice(1)], [2, []]);
});

test("any leader that cannot replicate steps down, if the others can elect another", () => {
  const sites = new Sites({}, {}, LONG_TIMEOUT);
  const { cluster } = sites;
  const { term } = cluster.member(1).status;
  for (const to of [2, 3]) sites.dropLargePackets(1, to);
  cluster.kill(2);
  sites.longestOutage(1, 15);
  assert.deepEqual([sites.leader, cluster.member(1).status.term], [1, term]);
  cluster.start(2);
  assert.ok(sites.longestOutage(3, 25) < 20);
});

test("--auto-leader-transfer=false turns transfers off", () => {
  const sites = new Sites({ ...ARBITER, autoLeaderTransfer: false });
  sites.wait(40);
  sites.cutLink(1, 2);
  sites.wait(15);
  assert.deepEqual([sites.leader, sites.transfers], [1, []]);
});

test("status accepts 50 ms between sites, priorities, and an arbiter's long timeouts", async () => {
  const sites = new Sites(PREFERRED, {}, { ...ARBITER, ...LONG_TIMEOUT, tickMs: 500 });
  const { cluster } = sites;
  cluster.world.network.faults.delayMs = [24, 27];
  for (let round = 0; round < 4; round++) {
    cluster.writeFor(10_000, cluster.member(2));
    assert.match((await cluster.status.run()).out, /^HEALTHY(?!.*election-timeout)/s);
  }
  // The alerts on links compare these measurements with the same thresholds.
  for (const link of cluster.running.flatMap(({ additions }) => additions.links.report())) {
    assert.ok(
      link.roundTripUs > 45_000 && link.roundTripUs < 1e6 * THRESHOLDS.roundTripWarningSeconds,
    );
    assert.deepEqual([link.disruptions, link.silentMs], [0, 0]);
  }
  assert.deepEqual(sites.transfers, []);
});

test("any other difference in election timeouts is config drift", () => {
  for (const others of [
    [{}, { electionMs: 1500 }],
    [LONG_TIMEOUT, LONG_TIMEOUT],
  ]) {
    const { problems } = new Sites({}, ...others).cluster.report(1);
    assert.deepEqual(
      problems.map(({ code }) => code),
      ["config-drift"],
    );
  }
});
