// The entry point of "quorate/embed", which runs a cluster inside the application's process.

import type { EmbeddedCluster, StartOptions } from "./embedded.ts";
import { startEtcd as start } from "./start-etcd.ts";

export type { EmbeddedCluster, EmbeddedMember, LogLine, StartOptions } from "./embedded.ts";

/**
 * Starts a cluster in this process. Resolves when all members are ready to serve clients.
 * @throws Error if a member fails to start
 */
export const startEtcd: (options?: StartOptions) => Promise<EmbeddedCluster> = start;
