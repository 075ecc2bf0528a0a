// Injects failure conditions into a simulated cluster, and checks the exact output of
// `etcdctl status` for each. Conditions that need real TLS connections are in
// test/integration/security/status-tls.test.ts.

// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import type { ProcessStats } from "../../../src/additions/health/resources.ts";
import { PeerError } from "../../../src/io/peer-error.ts";
import { waitFor } from "../../../src/io/task.ts";
import { THROTTLED_ERROR } from "../../../src/server/admission/admission.ts";
import { THROTTLE_PREFIX } from "../../../src/server/admission/throttle-keys.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { Errors } from "../../../src/wire/errors.ts";
import { MessageType } from "../../../src/wire/generated/messages/raft.ts";
import {
  AlarmAction,
  AlarmType,
  encodeAlarmRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { ClientInfo } from "../../../src/wire/rpc.ts";
import { diverge, flipBitIn } from "../corruption.ts";
import { DAY_MS, MINUTE_MS } from "../features/status.ts";
import { backupOf, restoreMember, runForceNewCluster } from "../restoring.ts";
import { dropMessages, restartAsEtcd } from "../roles.ts";
import { urlOf } from "../sim-network.ts";
import { TestCluster } from "../test-cluster.ts";
import { assertGolden } from "./golden.ts";

interface Condition {
  readonly description: string;
  /** The expected health status. Asserted separately, so that REWRITE=1 cannot change it. */
  readonly status: "HEALTHY" | "DEGRADED" | "CRITICAL" | "UNKNOWN";
  /** Default: 3. */
  readonly size?: number;
  readonly options?: Partial<MemberOptions>;
  readonly flags?: readonly string[];
  readonly inject: (cluster: TestCluster) => void | Promise<void>;
}

const EXIT_CODES = ["HEALTHY", "DEGRADED", "CRITICAL", "UNKNOWN"];
const BACKUP = { directory: "/backups", intervalMs: DAY_MS, keepCount: 7 };
/** Measurements that depend on the timing of probes, which any change to the code can shift. */
const SAMPLED_NUMBERS =
  /(?<=response from m\d for |were delayed |by up to |m\d takes |for at least |by at least |linearizable read for )\d+/g;
const ONLY_M1 = ["--endpoints=http://m1:2379"];
const EXPIRED = new PeerError(
  "tls",
  "tls: failed to verify certificate: x509: certificate has expired or is not yet valid",
);

/** Lets every member probe the others, applies a fault, and lets `seconds` pass. */
function injectAndWait(cluster: TestCluster, seconds: number, fault: () => void): void {
  cluster.world.runFor(1000);
  for (const member of cluster.running) cluster.report(cluster.numberOf(member));
  fault();
  cluster.world.runFor(1000 * seconds + 100);
}

/** Returns a fault that kills `members` and then lets `seconds` pass. */
function killAndWait(
  seconds: number,
  ...members: readonly number[]
): (cluster: TestCluster) => void {
  return (cluster) =>
    injectAndWait(cluster, seconds, () => {
      for (const node of members) cluster.kill(node);
    });
}

/** Returns a fault that hangs the disks of `members` during a write, and lets `seconds` pass. */
function hangAndWait(seconds: number, ...members: readonly number[]): Condition["inject"] {
  return (cluster) =>
    injectAndWait(cluster, seconds, () => {
      for (const node of members) cluster.world.machine(BigInt(node)).disk.hang();
      cluster.put(cluster.member(1), "a", "2");
    });
}

function corrupt(cluster: TestCluster, node: number): void {
  cluster.put(cluster.leader!, "b", "<value>");
  cluster.world.runFor(1000);
  flipBitIn(cluster.world.machine(BigInt(node)).disk, "<value>");
  cluster.member(node).integrity.scrubber.start();
  cluster.world.runFor(5000);
}

function exitOnFullDisk(cluster: TestCluster): void {
  let hasExited = false;
  cluster.onFatal = () => {
    hasExited = true;
  };
  cluster.world.runFor(1000);
  // The second write is the first attempt to record the exit.
  for (const count of [1, 2]) cluster.diskOf(2).failAt("write", count, "ENOSPC");
  cluster.put(cluster.member(1), "a", "2");
  assert.ok(cluster.until(() => hasExited));
  cluster.restart(2);
}

function throttle(cluster: TestCluster, selector: string, limit: string): void {
  cluster.put(cluster.member(1), THROTTLE_PREFIX + selector, limit);
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
}

function partitionM1(cluster: TestCluster): void {
  cluster.elect(2);
  injectAndWait(cluster, 130, () => cluster.world.network.isolate(1n));
}

async function forceM1(cluster: TestCluster): Promise<void> {
  cluster.elect(2);
  injectAndWait(cluster, 130, () => cluster.kill(1));
  cluster.world.network.isolate(1n);
  await runForceNewCluster(cluster, 1);
  cluster.start(1);
  assert.ok(cluster.awaitReady());
}

/** `days` gets half an hour of slack, because virtual time passes before the status is printed. */
function certificate(
  cluster: TestCluster,
  kind: "member" | "ca" | "client",
  subject: string,
  source: string,
  days: number,
): Pick<ProcessStats, "certificates"> {
  const expiresUnixMs = cluster.wallMs + days * (DAY_MS + 30 * MINUTE_MS);
  return { certificates: [{ kind, subject, source, expiresUnixMs, renewByUnixMs: 0 }] };
}

function raiseAlarm(cluster: TestCluster, alarm: AlarmType, node: number): void {
  const memberID = cluster.member(node).id;
  const body = encodeAlarmRequest({ action: AlarmAction.ACTIVATE, memberID, alarm });
  const waiter = { settle: () => {}, fail: () => assert.fail("the alarm was not raised") };
  cluster.member(1).admission.chain.writeInternal(RequestField.Alarm, body, waiter);
  cluster.world.runFor(100);
}

function addMember(cluster: TestCluster, isLearner: boolean): void {
  cluster.world.runFor(10_000);
  cluster.member(1).cluster.membership.add([urlOf(4n)], isLearner, () => {});
  assert.ok(
    cluster.until(() => cluster.running.every((one) => one.state.members.all().length === 4)),
  );
}

const CONDITIONS: Readonly<Record<string, Condition>> = {
  healthy: { description: "Three members, no fault.", status: "HEALTHY", inject: () => {} },
  "single-member": { description: "One member.", status: "HEALTHY", size: 1, inject: () => {} },
  "two-voters": { description: "Two voters.", status: "DEGRADED", size: 2, inject: () => {} },
  "go-member": {
    description: "m3 runs Go etcd.",
    status: "HEALTHY",
    inject: (cluster) => {
      cluster.status.goMembers.add(3);
      const { handlers } = cluster.world.network.networkOf(3n)!;
      const handle = handlers!.onRequest.bind(handlers);
      handlers!.onRequest = (request, respond) => {
        if (!request.path.startsWith("/quorate/")) handle(request, respond);
        else respond({ status: 404, headers: {}, body: new Uint8Array(0) });
      };
    },
  },
  "go-member-not-replicating": {
    description: "m3 runs Go etcd, and answers heartbeats but receives no entries.",
    status: "DEGRADED",
    flags: ONLY_M1,
    inject: (cluster) =>
      injectAndWait(cluster, 8, () => {
        restartAsEtcd(cluster, 3);
        dropMessages(cluster, 3, MessageType.MsgApp);
        cluster.put(cluster.member(1), "a", "2");
      }),
  },
  "address-reused": {
    description: "m3 is dead, and an unrelated etcd has taken over its ports.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 2, () => {
        cluster.status.goMembers.add(3);
        cluster.kill(3);
        const network = cluster.world.network.networkOf(1n)!;
        const send = network.request.bind(network);
        network.request = (url, request, done) => {
          if (url !== urlOf(3n)) send(url, request, done);
          else network.later(() => done({ status: 404, headers: {}, body: new Uint8Array(0) }));
        };
      }),
  },
  "member-moved": {
    description: "m3 was restarted at a new peer URL, but the member list was not updated.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 15, () => {
        cluster.stop(3);
        cluster.start(3, { peerUrls: ["http://new:2380"] });
        const refused = new PeerError("refused", "connect: connection refused");
        for (const from of [1, 2]) cluster.failProbes(from, 3, refused);
      }),
  },
  "exited-on-full-disk": {
    description: "m2 exited because its disk was full, and has been restarted.",
    status: "HEALTHY",
    inject: exitOnFullDisk,
  },
  "down-after-full-disk": {
    description: "m2 exited because its disk was full, ran for a while, and is down again.",
    status: "DEGRADED",
    inject: (cluster) => {
      exitOnFullDisk(cluster);
      const disks = [{ path: "/var/lib/etcd", usedBytes: 20e9, totalBytes: 20e9 }];
      cluster.status.stats.set(2, { disks });
      killAndWait(14, 2)(cluster);
    },
  },
  "retention-cut-short": {
    description: "m1 has compacted history that its retention flag would have kept.",
    status: "HEALTHY",
    options: { autoCompaction: { mode: "periodic", periodMs: 3600_000 } },
    inject: (cluster) => {
      const { local } = cluster.member(1).additions;
      const localReport = local.report.bind(local);
      local.report = () => ({
        ...localReport(),
        retentionCutShort: true,
        historyAgeMs: 900_000,
      });
    },
  },
  "member-down-briefly": {
    description: "m2 was killed 14 s ago.",
    status: "DEGRADED",
    inject: killAndWait(14, 2),
  },
  "member-down-long": {
    description: "m2 was killed 31 minutes ago.",
    status: "DEGRADED",
    options: { tickMs: 1000, electionMs: 10_000 },
    inject: killAndWait(31 * 60, 2),
  },
  "member-down-kubeadm": {
    description: "m2 was killed 14 s ago, and the members are kubeadm's static pods.",
    status: "DEGRADED",
    inject: (cluster) => {
      cluster.status.setStats({ supervisor: "kubeadm" });
      killAndWait(14, 2)(cluster);
    },
  },
  "member-down-of-five": {
    description: "One of five members was killed, and the supervisor is not known.",
    status: "DEGRADED",
    size: 5,
    inject: (cluster) => {
      cluster.status.setStats({ supervisor: "" });
      killAndWait(14, 5)(cluster);
    },
  },
  "member-not-started": {
    description: "A fourth voter was added and never started.",
    status: "DEGRADED",
    inject: (cluster) => addMember(cluster, /* isLearner */ false),
  },
  "learner-not-started": {
    description: "A learner was added and never started.",
    status: "DEGRADED",
    inject: (cluster) => addMember(cluster, /* isLearner */ true),
  },
  "majority-down": {
    description: "m2 and m3 were killed.",
    status: "CRITICAL",
    inject: killAndWait(130, 2, 3),
  },
  "majority-down-with-auth": {
    description: "m2 and m3 were killed, so no login is possible and addresses are hidden.",
    status: "CRITICAL",
    inject: (cluster) => {
      cluster.status.audience = "unauthenticated";
      killAndWait(130, 2, 3)(cluster);
    },
  },
  "one-of-two-down": {
    description: "One of two voters was killed.",
    status: "CRITICAL",
    size: 2,
    inject: killAndWait(130, 2),
  },
  "all-down": {
    description: "All members were killed.",
    status: "UNKNOWN",
    inject: killAndWait(1, 1, 2, 3),
  },
  "partition-seen-from-minority": {
    description: "m1 is partitioned, m2 and m3 have a quorum, and only m1 is queried.",
    status: "CRITICAL",
    flags: ONLY_M1,
    inject: partitionM1,
  },
  "partition-seen-from-all": {
    description: "m1 is partitioned, m2 and m3 have a quorum, and --cluster finds them through m1.",
    status: "DEGRADED",
    flags: [...ONLY_M1, "--cluster"],
    inject: partitionM1,
  },
  "partitioned-go-member": {
    description:
      "m3 has been partitioned for 31 minutes. Its endpoint responds, but with no report.",
    status: "DEGRADED",
    options: { tickMs: 1000, electionMs: 10_000 },
    inject: (cluster) => {
      cluster.status.goMembers.add(3);
      injectAndWait(cluster, 31 * 60, () => cluster.world.network.isolate(3n));
    },
  },
  "previous-incarnation": {
    description:
      "m1 and m2 were restored with the old cluster token. m3 returned with its old data.",
    status: "DEGRADED",
    inject(cluster) {
      injectAndWait(cluster, 6, () => {});
      for (const node of [1, 2, 3]) cluster.kill(node);
      cluster.checks.beginHistory({ except: [3] });
      for (const node of [1, 2]) {
        const machine = cluster.world.machine(BigInt(node));
        machine.disk.remove("/data");
        restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(node));
        cluster.start(node);
      }
      assert.ok(cluster.awaitReady());
      injectAndWait(cluster, 20, () => cluster.start(3));
    },
  },
  "partition-of-all": {
    description: "No member can reach any other.",
    status: "CRITICAL",
    inject: (cluster) =>
      injectAndWait(cluster, 130, () => {
        for (const id of [1n, 2n, 3n]) cluster.world.network.isolate(id);
      }),
  },
  "followers-disconnected": {
    description: "m2 and m3 cannot reach each other, but both reach the leader.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 15, () => cluster.world.network.partition([2n], [3n])),
  },
  "split-brain": {
    description: "m1 was forced into a new cluster while m2 and m3 kept running.",
    status: "CRITICAL",
    inject: forceM1,
  },
  "stale-member": {
    description: "m1 was forced into a new cluster, and m2 is still running in the old cluster.",
    status: "DEGRADED",
    flags: ["--endpoints=http://m1:2379,http://m2:2379"],
    inject: async (cluster) => {
      await forceM1(cluster);
      killAndWait(10, 3)(cluster);
    },
  },
  "duplicate-member": {
    description: "A second host runs a single-member cluster under the same member ID.",
    status: "CRITICAL",
    size: 1,
    flags: ["--endpoints=http://m1:2379,http://m1:12379,http://m2:2379"],
    inject: (cluster) => {
      cluster.checks.beginHistory({ except: [1] });
      cluster.start(2, { initialCluster: new Map([["m2", [urlOf(1n)]]]) });
      cluster.world.runFor(2000);
    },
  },
  "wrong-endpoint": {
    description: "The cluster is healthy, but one of the endpoints is not a member.",
    status: "HEALTHY",
    flags: ["--endpoints=http://m1:2379,http://m2:2379,http://m3:2379,http://m9:2379"],
    inject: () => {},
  },
  "peer-certificate-expired": {
    description: "m3's peer certificate has expired. Its Raft streams are still open.",
    status: "DEGRADED",
    flags: ONLY_M1,
    inject: (cluster) => {
      cluster.status.stats.set(
        3,
        certificate(cluster, "member", "CN=m3", "/etc/etcd/peer.crt", -1),
      );
      injectAndWait(cluster, 10, () => cluster.failProbes(1, 3, EXPIRED));
    },
  },
  "peer-certificates-all-expired": {
    description: "All peer certificates have expired, and the Raft streams have closed.",
    status: "CRITICAL",
    flags: ONLY_M1,
    inject: (cluster) => {
      for (const node of [1, 2, 3]) {
        cluster.status.stats.set(
          node,
          certificate(cluster, "member", `CN=m${node}`, "/etc/etcd/peer.crt", -1),
        );
      }
      injectAndWait(cluster, 10, () => {
        cluster.world.network.isolate(1n);
        for (const to of [2, 3]) cluster.failProbes(1, to, EXPIRED);
      });
    },
  },
  "ca-expires-tomorrow": {
    description: "The CA that signed the members' certificates expires tomorrow.",
    status: "DEGRADED",
    inject: (cluster) =>
      cluster.status.setStats(certificate(cluster, "ca", "CN=etcd-ca", "/etc/etcd/ca.crt", 1)),
  },
  "client-certificate-expires-tomorrow": {
    description: "The certificate of a connected client expires tomorrow.",
    status: "HEALTHY",
    inject: (cluster) =>
      cluster.status.setStats(certificate(cluster, "client", "CN=kube-apiserver", "10.0.0.21", 1)),
  },
  "certificate-unreadable": {
    description: "m2's certificate file was overwritten with something else.",
    status: "DEGRADED",
    inject: (cluster) => {
      const error = "tls: failed to find any PEM data in certificate input (m2.crt, m2.key)";
      cluster.status.stats.set(2, { restartRisks: [{ kind: "tls-files", error }] });
    },
  },
  "forgotten-force-flag": {
    description: "m1 is still running with --force-new-cluster after members were added.",
    status: "DEGRADED",
    inject: (cluster) =>
      void cluster.status.stats.set(1, {
        restartRisks: [{ kind: "force-new-cluster", error: "" }],
      }),
  },
  "files-deleted": {
    description: "m2's data directory was deleted a minute ago.",
    status: "CRITICAL",
    inject: (cluster) => {
      cluster.diskOf(2).remove("/data");
      cluster.world.runFor(65_000);
    },
  },
  "task-failing": {
    description: "m2 cannot list its snapshot directory.",
    status: "DEGRADED",
    inject: (cluster) => {
      for (const n of [1, 2, 3]) cluster.diskOf(2).failAt("list", n, "EACCES");
      cluster.world.runFor(65_000);
    },
  },
  "client-locked-out": {
    description: "For 20 s, m1 has been rejecting a password.",
    status: "HEALTHY",
    inject: (cluster) => {
      const client = { user: "patroni", certificateName: "", address: "10.0.0.21", agent: "" };
      const { lockouts } = cluster.member(1).auth;
      for (let count = 0; count < 10; count++) {
        lockouts.onRejected("password", client, Errors.AuthFailed.message);
        cluster.world.runFor(2000);
      }
    },
  },
  "writes-not-committing": {
    description: "m3 is down, and m2 answers heartbeats but receives no entries.",
    status: "CRITICAL",
    inject: (cluster) =>
      injectAndWait(cluster, 20, () => {
        cluster.kill(3);
        dropMessages(cluster, 2, MessageType.MsgApp);
        cluster.put(cluster.member(1), "a", "2");
      }),
  },
  "member-not-applying": {
    description: "m3 has missed one write for no known reason. The cluster has been idle since.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 30, () => {
        dropMessages(cluster, 3, MessageType.MsgApp);
        cluster.put(cluster.member(1), "a", "2");
      }),
  },
  "member-not-reading": {
    description: "m3 gets no read index for no known reason. Its only client gave up long ago.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 60, () => {
        dropMessages(cluster, 3, MessageType.MsgReadIndexResp);
        cluster.member(3).replication.reads.wait({ ready() {}, fail() {} });
      }),
  },
  "clean-restarts": {
    description: "m2 has been restarted gracefully four times, after a crash loop.",
    status: "HEALTHY",
    inject: (cluster) => {
      for (let count = 0; count < 4; count++) cluster.restart(2);
      for (let count = 0; count < 4; count++) {
        cluster.stop(2);
        cluster.start(2);
        assert.ok(cluster.awaitReady() && cluster.awaitApplied());
      }
    },
  },
  "no-space-live-data": {
    description: "The keys under /logs/ have filled the backend quota.",
    status: "CRITICAL",
    options: { quotaBackendBytes: 1e6, autoMaintenance: "on" },
    inject: (cluster) => {
      for (let n = 0; n < 10; n++) {
        cluster.put(cluster.member(1), `/logs/${n}`, "x".repeat(95_000));
        assert.ok(cluster.awaitResponses());
      }
      raiseAlarm(cluster, AlarmType.NOSPACE, 1);
    },
  },
  diverged: {
    description: "m2 has a write that the others do not have.",
    status: "CRITICAL",
    inject: (cluster) => diverge(cluster, cluster.member(2)),
  },
  quarantined: {
    description: "m2 has found a flipped bit in its database and is waiting for a snapshot.",
    status: "DEGRADED",
    inject: (cluster) => {
      for (const { backend } of cluster.running) backend.openSnapshot = () => waitFor(() => {});
      corrupt(cluster, 2);
    },
  },
  repaired: {
    description: "m2 found a flipped bit in its database, repaired itself, and was restarted.",
    status: "HEALTHY",
    inject: (cluster) => {
      corrupt(cluster, 2);
      cluster.world.runFor(65_000);
      cluster.restart(2);
      const kinds = cluster
        .member(2)
        .additions.events.list()
        .map(({ kind }) => kind);
      assert.deepEqual(kinds.slice(-3), ["quarantine", "repair", "startup"]);
    },
  },
  "crash-loop": {
    description: "m2 is running, but has been killed four times.",
    status: "DEGRADED",
    inject: (cluster) => {
      for (let count = 0; count < 4; count++) cluster.restart(2);
    },
  },
  "crashes-everywhere": {
    description: "There have been five crashes, but at most two of any member.",
    status: "DEGRADED",
    inject: (cluster) => {
      for (const node of [2, 3, 1, 2, 3]) cluster.restart(node);
      cluster.elect(1);
    },
  },
  "config-drift": {
    description: "m3 has just been restarted with a new request limit.",
    status: "HEALTHY",
    inject: (cluster) => cluster.restart(3, { maxRequestBytes: 100_000 }),
  },
  "no-space": {
    description: "m1 has raised the NOSPACE alarm.",
    status: "CRITICAL",
    inject: (cluster) => raiseAlarm(cluster, AlarmType.NOSPACE, 1),
  },
  "disk-nearly-full": {
    description: "The data disks of m2 and m3 are 95% full.",
    status: "DEGRADED",
    inject: (cluster) => {
      const disks = [{ path: "/var/lib/etcd", usedBytes: 19e9, totalBytes: 20e9 }];
      for (const node of [2, 3]) cluster.status.stats.set(node, { disks });
    },
  },
  "inodes-nearly-used": {
    description: "The data disk of m2 has space, but only 4 free inodes.",
    status: "DEGRADED",
    inject: (cluster) => {
      const disk = { path: "/var/lib/etcd", usedBytes: 3e9, totalBytes: 20e9 };
      cluster.status.stats.set(2, { disks: [{ ...disk, inodes: { used: 996, limit: 1000 } }] });
    },
  },
  "disk-usage-stale": {
    description: "The file system of m2's data directory was last measured five minutes ago.",
    status: "HEALTHY",
    inject: (cluster) => {
      const disk = { path: "/var/lib/etcd", usedBytes: 3e9, totalBytes: 20e9 };
      cluster.status.stats.set(2, { disks: [{ ...disk, ageMs: 5 * MINUTE_MS }] });
    },
  },
  "memory-high": {
    description: "m2 is above the memory watermark for warnings, but below 90% of its limit.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 11, () => cluster.status.stats.set(2, { rssBytes: 1.6e9 })),
  },
  "memory-exhausted": {
    description: "m2 is rejecting new keys for lack of memory.",
    status: "CRITICAL",
    inject: (cluster) =>
      injectAndWait(cluster, 11, () => cluster.status.stats.set(2, { rssBytes: 1.76e9 })),
  },
  "connections-nearly-exhausted": {
    description: "m1 has 950 of at most 1,000 connections.",
    status: "DEGRADED",
    inject: (cluster) =>
      void cluster.status.stats.set(1, { connections: 950, mostConnectedAddress: "10.0.0.22" }),
  },
  "prefix-quota-full": {
    description: "A prefix has reached its key quota.",
    status: "HEALTHY",
    inject: (cluster) => {
      cluster.put(cluster.member(1), "quorate.io/quotas//jobs/", ":2");
      cluster.putMany(cluster.member(1), 2, "/jobs/");
      assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
    },
  },
  "writes-failing": {
    description: "Every write is failing, while ten times as many reads succeed.",
    status: "CRITICAL",
    inject: (cluster) => {
      cluster.status.recordRequests("reads", 4000, /* error */ null);
      cluster.status.recordRequests("writes", 400, Errors.Timeout);
    },
  },
  "few-requests-failing": {
    description: "Three writes have failed on an idle cluster.",
    status: "HEALTHY",
    inject: (cluster) => {
      cluster.status.recordRequests("writes", 1, Errors.Timeout);
      cluster.status.recordRequests("writes", 1, /* error */ null);
    },
  },
  "throttle-blocking": {
    description: "A throttle blocks all writes of the only client.",
    status: "HEALTHY",
    inject: (cluster) => {
      const expires = Math.round(cluster.wallMs) + 45.5 * MINUTE_MS;
      throttle(cluster, "cn=kube-apiserver", `rate=0&expires=${expires}`);
      const origin = new ClientInfo("10.0.0.1:1", "kube-apiserver");
      for (const { rateLimiter } of cluster.running.map(({ admission }) => admission)) {
        for (let n = 0; n < 400; n++) assert.ok(!rateLimiter.passesThrottles("write", origin, ""));
      }
      cluster.status.recordRequests("writes", 400, THROTTLED_ERROR);
    },
  },
  "throttle-limiting": {
    description: "A client keeps retrying although a throttle limits it for an hour.",
    status: "HEALTHY",
    inject: (cluster) => {
      const expires = Math.round(cluster.wallMs) + 60 * MINUTE_MS;
      throttle(cluster, "user=shop", `rate=10&expires=${expires}`);
      for (let second = 0; second < 10; second++) {
        cluster.status.recordRequests("writes", 400, THROTTLED_ERROR);
        cluster.world.runFor(1000);
      }
    },
  },
  "throttle-forgotten": {
    description: "A throttle without an expiry is active, and its client is idle.",
    status: "HEALTHY",
    inject: (cluster) => throttle(cluster, "user=shop&agent=shop+v2", "rate=10"),
  },
  "no-backups": {
    description: "No member has --backup-dir.",
    status: "HEALTHY",
    inject: (cluster) => {
      cluster.showsNoBackupsNotice = true;
    },
  },
  "backup-good": {
    description: "Every member has taken a backup.",
    status: "HEALTHY",
    options: { backup: BACKUP },
    inject: (cluster) => cluster.world.runFor(2.5 * MINUTE_MS),
  },
  "backup-fails-twice": {
    description: "After a good backup, the disk of m2 has no space for the next one.",
    status: "DEGRADED",
    options: { backup: { ...BACKUP, intervalMs: 2 * MINUTE_MS } },
    inject: (cluster) => {
      cluster.world.runFor(MINUTE_MS);
      const { disk } = cluster.world.machine(2n);
      const open = disk.open.bind(disk);
      disk.open = (path, options) => {
        if (path.startsWith("/backups/")) throw new Error("no space left on device");
        return open(path, options);
      };
      assert.ok(
        cluster.world.runUntil(
          () => cluster.member(2).additions.backups!.health().failing,
          2 * MINUTE_MS,
        ),
      );
      cluster.world.runFor(10_500);
    },
  },
  "backup-failed": {
    description: "The backup directory cannot be created.",
    status: "DEGRADED",
    size: 1,
    inject: (cluster) => {
      cluster.kill(1);
      const { disk } = cluster.world.machine(1n);
      const makeDirectory = disk.makeDirectory.bind(disk);
      disk.makeDirectory = (path) => {
        if (path === "/backups") throw new Error("mkdir /backups: permission denied");
        makeDirectory(path);
      };
      cluster.start(1, { backup: BACKUP });
      cluster.world.runFor(2 * MINUTE_MS);
    },
  },
  "repeated-snapshots": {
    description: "m3 needs a snapshot, but has no disk space for it.",
    status: "DEGRADED",
    options: { snapshotCount: 20, snapshotCatchupEntries: 5 },
    inject: (cluster) => {
      cluster.elect(1);
      cluster.kill(3);
      cluster.putMany(cluster.member(1), 100);
      assert.ok(cluster.awaitResponses());
      cluster.world.machine(3n).disk.availableBytes = 0;
      cluster.start(3);
      assert.ok(cluster.until(() => cluster.member(1).metrics.repeatedSnapshots.value > 0));
    },
  },
  "slow-disk": {
    description: "For 20 seconds, every fsync on the leader has taken 200 ms.",
    status: "DEGRADED",
    inject: (cluster) => {
      cluster.world.machine(1n).disk.syncMs = [200, 200];
      for (let second = 0; second < 20; second++) {
        cluster.put(cluster.member(2), "a", "1");
        cluster.world.runFor(1000);
      }
    },
  },
  "hung-disk": {
    description: "m3's disk has been hung for 30 s.",
    status: "DEGRADED",
    inject: hangAndWait(30, 3),
  },
  "hung-disks": {
    description: "The disks of m2 and m3 have been hung for 30 s.",
    status: "CRITICAL",
    inject: hangAndWait(30, 2, 3),
  },
  "leader-flapping": {
    description: "The leader has been killed six times.",
    status: "DEGRADED",
    inject: (cluster) => {
      for (let count = 0; count < 6; count++) {
        cluster.elect(2);
        injectAndWait(cluster, 4, () => cluster.kill(2));
        cluster.start(2);
        assert.ok(cluster.awaitReady());
      }
      cluster.elect(1);
      cluster.world.runFor(2000);
    },
  },
  "leader-transfers": {
    description: "Leadership has been transferred six times.",
    status: "HEALTHY",
    inject: (cluster) => {
      for (const node of [2, 1, 2, 1, 2, 1]) cluster.elect(node);
      cluster.world.runFor(11_000);
    },
  },
  "one-way-link": {
    description: "Nothing that m2 sends reaches m3.",
    status: "DEGRADED",
    inject: (cluster) => injectAndWait(cluster, 15, () => cluster.world.network.cut(2n, 3n)),
  },
  "lossy-member": {
    description: "m3 is losing a fifth of the packets that it sends.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 30, () => {
        for (const to of [1n, 2n]) cluster.world.network.degrade(3n, to, { lossRatio: 0.2 });
      }),
  },
  "small-packets": {
    description: "The path to m3 drops large packets. No client has noticed yet.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 25, () => {
        for (const from of [1n, 2n]) cluster.world.network.degrade(from, 3n, { maxBytes: 1400 });
      }),
  },
  "slow-link": {
    description: "Packets from m1 to m2 are delayed by 300 ms.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 20, () => cluster.world.network.degrade(1n, 2n, { extraMs: 300 })),
  },
  "cpu-starvation": {
    description: "m2 runs for 100 ms of every 500 ms.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 30, () =>
        cluster.world.machine(2n).clock.starve({ runMs: 100, stopMs: 400 }),
      ),
  },
  "clock-skew": {
    description: "The clock of the leader, m1, is a minute behind.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 15, () => cluster.world.machine(1n).setWallSkew(-MINUTE_MS)),
  },
  "clocks-all-differ": {
    description: "m2's clock is 5 s ahead, and m3's is 20 s behind.",
    status: "DEGRADED",
    inject: (cluster) =>
      injectAndWait(cluster, 15, () => {
        cluster.world.machine(2n).setWallSkew(5000);
        cluster.world.machine(3n).setWallSkew(-20_000);
      }),
  },
};

for (const [name, condition] of Object.entries(CONDITIONS)) {
  test(`${name}: ${condition.description}`, async () => {
    const { description, status, size = 3, options, flags = [], inject } = condition;
    const cluster = TestCluster.started({ size, status: true, options });
    await inject(cluster);
    const { out, err, code } = await cluster.status.run(...flags);
    assert.equal(err, "");
    // The IDs of added members and forced clusters depend on the time.
    assertGolden(name, description, {
      out: out.replace(/\b[0-9a-f]{14,16}\b/g, "0123456789abcdef").replace(SAMPLED_NUMBERS, "N"),
      code,
    });
    assert.ok(out.startsWith(`${status}: `), out);
    assert.equal(EXIT_CODES[code], status);
  });
}
