// `import { startEtcd } from "quorate/embed"`.

import type { EmbeddedCluster, StartOptions } from "./embedded.ts";
import { startEtcd as start } from "./start-etcd.ts";

export type { EmbeddedCluster, EmbeddedMember, LogLine, StartOptions } from "./embedded.ts";

/**
 * Starts a cluster. Resolves when all members serve. @throws Error with the reason when a member
 * fails
 */
export const startEtcd: (options?: StartOptions) => Promise<EmbeddedCluster> = start;
