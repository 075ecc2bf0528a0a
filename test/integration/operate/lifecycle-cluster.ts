// The cluster of the lifecycle test (test/e2e/lifecycle.ts): three members with mutual TLS,
// authentication and automatic backups, a writer, and the checks that follow every step.

import assert from "node:assert/strict";
import { readFileSync, rmSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { startEtcd } from "../../../src/embed/start-etcd.ts";
import { listBackups } from "../../support/backup-directory.ts";
import { until } from "../../support/until.ts";
import { HOST_NAMES, Hosts, type MemberHost } from "./hosts.ts";

/** Settings in addition to the ones in docs/guides/cluster.md. */
const SETTINGS = `ETCD_HEARTBEAT_INTERVAL=50 ETCD_ELECTION_TIMEOUT=500 ETCD_BACKUP_INTERVAL=5s
  ETCD_QUOTA_BACKEND_BYTES=8000000 ETCD_BCRYPT_COST=4`;
/** Keys that only the accidental-delete steps touch. */
const CATALOG = new Map(["a", "b", "c"].map((name) => [`/shop/${name}`, `item ${name}`]));
/** The prefix of the keys that `Writer` creates. */
export const JOURNAL_PREFIX = "/journal/";
const WRITE_INTERVAL_MS = 50;
const WRITE_TIMEOUT_MS = 1500;
const POLLING = { next: () => sleep(200), waitMs: 60_000 };

/**
 * Problems in `etcdctl status` that say nothing about the current step, because they describe the
 * last few minutes or the load on the test host.
 */
const INCIDENTAL =
  /was killed \d+ times|failed in the last minute|clients' writes|disk is slow|disk is hung/;

type Health = "HEALTHY" | "DEGRADED" | "CRITICAL" | "UNKNOWN";
const HEALTH_BY_EXIT_CODE: readonly Health[] = ["HEALTHY", "DEGRADED", "CRITICAL", "UNKNOWN"];

interface Content {
  readonly revision: number;
  readonly keys: ReadonlyMap<string, { readonly value: string; readonly revision: number }>;
}

/** Writes one new key after another, and records what was acknowledged. */
export class Writer {
  /** The revisions of the acknowledged writes that the cluster must have, by key. */
  readonly acknowledged: Map<string, number> = new Map();
  /** The hosts to write to. */
  hosts: readonly MemberHost[] = HOST_NAMES;
  readonly #connect: (hosts: readonly MemberHost[]) => Client;
  #loop: Promise<void> | undefined;
  #isPaused = true;
  #count = 0;

  constructor(connect: (hosts: readonly MemberHost[]) => Client) {
    this.#connect = connect;
  }

  resume(): void {
    this.#isPaused = false;
    this.#loop ??= this.#run();
  }

  /** Resolves when no write is in flight. */
  async pause(): Promise<void> {
    this.#isPaused = true;
    await this.#loop;
    this.#loop = undefined;
  }

  /** Stops expecting the writes after a runbook's recovery point. */
  forgetAfter(revision: number): void {
    for (const [key, writeRevision] of this.acknowledged)
      if (writeRevision > revision) this.acknowledged.delete(key);
  }

  /** Waits for another acknowledged write. */
  async untilProgress(): Promise<void> {
    const { size } = this.acknowledged;
    await until(() => this.acknowledged.size > size, { ...POLLING, what: "a successful write" });
  }

  async #run(): Promise<void> {
    let client = this.#connect(this.hosts);
    while (!this.#isPaused) {
      const key = `${JOURNAL_PREFIX}${this.#count++}`;
      try {
        const request = { key: bytes(key), value: bytes(key) };
        const { header } = await client.kv.put(request, { timeoutMs: WRITE_TIMEOUT_MS });
        this.acknowledged.set(key, header!.revision);
      } catch {
        // The outcome is unknown. Reconnect, because the certificates may have changed.
        client.close();
        client = this.#connect(this.hosts);
      }
      await sleep(WRITE_INTERVAL_MS);
    }
    client.close();
  }
}

export class LifecycleCluster {
  readonly hosts: Hosts = new Hosts({ tls: true });
  readonly writer: Writer = new Writer((hosts) => this.connect("shop", hosts));
  /** The token from which the current cluster ID is derived. */
  token = "main";
  readonly #seenBackups = new Set<string>();
  /** The number of keys that every backup taken from now on must have. */
  #minKeyCount = 0;

  async start(): Promise<void> {
    const { hosts } = this;
    for (const host of HOST_NAMES) {
      hosts.write(host, "etc/default/test-settings", SETTINGS);
      await hosts.run(host, "mkdir /var/lib/etcd/default");
    }
    await hosts.runGuide("cluster");
    // Restored backups are served without TLS, so reading them needs a user with a password.
    await hosts.run(
      "n1",
      `etcdctl role grant-permission shop readwrite ${JOURNAL_PREFIX} --prefix
      etcdctl user add auditor:secret; etcdctl user grant-role auditor shop
      ${[...CATALOG].map(([key, value]) => `etcdctl put ${key} '${value}'`).join("\n")}`,
    );
    this.writer.resume();
    await this.check();
  }

  async close(): Promise<void> {
    await this.writer.pause();
    this.hosts.close();
  }

  connect(user: "root" | "shop", hosts: readonly MemberHost[]): Client {
    const read = (host: "ca" | "n1", file: string) => readFileSync(this.hosts.path(host, file));
    const [host, base] =
      user === "root" ? (["n1", "etc/etcd/pki/root"] as const) : (["ca", "etcd-ca/shop"] as const);
    const ca = read("n1", "etc/etcd/pki/ca.crt");
    return new Client({
      endpoints: hosts.map((name) => this.hosts.endpoint(name)),
      tls: { ca, cert: read(host, `${base}.crt`), key: read(host, `${base}.key`) },
    });
  }

  /** Reads the application's keys from one member. */
  async contentOn(host: MemberHost): Promise<Content> {
    return readContent(this.connect("root", [host]));
  }

  /** Returns the path of the newest backup on a host, as the documents would write it. */
  async newestBackup(host: MemberHost): Promise<string> {
    const name = await this.hosts.run(
      host,
      "ls -t /var/backups/etcd | grep -E '[.]db([.]gz)?$' | sed -n 1p",
    );
    return `/var/backups/etcd/${name.trim()}`;
  }

  /** Waits until `etcdctl status` reports this health and cites this runbook. */
  expectStatus(health: Health, runbook: string): Promise<void> {
    return this.#awaitStatus(`${health} with runbook ${runbook}`, (code, output) => {
      const isCited = output.includes(`etcdctl runbook ${runbook}\n`);
      // An incidental finding can make the overall health worse than the injected condition does.
      const hasCritical = findingsOf(output).some((line) => line.startsWith("CRITICAL"));
      const reported = HEALTH_BY_EXIT_CODE[code];
      const actual = reported === "CRITICAL" && !hasCritical ? "DEGRADED" : reported;
      return isCited && (actual === health || reported === health);
    });
  }

  /** The checks after every step. */
  async check(): Promise<void> {
    await this.writer.untilProgress();
    let revision = 0;
    for (const host of HOST_NAMES) {
      const expected = new Map(this.writer.acknowledged);
      const content = await this.contentOn(host);
      assertContains(content, expected, host);
      revision = content.revision;
    }
    await Promise.all(HOST_NAMES.map((host) => this.#checkDoctor(host)));
    const keyCounts = await Promise.all(
      HOST_NAMES.map((host) => this.#checkBackup(host, revision)),
    );
    // The accidental-delete steps briefly remove the catalog.
    this.#minKeyCount = Math.min(...keyCounts) - CATALOG.size;
    await this.#awaitStatus(
      "HEALTHY",
      (code, output) =>
        output.startsWith(`${HEALTH_BY_EXIT_CODE[code]}:`) &&
        HEALTH_BY_EXIT_CODE[code] !== "UNKNOWN" &&
        findingsOf(output).length === 0,
    );
  }

  async #awaitStatus(
    what: string,
    matches: (code: number, output: string) => boolean,
  ): Promise<void> {
    let last = "";
    const isMatch = async (): Promise<boolean> => {
      const { code, output } = await this.hosts.tryRun("n1", "etcdctl status");
      last = output;
      return matches(code, output);
    };
    await until(isMatch, POLLING).catch(() => assert.fail(`expected status ${what}, got\n${last}`));
  }

  /** Checks a crash-consistent copy, because a restart would hide bugs in long-lived state. */
  async #checkDoctor(host: MemberHost): Promise<void> {
    await this.hosts.run(
      host,
      `rm -rf copy; kill -STOP $(cat pid)
      cp -a /var/lib/etcd/default copy; kill -CONT $(cat pid)
      etcdutl doctor copy`,
    );
  }

  /**
   * Waits for a backup of at least `revision`, restores it and compares its content. Returns its
   * key count.
   */
  async #checkBackup(host: MemberHost, revision: number): Promise<number> {
    const { hosts } = this;
    const member = await hosts.run(
      host,
      `ETCDCTL_ENDPOINTS=${hosts.endpoint(host)} etcdctl endpoint status -w fields`,
    );
    const ids = ["ClusterID", "MemberID"].map((field) =>
      BigInt(new RegExp(`"${field}" : (\\d+)`).exec(member)![1]!).toString(16),
    );
    let name: string | undefined;
    const findBackup = (): boolean => {
      for (const file of listBackups(hosts.path(host, "var/backups/etcd"))) {
        if (this.#seenBackups.has(file.name)) continue;
        this.#seenBackups.add(file.name);
        assert.ok(file.keyCount >= this.#minKeyCount, `${file.name} on ${host} lacks keys`);
        if (ids.every((id) => file.name.includes(id)) && file.revision >= revision)
          name = file.name;
      }
      return name !== undefined;
    };
    await until(findBackup, { ...POLLING, what: `a backup of revision ${revision} on ${host}` });

    rmSync(hosts.path(host, "restored"), { recursive: true, force: true });
    await hosts.run(
      host,
      `etcdutl snapshot restore /var/backups/etcd/${name} --data-dir restored/m1`,
    );
    await using etcd = await startEtcd({ dataDir: hosts.path(host, "restored") });
    const login = { username: "auditor", password: "secret", dialTimeoutMs: POLLING.waitMs };
    const content = await readContent(new Client({ endpoints: [...etcd.endpoints], ...login }));
    assert.ok(name!.includes(`-r${content.revision}-`), `${name} has revision ${content.revision}`);
    const expected = [...this.writer.acknowledged].filter(
      ([, writeRevision]) => writeRevision <= content.revision,
    );
    assertContains(content, new Map(expected), `${name} on ${host}`);
    return content.keys.size;
  }
}

/** Returns the headlines of the problems that `etcdctl status` lists, except incidental ones. */
function findingsOf(output: string): string[] {
  const headlines = output.match(/^(WARNING|CRITICAL|UNKNOWN) .*/gm) ?? [];
  return headlines.filter((line) => !INCIDENTAL.test(line));
}

/** Reads the catalog and the journal at one revision, then closes the client. */
async function readContent(client: Client): Promise<Content> {
  try {
    const keys = new Map<string, { value: string; revision: number }>();
    let revision = 0;
    for (const prefix of ["/shop/", JOURNAL_PREFIX]) {
      const range = { key: bytes(prefix), rangeEnd: bytes(`${prefix.slice(0, -1)}0`), revision };
      const { header, kvs } = await client.kv.range(range, { timeoutMs: POLLING.waitMs });
      revision ||= header!.revision;
      for (const { key, value, modRevision } of kvs) {
        keys.set(`${Buffer.from(key)}`, { value: `${Buffer.from(value)}`, revision: modRevision });
      }
    }
    return { revision, keys };
  } finally {
    client.close();
  }
}

function assertContains(
  { keys }: Content,
  writes: ReadonlyMap<string, number>,
  where: string,
): void {
  for (const [key, value] of CATALOG)
    assert.equal(keys.get(key)?.value, value, `${key} in ${where}`);
  for (const [key, revision] of writes) {
    const message = `the acknowledged write of ${key} at revision ${revision} is not in ${where}`;
    assert.deepEqual(keys.get(key), { value: key, revision }, message);
  }
}
