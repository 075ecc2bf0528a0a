import type { Message } from "../../../src/wire/generated/messages/raft.ts";
import type { HostDeps, ProcessIo, SimNode } from "../cluster/sim-node.ts";

/**
 * An optional part of a `TestCluster`, with its own helpers for tests. The cluster calls the hooks
 * of all its features, so features need not know each other.
 */
export interface Feature {
  /** Called before a member's process opens its data directory. */
  depsFor?(node: SimNode, io: ProcessIo): Partial<HostDeps>;
  /** Called when a member has opened its data directory, before it starts. */
  opened?(node: SimNode): void;
  sent?(node: SimNode, message: Message): void;
  /** Called when a member has learned of its removal, before its process exits. */
  removed?(node: SimNode): void;
  /** Called when a member asks to be restarted, before it stops. */
  restarting?(node: SimNode): void;
  /** Called by `TestCluster.started` when the members are ready. May run the simulation. */
  setUp?(): void;
}
