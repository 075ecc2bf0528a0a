// A cluster that mixes Quorate with two versions of etcd. Tests can add, stop and restart members,
// and check at any point that all have the same data.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../../src/client/rpc/client.ts";
import type { StatusResponse } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { stockBinaries } from "../../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { runMixedLoad } from "../../support/mixed-load.ts";
import { freePorts, type Ports } from "../../support/ports.ts";

export type Flavor = "ours" | "3.7" | "3.6";

const WAIT_MS = 60_000;
const POLL_MS = 50;
/** Short logs, so that a member needs a snapshot even after a short absence. */
export const SHORT_LOG: readonly string[] = [
  "--snapshot-count=100",
  "--snapshot-catchup-entries=10",
];

export class MixedMember {
  readonly name: string;
  readonly flavor: Flavor;
  readonly dataDir: string;
  readonly ports: Ports;
  /** A learner serves only a few methods, such as Status. */
  isLearner = false;
  readonly peerUrl: string;
  #process: MemberProcess | null = null;

  constructor(
    name: string,
    flavor: Flavor,
    directory: string,
    ports: Ports,
    scheme: "http" | "https",
  ) {
    this.name = name;
    this.flavor = flavor;
    this.dataDir = join(directory, name);
    this.ports = ports;
    this.peerUrl = `${scheme}://127.0.0.1:${ports.peer}`;
  }

  get endpoint(): string {
    return `127.0.0.1:${this.ports.client}`;
  }

  get isRunning(): boolean {
    return this.#process !== null;
  }

  get client(): Client {
    return this.#process!.client;
  }

  get log(): string {
    return readFileSync(`${this.dataDir}.log`, "utf8");
  }

  async start(initial: string, state: "new" | "existing", flags: readonly string[]): Promise<void> {
    const program = this.flavor === "ours" ? OUR_ETCD : stockBinaries(this.flavor)["etcd"]!;
    this.#process = await MemberProcess.start(program, this.dataDir, this.ports, [
      `--name=${this.name}`,
      `--initial-cluster=${initial}`,
      `--initial-cluster-state=${state}`,
      `--listen-peer-urls=${this.peerUrl}`,
      `--initial-advertise-peer-urls=${this.peerUrl}`,
      ...flags,
    ]);
  }

  status(): Promise<StatusResponse> {
    return this.client.maintenance.status();
  }

  async id(): Promise<bigint> {
    return (await this.status()).header!.memberId;
  }

  async stop(signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    const running = this.#process;
    this.#process = null;
    await running?.stop(signal);
  }

  /** Resolves when the process has exited by itself, as a removed member does. */
  async exited(): Promise<void> {
    const running = this.#process;
    this.#process = null;
    await running?.waitForExit();
  }

  async metric(name: string): Promise<number> {
    const response = await fetch(`http://${this.endpoint}/metrics`);
    const lines = (await response.text()).split("\n").filter((line) => line.startsWith(name));
    return lines.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  }
}

export class MixedCluster {
  readonly members: MixedMember[] = [];
  readonly #directory: string;
  readonly #flags: readonly string[];

  private constructor(directory: string, flags: readonly string[]) {
    this.#directory = directory;
    this.#flags = flags;
  }

  /** Starts a new cluster and waits for all members. Any `--peer-…` flag enables peer TLS. */
  static async start(
    directory: string,
    flavors: readonly Flavor[],
    flags: readonly string[] = [],
  ): Promise<MixedCluster> {
    const cluster = new MixedCluster(directory, flags);
    for (const flavor of flavors) cluster.members.push(await cluster.#createMember(flavor));
    const initial = cluster.initialCluster;
    await Promise.all(cluster.members.map((member) => member.start(initial, "new", flags)));
    return cluster;
  }

  get initialCluster(): string {
    return this.members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(",");
  }

  get running(): MixedMember[] {
    return this.members.filter((member) => member.isRunning);
  }

  get #voters(): MixedMember[] {
    return this.running.filter(({ isLearner }) => !isLearner);
  }

  /** Returns a client for all running voters. */
  connect(): Client {
    return new Client({ endpoints: this.#voters.map(({ endpoint }) => endpoint) });
  }

  async restart(member: MixedMember): Promise<void> {
    await member.start(this.initialCluster, "existing", this.#flags);
  }

  /** Adds a member, as a voter or as a learner. */
  async add(flavor: Flavor, isLearner = false): Promise<MixedMember> {
    const member = await this.#createMember(flavor);
    const client = this.connect();
    try {
      // The leader rejects the change until the members have been connected for a few seconds.
      await eventually(() =>
        client.cluster.memberAdd({ peerURLs: [member.peerUrl], isLearner }).then(() => true),
      );
    } finally {
      client.close();
    }
    this.members.push(member);
    member.isLearner = isLearner;
    await member.start(this.initialCluster, "existing", this.#flags);
    return member;
  }

  /** Promotes the learner, retrying until it has caught up enough. */
  async promote(member: MixedMember): Promise<void> {
    const id = await member.id();
    const client = this.connect();
    try {
      await eventually(() => client.cluster.memberPromote({ id }).then(() => true));
      await eventually(async () => !(await member.status()).isLearner);
      member.isLearner = false;
    } finally {
      client.close();
    }
  }

  async remove(member: MixedMember): Promise<void> {
    const id = await member.id();
    this.members.splice(this.members.indexOf(member), 1);
    const client = this.connect();
    try {
      await eventually(() => client.cluster.memberRemove({ id }).then(() => true));
    } finally {
      client.close();
    }
  }

  async leader(): Promise<MixedMember> {
    let found: MixedMember | undefined;
    await eventually(async () => {
      for (const member of this.running) {
        const { leader, header } = await member.status();
        if (leader !== 0n && leader === header!.memberId) found = member;
      }
      return found !== undefined;
    });
    return found!;
  }

  async makeLeader(member: MixedMember): Promise<void> {
    const id = await member.id();
    await eventually(async () => {
      const leader = await this.leader();
      if (leader === member) return true;
      await leader.client.maintenance.moveLeader({ targetID: id });
      return (await this.leader()) === member;
    });
  }

  /** Sends requests of all kinds through the running members. */
  async load(seed: number, operations: number): Promise<void> {
    const client = this.connect();
    try {
      await runMixedLoad(client, seed, operations);
    } finally {
      client.close();
    }
  }

  /** Checks that all members have the same data at the same revision. Learners serve no hashes. */
  async assertEqual(): Promise<void> {
    const client = this.connect();
    // A linearizable read returns a committed revision, which all members will reach.
    const { header } = await client.kv.range({ key: Buffer.from("x"), countOnly: true });
    client.close();
    const revision = header!.revision;
    for (const member of this.running) {
      await eventually(async () => (await member.status()).header!.revision >= revision);
    }
    const hashes = await Promise.all(
      this.#voters.map(async (member) => {
        const { hash, compactRevision } = await member.client.maintenance.hashKV({ revision });
        return { hash, compactRevision };
      }),
    );
    for (const [index, hash] of hashes.entries()) {
      assert.deepEqual(hash, hashes[0], `${this.#voters[index]!.flavor} at revision ${revision}`);
    }
  }

  async close(): Promise<void> {
    await Promise.all(this.members.map((member) => member.stop("SIGKILL")));
  }

  async #createMember(flavor: Flavor): Promise<MixedMember> {
    const name = `m${this.#nextMemberNumber++}`;
    const isSecure = this.#flags.some((flag) => flag.startsWith("--peer-"));
    const scheme = isSecure ? "https" : "http";
    return new MixedMember(name, flavor, this.#directory, await freePorts(), scheme);
  }

  #nextMemberNumber = 1;
}

/** Retries until `isDone` returns true without throwing. */
export async function eventually(isDone: () => Promise<boolean>): Promise<void> {
  const deadline = performance.now() + WAIT_MS;
  for (;;) {
    let error: unknown = new Error("the condition is still false");
    try {
      if (await isDone()) return;
    } catch (thrown) {
      error = thrown;
    }
    if (performance.now() > deadline) throw error;
    await sleep(POLL_MS);
  }
}

/** Runs `work` with a cluster in a new directory under `root`, then closes the cluster. */
export async function withCluster(
  root: string,
  flavors: readonly Flavor[],
  flags: readonly string[],
  work: (cluster: MixedCluster) => Promise<void>,
): Promise<void> {
  const cluster = await MixedCluster.start(mkdtempSync(join(root, "c-")), flavors, flags);
  try {
    await work(cluster);
  } finally {
    await cluster.close();
  }
}
