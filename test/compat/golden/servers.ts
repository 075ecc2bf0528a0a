// The servers of a transcript: one server or a cluster of three, and the members that join later.

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { identityFlags, MemberProcess, NotReadyError } from "../../support/member-process.ts";
import type { Identity } from "./identity.ts";
import { request } from "./raw-http.ts";
import { TimeoutError } from "./timeouts.ts";

const CLUSTER = [1, 2, 3];
const LEAD_ATTEMPTS = 30;
const LEAD_PAUSE_MS = 300;
const VERSION_MS = 30_000;
const STOP_MS = 60_000;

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
  readonly #running = new Map<number, MemberProcess>();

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
    await this.#spawn(number, [number], "new", overrides.flags, overrides.directory);
    await this.#untilReady(number);
  }

  /** Starts three members and makes the first one the leader. */
  async startCluster(): Promise<void> {
    for (const number of CLUSTER) await this.#spawn(number, CLUSTER, "new");
    for (const number of CLUSTER) await this.#untilReady(number);
    await this.makeLeader(1);
  }

  /** Starts a member that was added as a learner. */
  async join(number: number): Promise<void> {
    await this.#spawn(number, [...CLUSTER, number], "existing");
    await this.#untilReady(number, /* isLearner */ true);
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

  /** Returns how a server exited by itself, or "none" if it keeps running. */
  async exited(number: number): Promise<string> {
    const member = this.#running.get(number);
    await member?.waitForExit(STOP_MS).catch(() => {});
    return member?.exitStatus ?? "none";
  }

  async stop(number: number): Promise<void> {
    await this.#running.get(number)?.stopOrKill(STOP_MS);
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
  ): Promise<void> {
    const { program, directory, environment, identity } = this.#options;
    const peerPort = (n: number): number => this.#options.peerPorts[n - 1]!;
    const clientPort = this.clientPort(number);
    for (const port of [clientPort, peerPort(number)]) await assertFree(port);
    const peerUrl = (n: number): string => `http://127.0.0.1:${peerPort(n)}`;
    const endpoint = `127.0.0.1:${clientPort}`;
    const name = `m${number}`;
    const dataDir = join(directory, dataDirectory);
    const command = [
      ...program,
      ...identityFlags({
        name,
        dataDir,
        clientUrl: `http://${endpoint}`,
        peerUrl: peerUrl(number),
      }),
      `--initial-cluster=${cluster.map((n) => `m${n}=${peerUrl(n)}`).join(",")}`,
      `--initial-cluster-token=${identity.token}`,
      `--initial-cluster-state=${state}`,
      "--log-level=error",
      ...flags,
    ];
    mkdirSync(join(directory, "srv"), { recursive: true });
    const logPath = join(directory, "srv", `${name}.log`);
    const member = new MemberProcess({
      command,
      endpoint,
      logPath,
      env: environment,
      cwd: directory,
    });
    this.#running.set(number, member);
  }

  /**
   * Resolves when the cluster version is set, the storage version matches it, and the member,
   * unless a learner, is healthy.
   */
  async #untilReady(number: number, isLearner = false): Promise<void> {
    const isReady = async (): Promise<boolean> => {
      const { etcdcluster, storage } = await this.#request(number, "GET", "/version");
      // etcd may update the storage version up to 4 s after the cluster version.
      if (!/^\d/.test(`${etcdcluster}`) || storage !== etcdcluster) return false;
      return isLearner || (await this.#request(number, "GET", "/health"))["health"] === "true";
    };
    try {
      await this.#running.get(number)!.untilReady(isReady);
    } catch (error) {
      throw error instanceof NotReadyError ? new TimeoutError(error.message) : error;
    }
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

/** @throws Error if another process is listening on the port */
async function assertFree(port: number): Promise<void> {
  try {
    await request({
      port,
      method: "GET",
      path: "/",
      headers: [],
      body: undefined,
      timeoutMs: 10_000,
    });
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ECONNREFUSED") return;
  }
  throw new Error(`port ${port} is in use`);
}
