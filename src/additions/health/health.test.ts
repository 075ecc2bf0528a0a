// The output for each failure condition is in test/simulation/status. These tests cover the rest of
// the report.

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { DAY_MS, MINUTE_MS } from "../../../test/simulation/features/status.ts";
import { interceptPeerMethod } from "../../../test/simulation/roles.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeStream } from "../../../test/support/fake-call.ts";
import { PeerError } from "../../io/peer-error.ts";
import { THROTTLE_PREFIX } from "../../server/admission/throttle-keys.ts";
import { CHECKSUM_FORMAT } from "../../server/integrity/checksum-history.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeLeaseKeepAliveRequest } from "../../wire/generated/messages/rpc-lease.ts";
import { Paths } from "../../wire/generated/services.ts";
import { settingDifferences } from "../../wire/health-report.ts";
import type { RpcError } from "../../wire/status.ts";
import { evaluateCluster } from "./problems.ts";
import { evaluateResource } from "./resources.ts";

test("a lack of backups is reported only if every member confirms it", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.showsNoBackupsNotice = true;
  const isReported = (): boolean => {
    cluster.world.runFor(15_000);
    return cluster.report(1).problems.some(({ code }) => code === "no-backups");
  };
  assert.equal(isReported(), true);
  cluster.stop(3);
  assert.equal(isReported(), false);
  cluster.start(3, { backup: { directory: "/backups", intervalMs: DAY_MS, keepCount: 2 } });
  assert.equal(isReported(), false);
});

test("every member of a healthy cluster gives the same report", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  for (const at of [1, 2, 3]) {
    const { status, faultTolerance, members, problems } = cluster.report(at);
    assert.deepEqual([status, faultTolerance, problems], ["HEALTHY", 1, []]);
    assert.deepEqual(
      members.map(({ role }) => role),
      ["leader", "follower", "follower"],
    );
    assert.equal(new Set(members.map(({ checksum }) => checksum)).size, 1);
    for (const { reachable, diverged, raftLag, revision, etcdVersion } of members) {
      assert.deepEqual([reachable, diverged, raftLag, revision], [true, false, 0, 2]);
      assert.match(etcdVersion, /^3\.7\./);
    }
  }
});

test("a peer with another checksum format still has its health reported", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.status.stats.set(3, { connections: 1000 });
  const { consistency } = cluster.member(3).integrity;
  const handleChecksums = consistency.handleChecksums.bind(consistency);
  consistency.handleChecksums = (call) =>
    handleChecksums({ ...call, respond: (response) => call.respond({ ...response, format: 99 }) });
  const { members, problems } = cluster.report(1);
  assert.deepEqual([members[2]!.status, members[2]!.checksum], ["healthy", ""]);
  assert.deepEqual(
    problems.map(({ code }) => code),
    ["connections"],
  );
});

test("malformed responses, and responses from the wrong member, are ignored", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const [m2, m3] = [cluster.member(2), cluster.member(3)];
  interceptPeerMethod(m3, "Report", (request, respond) => m2.peerRequests.handle(request, respond));
  const handleChecksums = m2.integrity.consistency.handleChecksums.bind(m2.integrity.consistency);
  m2.integrity.consistency.handleChecksums = (call) =>
    handleChecksums({
      ...call,
      respond: ({ samples = [] }) =>
        call.respond({ format: CHECKSUM_FORMAT, samples: [...samples, { index: 2 ** 60 }] }),
    });
  const { members } = cluster.report(1);
  assert.deepEqual([members[1]!.checksum, members[2]!.probeError], ["", "member ID mismatch"]);
});

test("memory is RSS against the limit of the cgroup, even if the heap is fuller", () => {
  const cluster = TestCluster.started({ size: 1, status: true });
  cluster.status.stats.set(1, { rssBytes: 20e6 });
  const memory = cluster
    .member(1)
    .additions.local.resources(/* includeNames */ false)
    .find(({ kind }) => kind === "memory")!;
  assert.deepEqual([memory.used, memory.limit], [20e6, 2e9]);
});

test("a member's name and URL cannot inject a command into the suggested fixes", () => {
  const report = TestCluster.started({ size: 3, status: true }).report(1);
  const hostile = { name: "it's\nid", peerUrls: ["http://a;$(id):1"] };
  const down = { ...report.members[2]!, ...hostile, reachable: false, lastContactMs: DAY_MS };
  const { problems } = evaluateCluster({
    ...report,
    members: report.members.with(2, down),
    uptimeMs: DAY_MS,
    alarms: [],
    leaderChanges: 0,
    heartbeatMs: 100,
  });
  const { fixes, checks } = problems[0]!;
  assert.equal(fixes.at(-1), "etcdctl member add 'it'\\''s?id' --peer-urls 'http://a;$(id):1'");
  assert.doesNotMatch([...fixes, ...checks].join(""), /\n/);
});

test("a member that responds but has no leader is a problem", () => {
  const report = TestCluster.started({ size: 3, status: true }).report(1);
  const [m1, m2, m3] = report.members;
  const { problems, faultTolerance } = evaluateCluster({
    ...report,
    members: [
      m1!,
      m2!,
      {
        ...m3!,
        report: { ...m3!.report!, leaderId: 0n, waits: { ...m3!.report!.waits!, commitMs: 6000 } },
      },
    ],
    uptimeMs: DAY_MS,
    alarms: [],
    leaderChanges: 0,
    heartbeatMs: 100,
  });
  assert.deepEqual(
    problems.map(({ summary }) => summary),
    ["m3 is not committing writes", "no member takes automatic backups"],
  );
  assert.equal(faultTolerance, 0);
});

test("a member that is not replicating does not count toward fault tolerance", () => {
  const report = TestCluster.started({ size: 3, status: true }).report(1);
  const follower = report.members.find(({ role }) => role === "follower")!;
  const { waits } = follower.report!;
  for (const wait of [{ applyMs: 30_000 }, { commitMs: 30_000 }]) {
    follower.report!.waits = { ...waits!, ...wait };
    const observation = { uptimeMs: DAY_MS, alarms: [], leaderChanges: 0, heartbeatMs: 100 };
    assert.equal(evaluateCluster({ ...report, ...observation }).faultTolerance, 0);
  }
});

test("failed requests are attributed to one member only if all members have reported", () => {
  const report = TestCluster.started({ size: 3, status: true }).report(1);
  const [m1, , m3] = report.members;
  m1!.report!.requests = { reads: 0, failedReads: 0, writes: 20, failedWrites: 20 };
  const isAttributed = (): boolean => {
    const observation = { uptimeMs: DAY_MS, alarms: [], leaderChanges: 0, heartbeatMs: 100 };
    const { problems } = evaluateCluster({ ...report, ...observation });
    const { details } = problems.find(({ code }) => code === "failed-requests")!;
    return details.includes("All of them were sent to m1.");
  };
  assert.equal(isAttributed(), true);
  m3!.reachable = false;
  assert.equal(isAttributed(), false);
});

test("entries that are committed after a probe do not count as lag", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.report(1);
  cluster.putMany(cluster.member(1), 20);
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  cluster.world.runFor(200);
  assert.deepEqual(
    cluster.report(1).members.map(({ raftLag }) => raftLag),
    [0, 0, 0],
  );
});

test("a follower that is not receiving entries reports its own lag", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.world.network.cut(1n, 3n);
  cluster.putMany(cluster.member(1), 20);
  assert.ok(cluster.awaitResponses());
  cluster.world.runFor(200);
  assert.ok(cluster.report(3).members[2]!.raftLag >= 20);
});

test("only administrators see clients, and only authenticated users see addresses", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const client = {
    subject: "CN=payroll",
    source: "10.0.0.21",
    expiresUnixMs: cluster.wallMs,
    renewByUnixMs: 0,
  };
  cluster.status.setStats({ certificates: [{ kind: "client", ...client }] });
  cluster.put(cluster.member(1), `${THROTTLE_PREFIX}user=payroll`, "rate=0");
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  const message = "dial tcp 10.0.0.13:2380: connect: connection refused";
  cluster.failProbes(1, 3, new PeerError("refused", message));
  const visible = (audience: "admin" | "user" | "unauthenticated"): boolean[] => {
    const text = JSON.stringify(cluster.report(1, audience), (_, value) =>
      typeof value === "bigint" ? "" : value,
    );
    return [/payroll|10\.0\.0\.21/, /10\.0\.0\.13|m\d:23/, /refused/].map((pattern) =>
      pattern.test(text),
    );
  };
  assert.deepEqual(visible("admin"), [true, true, true]);
  assert.deepEqual(visible("user"), [false, true, true]);
  assert.deepEqual(visible("unauthenticated"), [false, false, true]);
  const { problems } = cluster.report(1, "user");
  assert.ok(
    problems.some(({ summary }) => summary === "a throttle is blocking writes from a client"),
  );
});

test("an unauthenticated client sees no certificate subjects", () => {
  const cluster = TestCluster.started({ size: 1, status: true });
  const member = {
    subject: "CN=db1.corp",
    source: "/pki/m.crt",
    expiresUnixMs: cluster.wallMs,
    renewByUnixMs: 0,
  };
  cluster.status.setStats({ certificates: [{ kind: "member", ...member }] });
  assert.match(cluster.report(1, "user").summary, /db1\.corp/);
  assert.match(cluster.report(1, "unauthenticated").summary, /^the certificate expired/);
});

test("settings that may differ, or that only spell out a default, are not config drift", () => {
  const cluster = TestCluster.started({ size: 3, status: true, options: { quotaBackendBytes: 0 } });
  cluster.restart(3, { quotaBackendBytes: 2 ** 31, snapshotCount: 77, scrubIntervalMs: DAY_MS });
  assert.deepEqual(settingDifferences(cluster.report(1).members), []);
});

test("the notice about a repair clears after a day", () => {
  const report = TestCluster.started({ size: 1, status: true }).report(1);
  const severityAfter = (lastRepairAgeMs: number): string | undefined => {
    const members = report.members.map((member) => ({
      ...member,
      report: { ...member.report!, repairCount: 1, lastRepairAgeMs },
    }));
    return evaluateCluster({
      ...report,
      members,
      uptimeMs: 0,
      alarms: [],
      leaderChanges: 0,
      heartbeatMs: 100,
    }).problems.find(({ code }) => code === "member-repaired")?.severity;
  };
  assert.deepEqual([severityAfter(DAY_MS - 1), severityAfter(DAY_MS)], ["NOTICE", undefined]);
});

test("projected exhaustion is critical within a day, unless less than half is used", () => {
  const severity = (used: number, days: number): string => {
    const growthPerMs = (100 - used) / (days * DAY_MS);
    return evaluateResource({ kind: "backend-quota", used, limit: 100, growthPerMs }).severity;
  };
  assert.deepEqual(
    [severity(60, 5), severity(60, 3), severity(60, 0.5), severity(40, 0.5), severity(90, 99)],
    ["", "WARNING", "CRITICAL", "NOTICE", "WARNING"],
  );
});

test("a growing prefix has a projected time to exhaustion", () => {
  const cluster = TestCluster.started({ size: 1, status: true });
  const member = cluster.member(1);
  cluster.put(member, "quorate.io/quotas//jobs/", ":132");
  cluster.put(member, "quorate.io/quotas//idle/", ":132");
  for (let minute = 0; minute < 12; minute++) {
    cluster.world.runFor(MINUTE_MS);
    cluster.put(member, `/jobs/${minute}`, "");
  }
  assert.ok(cluster.awaitResponses());
  const { prefixQuotas, problems } = cluster.report(1);
  const quotaOf = (prefix: string) => prefixQuotas.find(({ scope }) => scope === prefix)!;
  const hours = quotaOf("/jobs/").exhaustedInMs / 3600_000;
  assert.ok(hours > 1.5 && hours < 3, `${hours}`);
  assert.equal(quotaOf("/idle/").exhaustedInMs, -1);
  assert.match(problems[0]!.summary, /^prefix quota \/jobs\/ .* is projected to run out in/);
});

test("an import, and a member's catch-up with it, are not projected as growth", () => {
  const cluster = TestCluster.started({
    size: 3,
    status: true,
    options: { quotaBackendBytes: 4e6, tickMs: 1000, electionMs: 5000 },
  });
  cluster.put(cluster.member(1), "quorate.io/quotas//data/", ":400");
  cluster.world.runFor(30_000);
  cluster.kill(3);
  for (let n = 0; n < 220; n++) cluster.put(cluster.member(1), `/data/${n}`, "x".repeat(10_000));
  assert.ok(cluster.awaitResponses());
  cluster.start(3);
  cluster.world.runFor(11 * MINUTE_MS);
  const { summary, status, members } = cluster.report(1);
  assert.equal(status, "HEALTHY", summary);
  const { used, limit } = members[2]!.report!.resources[0]!;
  assert.ok(used > limit / 2, `${used}`);
});

test("failed requests stop counting after about a minute", () => {
  const cluster = TestCluster.started({ size: 1, status: true });
  cluster.status.recordRequests("reads", 90, /* error */ null);
  cluster.status.recordRequests("reads", 10, Errors.Timeout);
  cluster.world.runFor(50_000);
  assert.equal(cluster.report(1).summary, "10% of reads failed in the last minute.");
  cluster.world.runFor(25_000);
  assert.equal(cluster.report(1).status, "HEALTHY");
});

test("the status recovers when a failed backup is retried successfully", () => {
  const cluster = TestCluster.started({ size: 1, status: true });
  cluster.kill(1);
  const { disk } = cluster.world.machine(1n);
  const makeDirectory = disk.makeDirectory.bind(disk);
  disk.makeDirectory = (path) => {
    if (path === "/backups") throw new Error("mkdir /backups: permission denied");
    makeDirectory(path);
  };
  cluster.start(1, { backup: { directory: "/backups", intervalMs: DAY_MS, keepCount: 7 } });
  assert.ok(cluster.awaitReady());
  cluster.world.runFor(5000);
  assert.equal(cluster.report(1).status, "HEALTHY", "the first failure may be transient");
  cluster.world.runFor(30_000);
  assert.equal(cluster.report(1).problems[0]?.code, "backup-failed");
  assert.doesNotMatch(cluster.report(1, "user").problems[0]!.details.join(), /permission denied/);
  disk.makeDirectory = makeDirectory;
  cluster.world.runFor(10 * MINUTE_MS);
  assert.equal(cluster.report(1).status, "HEALTHY");
});

test("concurrent requests share one report, and complete over several iterations", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.kill(3);
  cluster.world.runFor(5000);
  let measurements = 0;
  cluster.status.setStats({
    get connections() {
      return ++measurements;
    },
  });
  let responses = 0;
  for (let n = 0; n < 500; n++) {
    cluster.member(1).additions.health.report(n % 2 === 0 ? "admin" : "user", () => responses++);
  }
  let largestBatch = 0;
  let before = 0;
  const isDone = (): boolean => {
    largestBatch = Math.max(largestBatch, responses - before);
    before = responses;
    return responses === 500;
  };
  assert.ok(cluster.world.runUntil(isDone, 5000));
  assert.ok(largestBatch < 20, `${largestBatch} responses in one iteration`);
  assert.ok(measurements < 20, `${measurements} measurements`);
});

test("requests for a report fail, instead of hanging, once the member's tasks are canceled", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.world.runFor(5000);
  const { health } = cluster.member(1).additions;
  const { tasks } = cluster.member(1);
  const results: unknown[] = [];
  const request = (): void => health.report("admin", (result) => results.push(result));
  request();
  request();
  tasks.cancel();
  request();
  request();
  assert.deepEqual(results, Array(4).fill(Errors.Stopped));
});

test("an idle member sends only periodic requests, and a report tests new connections", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const network = cluster.world.network.networkOf(1n)!;
  const sendRequest = network.request.bind(network);
  const expired = new PeerError("tls", "expired");
  const unshared = new Set<string>();
  cluster.world.runFor(MINUTE_MS);
  network.request = (url, request, done) => {
    if (!request.isPeriodic || request.bypassesPool) unshared.add(request.path);
    if (request.bypassesPool && url.includes("m3:")) network.later(() => done(expired));
    else sendRequest(url, request, done);
  };
  cluster.world.runFor(2 * MINUTE_MS);
  assert.deepEqual([...unshared], []);
  assert.deepEqual(
    cluster.report(1).problems.map(({ summary }) => summary),
    ["the TLS handshake with m3 is failing"],
  );
});

test("failing DNS lookups are named, and cost no quorum while the Raft streams work", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const error = new PeerError("dns", "dial tcp: lookup m: i/o timeout");
  for (const peer of [2, 3]) cluster.failProbes(1, peer, error);
  const summaries = () => cluster.report(1).problems.map(({ summary }) => summary);
  const unreachable = ["m2", "m3"].map(
    (m) => `${m} is unreachable because DNS lookups are failing`,
  );
  assert.deepEqual(summaries(), unreachable);
  cluster.world.runFor(MINUTE_MS);
  assert.match(summaries().join("\n"), /works in one direction only because DNS lookups/);
  for (const peer of [2, 3]) cluster.kill(peer);
  cluster.world.runFor(MINUTE_MS);
  assert.ok(summaries().includes("m1 cannot reach a quorum because DNS lookups are failing"));
});

test("only administrators see paths, and the errors of locked-out clients", () => {
  const cluster = TestCluster.started({ size: 1, status: true });
  const disks = ["/secret/data", "/secret/backups"].map((path) => ({
    path,
    usedBytes: 99,
    totalBytes: 100,
  }));
  const source = "/secret/data/fixtures/peer/cert.pem";
  cluster.status.setStats({
    disks,
    certificates: [
      { kind: "member", subject: "", source, expiresUnixMs: cluster.wallMs, renewByUnixMs: 0 },
    ],
    restartRisks: [{ kind: "tls-files", error: `open ${source}` }],
  });
  const { lockouts } = cluster.member(1).auth;
  const { local } = cluster.member(1).additions;
  const client = { user: "secret", certificateName: "", address: "", agent: "" };
  for (let count = 0; count < 3; count++) {
    lockouts.onRejected("password", client, "secret");
    cluster.world.runFor(3000);
  }
  const reveals = (value: unknown): boolean => inspect(value, { depth: null }).includes("secret");
  const audiences = ["admin", "user", "unauthenticated"] as const;
  const reports = audiences.map((audience) => cluster.report(1, audience));
  assert.deepEqual(reports.map(reveals), [true, false, false]);
  assert.ok(reports[2]!.problems.some(({ code }) => code === "client-locked-out"));
  assert.ok(!reveals(local.resources(/* includeNames */ false)));
});

test("the event log shows member failures, quorum loss and the recovery", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  for (const at of [3, 2]) {
    cluster.kill(at);
    cluster.world.runFor(10_000);
  }
  cluster.start(2);
  cluster.world.runFor(10_000);
  const textsOf = (at: number, wanted: string): string[] =>
    cluster
      .member(at)
      .additions.events.list()
      .filter(({ kind }) => kind === wanted)
      .map(({ text }) => text.replace(/\d+s$/, "N"));
  assert.deepEqual(textsOf(1, "peer"), [
    "m3 is unreachable",
    "m2 is unreachable",
    "m2 is reachable again after about N",
  ]);
  assert.deepEqual(textsOf(1, "quorum"), [
    "Lost the quorum: writes are not committing",
    "Regained the quorum after N",
  ]);
  assert.match(textsOf(2, "startup").at(-1)!, /crashed/);
});

test("the advice for too many connections names the member's own client ports", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.restart(3, { clientUrls: ["http://m3:12379", "https://m3:22379"] });
  cluster.status.stats.set(3, { connections: 1000 });
  const { checks } = cluster.report(1).problems.find(({ code }) => code === "connections")!;
  assert.match(checks[0]!, /^ss -tn 'sport = :12379 or sport = :22379' /);
});

test("a member whose few writes all fail is reported until one succeeds promptly", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const { writes } = cluster.member(2).metrics.requests;
  const summaryAfter = (error: RpcError | null, waitedMs = 0): string => {
    writes.recordResponse(error, writes.now - waitedMs / 100);
    cluster.world.runFor(10_000);
    return cluster.report(1).summary;
  };
  assert.match(summaryAfter(Errors.Timeout), /can tolerate/);
  assert.equal(summaryAfter(Errors.Timeout), "m2 is failing its clients' writes.");
  assert.match(summaryAfter(/* error */ null, 2000), /m2 is failing/);
  assert.match(summaryAfter(/* error */ null), /can tolerate/);
});

test("an old report of a higher index does not make a member lag forever", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const { local } = cluster.member(3).additions;
  const localReport = local.report.bind(local);
  local.report = () => ({ ...localReport(), appliedIndex: 1e6 });
  cluster.report(1);
  cluster.kill(3);
  cluster.world.runFor(30_000);
  assert.equal(cluster.member(1).additions.waits.report().applyMs, 0);
});

test("a job that stops renewing its lease is no problem", () => {
  const cluster = TestCluster.started({ size: 1, status: true });
  cluster.grant(cluster.member(1), 7n, 10);
  assert.ok(cluster.awaitResponses());
  const stream = cluster.api(1).open(Paths.Lease.LeaseKeepAlive, new FakeStream(() => {}));
  const renewal = encodeLeaseKeepAliveRequest({ id: 7n });
  for (let count = 0; count < 25; count++) {
    stream.onMessage(renewal, 0, renewal.length);
    cluster.world.runFor(3000);
  }
  cluster.world.runFor(40_000);
  assert.deepEqual(cluster.report(1).problems, []);
});

test("a graceful shutdown is not taken for a crash, even if other events are being written", () => {
  const cluster = TestCluster.started({ size: 1, status: true });
  for (let count = 0; count < 5; count++)
    cluster.member(1).additions.events.record("backup", "busy");
  cluster.stop(1);
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  assert.deepEqual(cluster.report(1).problems, []);
});
