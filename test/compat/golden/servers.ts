// The servers of a transcript: one server or a cluster of three, and the members that join later.
// Transcripts change the membership with their own commands, and number the members from 1.

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { NotReadyError } from "../../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { TimeoutError } from "./timeouts.ts";

const CLUSTER = [1, 2, 3];
const VERSION_MS = 30_000;
const LIST_MS = 5000;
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
    await this.makeLeader(1);
  }

  /** Starts a member that was added as a learner. */
  async join(number: number): Promise<void> {
    this.#spawn(number, [...CLUSTER, number], "existing");
    await this.#untilReady(number, /* isLearner */ true);
  }

  /** Moves leadership to this member. @throws Error when that fails */
  async makeLeader(number: number): Promise<void> {
    await this.#cluster.makeLeader(this.#member(number));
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
      const all = await Promise.all(
        this.#cluster.members.filter(({ isStopped }) => !isStopped).map(agrees),
      );
      if (all.every(Boolean)) return;
      if (performance.now() > deadline)
        throw new TimeoutError(`the cluster version did not become ${version}`);
      await sleep(100);
    }
  }

  async memberIds(): Promise<bigint[]> {
    const { members } = await this.#member(1).client.cluster.memberList({}, { timeoutMs: LIST_MS });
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
    try {
      await member.untilReady(isReady);
    } catch (error) {
      throw error instanceof NotReadyError ? new TimeoutError(error.message) : error;
    }
  }
}

async function getJson(member: ClusterMember, path: string): Promise<JsonResponse> {
  return JSON.parse((await member.probe(path)).body);
}
