// The servers of a transcript: one server or a cluster of three, and the members that join later.
// Transcripts change the membership with their own commands, and number the members from 1.

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { eventually } from "../../support/until.ts";

const CLUSTER = [1, 2, 3];
const VERSION_MS = 30_000;
const CALL = { timeoutMs: 5000 };
const STOP_MS = 60_000;

type JsonResponse = Readonly<Record<string, unknown>>;

interface ServersOptions {
  readonly program: readonly string[];
  readonly directory: string;
  readonly environment: NodeJS.ProcessEnv;
  readonly clientPorts: readonly number[];
  readonly peerPorts: readonly number[];
  readonly token: string;
}

export class Servers {
  readonly #directory: string;
  readonly #cluster: ProcessCluster;

  /** Prepares one member for each client port, and starts none. */
  static async create(options: ServersOptions): Promise<Servers> {
    const { program, directory, environment, clientPorts, peerPorts, token } = options;
    const root = join(directory, "srv");
    mkdirSync(root);
    // The launcher and the program together make up the command line.
    const programs = clientPorts.map(() => program.at(-1)!);
    const cluster = await ProcessCluster.create(root, programs, {
      flags: ["--log-level=error"],
      peerLinks: "direct",
      hasDefaultTimeouts: true,
      token,
      portsOf: (index) => ({ client: clientPorts[index]!, peer: peerPorts[index]! }),
    });
    for (const member of cluster.members) {
      member.launcher = program.slice(0, -1);
      member.env = environment;
      member.spawnOptions = { cwd: directory };
    }
    return new Servers(directory, cluster);
  }

  private constructor(directory: string, cluster: ProcessCluster) {
    this.#directory = directory;
    this.#cluster = cluster;
  }

  clientPort(number: number): number {
    return this.#member(number).config.clientPort;
  }

  /** Starts a single server. */
  async start(
    number: number,
    overrides: { readonly flags?: readonly string[]; readonly directory?: string },
  ): Promise<void> {
    const { flags = [], directory } = overrides;
    const dataFlags =
      directory === undefined ? [] : [`--data-dir=${join(this.#directory, directory)}`];
    this.#spawn(number, [number], "new", [...dataFlags, ...flags]);
    await this.#untilReady(number);
  }

  /** Starts three members and makes the first one the leader. */
  async startCluster(): Promise<void> {
    for (const number of CLUSTER) this.#spawn(number, CLUSTER, "new");
    for (const number of CLUSTER) await this.#untilReady(number);
    await this.#cluster.makeLeader(this.#member(1));
  }

  /** Starts a member that was added as a learner. */
  async join(number: number): Promise<void> {
    this.#spawn(number, [...CLUSTER, number], "existing");
    await this.#untilReady(number, /* isLearner */ true);
  }

  /**
   * Waits until all members report `version` as both their cluster version and storage version.
   * Members update these versions only periodically.
   */
  async untilVersion(version: string): Promise<void> {
    const deadline = performance.now() + VERSION_MS;
    const agrees = async (member: ClusterMember): Promise<boolean> => {
      const { etcdcluster, storage } = await getJson(member, "/version");
      return etcdcluster === version && storage === version;
    };
    for (;;) {
      const all = await Promise.all(this.#started.map(agrees));
      if (all.every(Boolean)) return;
      if (performance.now() > deadline)
        throw new Error(`the cluster version did not become ${version}`);
      await sleep(100);
    }
  }

  /**
   * Waits until this member leads and commits writes, and all members know that and have applied
   * its log. The probe deletes a key that does not exist, so the revision stays the same.
   */
  async untilSynced(leaderNumber: number): Promise<void> {
    const leader = this.#member(leaderNumber);
    await eventually(() => leader.client.kv.deleteRange({ key: Buffer.from("no-such-key") }, CALL));
    const { header, raftIndex } = await leader.status();
    for (const member of this.#started) {
      await eventually(async () => {
        const { name } = member.config;
        const status = await member.status();
        assert.equal(status.leader, header!.memberId, `${name} does not follow m${leaderNumber}`);
        assert.ok(status.raftAppliedIndex >= raftIndex, `${name} has not applied ${raftIndex}`);
      });
    }
  }

  /** Waits until the first member has noticed that the quorum is lost. */
  async untilLeaderless(): Promise<void> {
    await eventually(async () => {
      assert.equal((await this.#member(1).status()).leader, 0n, "m1 still has a leader");
    });
  }

  /**
   * Waits until the first member's `--strict-reconfig-check` allows or rejects additions, which
   * depends on how long its peers have been connected. The probe adds a peer URL that is in use, so
   * it fails either way, and its error shows whether it passed the check.
   */
  async untilAdditions(areAllowed: boolean): Promise<void> {
    const { client, config } = this.#member(1);
    const peerURLs = [config.peerUrl];
    const message = areAllowed ? /Peer URLs already exists/ : /unhealthy cluster/;
    const probe = () => client.cluster.memberAdd({ peerURLs }, CALL);
    await eventually(() => assert.rejects(probe, { message }));
  }

  async memberIds(): Promise<bigint[]> {
    const { members } = await this.#member(1).client.cluster.memberList({}, CALL);
    return members.map(({ id }) => id);
  }

  /** Returns how a server exited by itself, or "none" if it keeps running. */
  async exited(number: number): Promise<string> {
    const member = this.#member(number);
    await member.untilExited(STOP_MS).catch(() => {});
    return member.exitStatus ?? "none";
  }

  async stop(number: number): Promise<void> {
    await this.#member(number).stopOrKill(STOP_MS);
  }

  async stopAll(): Promise<void> {
    await Promise.all(this.#cluster.members.map((member) => member.stopOrKill(STOP_MS)));
  }

  get #started(): ClusterMember[] {
    return this.#cluster.members.filter(({ isStopped }) => !isStopped);
  }

  #member(number: number): ClusterMember {
    return this.#cluster.members[number - 1]!;
  }

  #spawn(
    number: number,
    initial: readonly number[],
    state: "new" | "existing",
    flags: readonly string[] = [],
  ): void {
    const member = this.#member(number);
    if (member.isRunning) throw new Error(`m${number} is already running`);
    const peers = initial.map((peer) => this.#member(peer));
    member.setInitialCluster(peers, state);
    member.start(flags);
  }

  /**
   * Resolves when the cluster version is set, the storage version matches it, and the member,
   * unless a learner, is healthy.
   */
  async #untilReady(number: number, isLearner = false): Promise<void> {
    const member = this.#member(number);
    const isReady = async (): Promise<boolean> => {
      const { etcdcluster, storage } = await getJson(member, "/version");
      // etcd may update the storage version up to 4 s after the cluster version.
      if (!/^\d/.test(`${etcdcluster}`) || storage !== etcdcluster) return false;
      return isLearner || (await getJson(member, "/health"))["health"] === "true";
    };
    await member.untilReady(isReady);
  }
}

async function getJson(member: ClusterMember, path: string): Promise<JsonResponse> {
  return JSON.parse((await member.probe(path)).body);
}
