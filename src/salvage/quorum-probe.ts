// Finds out, without a running member, whether the other members of a cluster have a quorum. It
// uses only requests that etcd's peer port serves too, and that need no user's credentials.

import { NO_DATA_TEXT } from "../additions/auto-join/protocol.ts";
import type { Network, PeerResponse } from "../io/io.ts";
import { PeerError } from "../io/peer-error.ts";
import { all, attempt, type Task } from "../io/task.ts";
import { quorumOf } from "../raft/quorum.ts";
import { confChangeOf } from "../server/conf-change.ts";
import { errorTextOf, queryPeer } from "../server/peer-http.ts";
import { unlessDamaged } from "../server/repair/inspect/damaged-reads.ts";
import type { Plan } from "../server/repair/plan.ts";
import { decodeMember, idText, type MemberRecord } from "../state/members.ts";
import type { WalEntry } from "../storage/wal/record.ts";
import { EntryType } from "../wire/generated/messages/raft.ts";

/** Allows for a TLS handshake between regions. */
const CONNECT_TIMEOUT_MS = 3000;
/** Allows for an election, because stopping the local member may have caused one. */
const READ_TIMEOUT_MS = 5000;

/**
 *   quorum        it has just served a linearizable read
 *   no quorum     it is running, but did not serve that read
 *   unknown       something accepts connections at its URL, and has not shown what it is, or
 *                 the URL is lost
 *   unavailable   it is unreachable, or has responded that it lacks this cluster's data
 */
export interface ProbedMember {
  readonly member: MemberRecord;
  readonly state: "quorum" | "no quorum" | "unknown" | "unavailable";
  /** Empty if the member has responded. */
  readonly error: string;
}

/** What the survivor's files say about its cluster. */
export interface OldCluster {
  /** Undefined if it is lost. */
  readonly clusterId: bigint | undefined;
  /** This member and the others, as of the end of the log. */
  readonly self: MemberRecord;
  readonly others: readonly MemberRecord[];
  /** See `findPossibleOthers`. They count as learners, because their role is unknown. */
  readonly possibleOthers: readonly MemberRecord[];
  /** What is wrong with the files, and what a startup would do about it. */
  readonly diagnosis: Plan;
  /** True if this member passes its checksums and is a quorum by itself. */
  readonly isNeedless: boolean;
}

/**
 * Returns the peers that the WAL's membership changes name, and that the recovered membership lacks
 * or has under other URLs. The WAL does not say which changes were rejected, and that depended on
 * --max-learners, so a replay can accept the wrong ones.
 */
export function findPossibleOthers(
  entries: readonly WalEntry[],
  { self, others }: Pick<OldCluster, "self" | "others">,
): MemberRecord[] {
  const keyOf = ({ id, peerUrls }: MemberRecord): string => `${id} ${peerUrls}`;
  const found = new Map<string, MemberRecord>();
  for (const entry of entries) {
    if (entry.type === EntryType.EntryNormal) continue;
    const { nodeId: id, context } = confChangeOf(entry);
    const named = context.length > 0 ? unlessDamaged(() => decodeMember(context)) : undefined;
    if (named === undefined || named.peerUrls.length === 0 || id === self.id) continue;
    const member = { id, name: "", peerUrls: named.peerUrls, clientUrls: [], isLearner: true };
    found.set(keyOf(member), member);
  }
  for (const other of others) found.delete(keyOf(other));
  return [...found.values()];
}

export function probeMembers(
  network: Pick<Network, "request">,
  { clusterId, others, possibleOthers }: OldCluster,
): Task<ProbedMember[]> {
  // Each attempt of a repeated "member add" has another ID, but the same URLs.
  const byUrls = new Map(possibleOthers.map((member) => [`${member.peerUrls}`, member]));
  for (const { peerUrls } of others) byUrls.delete(`${peerUrls}`);
  const members = [...others, ...byUrls.values()];
  return all(members.map((member) => probeMember(network, clusterId, member)));
}

function* probeMember(
  network: Pick<Network, "request">,
  clusterId: bigint | undefined,
  member: MemberRecord,
): Task<ProbedMember> {
  if (member.peerUrls.length === 0) return { member, state: "unknown", error: "its URL is lost" };
  let signOfLife: Error | undefined;
  const read = (response: PeerResponse): void => {
    const id = response.headers["x-etcd-cluster-id"];
    const expected = clusterId === undefined ? id : idText(clusterId);
    // A member reports 0 until it knows its cluster.
    if (id !== undefined && id !== "0" && id !== expected) {
      throw new Error("cluster ID mismatch");
    }
    if (response.status === 200 && id === expected) return;
    const error = new Error(errorTextOf(response));
    if (error.message !== NO_DATA_TEXT) signOfLife = error;
    throw error;
  };
  const onFailure = (_: string, error: Error): void => {
    if (!(error instanceof PeerError)) return;
    if (error.wasAccepted || error.kind === "tls") signOfLife = error;
  };
  const get = (path: string, timeoutMs: number) => {
    const request = { method: "GET", path, timeoutMs } as const;
    return attempt(queryPeer({ network, urls: member.peerUrls, request, read, onFailure }));
  };
  const failure = yield* get("/members", CONNECT_TIMEOUT_MS);
  if (failure instanceof Error) {
    const state = signOfLife === undefined ? "unavailable" : "unknown";
    return { member, state, error: (signOfLife ?? failure).message };
  }
  // The handler of this path begins with a linearizable read.
  const result = yield* get("/downgrade/enabled", READ_TIMEOUT_MS);
  return { member, state: result instanceof Error ? "no quorum" : "quorum", error: "" };
}

/** Returns why the cluster must not be recovered, or undefined if nothing was found. */
export function findObstacle(
  { self, others, isNeedless, diagnosis }: OldCluster,
  probed: readonly ProbedMember[],
  { ignoresUnknown = false }: { readonly ignoresUnknown?: boolean } = {},
): string | undefined {
  if (isNeedless)
    return "this member is the only voter and is intact, so it needs no recovery; start it again";
  const canVote = !["replace", "recover", "mount"].includes(diagnosis.action);
  const remedy = canVote ? "start this member again" : 'use "etcdctl member replace"';
  if (probed.some(({ state }) => state === "quorum")) {
    return `the cluster has a working quorum; ${remedy}, or fence the others first`;
  }
  const quorum = quorumOf([self, ...others].filter(({ isLearner }) => !isLearner).length);
  const running = probed.filter(
    ({ member, state }) => !member.isLearner && state === "no quorum",
  ).length;
  const own = self.isLearner || !canVote ? 0 : 1;
  if (running > 0 && own + running >= quorum) {
    return (
      `enough voting members are left for a quorum, so no write has to be lost; ${remedy} ` +
      'and see "etcdctl runbook no-leader", or fence the others first'
    );
  }
  if (!ignoresUnknown && others.some(({ peerUrls }) => peerUrls.length === 0)) {
    return (
      "cannot tell whether the cluster has a quorum, because the URL of another member is lost; " +
      `if it has one, ${remedy}. Otherwise fence the others, and pass --ignore-unknown-members`
    );
  }
  // One is enough, because it may have a quorum with members that this host cannot reach.
  if (!ignoresUnknown && probed.some(({ state }) => state === "unknown")) {
    return (
      "cannot tell whether the cluster has a quorum, because a member's peer port accepts " +
      "connections, but not this member's requests; check the peer certificates, or fence that " +
      "member. If only a proxy is listening there, pass --ignore-unknown-members"
    );
  }
  return undefined;
}
