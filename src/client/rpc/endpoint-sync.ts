// Follows the cluster's membership, like `AutoSyncInterval` in Go's client: periodically replaces a
// client's endpoints with the client URLs of the voting members.
//
// Go's client is stranded for good once none of those URLs is reachable, for example if all members
// were replaced while it was disconnected. A failed sync therefore adds the configured endpoints
// again, which may name a load balancer.

import { onAbort } from "../../base/on-abort.ts";
import type { Timer } from "../../io/io.ts";
import type { ClientTls } from "../../net/grpc/client-tls.ts";
import { RpcError } from "../../wire/status.ts";
import type { CallEngine } from "./call-engine.ts";
import { mayCarryCredentials } from "./endpoint.ts";
import { Cluster } from "./generated/cluster.ts";

const MEMBER_LIST_TIMEOUT_MS = 5_000;

/**
 * Each endpoint costs a connection and its probes, and real clusters advertise far fewer.
 * @atLeast 8 The members of an ordinary cluster must fit.
 */
const MAX_SYNCED_ENDPOINTS = 64;

interface EndpointSyncOptions {
  readonly intervalMs: number;
  /** The TLS options with which the engine was dialed. */
  readonly tls: ClientTls | undefined;
  readonly onChange?: (endpoints: readonly string[]) => void;
  readonly onError: (error: RpcError) => void;
}

/** Syncs the engine's endpoints until it closes. The timer does not keep the process alive. */
export function startEndpointSync(engine: CallEngine, options: EndpointSyncOptions): void {
  const configured = engine.endpoints;
  const use = (urls: readonly string[]): void => {
    const endpoints = [...new Set(urls)];
    const current = engine.endpoints;
    const isUnchanged =
      endpoints.length === current.length && endpoints.every((url) => current.includes(url));
    if (isUnchanged || endpoints.length === 0 || engine.closing.aborted) return;
    engine.setEndpoints(endpoints);
    options.onChange?.(endpoints);
  };
  const sync = async (): Promise<void> => {
    try {
      const urls = await advertisedUrls(engine);
      const allowed = urls.filter((url) => mayCarryCredentials(url, configured, options.tls));
      use(allowed.slice(0, MAX_SYNCED_ENDPOINTS));
    } catch (error) {
      if (!(error instanceof RpcError)) throw error;
      if (!engine.closing.aborted) options.onError(error);
      use([...engine.endpoints, ...configured]);
    }
    if (!engine.closing.aborted) schedule();
  };
  let timer: Timer | undefined;
  const schedule = (): void => {
    timer = engine.clock.after(options.intervalMs, () => void sync());
    timer.unref?.();
  };
  onAbort(engine.closing, () => timer?.cancel());
  schedule();
}

/** Returns the client URLs of the voting members that have started. @throws RpcError */
async function advertisedUrls(engine: CallEngine): Promise<string[]> {
  // The call is linearizable, because a partitioned or removed member has an outdated list.
  const { members } = await new Cluster(engine).memberList(
    { linearizable: true },
    { timeoutMs: MEMBER_LIST_TIMEOUT_MS },
  );
  return members
    .filter(({ name, isLearner }) => name !== "" && !isLearner)
    .flatMap(({ clientURLs }) => clientURLs);
}
