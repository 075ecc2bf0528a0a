// Wipes, moves and late-mounts one disk at a time in a cluster without --auto-join, while members
// crash and links fail. No acknowledged write may be lost, and no second history may form, which
// `SafetyChecks` would report.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Waiter } from "../../../src/server/replication/proposals.ts";
import { Records } from "../../../src/storage/local-record-table.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { contentOfRecord } from "../corruption.ts";
import type { SimRandom } from "../sim-random.ts";
import { TestCluster } from "../test-cluster.ts";
import { type ClusterState, Supervisor } from "./supervisor.ts";

const ROUNDS = 6;
const STEPS_PER_PHASE = 8;

class Run {
  readonly #cluster: TestCluster;
  readonly #supervisor: Supervisor;
  readonly #random: SimRandom;
  readonly #acknowledged: string[] = [];
  #writeCount = 0;

  constructor(seed: number) {
    const options = seed % 3 === 0 ? { snapshotCount: 10, snapshotCatchupEntries: 5 } : {};
    this.#cluster = TestCluster.started({ seed, size: seed % 4 === 0 ? 5 : 3, options });
    this.#supervisor = new Supervisor(this.#cluster);
    this.#random = this.#cluster.world.random.fork("disks");
  }

  run(): void {
    for (let round = 0; round < ROUNDS; round++) {
      this.#settle();
      this.#disturb();
      this.#loseDisk();
    }
    this.#settle();
    assert.ok(this.#acknowledged.length > 0);
  }

  #loseDisk(): void {
    const cluster = this.#cluster;
    const { number: at, machine } = this.#random.pick(cluster.nodes);
    const kind = this.#random.pick(["wipe", "wipe", "move", "late mount"] as const);
    cluster.crash(at);
    const image = machine.disk.image();
    machine.disk.mount(kind === "move" ? image : undefined);
    // A member that has caught up on the bare mount point would then go back in time.
    const state = kind === "late mount" ? "new" : this.#random.pick(["new", "existing"] as const);
    this.#disturb(state);
    if (kind !== "move" && state === "new") {
      cluster.crash(at);
      machine.disk.mount(kind === "late mount" ? image : undefined);
    }
  }

  /** Crashes, restarts and isolates members at random, under writes. */
  #disturb(state: ClusterState = "existing"): void {
    const cluster = this.#cluster;
    const { network } = cluster.world;
    for (let step = 0; step < STEPS_PER_PHASE; step++) {
      for (const node of cluster.nodes) {
        if (node.isRunning && this.#random.oneIn(5)) node.crash();
        else if (!node.isRunning && this.#random.oneIn(2))
          this.#supervisor.start(node.number, state);
      }
      if (this.#random.oneIn(2)) network.heal();
      else if (this.#random.oneIn(3)) network.isolate(this.#random.pick(cluster.nodes).machine.id);
      this.#write();
      cluster.world.runFor(this.#random.between(100, 4000));
      this.#write();
      cluster.world.runFor(this.#random.between(0, 50));
    }
  }

  #write(): void {
    const cluster = this.#cluster;
    for (const member of cluster.running.filter((one) => cluster.isReady(one))) {
      const key = `key ${this.#writeCount++}`;
      const body = encodePutRequest({ key: Buffer.from(key), value: Buffer.from("value") });
      const waiter: Waiter = {
        settle: ({ error }) => void (error === null && this.#acknowledged.push(key)),
        fail: () => {},
      };
      member.admission.chain.writeInternal(RequestField.Put, body, waiter, member.auth.systemUser);
    }
  }

  /** Brings all members back, and checks that each has every acknowledged write. */
  #settle(): void {
    const cluster = this.#cluster;
    cluster.world.network.heal();
    const isVoting = ({ isReady, machine }: (typeof cluster.nodes)[number]): boolean =>
      isReady && contentOfRecord(machine.disk, Records.abstention) === undefined;
    for (let attempt = 0; !cluster.nodes.every(isVoting); attempt++) {
      assert.ok(attempt < 10, `not recovered: ${[...this.#supervisor.errors].join("; ")}`);
      // A leader that remembers the lost entries never sends them again.
      if (this.#supervisor.errors.size > 0 && cluster.leader !== undefined)
        cluster.kill(cluster.numberOf(cluster.leader));
      for (const { isRunning, number } of cluster.nodes)
        if (!isRunning) this.#supervisor.start(number, "existing");
      cluster.world.runFor(5000);
    }
    this.#write();
    cluster.world.runFor(5000);
    for (const member of cluster.running) {
      const lost = this.#acknowledged.filter((key) => cluster.read(member, key) === undefined);
      assert.deepEqual(lost, []);
    }
  }
}

for (let count = 0; count < scaled(2, 200); count++) {
  const seed = 1000 * SEED + 1 + count;
  test(`no acknowledged write is lost with one disk at a time (seed ${seed})`, () =>
    new Run(seed).run());
}
