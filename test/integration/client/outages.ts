// Runs every client feature concurrently against a three-member cluster while injecting network
// faults, and records each workload's progress and its longest stall.
//
//   client ─── link proxies ──► members ◄── peer proxies ──► members
//   direct clients ───────────► members          (write a key several times per second)

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, type Etcd, type Mirror } from "../../../packages/client/src/index.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { freePort } from "../../support/ports.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { atIntervals, until, WAIT_MS } from "../../support/until.ts";
import { type LinkFault, LinkProxy } from "../cluster/link-proxy.ts";

const MEMBERS = 3;
/**
 * How long a lock or leadership is held, and the pause between a loop's calls. Every measured stall
 * includes it.
 */
const WORK_MS = 50;
const START_TIMEOUT_MS = 60_000;
/** The control workload, which bypasses the client's faulty links. */
export const DIRECT_PUT = "direct put";

interface Outage {
  readonly name: string;
  /** True if not even a new connection reaches a member. */
  readonly leavesNoMember?: boolean;
  /** True if the start of the fault can drop writes that a healthy follower has forwarded. */
  readonly dropsForwardedWrites?: boolean;
  readonly inject: (fixture: OutageFixture) => Promise<void> | void;
}

const linkOutage = (name: string, fault: LinkFault, count: number): Outage => ({
  name: `${fault}: ${name}`,
  leavesNoMember: count === MEMBERS && fault !== "half-open",
  inject: ({ links }) => {
    for (const link of links.slice(0, count)) link.fail(fault);
  },
});

const isolate = async ({ cluster }: OutageFixture, isLeader: boolean): Promise<void> => {
  const leader = cluster.members.indexOf(await cluster.leader());
  const isolated = cluster.members.find((_, index) => (index === leader) === isLeader)!;
  cluster.isolate(isolated);
};

export const OUTAGES: readonly Outage[] = [
  {
    name: "a follower is cut off from its peers",
    inject: (fixture) => isolate(fixture, /* isLeader */ false),
  },
  {
    name: "the leader is cut off from its peers",
    inject: (fixture) => isolate(fixture, /* isLeader */ true),
  },
  {
    name: "a follower hears the leader, which does not hear it",
    dropsForwardedWrites: true,
    inject: async ({ cluster }) => {
      const leaderIndex = cluster.members.indexOf(await cluster.leader());
      const leader = cluster.members[leaderIndex]!;
      // A raft stream is dialed by its receiver, so this blocks only the follower's messages.
      const follower = cluster.members[(leaderIndex + 1) % MEMBERS]!;
      follower.blockDialsFrom(leader);
    },
  },
  linkOutage("to one member", "cut", 1),
  linkOutage("to one member", "black hole", 1),
  linkOutage("to one member", "half-open", 1),
  linkOutage("to one member", "drop requests", 1),
  linkOutage("to one member", "drop responses", 1),
  linkOutage("to all members", "cut", MEMBERS),
  linkOutage("to all members", "black hole", MEMBERS),
  linkOutage("to all members", "half-open", MEMBERS),
];

/** Progress statistics for one workload. */
export class WorkloadStats {
  readonly name: string;
  /** Why the workload ended unexpectedly, if it did. */
  stopReason: string | undefined;
  count = 0;
  #lastMs = performance.now();
  #longestMs = 0;

  constructor(name: string) {
    this.name = name;
  }

  recordSuccess(): void {
    this.recordActivity();
    this.count++;
  }

  /** Records a result or an error. */
  recordActivity(): void {
    this.#longestMs = this.silentMs;
    this.#lastMs = performance.now();
  }

  /** The longest time without a result or an error since the last `reset`. */
  get silentMs(): number {
    return Math.max(this.#longestMs, performance.now() - this.#lastMs);
  }

  reset(): void {
    this.#longestMs = 0;
    this.#lastMs = performance.now();
  }
}

export class OutageFixture {
  readonly cluster: ProcessCluster;
  readonly links: readonly LinkProxy[];
  readonly workloads: WorkloadStats[] = [];
  readonly #directory: string;
  /** The client under test, which all workloads share. */
  readonly client: Etcd;
  /** Clients that bypass the link proxies. There is one per member, so that one always succeeds. */
  readonly #directClients: readonly Etcd[];
  #isClosed = false;

  static async start(flags: readonly string[] = []): Promise<OutageFixture> {
    const directory = mkdtempSync(join(tmpdir(), "quorate-outages-"));
    const cluster = await ProcessCluster.create(directory, Array(MEMBERS).fill(OUR_ETCD));
    for (const member of cluster.members) member.start(flags);
    await cluster.untilHealthy(START_TIMEOUT_MS);
    const ports = await Promise.all(cluster.members.map(freePort));
    const links = await Promise.all(
      cluster.members.map(({ config }, index) =>
        LinkProxy.listen(ports[index]!, config.clientPort),
      ),
    );
    const client = await connect(ports.map((port) => `127.0.0.1:${port}`));
    const directClients = await Promise.all(cluster.endpoints.map((item) => connect(item)));
    const fixture = new OutageFixture(directory, cluster, links, client, directClients);
    await fixture.#begin();
    return fixture;
  }

  private constructor(
    directory: string,
    cluster: ProcessCluster,
    links: readonly LinkProxy[],
    client: Etcd,
    directClients: readonly Etcd[],
  ) {
    this.#directory = directory;
    this.cluster = cluster;
    this.links = links;
    this.client = client;
    this.#directClients = directClients;
  }

  heal(): void {
    this.cluster.heal();
    for (const link of this.links) link.heal();
  }

  /** Waits for two more results of each workload, because the first may have started earlier. */
  async untilAllProgress(timeoutMs: number = WAIT_MS): Promise<void> {
    const deadlineMs = performance.now() + timeoutMs;
    const counts = this.workloads.map(({ count }) => count);
    for (const [index, workload] of this.workloads.entries()) {
      const what = `${workload.name} to make progress`;
      const waitMs = deadlineMs - performance.now();
      await until(() => workload.count >= counts[index]! + 2, { ...atIntervals, what, waitMs });
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.heal();
    await Promise.all([this.client, ...this.#directClients].map((etcd) => etcd.close()));
    for (const link of this.links) link.close();
    await this.cluster.close();
    rmSync(this.#directory, { recursive: true, force: true });
  }

  async #begin(): Promise<void> {
    const etcd = this.client;
    await etcd.put("count", "0");
    void this.#tick();
    for (let n = 0; n < 6; n++) {
      void this.#follow("watch", etcd.watch("ticks/"));
      void this.#repeat("lock", WORK_MS, () => etcd.lock("lock", () => sleep(WORK_MS)));
    }
    // Calls are balanced round-robin, so use many mirrors to cover every member.
    for (let n = 0; n < 12; n++) this.#mirror(await etcd.mirror("ticks/"));
    let terms = 0;
    const election = etcd.election("election");
    for (let n = 0; n < 2; n++) {
      void this.#repeat("lead", WORK_MS, () => election.lead(`${terms++}`, () => sleep(WORK_MS)));
    }
    void this.#follow("observe", election.observe());
    await etcd.register("registered", "here", { ttlSeconds: 6 });
    void this.#repeat("registration", WORK_MS, async () => {
      const found = await this.#directly((item) => item.get("registered"));
      if (found !== "here") throw new Error("absent");
    });
    void this.#repeat("get", WORK_MS, () => etcd.get("ticks/t"));
    void this.#repeat("list", WORK_MS, () => etcd.list("ticks/").toArray());
    void this.#repeat("put", WORK_MS, () => etcd.put("mine", "x"));
    void this.#repeat("transaction", WORK_MS, () =>
      etcd.transaction(async (tx) => tx.put("count", `${Number(await tx.get("count")) + 1}`)),
    );
    await this.untilAllProgress();
  }

  /** Generates changes for the watchers, without waiting for writes that may be lost. */
  async #tick(): Promise<void> {
    const workload = this.#addWorkload(DIRECT_PUT);
    for (let n = 0; !this.#isClosed; n++) {
      void this.#directly((item) => item.put("ticks/t", `${n}`)).then(
        () => workload.recordSuccess(),
        () => workload.recordActivity(),
      );
      await sleep(WORK_MS);
    }
  }

  #directly<Result>(call: (etcd: Etcd) => Promise<Result>): Promise<Result> {
    return Promise.any(this.#directClients.map(call));
  }

  #addWorkload(name: string): WorkloadStats {
    const workload = new WorkloadStats(name);
    this.workloads.push(workload);
    return workload;
  }

  async #repeat(name: string, pauseMs: number, run: () => Promise<unknown>): Promise<void> {
    const workload = this.workloads.find((item) => item.name === name) ?? this.#addWorkload(name);
    while (!this.#isClosed) {
      try {
        await run();
        workload.recordSuccess();
      } catch {
        workload.recordActivity();
      }
      await sleep(pauseMs);
    }
  }

  async #follow(name: string, changes: AsyncIterable<unknown>): Promise<void> {
    const workload = this.#addWorkload(name);
    try {
      for await (const _ of changes) workload.recordSuccess();
      if (!this.#isClosed) workload.stopReason = "ended";
    } catch (error) {
      workload.stopReason = String(error);
    }
  }

  #mirror(mirror: Mirror): void {
    const workload = this.#addWorkload("mirror");
    mirror.on("change", () => workload.recordSuccess());
    mirror.on("error", (error) => {
      workload.stopReason = String(error);
    });
  }
}
