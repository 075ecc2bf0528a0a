// A local cluster of Quorate or stock etcd processes, optionally with TLS, and with peer
// connections that can be cut or delayed. Every request has a timeout, so a paused member can delay
// or fail an operation, but cannot hang it.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, readdirSync, readFileSync, rmSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { get } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { Client } from "../../src/client/rpc/client.ts";
import { memberIdOf } from "../../src/server/cluster/identity.ts";
import type {
  HashKVResponse,
  StatusResponse,
} from "../../src/wire/generated/messages/rpc-maintenance.ts";
import { Cgroup, type ResourceLimits } from "./cgroups.ts";
import {
  BARE_ENVIRONMENT,
  identityFlags,
  MemberProcess,
  type ProcessOptions,
} from "./member-process.ts";
import { listenDelaying, PeerProxy } from "./peer-proxy.ts";
import { freePort, freePorts, type Ports } from "./ports.ts";
import { eventually } from "./until.ts";

const TOKEN = "test-cluster";
/** Longer timeouts, because etcd's defaults cause spurious elections on a busy host. */
const RELAXED_TIMEOUT_FLAGS = ["--heartbeat-interval=300", "--election-timeout=3000"];
/** A read can block for a long time on a member that has no leader. */
const HEALTH_READ_TIMEOUT_MS = 1000;
const START_TIMEOUT_MS = 120_000;
/** For requests to all members, which take this long while one of them is paused. */
const POLL_CALL = { timeoutMs: 2000 };
/** For requests that wait for a commit. */
const SLOW_CALL = { timeoutMs: 10_000 };
/** A hash reads the whole database. */
const HASH_CALL = { timeoutMs: 60_000 };
/** How long hashes may differ because a member is still deleting compacted revisions. */
const COMPACTION_WAIT_MS = 10_000;

/** The name under which `connect` asks for its certificate. */
export const CLIENT_NAME = "client";

export interface CertFiles {
  readonly certFile: string;
  readonly keyFile: string;
}

export interface ClusterTls {
  readonly trustedFile: string;
  /** Returns the files that a member presents, or for `CLIENT_NAME` the clients' files. */
  filesOf(name: string): CertFiles;
}

interface ClusterOptions {
  /** Passed to every member on every start. */
  readonly flags?: readonly string[];
  /** Requires mutual TLS on the client, peer and metrics ports. */
  readonly tls?: ClusterTls | undefined;
  /** Makes the peer URLs https without `tls`. `flags` must then configure peer TLS. */
  readonly hasPeerTlsFlags?: boolean;
  /**
   * How the members reach each other. The default is "partitionable" without TLS, and "direct" with
   * it, because a partition has to read the peers' requests. `rttMs` adds round-trip time.
   */
  readonly peerLinks?: "partitionable" | "direct" | { readonly rttMs: number };
  /** Keeps etcd's heartbeat interval and election timeout, instead of longer ones. */
  readonly hasDefaultTimeouts?: boolean;
  /** Applies to each member, through its `launcher`. Needs root. */
  readonly limits?: ResourceLimits | undefined;
  /** The cluster token, which together with the peer URLs determines the IDs. */
  readonly token?: string;
  /** Returns the ports of the member at `index`. Default: free ports. */
  readonly portsOf?: (index: number) => Ports;
}

export interface MemberConfig {
  readonly name: string;
  readonly id: bigint;
  readonly dataDir: string;
  readonly clientPort: number;
  /** The member listens on `peerPort`. The others dial `proxyPort`, the same for direct links. */
  readonly peerPort: number;
  readonly proxyPort: number;
  /** The advertised URL, on `proxyPort`. */
  readonly peerUrl: string;
  /** 0 without TLS. */
  readonly metricsPort: number;
  readonly program: string;
}

export class ProcessCluster {
  readonly #directory: string;
  readonly #options: ClusterOptions;
  #members: readonly ClusterMember[] = [];
  /** Includes removed members, which `close` must also stop. */
  readonly #created: ClusterMember[] = [];
  readonly #cgroups: Cgroup[] = [];

  /** Prepares a cluster without starting it. `programs` lists each member's etcd binary. */
  static async create(
    directory: string,
    programs: readonly string[],
    options: ClusterOptions = {},
  ): Promise<ProcessCluster> {
    const cluster = new ProcessCluster(directory, options);
    for (const program of programs) await cluster.#createMember(program);
    cluster.#members = [...cluster.#created];
    for (const member of cluster.members) member.setInitialCluster(cluster.members, "new");
    return cluster;
  }

  /** Creates a cluster, starts all members and waits until they are healthy. */
  static async start(
    directory: string,
    programs: readonly string[],
    options: ClusterOptions = {},
  ): Promise<ProcessCluster> {
    const cluster = await ProcessCluster.create(directory, programs, options);
    for (const member of cluster.members) member.start();
    try {
      if (options.flags?.includes("--auto-join")) await cluster.members[0]!.init();
      await cluster.untilHealthy();
    } catch (error) {
      await cluster.close();
      throw error;
    }
    return cluster;
  }

  private constructor(directory: string, options: ClusterOptions) {
    this.#directory = directory;
    this.#options = options;
  }

  get members(): readonly ClusterMember[] {
    return this.#members;
  }

  get runningVoters(): ClusterMember[] {
    return this.members.filter(({ isRunning, isLearner }) => isRunning && !isLearner);
  }

  get endpoints(): string[] {
    return this.members.map(({ endpoint }) => endpoint);
  }

  /** Creates the data directories of members that have not started yet from a database file. */
  async restore(etcdutl: string, databasePath: string): Promise<void> {
    const peers = this.members.map(({ config }) => `${config.name}=${config.peerUrl}`);
    for (const { config } of this.members) {
      await promisify(execFile)(etcdutl, [
        ...["snapshot", "restore", databasePath, "--skip-hash-check"],
        `--name=${config.name}`,
        `--data-dir=${config.dataDir}`,
        `--initial-advertise-peer-urls=${config.peerUrl}`,
        `--initial-cluster=${peers.join(",")}`,
        `--initial-cluster-token=${this.#options.token ?? TOKEN}`,
      ]);
    }
  }

  /** Cuts the connections between two members in both directions. */
  cut(a: ClusterMember, b: ClusterMember): void {
    a.blockDialsFrom(b);
    b.blockDialsFrom(a);
  }

  /** Cuts all of a member's links, so that no leadership transfer can restore its service. */
  isolate(member: ClusterMember): void {
    for (const other of this.members) if (other !== member) this.cut(member, other);
  }

  heal(): void {
    for (const member of this.members) member.healLinks();
  }

  /** Resolves when every member serves a linearizable read. */
  async untilHealthy(timeoutMs: number = START_TIMEOUT_MS): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    for (const member of this.members) await member.untilHealthy(deadline - performance.now());
  }

  /** Waits for a member that leads in the latest term that any responding member knows. */
  leader(): Promise<ClusterMember> {
    return eventually(async () => {
      const voters = this.runningVoters;
      const statuses = await Promise.all(
        voters.map((voter) => voter.status().catch(() => undefined)),
      );
      const term = Math.max(...statuses.map((status) => status?.raftTerm ?? 0));
      const index = statuses.findIndex(
        (status) => status?.raftTerm === term && status.leader === status.header!.memberId,
      );
      return voters[index] ?? assert.fail("the cluster has no leader");
    });
  }

  async makeLeader(member: ClusterMember): Promise<void> {
    await eventually(async () => {
      const leader = await this.leader();
      if (leader === member) return;
      const targetID = (await member.status()).header!.memberId;
      await leader.client.maintenance.moveLeader({ targetID }, SLOW_CALL);
      assert.ok(
        (await this.leader()) === member,
        `${member.config.name} did not become the leader`,
      );
    });
  }

  /**
   * Asserts that the voters have the same HashKV at a common revision, and that the learners, which
   * serve no hashes, reach that revision. Skips members that the caller has stopped, but fails if
   * one has crashed or stays unresponsive.
   */
  async assertEqual(): Promise<void> {
    const members = this.members.filter(({ isStopped }) => !isStopped);
    for (const { config, exitStatus } of members) {
      assert.equal(exitStatus, undefined, `${config.name} has exited (${exitStatus})`);
    }
    const voters = members.filter(({ isLearner }) => !isLearner);
    const { revision, hashes } = await eventually(async (attempt) => {
      const read = { key: Buffer.from("x"), countOnly: true };
      const heads = await Promise.all(voters.map(({ client }) => client.kv.range(read, SLOW_CALL)));
      // For the revision of a compaction, a member that ran it returns a cached hash, which is not
      // comparable with a restarted member's. Revision 0, the latest, bypasses that cache.
      const revision =
        attempt % 2 === 0 ? Math.min(...heads.map(({ header }) => header!.revision)) : 0;
      return { revision, hashes: await comparableHashes(voters, revision) };
    });
    const { compactRevision, hashRevision } = hashes[0]!;
    const listing = voters.map(({ config }, index) => `${config.name}=${hashes[index]!.hash}`);
    await eventually(async (attempt) => {
      const latest = attempt === 0 ? hashes : await comparableHashes(voters, revision);
      // A later compaction could erase a real difference, so its hashes do not count.
      for (const response of latest) {
        assert.deepEqual(
          [response.hash, response.compactRevision],
          [latest[0]!.hash, compactRevision],
        );
      }
    }, COMPACTION_WAIT_MS).catch((cause) => {
      throw new Error(`HashKV differs at revision ${hashRevision}: ${listing.join(" ")}`, {
        cause,
      });
    });
    for (const learner of members.filter(({ isLearner }) => isLearner)) {
      await eventually(async () => {
        const { header } = await learner.status();
        assert.ok(header!.revision >= hashRevision, `${learner.config.name} has not caught up`);
      });
    }
  }

  /** Adds a member that runs `program`, starts it and waits until it is healthy. */
  async add(
    program: string,
    { isLearner = false }: { isLearner?: boolean } = {},
  ): Promise<ClusterMember> {
    const member = await this.#createMember(program);
    member.isLearner = isLearner;
    this.#members = [...this.members, member];
    await this.#join(member);
    return member;
  }

  /** Promotes a learner as soon as it has caught up. */
  async promote(member: ClusterMember): Promise<void> {
    await this.#reconfigure(member, async ({ cluster }) => {
      if (!(await member.status()).isLearner) return;
      await cluster.memberPromote({ id: member.config.id }, SLOW_CALL);
      assert.ok(!(await member.status()).isLearner, `${member.config.name} is still a learner`);
    });
    member.isLearner = false;
  }

  /** Removes a member. Its process is left to exit by itself. */
  async remove(member: ClusterMember): Promise<void> {
    await this.#leave(member);
    this.#members = this.members.filter((other) => other !== member);
  }

  /**
   * Removes a stopped member, erases its data, adds it again and waits until it is healthy. It
   * keeps its name, its ports and its index in `members`, and gets a new `config.id`.
   */
  async replace(member: ClusterMember): Promise<void> {
    assert.ok(!member.isRunning, `${member.config.name} must be stopped before it is replaced`);
    await this.#leave(member);
    // The directories stay, because they may be mount points.
    const directory = join(member.config.dataDir, "member");
    for (const name of existsSync(directory) ? readdirSync(directory) : []) {
      rmSync(join(directory, name), { recursive: true });
    }
    await this.#join(member);
  }

  async close(): Promise<void> {
    await Promise.all(this.#created.map((member) => member.close()));
    for (const cgroup of this.#cgroups) cgroup.remove();
  }

  async #createMember(program: string): Promise<ClusterMember> {
    const { tls, hasPeerTlsFlags, hasDefaultTimeouts, flags = [], token = TOKEN } = this.#options;
    const hasPeerTls = tls !== undefined || hasPeerTlsFlags;
    const { peerLinks = hasPeerTls ? "direct" : "partitionable" } = this.#options;
    const name = `m${this.#created.length + 1}`;
    const { client: clientPort, peer: peerPort } =
      this.#options.portsOf?.(this.#created.length) ?? (await freePorts());
    const proxyPort = peerLinks === "direct" ? peerPort : await freePort();
    const peerUrl = `${hasPeerTls ? "https" : "http"}://127.0.0.1:${proxyPort}`;
    const config = {
      name,
      id: memberIdOf([peerUrl], token),
      dataDir: join(this.#directory, name),
      program,
      clientPort,
      peerPort,
      proxyPort,
      peerUrl,
      metricsPort: tls === undefined ? 0 : await freePort(),
    };
    const clusterFlags = [
      `--initial-cluster-token=${token}`,
      ...(hasDefaultTimeouts ? [] : RELAXED_TIMEOUT_FLAGS),
      ...flags,
    ];
    const member = new ClusterMember(config, clusterFlags, tls, await openRelay(config, peerLinks));
    this.#created.push(member);
    const cgroup = new Cgroup(this.#options.limits ?? {});
    this.#cgroups.push(cgroup);
    member.launcher = cgroup.launcher;
    return member;
  }

  async #join(member: ClusterMember): Promise<void> {
    const { config, isLearner } = member;
    const { id } = await this.#reconfigure(member, async ({ cluster }) => {
      const { members } = await cluster.memberList({}, POLL_CALL);
      const added = members.find(
        ({ id, peerURLs }) => id !== config.id && peerURLs.includes(config.peerUrl),
      );
      return (
        added ??
        (await cluster.memberAdd({ peerURLs: [config.peerUrl], isLearner }, SLOW_CALL)).member!
      );
    });
    // A joining member exits if the peer that it asks has not applied the change yet.
    await Promise.allSettled(
      this.runningVoters.map(({ client }) =>
        client.cluster.memberList({ linearizable: true }, POLL_CALL),
      ),
    );
    member.config = { ...config, id };
    member.setInitialCluster(this.members, "existing");
    member.start();
    await member.untilHealthy();
  }

  async #leave(member: ClusterMember): Promise<void> {
    await this.#reconfigure(member, async ({ cluster }) => {
      const { members } = await cluster.memberList({ linearizable: true }, POLL_CALL);
      const listed = members.find(({ peerURLs }) => peerURLs.includes(member.config.peerUrl));
      if (listed !== undefined) await cluster.memberRemove({ id: listed.id }, SLOW_CALL);
    });
  }

  /**
   * Tries a change to `subject` on the other voters in round-robin order. They reject it with
   * "unhealthy cluster" until they have been connected for a few seconds. `change` must be
   * idempotent, because an attempt that timed out may have been committed.
   */
  #reconfigure<Result>(
    subject: ClusterMember,
    change: (client: Client) => Promise<Result>,
  ): Promise<Result> {
    const others = this.runningVoters.filter((voter) => voter !== subject);
    assert.ok(others.length > 0, "no other voter is running");
    return eventually((attempt) => change(others[attempt % others.length]!.client));
  }
}

/** @throws Error unless all hashes cover the same range of revisions */
async function comparableHashes(
  voters: readonly ClusterMember[],
  revision: number,
): Promise<HashKVResponse[]> {
  const hashes = await Promise.all(
    voters.map(({ client }) => client.maintenance.hashKV({ revision }, HASH_CALL)),
  );
  // etcd 3.5 does not say which revision it has hashed.
  for (const hash of hashes) hash.hashRevision ||= revision || hash.header!.revision;
  const ranges = hashes.map(
    ({ compactRevision, hashRevision }) => `${compactRevision}..${hashRevision}`,
  );
  assert.equal(new Set(ranges).size, 1, `the members hashed different revisions: ${ranges}`);
  return hashes;
}

/** A member across its restarts. */
export class ClusterMember {
  config: MemberConfig;
  isLearner = false;
  /** The environment variables for later starts. */
  env: typeof BARE_ENVIRONMENT = BARE_ENVIRONMENT;
  /** A command prefix for later starts, such as `setpriv`. It must exec the member. */
  launcher: readonly string[] = [];
  /** The auth token of the clients that are created later. */
  authToken: string | undefined;
  spawnOptions: Pick<ProcessOptions, "cwd" | "detached"> = {};
  readonly #clusterFlags: readonly string[];
  readonly #tls: ClusterTls | undefined;
  readonly #relay: Relay | undefined;
  #bootstrapFlags: readonly string[] = [];
  #process: MemberProcess | undefined;
  #client: Client | undefined;
  #isStopped = true;

  constructor(
    config: MemberConfig,
    clusterFlags: readonly string[],
    tls: ClusterTls | undefined,
    relay: Relay | undefined,
  ) {
    this.config = config;
    this.#clusterFlags = clusterFlags;
    this.#tls = tls;
    this.#relay = relay;
  }

  /** `HOST:PORT`, or with TLS a URL. */
  get endpoint(): string {
    const { clientPort } = this.config;
    return this.#tls === undefined ? `127.0.0.1:${clientPort}` : urlOf(clientPort, this.#tls);
  }

  get isRunning(): boolean {
    return this.#process?.isRunning === true;
  }

  /** Whether the member is down on purpose. False after a crash, until `stop` is called. */
  get isStopped(): boolean {
    return this.#isStopped;
  }

  /** The last process's exit code or fatal signal. Undefined if it is running or never started. */
  get exitStatus(): string | undefined {
    return this.#process?.exitStatus;
  }

  /** A shared client, which is closed when the member is stopped or started. */
  get client(): Client {
    this.#client ??= this.connect();
    return this.#client;
  }

  get pid(): number {
    return this.#process!.child.pid!;
  }

  /** What the member has logged since it was last started. */
  get log(): string {
    return this.#process!.log;
  }

  status(): Promise<StatusResponse> {
    return this.client.maintenance.status(POLL_CALL);
  }

  /** Sets the cluster that the member forms or joins when it starts without data. */
  setInitialCluster(members: readonly ClusterMember[], state: "new" | "existing"): void {
    const peers = members.map(({ config }) => `${config.name}=${config.peerUrl}`);
    this.#bootstrapFlags = [
      `--initial-cluster=${peers.join(",")}`,
      ...(state === "new" ? [] : ["--initial-cluster-state=existing"]),
    ];
  }

  blockDialsFrom(other: ClusterMember): void {
    this.#partitions.cut(other.config.id);
  }

  healLinks(): void {
    this.#partitions.heal();
  }

  /** Starts the member on its data directory, optionally with a different binary than before. */
  start(flags: readonly string[] = [], program: string = this.config.program): void {
    const { name, dataDir, clientPort, peerPort, peerUrl } = this.config;
    const identity = identityFlags({
      name,
      dataDir,
      clientUrl: urlOf(clientPort, this.#tls),
      peerUrl: peerUrl.replace(/\d+$/, `${peerPort}`),
      advertisedPeerUrl: peerUrl,
    });
    this.#disconnect();
    this.#isStopped = false;
    this.#process = new MemberProcess({
      command: [
        ...this.launcher,
        program,
        ...identity,
        ...this.#bootstrapFlags,
        ...this.#tlsFlags(),
        ...this.#clusterFlags,
        ...flags,
      ],
      endpoint: this.endpoint,
      logPath: `${dataDir}.log`,
      env: this.env,
      ...this.spawnOptions,
    });
  }

  /** Runs `etcd init` with this member's flags. Rejects unless it exits with 0. */
  async init(): Promise<void> {
    const flags = [...this.#bootstrapFlags, ...this.#tlsFlags(), ...this.#clusterFlags];
    await promisify(execFile)(this.config.program, ["init", ...flags], { env: this.env });
  }

  signal(signal: NodeJS.Signals): void {
    this.#process?.child.kill(signal);
  }

  /** Sends `signal` (default: `kill -9`) and resolves when the process has exited. */
  async stop(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    this.#prepareToStop();
    await this.#process?.stop(signal);
  }

  /** Sends SIGTERM, and SIGKILL if the process is still running after `graceMs`. */
  async stopOrKill(graceMs: number): Promise<void> {
    this.#prepareToStop();
    await this.#process?.stopOrKill(graceMs);
  }

  /** Resolves when the process has exited by itself. Rejects after `timeoutMs`. */
  async untilExited(timeoutMs?: number): Promise<void> {
    await this.#process?.waitForExit(timeoutMs);
  }

  /** See `MemberProcess.untilReady`. */
  untilReady(probe: () => unknown, timeoutMs?: number): Promise<void> {
    return this.#process!.untilReady(probe, timeoutMs);
  }

  /** Returns a new client of this member. With TLS, it uses the current certificate files. */
  connect(): Client {
    const options = { endpoints: [this.endpoint], token: this.authToken };
    if (this.#tls === undefined) return new Client(options);
    const { trustedFile } = this.#tls;
    const { certFile, keyFile } = this.#tls.filesOf(CLIENT_NAME);
    const tls = {
      ca: () => readFileSync(trustedFile),
      cert: () => readFileSync(certFile),
      key: () => readFileSync(keyFile),
    };
    return new Client({ ...options, tls });
  }

  /** Sends a GET request to the client port, or with TLS to the metrics port. */
  async probe(path: string): Promise<{ status: number; body: string }> {
    const tls = this.#tls;
    const signal = AbortSignal.timeout(SLOW_CALL.timeoutMs);
    if (tls === undefined) {
      const response = await fetch(`http://${this.endpoint}${path}`, { signal });
      return { status: response.status, body: await response.text() };
    }
    const { certFile, keyFile } = tls.filesOf(this.config.name);
    const [ca, cert, key] = [tls.trustedFile, certFile, keyFile].map((file) => readFileSync(file));
    const url = urlOf(this.config.metricsPort, tls) + path;
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      get(url, { ca, cert, key, signal }, resolve).on("error", reject);
    });
    return { status: response.statusCode!, body: await text(response) };
  }

  /** Resolves when the member serves a read, which is linearizable unless it is a learner. */
  async untilHealthy(timeoutMs: number = START_TIMEOUT_MS): Promise<void> {
    const client = this.connect();
    const read = () =>
      client.kv.range(
        { key: Buffer.from("health"), serializable: this.isLearner },
        { timeoutMs: HEALTH_READ_TIMEOUT_MS },
      );
    try {
      await this.untilReady(read, timeoutMs);
    } finally {
      client.close();
    }
  }

  async close(): Promise<void> {
    await this.stop("SIGKILL");
    this.#relay?.close();
  }

  #prepareToStop(): void {
    this.#disconnect();
    this.#isStopped = true;
    // A paused process would not handle the signal.
    this.signal("SIGCONT");
  }

  #disconnect(): void {
    this.#client?.close();
    this.#client = undefined;
  }

  get #partitions(): PeerProxy {
    if (this.#relay instanceof PeerProxy) return this.#relay;
    throw new Error("the peer links of this cluster are not partitionable");
  }

  #tlsFlags(): string[] {
    const tls = this.#tls;
    if (tls === undefined) return [];
    const { certFile, keyFile } = tls.filesOf(this.config.name);
    const flags = ["--", "--peer-"].flatMap((prefix) => [
      `${prefix}cert-file=${certFile}`,
      `${prefix}key-file=${keyFile}`,
      `${prefix}trusted-ca-file=${tls.trustedFile}`,
      `${prefix}client-cert-auth`,
    ]);
    return [...flags, `--listen-metrics-urls=${urlOf(this.config.metricsPort, tls)}`];
  }
}

/** What listens on a member's `proxyPort`. */
interface Relay {
  close(): void;
}

async function openRelay(
  { proxyPort, peerPort }: MemberConfig,
  links: NonNullable<ClusterOptions["peerLinks"]>,
): Promise<Relay | undefined> {
  if (links === "direct") return undefined;
  if (links === "partitionable") return PeerProxy.listen(proxyPort, peerPort);
  return listenDelaying(proxyPort, peerPort, links.rttMs / 2);
}

function urlOf(port: number, tls: ClusterTls | undefined): string {
  return `${tls === undefined ? "http" : "https"}://127.0.0.1:${port}`;
}
