// `etcdctl member ok-to-stop` approves only on evidence that is newer than the question.
//
// Listing the alarms goes through the Raft log, in etcd too, but changes nothing. A voter that
// responds has therefore just replicated and applied an entry. A Quorate member also reports
// whether its data is intact, and whether it reaches the others, which it needs for an election.
//
// The approval of a voter is then reserved (stop-reservation.ts).

import { listOf } from "../../../../base/english.ts";
import { printable } from "../../../../base/printable.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import { parseTypedDuration } from "../../../../cli/typed-duration.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import type { Admin } from "../../../../client/rpc/generated/admin.ts";
import { Cluster } from "../../../../client/rpc/generated/cluster.ts";
import { Maintenance } from "../../../../client/rpc/generated/maintenance.ts";
import { quorumOf } from "../../../../raft/quorum.ts";
import type { MemberHealth } from "../../../../wire/generated/messages/quorate.ts";
import type { Member } from "../../../../wire/generated/messages/rpc-cluster.ts";
import { AlarmType } from "../../../../wire/generated/messages/rpc-maintenance.ts";
import { connectedGroup, displayName, isWorking } from "../../../../wire/health-report.ts";
import { Code } from "../../../../wire/status.ts";
import { badArguments, Exit, ExitCode } from "../../../common/exit.ts";
import { textView } from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { memberNamed } from "../member.ts";
import { ConnectionError, codeOf, EndpointClient } from "./endpoints.ts";
import { RECHECK_AFTER_MS } from "./status.ts";
import { type Run, reserveStop, runAt } from "./stop-reservation.ts";

interface Answer {
  /**
   * "isolated" is a no for which no other voter responded. "never" means that waiting cannot help.
   */
  readonly verdict: "yes" | "no" | "isolated" | "never";
  readonly reason: string;
  readonly isReserved?: boolean;
}

/** A member that has proved that it is working. */
interface Witness {
  readonly id: bigint;
  readonly url: string;
  readonly run: Run;
  readonly unreachedIds: readonly bigint[];
}

export const okToStopCommand: CommandBody<CtlSession> = {
  long: `Exits with 0 if a quorum of the other voters is replicating now, and with 1 if not or if that is
unknown. Run it before each step of a rolling restart, an upgrade or a node drain.

An approval excludes all other voters until the member has restarted and caught up, or two minutes
have passed. Asking again for the same member renews it. The reservation writes no key.

Each member must be reachable through --endpoints or its client URLs. Members may run etcd, but the
link between two followers that both run etcd is not checked.`,
  example: "  etcdctl member ok-to-stop n2 --wait 5m && systemctl restart etcd",
  prepare(flags) {
    const wait = flags.durationNs(
      "wait",
      0,
      "how long to keep checking until the answer is yes",
      parseTypedDuration,
    );
    const isolationTimeout = flags.durationNs(
      "isolation-timeout",
      0,
      "end --wait early once no other voter has been confirmed for this long (0 disables it)",
      parseTypedDuration,
    );
    const allowSingle = flags.boolean(
      "allow-single",
      false,
      "also approve the only member of a cluster, and accept the outage",
    );
    const self = flags.boolean(
      "self",
      false,
      "ask about the member at the only endpoint, instead of naming one",
    );
    return async (session, args) => {
      if (args.length !== (self.value ? 0 : 1))
        throw badArguments("expected one member name or ID, or --self");
      const { endpoints } = await session.config();
      if (self.value && endpoints.length !== 1)
        throw badArguments("--self needs a single endpoint");
      const { nowMs, sleep } = session.deps;
      const endMs = nowMs() + wait.value / 1e6;
      const maxIsolationMs = isolationTimeout.value / 1e6 || Number.POSITIVE_INFINITY;
      let lastContactMs = nowMs();
      let answer: Answer;
      for (let shown = ""; ; shown = answer.reason) {
        answer = await check(session, args[0], allowSingle.value);
        if (answer.verdict === "yes" || answer.verdict === "never") break;
        if (answer.verdict === "no") lastContactMs = nowMs();
        if (nowMs() >= Math.min(endMs, lastContactMs + maxIsolationMs)) break;
        if (answer.reason !== shown) session.console.err(`waiting: ${printable(answer.reason)}\n`);
        await sleep(RECHECK_AFTER_MS);
      }
      const { reason, isReserved = false } = answer;
      const member = args[0] ?? endpoints[0];
      const isOk = answer.verdict === "yes";
      const text = `${isOk ? "OK" : "NOT OK"} to stop ${member}: ${printable(reason)}\n`;
      session.show(textView(text, { member, ok: isOk, reserved: isReserved, reason }));
      if (!isOk) throw new Exit(ExitCode.Error);
    };
  },
};

/** Without `nameOrId`, checks the member that responds at the endpoint. */
async function check(
  session: CtlSession,
  nameOrId: string | undefined,
  allowsSingle: boolean,
): Promise<Answer> {
  const { endpoints } = await session.config();
  const lists = endpoints.map((endpoint) =>
    EndpointClient.once(session, endpoint, (_, connection) =>
      new Cluster(connection).memberList({ linearizable: true }, session.callOptions),
    ),
  );
  const list = await Promise.any(lists).catch(({ errors }: AggregateError) => errorText(errors[0]));
  if (typeof list === "string")
    return { verdict: "isolated", reason: `failed to list members: ${list}` };
  const target =
    nameOrId === undefined
      ? list.members.find(({ id }) => id === list.header?.memberId)
      : memberNamed(list.members, nameOrId);
  if (target === undefined) return { verdict: "never", reason: "the endpoint is not a member" };
  if (list.members.length === 1) {
    if (!allowsSingle) {
      return {
        verdict: "never",
        reason: "it is the only member; --allow-single accepts the outage",
      };
    }
    // Without its files, the only member would come back empty.
    const reports = endpoints.map((url) =>
      EndpointClient.once(session, url, (admin) => membersSeenBy(session, admin)),
    );
    const members = await Promise.any(reports).catch(({ errors }: AggregateError) =>
      errorText(errors[0]),
    );
    if (typeof members === "string")
      return { verdict: "no", reason: `failed to get its status: ${members}` };
    if (members[0]?.report?.filesDeleted)
      return { verdict: "never", reason: 'its files have been deleted; run "etcdctl status"' };
    return { verdict: "yes", reason: "it is the only member, so clients will see an outage" };
  }
  if (target.isLearner) return { verdict: "yes", reason: "it is a learner" };
  const others = list.members.filter((member) => !member.isLearner && member !== target);
  const quorum = quorumOf(others.length + 1);
  if (others.length < quorum) return { verdict: "never", reason: "the quorum needs every voter" };

  // A gRPC proxy lists itself, without a header.
  const clusterId = list.header?.clusterId;
  if (clusterId === undefined)
    return { verdict: "no", reason: "the member list has no cluster ID" };
  const clientUrls = [target, ...others].flatMap(({ clientURLs }) => clientURLs);
  const urls = [...new Set([...endpoints, ...clientUrls])];
  const closedUrls = new Set<string>();
  const results = await Promise.all(
    urls.map((url) =>
      probe(session, url, clusterId).catch((error) => {
        if (error instanceof ConnectionError) closedUrls.add(url);
        return errorText(error);
      }),
    ),
  );
  const witnesses = results.filter((result) => typeof result !== "string");
  const failures: string[] = [];
  const working = others.flatMap((member) => {
    const witness = witnesses.find(({ id }) => id === member.id);
    if (witness !== undefined) return { ...member, ...witness };
    const result = results[urls.indexOf(member.clientURLs[0] ?? "")] ?? "not started";
    failures.push(
      `${displayName(member)}: ${typeof result === "string" ? result : "another member is at its client URL"}`,
    );
    return [];
  });
  const group = connectedGroup(working, (from, to) => !from.unreachedIds.includes(to.id));
  if (group.length < quorum) {
    if (working.length >= quorum) failures.push("the other voters do not all reach each other");
    const reason = `no quorum is confirmed without it (${failures.join("; ")})`;
    return { verdict: working.length === 0 ? "isolated" : "no", reason };
  }

  const runOf = ({ id }: Member) => witnesses.find((witness) => witness.id === id)?.run;
  const isDown = target.clientURLs.every((url) => closedUrls.has(url));
  const voters = {
    target: { id: target.id, run: runOf(target) ?? (isDown ? undefined : "unknown") },
    others: others.map((member) => ({ ...member, run: runOf(member) })),
  } as const;
  const outcome = await EndpointClient.once(session, group[0]!.url, (_, connection) =>
    reserveStop(session, connection, voters),
  ).catch(errorText);
  if (typeof outcome === "string")
    return { verdict: "no", reason: `failed to reserve the approval: ${outcome}` };
  const reason = `${listOf(group.map(displayName).sort())} form a quorum without it`;
  switch (outcome.kind) {
    case "reserved":
      return { verdict: "yes", reason, isReserved: true };
    case "impossible": {
      const warning = `nothing is reserved (${errorText(outcome.error)})`;
      return { verdict: "yes", reason: `${reason}, but ${warning}, so stop one member at a time` };
    }
    case "taken":
      return {
        verdict: "no",
        reason: `${displayName(outcome.holder)} was approved in the last two minutes, and is not known to have restarted and caught up`,
      };
  }
}

/** Returns the member at `url`, or the reason why it does not count. */
function probe(session: CtlSession, url: string, clusterId: bigint): Promise<Witness | string> {
  const startMs = session.deps.nowMs();
  return EndpointClient.once(session, url, async (admin, connection) => {
    const maintenance = new Maintenance(connection);
    const listing = await maintenance.alarm({}, session.callOptions);
    const { alarms } = listing;
    // etcd 3.4 leaves the IDs out of that response.
    const { header } = listing.header?.clusterId
      ? listing
      : await maintenance.status(session.callOptions);
    if (header?.clusterId !== clusterId) return "another cluster is at its client URL";
    if (alarms.some(({ alarm }) => alarm === AlarmType.CORRUPT)) return "CORRUPT alarm";
    // The second listing shows that this very process has caught up, and not only an earlier one.
    const [run] = await Promise.all([
      runAt(session, url).finally(() => maintenance.alarm({}, session.callOptions)),
      session.deps.sleep(RECHECK_AFTER_MS),
    ]);
    const members = await membersSeenBy(session, admin);
    const self = members.find(({ id }) => id === header.memberId);
    if (self !== undefined && !isWorking(self)) return self.status;
    const elapsedMs = session.deps.nowMs() - startMs;
    const unreached = members.filter(
      (peer) =>
        !(isWorking(peer) && peer.raftConnected && peer.lastContactMs <= elapsedMs) ||
        self?.report?.links.some((link) => link.memberId === peer.id && link.dropsLargePackets),
    );
    return { id: header.memberId, url, run, unreachedIds: unreached.map(({ id }) => id) };
  });
}

/** Returns no members if the server runs etcd. */
async function membersSeenBy(session: CtlSession, admin: Admin): Promise<MemberHealth[]> {
  try {
    return (await admin.status(session.callOptions)).members;
  } catch (error) {
    if (codeOf(error) !== Code.Unimplemented) throw error;
    return [];
  }
}
