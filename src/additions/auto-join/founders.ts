// The founders are the members in --initial-cluster. Empty members and `etcd init` both probe them
// to find out whether a cluster exists.

import { all, attempt, type Task } from "../../io/task.ts";
import type { MemberOptions } from "../../server/options.ts";
import type { MemberRecord } from "../../state/members.ts";
import type { ClusterState, EmptyState, JoinChannel } from "./protocol.ts";

/** Returns the founders without IDs, sorted by name. */
export function foundersOf(initialCluster: MemberOptions["initialCluster"]): MemberRecord[] {
  return [...initialCluster.keys()]
    .sort()
    .map((name) => newMember(name, initialCluster.get(name)!));
}

export function newMember(name: string, peerUrls: readonly string[]): MemberRecord {
  return { id: 0n, name, peerUrls: peerUrls.toSorted(), isLearner: false, clientUrls: [] };
}

/** Each peer is in exactly one of the lists, which keep the peers' order. */
export interface ProbeResults {
  readonly running: { readonly peer: MemberRecord; readonly state: ClusterState }[];
  readonly empty: { readonly peer: MemberRecord; readonly state: EmptyState }[];
  /** As "NAME: reason". */
  readonly failures: string[];
}

export function* probeAll(
  channel: JoinChannel,
  peers: readonly MemberRecord[],
): Task<ProbeResults> {
  const states = yield* all(
    peers.map(({ peerUrls }) => attempt(channel.send(peerUrls, { action: "probe" }))),
  );
  const results: ProbeResults = { running: [], empty: [], failures: [] };
  states.forEach((state, at) => {
    const peer = peers[at]!;
    if (state instanceof Error) results.failures.push(`${peer.name}: ${state.message}`);
    else if (!state.isEmpty) results.running.push({ peer, state });
    else if (state.self.name === peer.name) results.empty.push({ peer, state });
    else {
      const reason = `its peer URL is served by the member ${state.self.name}`;
      results.failures.push(`${peer.name}: ${reason}`);
    }
  });
  return results;
}
