// The script of a run that checks that no outage goes unreported (test/support/outage-oracle.ts).
// The nemesis combines faults as usual, but they last long enough for the oracle to apply. Every
// member has a writer and a linearizable reader that never fail over.
//
// Each status is checked twice: as reported, and as it would be without any cause check. A run
// without faults has to stay HEALTHY.

import { evaluateCluster } from "../../../src/additions/health/problems.ts";
import { additionMetrics } from "../../../src/additions/metrics.ts";
import { renderMetrics } from "../../../src/api/http/exposition.ts";
import { memberMetrics } from "../../../src/api/metrics/metrics.ts";
import { diagnose } from "../../../src/cmd/etcdctl/commands/admin/status-diagnosis.ts";
import type { Member } from "../../../src/server/member/member.ts";
import { Errors } from "../../../src/wire/errors.ts";
import type { HealthReport } from "../../../src/wire/generated/messages/quorate.ts";
import {
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { Scrape } from "../../support/critical-alerts.ts";
import { type DueOutages, OutageOracle } from "../../support/outage-oracle.ts";
import type { SimCluster } from "./cluster.ts";
import { SimClient } from "./sim-client.ts";
import type { SimNode } from "./sim-node.ts";
import { QUERY_TIMEOUT_MS, queryStatus } from "./status-oracle.ts";
import { require, Violation } from "./violation.ts";

const CHECK_INTERVAL_MS = 3000;
/** From a busy client to one that writes as rarely as Patroni. */
const INTERVALS_MS: readonly number[] = [1000, 3000, 10_000];
/** The last one outlasts the server's timeouts. A client with another gives up first. */
const TIMEOUTS_MS: readonly number[] = [1000, 3000, 12_000];
const RETRY_MS: readonly number[] = [500, 3000];
/** By then, a cluster without faults has formed. */
const STARTUP_MS = 20_000;
const KEY = Buffer.from("probe");
const ALERT_METRICS = /^quorate_(caught_up|fault_tolerance|health_status|problems)$/;

/** The process that was serving on each node when the status was last requested, if any. */
type QueriedMembers = Map<SimNode, Member | undefined>;

/** The members must have been started. */
export async function checkOutages(cluster: SimCluster): Promise<void> {
  const { world, plan } = cluster;
  const oracle = new OutageOracle((rule, detail) => cluster.fail(new Violation(rule, detail)));
  const endMs = world.nowMs + plan.durationMs;
  const queried: QueriedMembers = new Map();
  startClients(cluster, { oracle, queried, endMs });
  while (world.nowMs < endMs) {
    await cluster.runAsync(CHECK_INTERVAL_MS);
    const due = oracle.due(world.nowMs);
    if (due.writes !== undefined) checkAlerts(cluster, oracle, due);
    // A query makes the members poll each other, so it must not happen before it is needed.
    if (due.clients.length > 0) {
      for (const node of cluster.nodes) queried.set(node, serving(node));
      checkStatus(cluster, oracle, due);
    }
    if (plan.faults.size === 0 && world.nowMs > STARTUP_MS) expectHealthy(cluster);
  }
}

function serving(node: SimNode): Member | undefined {
  return node.isStopping ? undefined : node.member;
}

function startClients(
  cluster: SimCluster,
  { oracle, queried, endMs }: { oracle: OutageOracle; queried: QueriedMembers; endMs: number },
): void {
  const { world } = cluster;
  const random = world.random.fork("outage clients");
  const intervalMs = random.pick(INTERVALS_MS);
  const timeoutMs = random.pick(TIMEOUTS_MS);
  const retryMs = random.pick(RETRY_MS);
  let { index } = cluster.oracle;
  const start = (node: SimNode, isWrite: boolean): void => {
    const name = `the ${isWrite ? "writer" : "reader"} of m${node.number}`;
    const client = Object.assign(new SimClient(0, cluster, random), { node, timeoutMs });
    const path = isWrite ? Paths.KV.Put : Paths.KV.Range;
    const request = isWrite ? encodePutRequest({ key: KEY }) : encodeRangeRequest({ key: KEY });
    const send = (): void => {
      const sentMs = world.nowMs;
      client.send(name, path, request, (result) => {
        if (node.staysDown || world.nowMs >= endMs) {
          oracle.forget(name);
          return;
        }
        // A member that rejoins is a learner at first, and a learner is not meant to serve.
        if (result === Errors.NotSupportedForLearner) oracle.forget(name);
        // A client can sleep through a recovery, and then meet a new crash or a new leader.
        const hasGoneDown = queried.get(node) !== undefined && queried.get(node) !== serving(node);
        if (hasGoneDown) oracle.onNewCause(name);
        else if (result === Errors.LeaderChanged) oracle.onLeaderChanged(name);
        if (cluster.oracle.index > index) oracle.onCommit(world.nowMs);
        index = cluster.oracle.index;
        const isOk = result instanceof Uint8Array;
        oracle.record({ client: name, isWrite, sentMs, isOk }, world.nowMs);
        world.schedule.after(isOk ? intervalMs : retryMs, send);
      });
    };
    world.schedule.after(random.between(0, intervalMs), send);
  };
  for (const node of cluster.nodes) for (const isWrite of [true, false]) start(node, isWrite);
}

function checkStatus(cluster: SimCluster, oracle: OutageOracle, due: DueOutages): void {
  const queries = {
    "the status": queryStatus(cluster),
    "the status without cause checks": queryStatus(cluster, withoutCauseChecks),
  };
  cluster.runUntil(() => Object.values(queries).every(({ isDone }) => isDone()), QUERY_TIMEOUT_MS);
  for (const [name, query] of Object.entries(queries)) {
    const { status, summary, members } = diagnose(query.results());
    cluster.trace.add(`${name} is ${status}: ${summary}`);
    // A host that auto-join has evicted is no longer a member, so it has no symptoms.
    const clients = due.clients.filter(
      ([client]) =>
        name === "the status" || members.some((member) => client.endsWith(` ${member.name}`)),
    );
    oracle.checkStatus({ ...due, clients }, { name, value: status }, cluster.world.nowMs);
  }
  cluster.count("check status during an outage");
}

function withoutCauseChecks(report: HealthReport, { status }: Member): HealthReport {
  const { alarms } = status;
  const observation = { ...report, alarms, uptimeMs: 0, leaderChanges: 0, heartbeatMs: 0 };
  return { ...report, ...evaluateCluster(observation, /* causeChecks */ []) };
}

function checkAlerts(cluster: SimCluster, oracle: OutageOracle, due: DueOutages): void {
  const scrapes = scrapeAll(cluster.nodes, (isDone) => cluster.runUntil(isDone, QUERY_TIMEOUT_MS));
  oracle.checkAlerts(due, scrapes, cluster.world.nowMs);
  cluster.count("check alerts during an outage");
}

/** Returns each node's metrics that the alerts use. `runUntil` must run the cluster. */
export function scrapeAll(
  nodes: readonly SimNode[],
  runUntil: (isDone: () => boolean) => void,
): Scrape[] {
  const pages = new Map<SimNode, Scrape>();
  for (const node of nodes) {
    const { member, api } = node;
    if (member === undefined || api === undefined) {
      pages.set(node, undefined);
      continue;
    }
    const serverInfo = { runtimeVersion: "", featureGates: [] };
    const metrics = [
      ...memberMetrics({ member, health: api.health, guard: api.guard, serverInfo }),
      ...additionMetrics(member),
    ];
    const needed = metrics.filter(({ name }) => ALERT_METRICS.test(name));
    const render = () =>
      pages.set(node, [...renderMetrics(needed, /* includeNames */ false)].join(""));
    node.machine.clock.whenAwake(() => member.additions.health.prepareScrape(render));
  }
  runUntil(() => pages.size === nodes.length);
  return nodes.map((node) => pages.get(node));
}

function expectHealthy(cluster: SimCluster): void {
  const query = queryStatus(cluster);
  cluster.runUntil(query.isDone, QUERY_TIMEOUT_MS);
  const { status, summary } = diagnose(query.results());
  const rule = "a cluster without faults is HEALTHY";
  require(status === "HEALTHY", rule, () => summary);
  cluster.count("status healthy without a fault");
}
