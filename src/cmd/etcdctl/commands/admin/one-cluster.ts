// A client spreads its requests over all of --endpoints. If those belong to different clusters, a
// command with many steps would do some of them in each.

import { printable } from "../../../../base/printable.ts";
import { Cluster } from "../../../../client/rpc/generated/cluster.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { EndpointClient } from "./endpoints.ts";

/** A member that hangs must not hold up a command that the other members can serve. */
const STRAGGLER_WAIT_MS = 1000;

/**
 * Restricts the session to the endpoints that report the same cluster ID. An endpoint that has not
 * responded could belong to any cluster, so it is left out. If none responds, all stay, and the
 * command's own client reports why they fail.
 * @throws Exit if two endpoints report different cluster IDs
 */
export async function useOneCluster(session: CtlSession): Promise<void> {
  const { endpoints } = await session.config();
  if (endpoints.length < 2) return;
  const ids = new Map<string, bigint>();
  const probes = endpoints.map(async (endpoint) => {
    const { header } = await EndpointClient.once(session, endpoint, (_, connection) =>
      new Cluster(connection).memberList({ linearizable: false }, session.callOptions),
    );
    if (header?.clusterId) ids.set(endpoint, header.clusterId);
  });
  const settled = Promise.allSettled(probes);
  const waited = Promise.any(probes).then(() => session.deps.sleep(STRAGGLER_WAIT_MS));
  await Promise.race([settled, waited.catch(() => settled)]);
  if (new Set(ids.values()).size > 1) {
    const list = [...ids].map(([endpoint, id]) => `${printable(endpoint)}: ${id.toString(16)}`);
    throw new Exit(
      ExitCode.Error,
      `the endpoints belong to different clusters (${list.sort().join("; ")}); run the command once for each cluster`,
    );
  }
  if (ids.size > 0) session.restrictEndpoints(endpoints.filter((endpoint) => ids.has(endpoint)));
}
