// A member that may have lost votes or entries joins again under a new ID. What is left of its data
// may still be the best copy, so it stays in place until the cluster can do without it.
// Meanwhile the member does not count as empty, so no second cluster can form.

import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Io, RequestNetwork } from "../../io/io.ts";
import { all, attempt, sleep, type Task } from "../../io/task.ts";
import type { MemberOptions } from "../../server/options.ts";
import { textResponse } from "../../server/peer-http.ts";
import type { DamagedMember } from "../../server/repair/at-startup.ts";
import { idText } from "../../state/members.ts";
import { EvictedData } from "./evicted-data.ts";
import { JoinChannel, JoinRejection, JoinStatus, RETRY_MS } from "./protocol.ts";

const LOG_INTERVAL_MS = 10_000;

interface DamagedMemberDeps {
  readonly io: Pick<Io, "clock" | "disk" | "random"> & { readonly network: RequestNetwork };
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly onWaiting?: (reason: string | undefined) => void;
}

/**
 * Waits until a quorum has usable data without this member, and marks its data to be set aside.
 * @throws Error if an operator has removed the member, it has too many old copies, or the disk is
 *   full or failing
 */
export function* markOnceReplaceable(deps: DamagedMemberDeps, self: DamagedMember): Task {
  const { io, log, options, onWaiting } = deps;
  const channel = new JoinChannel(io, options.autoJoin?.secret);
  const lists = [
    ...self.members.filter(({ id }) => id !== self.memberId).map(({ peerUrls }) => peerUrls),
    ...[...options.initialCluster]
      .filter(([name]) => name !== options.name)
      .map(([, urls]) => urls),
  ].filter((urls) => urls.length > 0);
  const peers = [...new KeyedMap(lists.map((urls) => [urls.join(), urls])).values()];
  io.network.serveRequests((_, respond) => respond(textResponse(503, "its data is damaged")));
  // After a power cut, the peers need a moment to elect a leader.
  for (let nextLogMs = io.clock.monotonicMs() + LOG_INTERVAL_MS; ; ) {
    const results = yield* all(peers.map((urls) => attempt(confirm(channel, urls, self))));
    const statuses = results.map((result) => (result instanceof JoinRejection ? result.status : 0));
    if (results.includes(true) || statuses.includes(JoinStatus.Evicted)) break;
    if (statuses.includes(JoinStatus.Removed)) {
      throw new Error("the member has been permanently removed from the cluster");
    }
    onWaiting?.(self.waitReason);
    if (io.clock.monotonicMs() >= nextLogMs) {
      nextLogMs = io.clock.monotonicMs() + LOG_INTERVAL_MS;
      const errors = results.flatMap((result) => (result instanceof Error ? result.message : []));
      log.warn("waiting to rejoin the cluster", { reason: self.waitReason, errors });
    }
    yield* sleep(io.clock, RETRY_MS);
  }
  const data = new EvictedData(io.disk, options);
  data.checkCopyLimit();
  data.mark(self.memberId);
}

/**
 * Asks a peer to confirm that its cluster can do without this member's data. Returns whether that
 * cluster still lists this member.
 * @throws Error if the peer does not confirm it
 */
function* confirm(
  channel: JoinChannel,
  urls: readonly string[],
  self: DamagedMember,
): Task<boolean> {
  let { clusterId } = self;
  if (clusterId === undefined) {
    const state = yield* channel.send(urls, { action: "probe" });
    if (state.isEmpty) throw new Error("it has no data");
    clusterId = state.clusterId;
  }
  const query = { cluster: idText(clusterId), member: idText(self.memberId), damaged: "true" };
  const state = yield* channel.send(urls, { action: "standing", query });
  return !state.isEmpty && state.members.some(({ id }) => id === self.memberId);
}
