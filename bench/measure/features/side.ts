// One side of the comparison: a member of etcd or Quorate, with that product's proxies and tools.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { Client } from "../../../src/client/rpc/client.ts";
import { MemberProcess } from "../../../test/support/member-process.ts";
import type { Bench } from "../../analysis/rows.ts";
import { RawClient } from "../../harness/raw-client.ts";
import { binaryOf, type Server, type ServerKind, startServer } from "../../harness/servers.ts";
import { type Usage, usageOf, usageOfCommand } from "./usage.ts";

/** The number of requests in flight, wherever a feature sends many. */
export const CONCURRENCY = 32;
export const VALUE_BYTES = 200;

const PORT: Record<ServerKind, number> = { stock: 27100, quorate: 27200 };
const PROXIES = ["grpc-proxy", "gateway"] as const;
export type ProxyKind = (typeof PROXIES)[number];

/** A running member or proxy. */
export interface Endpoint {
  readonly address: string;
  readonly pid: number;
  readonly client: Client;
  readonly raw: RawClient;
}

export class Side {
  readonly kind: ServerKind;
  readonly member: Endpoint;
  readonly #bench: Bench;
  readonly #server: Server;
  readonly #application: string;
  readonly #directory = mkdtempSync(join(tmpdir(), "quorate-bench-files-"));
  readonly #proxies = new Map<ProxyKind, Endpoint & { readonly process: MemberProcess }>();

  /** `application` is the path of the bundled application.ts. */
  static async start(
    kind: ServerKind,
    bench: Bench,
    application: string,
    flags: readonly string[] = [],
  ): Promise<Side> {
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT[kind], flags });
    return new Side(server, bench, application);
  }

  private constructor(server: Server, bench: Bench, application: string) {
    this.kind = server.kind;
    this.member = connectTo(server.endpoint, server.pid);
    this.#server = server;
    this.#bench = bench;
    this.#application = application;
  }

  /** Returns a path in this side's scratch directory. */
  path(name: string): string {
    return join(this.#directory, name);
  }

  /** Returns a proxy in front of the member, and starts it on first use. */
  async proxy(kind: ProxyKind): Promise<Endpoint> {
    const running = this.#proxies.get(kind);
    if (running !== undefined) return running;
    const address = `127.0.0.1:${PORT[this.kind] + 10 + PROXIES.indexOf(kind)}`;
    const flags = [`--endpoints=${this.member.address}`, `--listen-addr=${address}`];
    const process = new MemberProcess({
      command: [this.#binary("etcd"), kind, "start", ...flags],
      endpoint: address,
      logPath: this.path(`${kind}.log`),
      cwd: this.#directory,
    });
    await process.untilReady(() => process.isHealthy());
    const proxy = { ...connectTo(address, process.child.pid!), process };
    this.#proxies.set(kind, proxy);
    return proxy;
  }

  etcdctl(...args: string[]): Promise<Usage> {
    return usageOfCommand(this.#bench.tools.load, this.#etcdctlCommand(args));
  }

  /** Runs an etcdctl command that never exits, until `isDone` resolves. */
  async etcdctlUntil(
    args: readonly string[],
    isDone: (output: AsyncIterable<Buffer>) => Promise<unknown>,
  ): Promise<Usage> {
    const [program = "", ...rest] = this.#etcdctlCommand(args);
    const child = spawn(program, rest, { stdio: ["ignore", "pipe", "inherit"] });
    const exited = once(child, "exit");
    try {
      await isDone(child.stdout.iterator({ destroyOnReturn: false }));
      return usageOf(child.pid!);
    } finally {
      child.kill("SIGKILL");
      await exited;
      child.stdout.destroy();
    }
  }

  etcdutl(...args: string[]): Promise<Usage> {
    return usageOfCommand(this.#bench.tools.load, [this.#binary("etcdutl"), ...args]);
  }

  /** Runs an application that uses quorate-client or, on etcd's side, etcd's Go client. */
  application(operation: string, prefix: string, total: number, revision = 0): Promise<Usage> {
    const { load } = this.#bench.tools;
    const { address } = this.member;
    const numbers = { total, clients: CONCURRENCY, "val-size": VALUE_BYTES, revision };
    if (this.kind === "quorate") {
      const args = [address, operation, prefix, ...Object.values(numbers).map(String)];
      return usageOfCommand(load, [this.#bench.binaries.node, this.#application, ...args]);
    }
    const options = Object.entries({ endpoint: address, conns: 1, prefix, ...numbers });
    const flags = options.map(([name, value]) => `--${name}=${value}`);
    return usageOfCommand(load, [load, "application", ...flags, operation]);
  }

  async stop(): Promise<void> {
    for (const { client, raw } of [this.member, ...this.#proxies.values()]) {
      client.close();
      raw.close();
    }
    for (const { process } of this.#proxies.values()) await process.stop("SIGKILL");
    await this.#server.stop();
    rmSync(this.#directory, { recursive: true });
  }

  #binary(name: string): string {
    return join(dirname(binaryOf(this.kind, this.#bench.binaries)), name);
  }

  #etcdctlCommand(args: readonly string[]): string[] {
    const flags = [`--endpoints=${this.member.address}`, "--command-timeout=2m"];
    return [this.#binary("etcdctl"), ...flags, ...args];
  }
}

function connectTo(address: string, pid: number): Endpoint {
  return {
    address,
    pid,
    client: new Client({ endpoints: [address] }),
    raw: new RawClient(address),
  };
}
