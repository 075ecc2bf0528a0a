import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { silentLogger } from "../../base/log.ts";
import type { PeerResponse } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { TaskScope } from "../../io/task.ts";
import {
  encodeClusterVersionSetRequest,
  encodeDowngradeInfoSetRequest,
} from "../../wire/generated/messages/membership.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { VersionMonitor } from "./version-monitor.ts";

const LOCAL = 0x11n;

class Fixture {
  readonly clock: ManualClock = new ManualClock();
  readonly applied: AppliedState = new AppliedState({ serverVersion: "3.7.5" });
  readonly monitor: VersionMonitor;
  /** The versions that members run, by URL; undefined for members that cannot be reached. */
  readonly versions: Map<string, string | undefined> = new Map();
  isLeader = true;

  constructor(...others: string[]) {
    const { clock, applied } = this;
    for (const [at, url] of ["http://own", ...others].entries()) {
      const id = LOCAL + BigInt(at);
      const context = Buffer.from(`{"id":${id},"peerURLs":["${url}"]}`);
      const change = { type: 0, nodeId: id, context, id: 1n } as const;
      const index = applied.state.appliedIndex + 1;
      applied.state.applyConfChange(index, 1, change, () => ({
        voters: [],
        learners: [],
        votersOutgoing: [],
        learnersNext: [],
        autoLeave: false,
      }));
    }
    this.monitor = new VersionMonitor({
      clock,
      tasks: new TaskScope(),
      log: silentLogger,
      memberId: LOCAL,
      state: applied.state,
      options: { electionMs: 1000, downgradeCheckMs: 5000 },
      admission: {
        writeInternal: (field, bytes, waiter) => waiter.settle(applied.apply(field, bytes)),
      },
      network: { request: (url, _request, done) => done(this.#respond(url)) },
      isLeader: () => this.isLeader,
    });
    this.monitor.start();
  }

  get clusterVersion(): string | undefined {
    return this.applied.state.members.clusterVersion;
  }

  downgradeTo(ver: string): void {
    const request = encodeDowngradeInfoSetRequest({ enabled: true, ver });
    this.applied.apply(RequestField.DowngradeInfoSet, request);
  }

  #respond(url: string): PeerResponse | PeerError {
    const etcdserver = this.versions.get(url);
    if (etcdserver === undefined) return new PeerError("refused", "connection refused");
    const body = Buffer.from(JSON.stringify({ etcdserver, etcdcluster: this.clusterVersion }));
    return { status: 200, headers: {}, body };
  }
}

test("a single member sets the cluster version immediately", () => {
  const fixture = new Fixture();
  fixture.monitor.check();
  assert.equal(fixture.clusterVersion, "3.7.0");
  assert.equal(fixture.applied.state.storageVersion, "3.7.0");
});

test("the cluster version is the lowest member version, and rises as members are upgraded", () => {
  const fixture = new Fixture("http://b", "http://c");
  fixture.versions.set("http://b", "3.6.14").set("http://c", "3.7.5");
  fixture.isLeader = false;
  fixture.monitor.check();
  assert.equal(fixture.clusterVersion, undefined);
  fixture.isLeader = true;
  fixture.monitor.check();
  assert.equal(fixture.clusterVersion, "3.6.0");
  fixture.versions.set("http://b", undefined);
  fixture.clock.advance(4000);
  assert.equal(fixture.clusterVersion, "3.6.0");
  fixture.versions.set("http://b", "3.8.0-alpha.0");
  fixture.clock.advance(4000);
  assert.equal(fixture.clusterVersion, "3.7.0");
  assert.equal(fixture.applied.state.storageVersion, "3.7.0");
});

test("while a member cannot be reached, a new cluster has the version 3.0.0", () => {
  const fixture = new Fixture("http://b");
  fixture.monitor.check();
  assert.equal(fixture.clusterVersion, "3.0.0");
  assert.equal(fixture.applied.state.storageVersion, undefined);
  fixture.versions.set("http://b", "3.7.0");
  fixture.clock.advance(4000);
  assert.equal(fixture.clusterVersion, "3.7.0");
});

test("a downgrade lowers the cluster version and stays enabled until all members run it", () => {
  const fixture = new Fixture("http://b");
  fixture.versions.set("http://b", "3.7.5");
  fixture.monitor.check();
  fixture.downgradeTo("3.6.0");
  fixture.clock.advance(4000);
  assert.equal(fixture.clusterVersion, "3.6.0");
  assert.equal(fixture.applied.state.storageVersion, "3.6.0");
  fixture.clock.advance(20_000);
  // This member itself still runs the newer version.
  assert.equal(fixture.applied.state.members.downgrade.enabled, true);
  assert.equal(fixture.clusterVersion, "3.6.0");
});

test("a downgrade by more than one minor version is not performed", () => {
  const fixture = new Fixture("http://b");
  fixture.versions.set("http://b", "3.7.5");
  fixture.monitor.check();
  fixture.downgradeTo("3.5.0");
  fixture.clock.advance(8000);
  assert.equal(fixture.clusterVersion, "3.7.0");
});

test("the leader ends a completed downgrade", () => {
  const fixture = new Fixture();
  const request = encodeClusterVersionSetRequest({ ver: "3.7.0" });
  fixture.applied.apply(RequestField.ClusterVersionSet, request);
  // An older server that has become leader: the downgrade's target is its own version.
  fixture.downgradeTo("3.7.0");
  fixture.clock.advance(5000);
  assert.equal(fixture.applied.state.members.downgrade.enabled, false);
});

test("a member from etcd 3.4 waits for a quorum, and the cluster then stays at 3.5", () => {
  const fixture = new Fixture("http://b", "http://c");
  fixture.applied.state.members.setClusterVersion("3.4.0");
  const tasks = new TaskScope();
  tasks.spawn("wait", fixture.monitor.awaitCompatiblePeers());
  for (const [b, c, running, clusterVersion] of [
    ["3.4.23", undefined, ["wait"], "3.4.0"],
    ["3.7.5", undefined, [], "3.4.0"],
    ["3.7.5", "3.4.23", [], "3.4.0"],
    ["3.7.5", "3.7.5", [], "3.5.0"],
  ] as const) {
    fixture.versions.set("http://b", b).set("http://c", c);
    fixture.clock.advance(100_000);
    assert.deepEqual([tasks.runningNames, fixture.clusterVersion], [running, clusterVersion]);
  }
});
