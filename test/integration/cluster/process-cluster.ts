// A local cluster of Quorate or stock etcd processes, optionally with TLS, and with peer
// connections that can be cut or delayed.

import { readFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { get } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { Client } from "../../../src/client/rpc/client.ts";
import { memberIdOf } from "../../../src/server/cluster/identity.ts";
import { BARE_ENVIRONMENT, identityFlags, MemberProcess } from "../../support/member-process.ts";
import { freePort } from "../../support/ports.ts";
import { listenDelaying, PeerProxy } from "./peer-proxy.ts";

const TOKEN = "test-cluster";
/** Longer timeouts, because etcd's defaults cause spurious elections on a busy host. */
const RELAXED_TIMEOUT_FLAGS = ["--heartbeat-interval=300", "--election-timeout=3000"];
/** A read can block for a long time on a member that has no leader. */
const HEALTH_READ_TIMEOUT_MS = 1000;
const START_TIMEOUT_MS = 120_000;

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
  /**
   * How the members reach each other. The default is "partitionable" without TLS, and "direct" with
   * it, because a partition has to read the peers' requests. `rttMs` adds round-trip time.
   */
  readonly peerLinks?: "partitionable" | "direct" | { readonly rttMs: number };
  /** Keeps etcd's heartbeat interval and election timeout, instead of longer ones. */
  readonly hasDefaultTimeouts?: boolean;
}

export interface MemberConfig {
  readonly name: string;
  readonly id: bigint;
  readonly dataDir: string;
  readonly clientPort: number;
  /** The member listens on `peerPort`. The others dial `proxyPort`, the same for direct links. */
  readonly peerPort: number;
  readonly proxyPort: number;
  /** In use only with TLS. */
  readonly metricsPort: number;
  readonly program: string;
}

export class ProcessCluster {
  readonly members: readonly ClusterMember[];

  /** Prepares a cluster without starting it. `programs` lists each member's etcd binary. */
  static async create(
    directory: string,
    programs: readonly string[],
    options: ClusterOptions = {},
  ): Promise<ProcessCluster> {
    const { tls, peerLinks = tls === undefined ? "partitionable" : "direct" } = options;
    const configs: MemberConfig[] = [];
    for (const program of programs) {
      const name = `m${configs.length + 1}`;
      const peerPort = await freePort();
      const proxyPort = peerLinks === "direct" ? peerPort : await freePort();
      configs.push({
        name,
        id: memberIdOf([urlOf(proxyPort, tls)], TOKEN),
        dataDir: join(directory, name),
        program,
        clientPort: await freePort(),
        peerPort,
        proxyPort,
        metricsPort: await freePort(),
      });
    }
    const peers = configs.map(({ name, proxyPort }) => `${name}=${urlOf(proxyPort, tls)}`);
    const flags = [
      `--initial-cluster=${peers.join(",")}`,
      `--initial-cluster-token=${TOKEN}`,
      ...(options.hasDefaultTimeouts ? [] : RELAXED_TIMEOUT_FLAGS),
      ...(options.flags ?? []),
    ];
    const members: ClusterMember[] = [];
    for (const config of configs) {
      members.push(new ClusterMember(config, flags, tls, await openRelay(config, peerLinks)));
    }
    return new ProcessCluster(members);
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
      await cluster.untilHealthy();
    } catch (error) {
      await cluster.close();
      throw error;
    }
    return cluster;
  }

  private constructor(members: readonly ClusterMember[]) {
    this.members = members;
  }

  get endpoints(): string[] {
    return this.members.map(({ endpoint }) => endpoint);
  }

  /** Cuts the connections between two members in both directions. */
  cut(a: ClusterMember, b: ClusterMember): void {
    a.blockDialsFrom(b);
    b.blockDialsFrom(a);
  }

  heal(): void {
    for (const member of this.members) member.healLinks();
  }

  /** Resolves when every member serves a linearizable read. */
  async untilHealthy(timeoutMs: number = START_TIMEOUT_MS): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    for (const member of this.members) await member.untilHealthy(deadline - performance.now());
  }

  async close(): Promise<void> {
    await Promise.all(this.members.map((member) => member.close()));
  }
}

/** A member across its restarts. */
export class ClusterMember {
  readonly config: MemberConfig;
  /** The environment variables for the next call to `start`. */
  env: typeof BARE_ENVIRONMENT = BARE_ENVIRONMENT;
  readonly #clusterFlags: readonly string[];
  readonly #tls: ClusterTls | undefined;
  readonly #relay: Relay | undefined;
  #process: MemberProcess | undefined;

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

  get pid(): number {
    return this.#process!.child.pid!;
  }

  /** What the member has logged since it was last started. */
  get log(): string {
    return this.#process!.log;
  }

  blockDialsFrom(other: ClusterMember): void {
    this.#partitions.cut(other.config.id);
  }

  healLinks(): void {
    this.#partitions.heal();
  }

  /** Starts the member on its data directory, optionally with a different binary than before. */
  start(flags: readonly string[] = [], program: string = this.config.program): void {
    const { name, dataDir, clientPort, peerPort, proxyPort } = this.config;
    const identity = identityFlags({
      name,
      dataDir,
      clientUrl: urlOf(clientPort, this.#tls),
      peerUrl: urlOf(peerPort, this.#tls),
      advertisedPeerUrl: urlOf(proxyPort, this.#tls),
    });
    this.#process = new MemberProcess({
      command: [program, ...identity, ...this.#tlsFlags(), ...this.#clusterFlags, ...flags],
      endpoint: this.endpoint,
      logPath: `${dataDir}.log`,
      env: this.env,
    });
  }

  signal(signal: NodeJS.Signals): void {
    this.#process?.child.kill(signal);
  }

  /** Sends `signal` (default: `kill -9`) and resolves when the process has exited. */
  async stop(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    // A paused process would not handle the signal.
    this.signal("SIGCONT");
    await this.#process?.stop(signal);
  }

  /** Resolves when the process has exited by itself. */
  async untilExited(): Promise<void> {
    await this.#process?.waitForExit();
  }

  /** Returns a new client of this member. With TLS, it uses the current certificate files. */
  connect(): Client {
    const endpoints = [this.endpoint];
    if (this.#tls === undefined) return new Client({ endpoints });
    const { trustedFile } = this.#tls;
    const { certFile, keyFile } = this.#tls.filesOf(CLIENT_NAME);
    const tls = {
      ca: () => readFileSync(trustedFile),
      cert: () => readFileSync(certFile),
      key: () => readFileSync(keyFile),
    };
    return new Client({ endpoints, tls });
  }

  /** Sends a GET request to the metrics port of a member with TLS. */
  async probe(path: string): Promise<{ status: number; body: string }> {
    const tls = this.#tls!;
    const { certFile, keyFile } = tls.filesOf(this.config.name);
    const [ca, cert, key] = [tls.trustedFile, certFile, keyFile].map((file) => readFileSync(file));
    const url = urlOf(this.config.metricsPort, tls) + path;
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      get(url, { ca, cert, key }, resolve).on("error", reject);
    });
    return { status: response.statusCode!, body: await text(response) };
  }

  /** Resolves when the member serves a linearizable read. */
  async untilHealthy(timeoutMs: number = START_TIMEOUT_MS): Promise<void> {
    const client = this.connect();
    const read = () =>
      client.kv.range({ key: Buffer.from("health") }, { timeoutMs: HEALTH_READ_TIMEOUT_MS });
    try {
      await this.#process!.untilReady(read, timeoutMs);
    } finally {
      client.close();
    }
  }

  async close(): Promise<void> {
    await this.stop("SIGKILL");
    this.#relay?.close();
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
