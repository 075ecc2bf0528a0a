// The part of `etcd validate --migration` that examines the running cluster, as a client. It
// approves only if every member is working, and all voters were compared and are equal.

import { setTimeout as sleep } from "node:timers/promises";
import { groupBy } from "../../additions/health/observation.ts";
import { listOf } from "../../base/english.ts";
import { maxOf } from "../../base/lists.ts";
import type { CallEngine } from "../../client/rpc/call-engine.ts";
import { type ClientOptions, dial } from "../../client/rpc/dial.ts";
import { errorText } from "../../client/rpc/error-text.ts";
import { Auth } from "../../client/rpc/generated/auth.ts";
import { Maintenance } from "../../client/rpc/generated/maintenance.ts";
import { Lease } from "../../client/rpc/lease.ts";
import { CheckedKv } from "../../client/rpc/response-checks.ts";
import type { EtcdConfig } from "../../config/flags.ts";
import { urlTexts } from "../../config/urls.ts";
import type { EtcdData } from "../../daemon/etcd-data.ts";
import type { Findings } from "../../daemon/validate.ts";
import { monotonicMs } from "../../io/system-clock.ts";
import { needsFullStop } from "../../server/cluster/version-monitor.ts";
import { Errors } from "../../wire/errors.ts";
import type { HealthReport } from "../../wire/generated/messages/quorate.ts";
import { displayName, isWorking, runsEtcd } from "../../wire/health-report.ts";
import { hasCode } from "../../wire/problem-table.ts";
import { isError } from "../../wire/status.ts";
import { processConsole } from "../common/console.ts";
import { readAuthStatus } from "../etcdctl/commands/admin/auth-status.ts";
import { fetchMetrics, metricValue } from "../etcdctl/commands/admin/etcd-facts.ts";
import { checkCluster } from "../etcdctl/commands/admin/status.ts";
import { CtlSession } from "../etcdctl/session/ctl-session.ts";
import { defineGlobals } from "../etcdctl/session/globals.ts";
import { clientDifferences } from "./client-differences.ts";
import { probeLegacyAccess, reportLegacyAccess } from "./legacy-access-check.ts";
import { switchProcedure } from "./switch-procedure.ts";

/** A comparison is repeated if a write may have come between two members' responses. */
const COMPARISON_ATTEMPTS = 8;

interface Voter {
  readonly name: string;
  readonly endpoint: string;
  readonly connection: CallEngine;
}

/** Returns a part of a member's state as text, which is equal if the state is. */
type StateReader = (voter: Voter) => Promise<string>;

export async function checkMigration(
  config: EtcdConfig,
  findings: Findings,
  data: EtcdData | undefined,
): Promise<string> {
  const { errors, warnings } = findings;
  const session = openSession(config);
  try {
    const report = await checkCluster(session, /* discover */ true);
    for (const problem of report.problems.filter(({ severity }) => severity !== "NOTICE")) {
      const text = `${problem.summary}. ${problem.details.join(" ")}`;
      const isHarmless = hasCode(problem, "no-space", "backend-quota", "no-fault-tolerance");
      (isHarmless ? warnings : errors).add(text);
    }
    const isComplete = report.members.every((member) => isWorking(member) && member.report);
    if (report.status === "UNKNOWN" || !isComplete) {
      throw new Error("not every member is known to be working");
    }
    if (
      !report.members.some(({ peerUrls }) =>
        peerUrls.some((url) => urlTexts(config.advertisePeerUrls).includes(url)),
      )
    ) {
      warnings.add("no member at the endpoints has this configuration's peer URL");
    }
    const voters = await connectToVoters(session, report, findings);
    if (voters.length > 1) await compareVoters(session, voters, findings);
    if (data?.isAuthEnabled) {
      const connections = voters.map(({ connection }) => connection);
      const observed = await probeLegacyAccess(connections, session.callOptions);
      reportLegacyAccess(observed, config, { ...findings, isRequired: data.requiresLegacyAccess });
    }
    const facts = {
      versions: report.members.filter(runsEtcd).map(({ etcdVersion }) => etcdVersion),
      hasGateway: config.enableGrpcGateway,
      hasUsers: await hasUsers(session),
    };
    for (const text of clientDifferences(facts)) warnings.add(text);
    const procedure = switchProcedure({
      memberCount: report.members.length,
      versions: [...new Set(facts.versions)],
      isAuthEnabled:
        facts.hasUsers && !facts.versions.some(needsFullStop) && (await isAuthEnabled(session)),
    });
    return `${procedure} See docs/guides/migration.md.`;
  } catch (error) {
    errors.add(
      `failed to compare the members: ${errorText(error)}. This check connects like etcdctl, with ` +
        "the ETCDCTL_* variables, and needs the root role if authentication is enabled",
    );
    return "";
  }
}

/** The member's own URL and certificate are the defaults, which suit most clusters. */
function openSession({ advertiseClientUrls, tls }: EtcdConfig): CtlSession {
  const environment = {
    ETCDCTL_ENDPOINTS: urlTexts(advertiseClientUrls).join(),
    ...(tls.trustedCaFile !== "" && {
      ETCDCTL_CACERT: tls.trustedCaFile,
      ETCDCTL_CERT: tls.clientCertFile || tls.certFile,
      ETCDCTL_KEY: tls.clientKeyFile || tls.keyFile,
    }),
    ...process.env,
  };
  const globals = defineGlobals();
  const open = async (options: ClientOptions) => dial(options);
  const io = { console: processConsole(), environment, open, sleep, nowMs: monotonicMs };
  const signals = { interrupted: () => new Promise<void>(() => {}), onStarted() {} };
  const command = { flags: globals.flags, extraVariables: [], isQuorateOnly: true };
  return new CtlSession({ ...io, ...signals }, globals, command);
}

/** Stands in for AuthStatus, which etcd 3.4 lacks. Only authentication can deny this request. */
async function hasUsers(session: CtlSession): Promise<boolean> {
  const auth = new Auth(await session.client());
  return auth.userList(session.callOptions).then(
    ({ users }) => users.length > 0,
    () => true,
  );
}

async function isAuthEnabled(session: CtlSession): Promise<boolean> {
  return (await readAuthStatus(session, await session.client())).authentication;
}

async function connectToVoters(
  session: CtlSession,
  report: HealthReport,
  findings: Findings,
): Promise<Voter[]> {
  const voters: Voter[] = [];
  for (const member of report.members) {
    const name = displayName(member);
    const endpoint = report.endpoints.find(
      (item) => item.member === name && item.error === "",
    )?.endpoint;
    if (member.role === "learner") findings.warnings.add(`the learner ${name} cannot be compared`);
    else if (endpoint === undefined || voters.some((voter) => voter.name === name))
      throw new Error(`${name} has no endpoint of its own`);
    else
      voters.push({
        name,
        endpoint,
        connection: await session.clientFor(endpoint, { onFailure() {} }),
      });
  }
  return voters;
}

async function compareVoters(
  session: CtlSession,
  voters: readonly Voter[],
  findings: Findings,
): Promise<void> {
  const parts: Record<string, (attempt: number) => Promise<StateReader>> = {
    keys: (attempt) => keysReader(session, voters, attempt),
    leases: () => leasesReader(session, voters),
    "users, roles or auth revisions": async () => (voter) => readAuth(session, voter),
  };
  for (const [part, newReader] of Object.entries(parts)) {
    const groups = await groupByState(voters, newReader);
    if (groups.length === 1) continue;
    findings.errors.add(
      `the members have diverged: their ${part} differ (${groups.map((names) => listOf(names)).join(" vs. ")}). ` +
        'Resolve that first; see "etcdctl runbook corrupted-member"',
    );
  }
}

/** Returns the voters' names, grouped by equal state. @throws Error if it keeps changing */
async function groupByState(
  voters: readonly Voter[],
  newReader: (attempt: number) => Promise<StateReader>,
): Promise<string[][]> {
  let suspected = "";
  for (let attempt = 0; attempt < COMPARISON_ATTEMPTS; attempt++) {
    const read = await newReader(attempt);
    const states = new Map<Voter, string>();
    try {
      // One member at a time, because hashing can delay an etcd member's writes.
      for (const voter of voters) states.set(voter, await read(voter));
      const groups = groupBy(voters, (voter) => states.get(voter)!).map((group) =>
        group.map(({ name }) => name),
      );
      if (groups.length === 1) return groups;
      if ((await read(voters[0]!)) !== states.get(voters[0]!)) continue;
      if (suspected === groups.join(" ")) return groups;
      suspected = groups.join(" ");
    } catch (error) {
      if (!isError(error, Errors.Compacted)) throw error;
    }
  }
  throw new Error("their state changed during every attempt");
}

/** Waits until the member has applied all acknowledged writes, and returns its revision. */
async function catchUp(session: CtlSession, { connection }: Voter): Promise<number> {
  const request = { key: Buffer.from("health"), countOnly: true };
  return (await new CheckedKv(connection).range(request, session.callOptions)).header.revision;
}

async function keysReader(
  session: CtlSession,
  voters: readonly Voter[],
  attempt: number,
): Promise<StateReader> {
  const newest = maxOf(await Promise.all(voters.map((voter) => catchUp(session, voter))));
  // A busy cluster needs a fixed revision. An idle one may have compacted its newest revision,
  // which etcd can then hash only as revision 0.
  const revision = attempt % 2 === 0 ? newest : 0;
  return async (voter) => {
    const current = await catchUp(session, voter);
    if (current < newest) return `behind, at ${current}`;
    session.console.err(`Hashing the whole database of ${voter.name}...\n`);
    const maintenance = new Maintenance(voter.connection);
    const { hash, compactRevision } = await maintenance.hashKV(
      { revision },
      session.longRunningOptions,
    );
    return `${hash} ${Math.max(0, compactRevision)}`;
  };
}

/**
 * Leases come and go, so the members list them twice in the same order. A lease that one member has
 * both times existed while each of the others responded once. The state is the set of those that a
 * member lacks.
 */
async function leasesReader(session: CtlSession, voters: readonly Voter[]): Promise<StateReader> {
  const seen = new Map(voters.map((voter) => [voter, new Set<bigint>()]));
  const lasting = new Set<bigint>();
  for (const [voter, ids] of [...seen, ...seen]) {
    await catchUp(session, voter);
    const { leases } = await new Lease(voter.connection).leaseLeases(session.callOptions);
    for (const { id } of leases) (ids.has(id) ? lasting : ids).add(id);
  }
  return async (voter) => [...lasting].filter((id) => !seen.get(voter)!.has(id)).join();
}

async function readAuth(session: CtlSession, { endpoint, connection }: Voter): Promise<string> {
  const auth = new Auth(connection);
  const options = session.callOptions;
  const facts: unknown[] = [];
  for (const name of (await auth.userList(options)).users) {
    facts.push([name, (await auth.userGet({ name }, options)).roles]);
  }
  // The versions differ in which permissions they list for the root role.
  for (const role of (await auth.roleList(options)).roles.filter((name) => name !== "root")) {
    const { perm } = await auth.roleGet({ role }, options);
    facts.push([
      role,
      perm
        .map(({ permType, key, rangeEnd }) => `${permType} ${key.join()} ${rangeEnd.join()}`)
        .sort(),
    ]);
  }
  // Authentication cannot be enabled without a user.
  if (facts.length === 0) return "";
  const status = await readAuthStatus(session, connection);
  const authRevision =
    status.authRevision ??
    metricValue(await fetchMetrics(session, endpoint), "etcd_debugging_auth_revision");
  if (authRevision === undefined) throw new Error(`${endpoint} reports no auth revision`);
  return JSON.stringify([facts, status.authentication, authRevision]);
}
