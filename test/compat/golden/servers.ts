// The servers of a transcript: one server or a cluster of three, and the members that join later.

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { assertFree, GoldenMember, type Identity } from "./member.ts";
import { request } from "./raw-http.ts";
import { TimeoutError } from "./timeouts.ts";

const CLUSTER = [1, 2, 3];
const LEAD_ATTEMPTS = 30;
const LEAD_PAUSE_MS = 300;
const VERSION_MS = 30_000;

type JsonResponse = Readonly<Record<string, unknown>>;

interface ServersOptions {
  readonly program: readonly string[];
  readonly directory: string;
  readonly environment: NodeJS.ProcessEnv;
  readonly clientPorts: readonly number[];
  readonly peerPorts: readonly number[];
  readonly identity: Identity;
}

export class Servers {
  readonly #options: ServersOptions;
  readonly #running = new Map<number, GoldenMember>();

  constructor(options: ServersOptions) {
    this.#options = options;
  }

  clientPort(number: number): number {
    return this.#options.clientPorts[number - 1]!;
  }

  /** Starts a single server. */
  async start(
    number: number,
    overrides: { readonly flags?: readonly string[]; readonly directory?: string },
  ): Promise<void> {
    const member = await this.#spawn(number, [number], "new", overrides.flags, overrides.directory);
    await member.ready();
  }

  /** Starts three members and makes the first one the leader. */
  async startCluster(): Promise<void> {
    const members: GoldenMember[] = [];
    for (const number of CLUSTER) members.push(await this.#spawn(number, CLUSTER, "new"));
    for (const member of members) await member.ready();
    await this.makeLeader(1);
  }

  /** Starts a member that was added as a learner. */
  async join(number: number): Promise<void> {
    const member = await this.#spawn(number, [...CLUSTER, number], "existing");
    await member.ready(/* isLearner */ true);
  }

  /** Moves leadership to this member. @throws Error when that fails */
  async makeLeader(number: number): Promise<void> {
    const { memberIds } = this.#options.identity;
    const targetId = memberIds[number - 1]!;
    for (let attempt = 0; attempt < LEAD_ATTEMPTS; attempt++) {
      const { leader = "0" } = await this.#post(1, "maintenance/status", {});
      if (BigInt(leader as string) === targetId) return;
      const at = memberIds.indexOf(BigInt(leader as string)) + 1;
      const target = { targetID: String(targetId) };
      if (at > 0) await this.#post(at, "maintenance/transfer-leadership", target);
      await sleep(LEAD_PAUSE_MS);
    }
    throw new Error(`m${number} did not become the leader`);
  }

  /**
   * Waits until all members report `version` as both their cluster version and storage version.
   * Members update these versions only periodically.
   */
  async untilVersion(version: string): Promise<void> {
    const deadline = performance.now() + VERSION_MS;
    const agrees = async (number: number): Promise<boolean> => {
      const { etcdcluster, storage } = await this.#request(number, "GET", "/version");
      return etcdcluster === version && storage === version;
    };
    for (;;) {
      const all = await Promise.all([...this.#running.keys()].map(agrees));
      if (all.every(Boolean)) return;
      if (performance.now() > deadline)
        throw new TimeoutError(`the cluster version did not become ${version}`);
      await sleep(100);
    }
  }

  async memberIds(): Promise<bigint[]> {
    const { members = [] } = await this.#post(1, "cluster/member/list", {});
    return (members as { readonly ID: string }[]).map(({ ID }) => BigInt(ID));
  }

  /** Returns how a server exited by itself. */
  async exited(number: number): Promise<string> {
    return (await this.#running.get(number)?.exited()) ?? "none";
  }

  async stop(number: number): Promise<void> {
    await this.#running.get(number)?.stop();
    this.#running.delete(number);
  }

  async stopAll(): Promise<void> {
    await Promise.all([...this.#running.keys()].map((number) => this.stop(number)));
  }

  async #spawn(
    number: number,
    cluster: readonly number[],
    state: "new" | "existing",
    flags: readonly string[] = [],
    dataDirectory: string = `srv/m${number}`,
  ): Promise<GoldenMember> {
    const { program, directory, environment, identity } = this.#options;
    const peerPort = (n: number): number => this.#options.peerPorts[n - 1]!;
    const clientPort = this.clientPort(number);
    for (const port of [clientPort, peerPort(number)]) await assertFree(port);
    const member = new GoldenMember({
      program,
      directory,
      environment,
      state,
      flags,
      clientPort,
      name: `m${number}`,
      peerPort: peerPort(number),
      token: identity.token,
      dataDirectory: join(directory, dataDirectory),
      initialCluster: cluster.map((n) => `m${n}=http://127.0.0.1:${peerPort(n)}`).join(","),
    });
    this.#running.set(number, member);
    return member;
  }

  #post(number: number, path: string, body: object): Promise<JsonResponse> {
    return this.#request(number, "POST", `/v3/${path}`, JSON.stringify(body));
  }

  async #request(
    number: number,
    method: string,
    path: string,
    body?: string,
  ): Promise<JsonResponse> {
    const port = this.clientPort(number);
    const response = await request({ port, method, path, headers: [], body, timeoutMs: 5000 });
    return JSON.parse(response.body.toString("utf8")) as JsonResponse;
  }
}
