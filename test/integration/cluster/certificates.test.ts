// Rotates the CA and all member and client certificates under write load, following the same steps
// as an operator. No request may fail.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { OUR_ETCD } from "../../support/member-process.ts";
import { isAdmitted } from "../../support/net/admission.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { atIntervals, until } from "../../support/until.ts";
import { SecureCluster, type SecureMember } from "./secure-cluster.ts";

/** How many new connections to make to each member between two steps. */
const NEW_CONNECTIONS = 5;
const WRITE_INTERVAL_MS = 20;

const root = mkdtempSync(join(tmpdir(), "quorate-certificates-"));
after(() => rmSync(root, { recursive: true, force: true }));

/** Writes through every member, over one long-lived connection each and over new connections. */
class Writers {
  readonly failures: string[] = [];
  readonly #cluster: SecureCluster;
  readonly #running: Promise<void>[];
  /** How many new connections have completed a put, by member. */
  readonly #newConnections = new Map<string, number>();
  #isStopped = false;

  constructor(cluster: SecureCluster) {
    this.#cluster = cluster;
    this.#running = cluster.members.flatMap((member) => [
      this.#writeOnOneConnection(member),
      this.#writeOnNewConnections(member),
    ]);
  }

  /** Resolves when each member has served several connections opened after this call. */
  async untilNewConnections(): Promise<void> {
    const targets = this.#cluster.members.map(({ name }) => [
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

  async #writeOnOneConnection(member: SecureMember): Promise<void> {
    const client = this.#cluster.connect(member);
    while (!this.#isStopped) await this.#put(client, member);
    client.close();
  }

  async #writeOnNewConnections(member: SecureMember): Promise<void> {
    while (!this.#isStopped) {
      const client = this.#cluster.connect(member);
      await this.#put(client, member);
      client.close();
      this.#newConnections.set(member.name, this.#countOf(member.name) + 1);
    }
  }

  async #put(client: ReturnType<SecureCluster["connect"]>, { name }: SecureMember): Promise<void> {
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
  const cluster = await SecureCluster.start(root, [OUR_ETCD, OUR_ETCD, OUR_ETCD], old);
  const writers = new Writers(cluster);
  try {
    await writers.untilNewConnections();
    writeFileSync(cluster.trustedFile, old.cert + next.cert);
    await writers.untilNewConnections();
    cluster.installCertificates(next);
    await writers.untilNewConnections();
    writeFileSync(cluster.trustedFile, next.cert);
    await writers.untilNewConnections();
    await writers.stop();
    assert.deepEqual(writers.failures, []);

    const stale = old.issue("late", { hosts: [] });
    for (const { ports } of cluster.members) {
      const port = { kind: "grpc", number: ports.client } as const;
      assert.equal(await isAdmitted(port, next.cert, stale), false);
    }

    // The members must also accept each other's certificates when they reconnect.
    const [, , last] = cluster.members as [SecureMember, SecureMember, SecureMember];
    await last.stop();
    cluster.restart(last);
    await cluster.untilHealthy(last);
    for (const { log } of cluster.members) {
      assert.equal(/rejected connection on peer.*/.exec(log)?.[0], undefined);
    }
  } finally {
    await writers.stop();
    await cluster.close();
  }
});
