// Runs a parity schedule against one cluster, and records what its clients and operator saw.

import { execFile } from "node:child_process";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import type { Client } from "../../../src/client/rpc/client.ts";
import { errorText } from "../../../src/client/rpc/error-text.ts";
import { startBackgroundProcess } from "../../support/background-process.ts";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import {
  type FaultyMember,
  type Fault as HostFault,
  hold,
  hungDisk,
  mountDisk,
  newGroupId,
  partitionFrom,
  pausedProcess,
  slowDisk,
} from "../../support/host-faults.ts";
import { largeFixture, ROOT_LOGIN } from "../../support/large-fixture.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { CLIENT_NAME, type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { WatchLoad } from "../../support/watch-load.ts";
import { checkOutage } from "./outage.ts";
import {
  type Action,
  type Episode,
  type Fault,
  MEMBERS,
  type Schedule,
  WARM_UP_MS,
} from "./schedule.ts";
import type { Experience, Experiences } from "./verdict.ts";

const SLOW_SYNC_MS = 600;
/** The operator acts after a failover would have ended, but well before the faults do. */
const ACTION_DELAY_MS = 3000;
/** etcd waits 7 s for open streams. */
const ETCD_SHUTDOWN_MS = 8000;
/**
 * The "compact" action keeps the history from this long before the faults. That compacts a slow
 * reader's revision, but not that of a watcher which a hung member disconnects. Such a watcher
 * could not resume, which docs/COMPATIBILITY.md lists as a known difference.
 */
const RETENTION_MS = 400;
/** A member that takes longer to serve after the faults have ended is considered frozen. */
const RECOVERY_TIMEOUT_MS = 60_000;
/** On a busy host, etcd itself needs most of a minute to load the large fixture and a snapshot. */
const LARGE_RECOVERY_TIMEOUT_MS = 180_000;
/** How long the clients continue after the recovery. */
const COOL_DOWN_MS = 1500;
const CALL_OPTIONS = { timeoutMs: 20_000 };
/** No fault corrupts data, so each of these is a bug. */
const CORRUPTION_REPORT = /members have diverged|database is corrupted/;

/** Together, these are more than the socket buffers of a slow reader can hold. */
const LARGE_KEYS = { prefix: "/large/", count: 40, valueBytes: 100_000, batchSize: 10 };
const SMALL_KEYS = { prefix: "/small/", count: 1000, valueBytes: 50, batchSize: 125 };
const CHURN_KEYS = { prefix: "/churn/", count: 16, valueBytes: 150_000, batchSize: 1 };
const CHURN_ROUNDS = 12;
const CHURN_ROUND_MS = 500;

export interface RunOptions {
  readonly schedule: Schedule;
  /** Each member's etcd binary. */
  readonly programs: readonly string[];
  /** Receives the members' logs. */
  readonly directory: string;
  /** Quorate's etcdctl. If given, the run ends with a long outage, which must be reported. */
  readonly statusProgram?: string | undefined;
  /** If given, the cluster has the large fixture's data and many watches, at this scale. */
  readonly largeScale?: number | undefined;
  /** The paths of stock etcdctl and etcdutl, and of test/compat/parity-clients. */
  readonly tools: Readonly<Record<"etcdctl" | "etcdutl" | "clients", string>>;
}

export interface Outcome {
  readonly experiences: Experiences;
  /** What ended the run early and is wrong whatever etcd does, such as a crash or lost data. */
  readonly failure?: string;
}

interface ClientReport extends Experience {
  readonly violations: readonly string[];
}

export async function runSchedule(options: RunOptions): Promise<Outcome> {
  const { schedule, programs, directory } = options;
  const { hasTls, hasShortLog, quotaBytes, rttMs } = schedule;
  mkdirSync(directory, { recursive: true });
  const tls = hasTls
    ? new ClusterCertificates(directory, new CertificateAuthority(directory))
    : undefined;
  const cluster = await ProcessCluster.create(directory, programs, {
    tls,
    hasDefaultTimeouts: true,
    limits: { memoryBytes: schedule.memoryLimitBytes, millicores: schedule.millicores },
    peerLinks: rttMs === 0 ? "direct" : { rttMs },
    flags: [
      ...(hasShortLog ? ["--snapshot-count=60", "--snapshot-catchup-entries=30"] : []),
      ...(quotaBytes === undefined ? [] : [`--quota-backend-bytes=${quotaBytes}`]),
      ...(options.largeScale === undefined ? [] : [jwtFlag(directory)]),
    ],
  });
  const run = new Run(options, cluster, tls);
  const experiences: Record<string, Experience>[] = [];
  try {
    await run.start();
    for (const [at, episode] of schedule.episodes.entries()) {
      experiences.push(await run.runEpisode(episode, `/episode${at}/`));
    }
    if (options.statusProgram !== undefined) await run.runOutage(options.statusProgram);
    return { experiences };
  } catch (error) {
    const { length } = experiences;
    const phase = length < schedule.episodes.length ? `episode ${length + 1}` : "long outage";
    return { experiences, failure: `${phase}: ${run.unexpectedExit() ?? errorText(error)}` };
  } finally {
    await run.close();
  }
}

/** Unlike a simple token, a JWT stays valid when members restart, so clients need no login. */
function jwtFlag(directory: string): string {
  const keyPath = join(directory, "jwt.key");
  writeFileSync(keyPath, "the key that signs the parity test's tokens");
  return `--auth-token=jwt,sign-method=HS256,priv-key=${keyPath},ttl=24h`;
}

class Run {
  readonly #options: RunOptions;
  readonly #cluster: ProcessCluster;
  readonly #clientTls: { trustedFile: string; certFile: string; keyFile: string } | undefined;
  readonly #groupIds = MEMBERS.map(newGroupId);
  /** Faults and clients, which must end before the members can be killed. */
  readonly #active: { end(): Promise<unknown> }[] = [];
  /** Releases the members' disks. */
  readonly #releases: (() => unknown)[] = [];
  #compactRevision = 0;
  #watches: WatchLoad | undefined;

  constructor(options: RunOptions, cluster: ProcessCluster, tls: ClusterCertificates | undefined) {
    this.#options = options;
    this.#cluster = cluster;
    this.#clientTls = tls && { trustedFile: tls.trustedFile, ...tls.filesOf(CLIENT_NAME) };
  }

  async start(): Promise<void> {
    const { episodes } = this.#options.schedule;
    const faults = episodes.flatMap((episode) => episode.faults);
    const { members } = this.#cluster;
    for (const [at, member] of members.entries()) {
      if (faults.some((fault) => fault.kind === "hung disk" && fault.member === at)) {
        const disk = await hold(mountDisk(member.config.dataDir));
        this.#releases.push(() => disk.end());
      }
      this.#releases.push(() => rmSync(member.config.dataDir, { recursive: true, force: true }));
      const setGroup = ["setpriv", `--regid=${this.#groupIds[at]}`, "--clear-groups"];
      member.launcher = [...member.launcher, ...setGroup];
    }
    const { largeScale } = this.#options;
    if (largeScale === undefined) for (const member of members) member.start();
    else await this.#startLarge(largeScale);
    await this.#cluster.untilHealthy();
    for (const keys of [LARGE_KEYS, SMALL_KEYS]) await fill(members[0]!.client, keys);
  }

  async #startLarge(scale: number): Promise<void> {
    const { members } = this.#cluster;
    const { databasePath } = await largeFixture(scale);
    await this.#cluster.restore(this.#options.tools.etcdutl, databasePath);
    for (const member of members) member.start();
    const login = { name: ROOT_LOGIN.username, password: ROOT_LOGIN.password };
    for (const member of members) {
      const client = member.connect();
      const logIn = async (): Promise<void> => {
        member.authToken = (await client.auth.authenticate(login, CALL_OPTIONS)).token;
      };
      await member.untilReady(logIn).finally(() => client.close());
    }
    // Each stream stays with one member, so that a fault hits the same watches in every run.
    this.#watches = await WatchLoad.start((index) => members[index]!.connect(), scale);
  }

  /** @throws Error if a member exits or freezes, or the cluster violates a guarantee */
  async runEpisode(episode: Episode, prefix: string): Promise<Record<string, Experience>> {
    const cluster = this.#cluster;
    const recoveryTimeoutMs =
      this.#options.largeScale === undefined ? RECOVERY_TIMEOUT_MS : LARGE_RECOVERY_TIMEOUT_MS;
    await cluster.makeLeader(cluster.members[episode.leader]!);
    const endpoints = cluster.endpoints.map((endpoint) =>
      this.#clientTls ? endpoint : `http://${endpoint}`,
    );
    const token = cluster.members[0]!.authToken;
    const plan = { endpoints, tls: this.#clientTls, token, prefix, clients: episode.clients };
    const clients = await startBackgroundProcess(this.#options.tools.clients, [
      JSON.stringify(plan),
    ]);
    this.#active.push(clients);
    await sleep(WARM_UP_MS - RETENTION_MS);
    this.#compactRevision = (await cluster.members[episode.leader]!.status()).header!.revision;
    await sleep(RETENTION_MS);

    // etcd keeps voting during its longer shutdown, so a second fault waits for that to end.
    // Otherwise only Quorate would be without a quorum. Likewise, a second stop is a kill.
    const { faults } = episode;
    const first = faults[1] && faults.find(({ kind }) => kind === "graceful stop");
    const firstRepair = first && (await this.#inject(first));
    if (first) await sleep(ETCD_SHUTDOWN_MS);
    const faultsEnd = sleep(episode.faultMs);
    const repairs = await Promise.all(
      faults.map((fault) => {
        if (fault === first) return firstRepair!;
        return this.#inject(first?.kind === fault.kind ? { ...fault, kind: "kill" } : fault);
      }),
    );
    const actions = sleep(ACTION_DELAY_MS).then(() => this.#operate(episode));
    await faultsEnd;
    const repairStartMs = performance.now();
    for (const repair of repairs) await repair();
    await cluster.untilHealthy(recoveryTimeoutMs);
    const recoveryMs = Math.round(performance.now() - repairStartMs);
    const [operations] = await Promise.all([actions, sleep(COOL_DOWN_MS)]);

    const reports = JSON.parse(await clients.end()) as Record<string, ClientReport>;
    for (const [name, { violations }] of Object.entries(reports)) {
      if (violations.length > 0) throw new Error(`${name}: ${violations[0]}`);
    }
    await cluster.untilHealthy(recoveryTimeoutMs);
    const verifyStartMs = performance.now();
    await this.#watches?.verify();
    const watchLagMs = Math.round(performance.now() - verifyStartMs);
    await cluster.assertEqual();
    for (const { config, log } of cluster.members) {
      const [report] = CORRUPTION_REPORT.exec(log) ?? [];
      if (report !== undefined) throw new Error(`${config.name} has logged "${report}"`);
    }
    // The logs also show the alarms that Quorate has already disarmed.
    const alarms = Number(cluster.members.some(({ log }) => log.includes('"alarm raised"')));
    return { ...reports, ...operations, cluster: { metrics: { recoveryMs, watchLagMs, alarms } } };
  }

  /** Repeats the episode with the most faults for longer. `close` ends them. */
  async runOutage(etcdctl: string): Promise<void> {
    const { episodes } = this.#options.schedule;
    const { leader, faults } = episodes.toSorted((a, b) => b.faults.length - a.faults.length)[0]!;
    if (faults.length === 0) return;
    const { members } = this.#cluster;
    await this.#cluster.makeLeader(members[leader]!);
    await Promise.all(faults.map((fault) => this.#inject(fault)));
    await checkOutage({ members, etcdctl, tls: this.#clientTls });
  }

  /** Describes a member that has exited although no fault stopped it. */
  unexpectedExit(): string | undefined {
    const member = this.#cluster.members.find(
      (member) => member.exitStatus !== undefined && !member.isStopped,
    );
    return member && `${member.config.name} exited (${member.exitStatus})`;
  }

  async close(): Promise<void> {
    this.#watches?.close();
    await Promise.allSettled(this.#active.map((process) => process.end()));
    await this.#cluster.close();
    for (const release of this.#releases) await release();
  }

  /** Returns the function that ends the fault. */
  async #inject({ kind, member: index }: Fault): Promise<() => Promise<unknown>> {
    const member = this.#cluster.members[index]!;
    const [host, next, last] = MEMBERS.map((offset) =>
      this.#hostOf((index + offset) % MEMBERS.length),
    );
    const change = async (fault: HostFault) => {
      // Not verified, because a second fault can keep this one from having an effect.
      const { apply, undo } = fault(host!);
      const held = await hold({ apply, undo });
      this.#active.push(held);
      return () => held.end();
    };
    const stop = async (signal: NodeJS.Signals, restart: () => unknown) => {
      if (!member.isRunning) throw new Error(`${member.config.name} is not running`);
      const exited = member.stop(signal);
      return async () => {
        await exited;
        await restart();
      };
    };
    switch (kind) {
      case "kill":
        return stop("SIGKILL", () => member.start());
      case "graceful stop":
        return stop("SIGTERM", () => member.start());
      case "lost disk":
        return stop("SIGKILL", () => this.#cluster.replace(member));
      case "pause":
        return change(pausedProcess);
      case "slow disk":
        return change(slowDisk(SLOW_SYNC_MS));
      case "hung disk":
        return change(hungDisk);
      case "partition":
        return change(partitionFrom([next!, last!]));
      case "broken link":
        return change(partitionFrom([next!]));
    }
  }

  #hostOf(index: number): FaultyMember {
    const { pid, config } = this.#cluster.members[index]!;
    return {
      pid,
      groupId: this.#groupIds[index]!,
      dataDir: config.dataDir,
      peerPort: config.proxyPort,
    };
  }

  async #operate(episode: Episode): Promise<Record<string, Experience>> {
    const experiences: Record<string, Experience> = {};
    for (const action of episode.actions) {
      experiences[action] = await this.#perform(
        action,
        this.#cluster.members[episode.bystander]!,
      ).then(
        () => ({ metrics: {} }),
        (error) => ({
          metrics: { failedOperations: 1 },
          errors: { [errorText(error).trim().split("\n").at(-1)!]: 1 },
        }),
      );
    }
    return experiences;
  }

  async #perform(action: Action, member: ClusterMember): Promise<unknown> {
    switch (action) {
      case "compact":
        return this.#etcdctl(member, "compact", "--physical", `${this.#compactRevision}`);
      case "defrag":
        return this.#etcdctl(member, "defrag");
      case "snapshot": {
        const path = join(this.#options.directory, "snapshot.db");
        await this.#etcdctl(member, "snapshot", "save", path);
        return rmSync(path);
      }
      case "move-leader": {
        const { leader } = await member.status();
        const from = this.#cluster.members.find(({ config }) => config.id === leader) ?? member;
        return this.#etcdctl(from, "move-leader", member.config.id.toString(16));
      }
      case "churn":
        for (let round = 0; round < CHURN_ROUNDS; round++) {
          const roundEnd = sleep(CHURN_ROUND_MS);
          const revision = await fill(member.client, CHURN_KEYS);
          await member.client.kv.compact({ revision, physical: true }, CALL_OPTIONS);
          await roundEnd;
        }
        return undefined;
    }
  }

  /** Runs stock etcdctl with its default timeouts. */
  #etcdctl({ endpoint, authToken }: ClusterMember, ...args: readonly string[]): Promise<unknown> {
    const tls = this.#clientTls;
    const flags = tls
      ? [`--cacert=${tls.trustedFile}`, `--cert=${tls.certFile}`, `--key=${tls.keyFile}`]
      : [];
    if (authToken !== undefined) flags.push(`--auth-jwt-token=${authToken}`);
    // `snapshot save` has no timeout of its own.
    const options = { timeout: CALL_OPTIONS.timeoutMs };
    return promisify(execFile)(
      this.#options.tools.etcdctl,
      [`--endpoints=${endpoint}`, ...flags, ...args],
      options,
    );
  }
}

/** Writes a set of keys in concurrent transactions, and returns the last revision. */
async function fill(client: Client, keys: typeof LARGE_KEYS): Promise<number> {
  const { prefix, count, valueBytes, batchSize } = keys;
  const value = Buffer.alloc(valueBytes, "v");
  const writes = Array.from({ length: count / batchSize }, async (_, batch) => {
    const success = Array.from({ length: batchSize }, (_, at) => ({
      requestPut: { key: Buffer.from(`${prefix}${batch * batchSize + at}`), value },
    }));
    return (await client.kv.txn({ success }, CALL_OPTIONS)).header!.revision;
  });
  return Math.max(...(await Promise.all(writes)));
}
