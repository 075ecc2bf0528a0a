// Rotates the CA and all member and client certificates under write load, following the same steps
// as an operator. No request may fail.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { Client } from "../../../src/client/rpc/client.ts";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { isAdmitted } from "../../support/net/admission.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";

/** How many new connections to make to each member between two steps. */
const NEW_CONNECTIONS = 5;
const WRITE_INTERVAL_MS = 20;

const root = temporaryDirectory("certificates");

/** Writes through every member, over one long-lived connection each and over new connections. */
class Writers {
  readonly failures: string[] = [];
  readonly #cluster: ProcessCluster;
  readonly #running: Promise<void>[];
  /** How many new connections have completed a put, by member. */
  readonly #newConnections = new Map<string, number>();
  #isStopped = false;

  constructor(cluster: ProcessCluster) {
    this.#cluster = cluster;
    this.#running = cluster.members.flatMap((member) => [
      this.#writeOnOneConnection(member),
      this.#writeOnNewConnections(member),
    ]);
  }

  /** Resolves when each member has served several connections opened after this call. */
  async untilNewConnections(): Promise<void> {
    const targets = this.#cluster.members.map(({ config: { name } }) => [
      name,
      this.#countOf(name) + NEW_CONNECTIONS,
    ]);
    const isSettled = (): boolean => {
      assert.deepEqual(this.failures, []);
      return targets.every(([name, count]) => this.#countOf(String(name)) >= Number(count));
    };
    await until(isSettled, { ...atIntervals, what: "new connections to each member" });
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    await Promise.all(this.#running);
  }

  #countOf(name: string): number {
    return this.#newConnections.get(name) ?? 0;
  }

  async #writeOnOneConnection(member: ClusterMember): Promise<void> {
    const client = member.connect();
    while (!this.#isStopped) await this.#put(client, member);
    client.close();
  }

  async #writeOnNewConnections(member: ClusterMember): Promise<void> {
    while (!this.#isStopped) {
      const client = member.connect();
      await this.#put(client, member);
      client.close();
      this.#newConnections.set(member.config.name, this.#countOf(member.config.name) + 1);
    }
  }

  async #put(client: Client, { config: { name } }: ClusterMember): Promise<void> {
    try {
      await client.kv.put({ key: Buffer.from(name), value: Buffer.from("v") });
    } catch (error) {
      this.failures.push(`${name}: ${error}`);
    }
    await sleep(WRITE_INTERVAL_MS);
  }
}

test("no request fails during a CA rotation, and the old CA is rejected afterward", async () => {
  const [old, next] = [
    new CertificateAuthority(root, "old"),
    new CertificateAuthority(root, "next"),
  ];
  const tls = new ClusterCertificates(root, old);
  const cluster = await ProcessCluster.start(root, [OUR_ETCD, OUR_ETCD, OUR_ETCD], { tls });
  const writers = new Writers(cluster);
  try {
    await writers.untilNewConnections();
    writeFileSync(tls.trustedFile, old.cert + next.cert);
    await writers.untilNewConnections();
    tls.reissue(next);
    await writers.untilNewConnections();
    writeFileSync(tls.trustedFile, next.cert);
    await writers.untilNewConnections();
    await writers.stop();
    assert.deepEqual(writers.failures, []);

    const stale = old.issue("late", { hosts: [] });
    for (const { config } of cluster.members) {
      const port = { kind: "grpc", number: config.clientPort } as const;
      assert.equal(await isAdmitted(port, next.cert, stale), false);
    }

    // The members must also accept each other's certificates when they reconnect.
    const [, , last] = cluster.members as [ClusterMember, ClusterMember, ClusterMember];
    await last.stop("SIGTERM");
    const logBeforeRestart = last.log;
    last.start();
    await last.untilHealthy();
    for (const log of [logBeforeRestart, ...cluster.members.map((member) => member.log)]) {
      assert.equal(/rejected connection on peer.*/.exec(log)?.[0], undefined);
    }
  } finally {
    await writers.stop();
    await cluster.close();
  }
});
