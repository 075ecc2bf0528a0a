// Starts the members of a `TestCluster` as the daemon does without --auto-join, including the
// queries that precede the first startup, and records why each has exited.

import assert from "node:assert/strict";
import { InvariantError } from "../../../src/base/assert.ts";
import { silentLogger } from "../../../src/base/log.ts";
import { isProgrammingError, type Task } from "../../../src/io/task.ts";
import { checkNotBootstrapped, joinCluster } from "../../../src/server/bootstrap/join.ts";
import { initialMembers } from "../../../src/server/cluster/identity.ts";
import type { JoinedCluster } from "../../../src/server/options.ts";
import { runTask } from "../../support/run-task.ts";
import type { TestCluster } from "../test-cluster.ts";

/** The value of --initial-cluster-state. */
export type ClusterState = "new" | "existing";

export class Supervisor {
  /** The error of each member whose latest process has exited by itself. */
  readonly errors: Map<number, string> = new Map();
  readonly #cluster: TestCluster;

  constructor(cluster: TestCluster) {
    this.#cluster = cluster;
    cluster.onFatal = (at, error) => {
      this.errors.set(at, error.message);
      cluster.world.schedule.after(0, () => cluster.kill(at));
    };
  }

  /** Cuts the power, and replaces the disk with an empty one. */
  wipe(at: number): void {
    this.#cluster.crash(at);
    this.#cluster.diskOf(at).mount();
  }

  start(at: number, state: ClusterState): void {
    const cluster = this.#cluster;
    this.errors.delete(at);
    const hasWal = cluster.diskOf(at).exists("/data/member/wal");
    try {
      const queried = hasWal ? {} : runTask(this.#queryPeers(at, state), cluster.world);
      cluster.kill(at);
      cluster.launch(at, hasWal && state === "existing" ? { initialCluster: new Map() } : queried);
    } catch (error) {
      if (error instanceof InvariantError || isProgrammingError(error)) throw error;
      cluster.kill(at);
      this.errors.set(at, (error as Error).message);
    }
  }

  *#queryPeers(at: number, state: ClusterState): Task<{ joined?: JoinedCluster }> {
    const options = this.#cluster.optionsOf(at);
    const { network } = this.#cluster.node(at).machine.start();
    const peers = { network, name: options.name, members: initialMembers(options) };
    if (state === "new") {
      yield* checkNotBootstrapped(peers);
      return {};
    }
    const compareUrls = () => assert.fail("the URLs are identical");
    return { joined: yield* joinCluster({ ...peers, options, log: silentLogger, compareUrls }) };
  }
}
