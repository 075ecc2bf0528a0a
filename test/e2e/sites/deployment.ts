// A cluster with mutual TLS and authentication, and two PostgreSQL servers under Patroni with its
// default timers. The guides' commands set it up.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { addressOf, HOST_NAMES, Hosts, type ServerHost } from "../../integration/operate/hosts.ts";
import { eventually, until } from "../../support/until.ts";
import { Postgres } from "../patroni-node.ts";
import { nsenter } from "./network.ts";
import { keyConnection, rowConnection, Writer } from "./writer.ts";

const POLL_MS = 500;
const REQUEST_TIMEOUT_MS = 5000;
/** Leadership returns to a member with a higher priority after 30 s, or 60 s the next time. */
const HAPPENS_WITHIN_MS = 90_000;

export interface DeploymentOptions {
  readonly directory: string;
  /** The directory of `patroni`. */
  readonly patroniBin: string;
  /** Replacements for Quorate's binaries. */
  readonly programs: Readonly<Record<string, string>>;
  /** Where pg2 runs. pg1 runs on n1. */
  readonly replicaHost: ServerHost;
  /** Overrides the settings in docs/guides/patroni.md. */
  readonly etcd3: object;
}

export class Deployment {
  readonly hosts: Hosts;
  readonly pg1: Postgres;
  readonly pg2: Postgres;
  readonly #directory: string;
  readonly #prefixes = new Map<Writer, string>();

  constructor({ directory, patroniBin, programs, replicaHost, etcd3 }: DeploymentOptions) {
    this.#directory = directory;
    const tls = {
      protocol: "https",
      cacert: join(directory, "ca.crt"),
      cert: join(directory, "patroni.crt"),
      key: join(directory, "patroni.key"),
    };
    const postgres = (number: 1 | 2, host: ServerHost): Postgres =>
      new Postgres(number, {
        parent: directory,
        bin: patroniBin,
        etcd3: { ...tls, ...etcd3 },
        host: { address: addressOf(host), nsenter: nsenter(host) },
      });
    this.pg1 = postgres(1, "n1");
    this.pg2 = postgres(2, replicaHost);
    this.hosts = new Hosts({
      tls: true,
      programs: { ...programs, patronictl: join(patroniBin, "patronictl") },
      enter: (host) => [...nsenter(host), "env", `PATRONICTL_CONFIG_FILE=${this.pg1.configFile}`],
    });
    // Otherwise, the shared memory of a killed PostgreSQL would outlive the test.
    execFileSync("mount", ["-t", "tmpfs", "tmpfs", "/dev/shm"]);
  }

  /** Starts n1 to n3, and creates Patroni's user and its certificate, which has no common name. */
  async startCluster(): Promise<void> {
    const { hosts } = this;
    // Installing the package creates this directory.
    for (const host of HOST_NAMES) await hosts.run(host, "mkdir /var/lib/etcd/default");
    await hosts.runGuide("cluster");
    // Hashing the password can take seconds when several runs start on a busy host.
    const timeout = { "etcdctl user add": "etcdctl --command-timeout 60s user add" };
    await hosts.runGuideSection("patroni", "Set up the cluster", timeout);
    await hosts.run(
      "ca",
      `cd ~/etcd-ca
      openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=patroni \\
        -keyout patroni.key -out patroni.csr
      openssl x509 -req -in patroni.csr -CA ca.crt -CAkey ca.key -extfile shop.ext -out patroni.crt
      install -m 644 ca.crt patroni.{crt,key} ${this.#directory}`,
    );
  }

  async startPostgres(): Promise<void> {
    this.pg1.start();
    await waitFor("pg1 is the primary", () => this.pg1.isPrimary());
    this.pg1.sql("create table t (n int)");
    this.pg2.start();
    await this.untilStreaming(this.pg2);
  }

  async untilStreaming(replica: Postgres): Promise<void> {
    await waitFor(`${replica.name} is streaming`, () => replica.isStreaming());
  }

  /** Starts a client that writes keys through the members on `endpoints`. */
  writeKeys(...endpoints: ServerHost[]): Writer {
    const prefix = `/journal/${this.#prefixes.size}/`;
    const writer = new Writer(() => keyConnection(this.#connect(endpoints), prefix));
    this.#prefixes.set(writer, prefix);
    return writer;
  }

  /** Starts a client on `host` that inserts rows. */
  writeRows(host: ServerHost): Writer {
    return new Writer(() => rowConnection(host, [this.pg1, this.pg2]));
  }

  /** Counts the writes with these numbers that the member on `host` does not have. */
  async missingKeys(host: ServerHost, writer: Writer, numbers: number[]): Promise<number> {
    const prefix = this.#prefixes.get(writer)!;
    const range = { key: bytes(prefix), rangeEnd: bytes(`${prefix}~`) };
    const { kvs } = await this.#call(host, (client, options) => client.kv.range(range, options));
    const stored = kvs.map(({ key }) => `${Buffer.from(key)}`.slice(prefix.length));
    return countMissing(numbers, stored);
  }

  async hasKey(host: ServerHost, key: string): Promise<boolean> {
    const range = { key: bytes(key) };
    const { count } = await this.#call(host, (client, options) => client.kv.range(range, options));
    return count > 0;
  }

  missingRows(server: Postgres, numbers: number[]): number {
    return countMissing(numbers, server.sql("select n from t").split("\n"));
  }

  async isLeader(host: ServerHost): Promise<boolean> {
    const { header, leader } = await this.#status(host);
    return header!.memberId === leader;
  }

  async moveLeader(to: ServerHost): Promise<void> {
    const id = (await this.#status(to)).header!.memberId.toString(16);
    await eventually(async () => {
      if (!(await this.isLeader(to))) await this.hosts.run("n1", `etcdctl move-leader ${id}`);
    });
  }

  #status(host: ServerHost): ReturnType<Client["maintenance"]["status"]> {
    return this.#call(host, (client, options) => client.maintenance.status(options));
  }

  async #call<Response>(
    host: ServerHost,
    call: (client: Client, options: { timeoutMs: number }) => Promise<Response>,
  ): Promise<Response> {
    const client = this.#connect([host]);
    try {
      return await eventually(() => call(client, { timeoutMs: REQUEST_TIMEOUT_MS }));
    } finally {
      client.close();
    }
  }

  #connect(endpoints: readonly ServerHost[]): Client {
    const read = (file: string): Buffer => readFileSync(this.hosts.path("ca", `etcd-ca/${file}`));
    return new Client({
      endpoints: endpoints.map((host) => this.hosts.endpoint(host)),
      tls: { ca: read("ca.crt"), cert: read("root.crt"), key: read("root.key") },
    });
  }
}

export function waitFor(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  return until(isTrue, { what, next: () => sleep(POLL_MS) });
}

/** Like `waitFor`, for what etcd may never do. */
export async function happens(isTrue: () => Promise<boolean>): Promise<boolean> {
  const deadlineMs = performance.now() + HAPPENS_WITHIN_MS;
  while (!(await isTrue())) {
    if (performance.now() > deadlineMs) return false;
    await sleep(POLL_MS);
  }
  return true;
}

function countMissing(numbers: readonly number[], stored: readonly string[]): number {
  assert.ok(numbers.length > 0, "there are no writes to check");
  const present = new Set(stored);
  return numbers.filter((number) => !present.has(`${number}`)).length;
}
