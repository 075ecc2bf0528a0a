// The cluster of docs/guides/cluster.md with the large fixture's data, its clients, and the checks
// that follow every step. n1 starts from the fixture's files, and the others join it.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { Client } from "../../../src/client/rpc/client.ts";
import { HOST_NAMES, Hosts, type MemberHost } from "../../integration/operate/hosts.ts";
import { JOURNAL_PREFIX, Writer } from "../../integration/operate/lifecycle-cluster.ts";
import { type LargeFixture, prefixRange } from "../../support/large-fixture.ts";
import { eventually } from "../../support/until.ts";
import { WatchLoad } from "../../support/watch-load.ts";

/** All processes share one host, where etcd's timeouts would cause spurious elections. */
const SETTINGS = "ETCD_HEARTBEAT_INTERVAL=300 ETCD_ELECTION_TIMEOUT=3000";
const CALL_OPTIONS = { timeoutMs: 120_000 };

export class LargeCluster {
  readonly hosts: Hosts = new Hosts({ tls: true, pace: "slow" });
  readonly writer: Writer = new Writer((hosts) => this.#connect(hosts));
  readonly fixture: LargeFixture;
  readonly #scale: number;
  /** The process IDs of the members whose data has been hashed since they started. */
  readonly #hashedPids = new Set<string>();
  #watches: WatchLoad | undefined;
  #shopDigest: string | undefined;

  constructor(fixture: LargeFixture, scale: number) {
    this.fixture = fixture;
    this.#scale = scale;
  }

  get isStarted(): boolean {
    return this.#shopDigest !== undefined;
  }

  async start(): Promise<void> {
    const { hosts } = this;
    for (const host of HOST_NAMES) {
      hosts.write(host, "etc/default/test-settings", SETTINGS);
      await hosts.run(host, "mkdir /etc/etcd/pki");
    }
    await hosts.runGuideSection("cluster", "Certificates");
    // Backups are expensive, so only the steps that need them enable them.
    await hosts.runGuideSection("cluster", "Configuration", {
      "ETCD_BACKUP_DIR=/var/backups/etcd\n": "",
      "systemctl enable --now --no-block etcd": "true",
    });
    await hosts.run(
      "n1",
      `cp -a '${this.fixture.dataDir}' /var/lib/etcd/default
      systemctl start etcd
      etcdctl member update $(etcdctl member list | cut -d, -f1) --peer-urls https://10.0.0.11:2380`,
    );
    this.#shopDigest = await this.withClient("n1", shopDigest);
    await hosts.runRunbook("quorum-loss", "Rebuild the other members");
    await this.restartClients(HOST_NAMES);
  }

  /** Replaces the writer's and the watches' clients with new ones that know only these hosts. */
  async restartClients(hosts: readonly MemberHost[]): Promise<void> {
    this.#watches?.close();
    await this.writer.pause();
    this.writer.hosts = hosts;
    this.writer.resume();
    this.#watches = await WatchLoad.start(() => this.#connect(hosts), this.#scale);
  }

  async close(): Promise<void> {
    this.#watches?.close();
    await this.writer.pause();
    this.hosts.close();
  }

  async withClient<Result>(
    host: MemberHost,
    use: (client: Client) => Promise<Result>,
  ): Promise<Result> {
    const client = this.#connect([host]);
    return use(client).finally(() => client.close());
  }

  /**
   * Checks the watches and each member's data. Hashing takes seconds, so it is limited to the
   * members that have restarted, unless the step has compacted the history.
   */
  async check(isCompacted: boolean): Promise<void> {
    for (const host of HOST_NAMES) {
      // A step that restarts a member would otherwise hide its crash.
      const journal = readFileSync(this.hosts.path(host, "journal"), "utf8");
      assert.equal(/^.*("level":"(fatal|panic)"|FATAL ERROR).*/m.exec(journal)?.[0], undefined);
      await this.hosts.run(host, "kill -0 $(cat pid)");
    }
    await this.writer.untilProgress();
    await this.#watches!.verify();
    for (const host of HOST_NAMES) {
      await this.withClient(host, (client) => this.#checkKeys(client, host));
    }
    assert.equal(await this.withClient("n3", shopDigest), this.#shopDigest, "/shop/ has changed");
    if (isCompacted) return this.#compareHashes();
    const { revision, compactRevision, hash } = this.fixture;
    for (const host of HOST_NAMES) {
      const pid = readFileSync(this.hosts.path(host, "pid"), "utf8");
      if (this.#hashedPids.has(pid)) continue;
      assert.deepEqual(await this.#hashOn(host, revision), { compactRevision, hash });
      this.#hashedPids.add(pid);
    }
  }

  async #checkKeys({ kv, lease, auth }: Client, host: MemberHost): Promise<void> {
    const missing = new Map(this.writer.acknowledged);
    const { kvs } = await kv.range(prefixRange(JOURNAL_PREFIX), CALL_OPTIONS);
    for (const { key, modRevision } of kvs) {
      const name = `${Buffer.from(key)}`;
      if (missing.get(name) === modRevision) missing.delete(name);
    }
    assert.deepEqual([...missing], [], `${host} lacks acknowledged writes`);
    const { keyCount, leaseCount } = this.fixture;
    const { count } = await kv.range({ ...prefixRange("/registry/"), limit: 1 }, CALL_OPTIONS);
    assert.equal(count, keyCount * 0.8, `${host} has ${count} keys under /registry/`);
    const { leases } = await lease.leaseLeases(CALL_OPTIONS);
    const kept = leases.filter(({ id }) => id > 0 && id <= leaseCount).length;
    assert.equal(kept, leaseCount, `${host} has ${kept} of the fixture's leases`);
    assert.ok((await auth.authStatus(CALL_OPTIONS)).enabled, `${host} has no authentication`);
  }

  async #compareHashes(): Promise<void> {
    // Hashes are comparable only if no automatic compaction happens between them.
    const hashes = await eventually(async () => {
      const revision = await this.revisionOn("n1");
      const all = await Promise.all(HOST_NAMES.map((host) => this.#hashOn(host, revision)));
      assert.equal(new Set(all.map(({ compactRevision }) => compactRevision)).size, 1);
      return all.map(({ hash }) => hash);
    });
    assert.equal(new Set(hashes).size, 1, `the members' hashes differ: ${hashes}`);
  }

  /** Returns a member's revision, once it has applied all acknowledged writes. */
  async revisionOn(host: MemberHost): Promise<number> {
    const read = ({ kv }: Client) => kv.range(prefixRange("/hot"), CALL_OPTIONS);
    return (await this.withClient(host, read)).header!.revision;
  }

  #hashOn(host: MemberHost, revision: number): Promise<{ compactRevision: number; hash: number }> {
    return this.withClient(host, async ({ maintenance }) => {
      const { compactRevision, hash } = await maintenance.hashKV({ revision }, CALL_OPTIONS);
      return { compactRevision, hash };
    });
  }

  #connect(hosts: readonly MemberHost[]): Client {
    const file = (name: string) => () =>
      readFileSync(this.hosts.path("n1", `etc/etcd/pki/${name}`));
    return new Client({
      endpoints: hosts.map((host) => this.hosts.endpoint(host)),
      tls: { ca: file("ca.crt"), cert: file("root.crt"), key: file("root.key") },
    });
  }
}

/** Hashes the keys and values that the runbooks delete and recover, without their revisions. */
async function shopDigest({ kv }: Client): Promise<string> {
  const digest = createHash("sha256");
  const { kvs } = await kv.range(prefixRange("/shop/"), CALL_OPTIONS);
  for (const { key, value } of kvs) digest.update(key).update(value);
  return digest.digest("hex");
}
