// Enables authentication on a three-member cluster while clients write. Half of the clients present
// a certificate for root, and the others are anonymous.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Errors } from "../../../src/wire/errors.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { ENABLE_AUTH_REQUESTS } from "../../simulation/cluster/auth-workload.ts";
import { SimCluster } from "../../simulation/cluster/cluster.ts";
import { recover, runFinalChecks } from "../../simulation/cluster/final-checks.ts";
import { SimClient } from "../../simulation/cluster/sim-client.ts";
import { drawPlan } from "../../simulation/cluster/swarm.ts";
import { Workload } from "../../simulation/cluster/workload.ts";

const TIMEOUT_MS = 10_000;
const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");

/** Writes a new key after each response. */
class Writer {
  readonly accepted: string[] = [];
  readonly errors: string[] = [];
  isStopped = false;
  readonly #client: SimClient;
  #count = 0;

  constructor(cluster: SimCluster, number: number, username: string) {
    this.#client = new SimClient(number, cluster, cluster.world.random.fork(`writer ${number}`));
    this.#client.node = cluster.nodes[number % 3]!;
    this.#client.username = username;
    this.#next();
  }

  #next(): void {
    const key = `${this.#client.number}/${this.#count++}`;
    const request = encodePutRequest({ key: bytes(key) });
    this.#client.send(`put ${key}`, "/etcdserverpb.KV/Put", request, (result) => {
      if (result instanceof Uint8Array) this.accepted.push(key);
      else this.errors.push(result?.message ?? "no response");
      if (!this.isStopped) this.#next();
    });
  }
}

test("no acknowledged write is lost while authentication is being enabled", () => {
  const plan = drawPlan(1, { members: 3, faults: [], without: ["autoJoin"] });
  const cluster = new SimCluster({ ...plan, clientCount: 0 });
  const workload = new Workload(cluster);
  for (const node of cluster.nodes) cluster.start(node);
  assert.ok(cluster.runUntil(() => cluster.nodes.every(({ isReady }) => isReady), TIMEOUT_MS));
  const rootWriters = [1, 2, 3].map((number) => new Writer(cluster, number, "root"));
  const anonymous = [4, 5, 6].map((number) => new Writer(cluster, number, ""));
  cluster.runFor(80);

  const admin = new SimClient(0, cluster, cluster.world.random.fork("admin"));
  for (const [name, request] of ENABLE_AUTH_REQUESTS) {
    let isDone = false;
    admin.send(name, `/etcdserverpb.Auth/${name}`, request, (result) => {
      isDone = result instanceof Uint8Array;
    });
    assert.ok(
      cluster.runUntil(() => isDone, TIMEOUT_MS),
      name,
    );
  }
  // Let the requests in progress finish.
  cluster.runFor(60);
  const anonymousBefore = anonymous.map(({ accepted }) => accepted.length);
  const rootBefore = rootWriters.map(({ accepted }) => accepted.length);
  cluster.runFor(80);

  assert.deepEqual(
    anonymous.map(({ accepted }) => accepted.length),
    anonymousBefore,
  );
  for (const { errors } of anonymous) {
    assert.deepEqual([...new Set(errors)], [Errors.UserEmpty.message]);
  }
  for (const [index, { accepted, errors }] of rootWriters.entries()) {
    assert.ok(accepted.length > rootBefore[index]!);
    // A request that was in flight when authentication took effect has no user, and may fail.
    assert.ok(errors.every((text) => text === Errors.UserEmpty.message));
    assert.ok(errors.length <= 1);
  }
  for (const writer of [...rootWriters, ...anonymous]) writer.isStopped = true;
  // A follower may not have applied yet what another member has acknowledged.
  const { member } = cluster.nodes[0]!;
  const acknowledgedIndex = cluster.oracle.index;
  assert.ok(cluster.runUntil(() => member!.status.appliedIndex >= acknowledgedIndex, TIMEOUT_MS));
  for (const { accepted } of [...rootWriters, ...anonymous]) {
    assert.ok(accepted.length > 0);
    for (const key of accepted) assert.notEqual(member!.mvcc.index.findLatin1(key), -1, key);
  }
  recover(cluster, /* mayLoseMinority */ false);
  runFinalChecks(cluster, workload);
});
