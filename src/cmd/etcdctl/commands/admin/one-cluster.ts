// A client spreads its requests over all of --endpoints. If those belong to different clusters, a
// command with many steps would do some of them in each.

import { printable } from "../../../../base/printable.ts";
import { Cluster } from "../../../../client/rpc/generated/cluster.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { EndpointClient } from "./endpoints.ts";

/** A member that hangs must not hold up a command that the other members can serve. */
const PROBE_TIMEOUT_MS = 1000;

/** @throws Exit if two endpoints report different cluster IDs */
export async function checkOneCluster(session: CtlSession): Promise<void> {
  const { endpoints } = await session.config();
  if (endpoints.length < 2) return;
  const ids = new Map<string, bigint>();
  const probe = async (endpoint: string): Promise<void> => {
    const { header } = await EndpointClient.once(session, endpoint, (_, connection) =>
      new Cluster(connection).memberList({ linearizable: false }, session.callOptions),
    );
    if (header?.clusterId) ids.set(endpoint, header.clusterId);
  };
  const settled = Promise.allSettled(endpoints.map(probe));
  await Promise.race([settled, session.deps.sleep(PROBE_TIMEOUT_MS)]);
  if (new Set(ids.values()).size < 2) return;
  const list = [...ids].map(([endpoint, id]) => `${printable(endpoint)}: ${id.toString(16)}`);
  throw new Exit(
    ExitCode.Error,
    `the endpoints belong to different clusters (${list.sort().join("; ")}); run the command once for each cluster`,
  );
}
