// Builds log truncation, index checkpoints, and both ways in which a lagging follower catches up:
// from the leader's WAL, and from a snapshot.

import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import type { SnapshotMetadata } from "../../wire/generated/messages/raft.ts";
import type { MemberCore } from "../core.ts";
import { IncomingIndex } from "./incoming-index.ts";
import { IndexCheckpointer } from "./index-checkpointer.ts";
import { SnapshotInstaller } from "./install.ts";
import { LogSnapshots } from "./log-snapshots.ts";
import { SnapshotReceiver } from "./receiver.ts";
import { SnapshotSender, type SourceCheck } from "./sender.ts";
import { WalCatchUp } from "./wal-catch-up.ts";

export interface SnapshotSubsystem {
  readonly log: LogSnapshots;
  readonly checkpointer: IndexCheckpointer;
  readonly catchUp: WalCatchUp;
  readonly sender: SnapshotSender;
  readonly receiver: SnapshotReceiver;
  readonly installer: SnapshotInstaller;
  report(): Pick<MemberReport, "neededWalIndex" | "repeatedSnapshotsTo">;
}

interface SnapshotSubsystemDeps {
  /** The index of the newest snapshot record in the WAL at startup. */
  readonly snapshotIndex: number;
  readonly startupReadBytes: number;
  readonly watch: WatchableStore;
  readonly diskHang: { readonly isSuspected: boolean; readonly isHung: boolean };
  readonly peerStatus: {
    readonly mayHaveEtcdPeer: boolean;
    mayRunEtcd(id: bigint): boolean;
    neededWalIndexes(): number[];
  };
  readonly sourceCheck: SourceCheck;
  readonly memory: { readonly isHigh: boolean; canSpare(bytes: number): boolean };
  readonly spareDiskBytes: () => number;
  readonly beforeTruncation: (index: number, proceed: () => void) => void;
  readonly onInstalled: (index: number) => void;
  readonly onRepairSnapshot: (snapshot: SnapshotMetadata) => void;
}

export function createSnapshots(core: MemberCore, deps: SnapshotSubsystemDeps): SnapshotSubsystem {
  const { snapshotIndex, startupReadBytes, diskHang, peerStatus, sourceCheck } = deps;
  const { memory, spareDiskBytes, beforeTruncation, onRepairSnapshot } = deps;
  const checkpointer = new IndexCheckpointer({ ...core, startupReadBytes, diskHang, memory });
  const catchUp = new WalCatchUp({
    ...core,
    snapshotIndex,
    quotaBytes: core.state.quota.quotaBytes,
    mayHaveEtcdPeer: () => peerStatus.mayHaveEtcdPeer,
    mayRunEtcd: (id) => peerStatus.mayRunEtcd(id),
    neededByPeers: () => peerStatus.neededWalIndexes(),
  });
  const log = new LogSnapshots({ ...core, catchUp, snapshotIndex, diskHang, beforeTruncation });
  const sender = new SnapshotSender({ ...core, sourceCheck, catchUp });
  const incomingIndex = new IncomingIndex(core);
  const installer = new SnapshotInstaller({
    ...core,
    incomingIndex,
    watch: deps.watch,
    snapshots: log,
    // Keep the replaced database only if the disk still has space for another snapshot, and memory
    // is not short.
    canRetain: (sizeBytes) => sizeBytes < spareDiskBytes() && !memory.isHigh,
    onReplaced: deps.onInstalled,
  });
  const receiver = new SnapshotReceiver({ ...core, incomingIndex, diskHang, onRepairSnapshot });
  return {
    log,
    checkpointer,
    catchUp,
    sender,
    receiver,
    installer,
    report: () => ({
      neededWalIndex: catchUp.neededIndex,
      repeatedSnapshotsTo: catchUp.repeatedSnapshotsTo,
    }),
  };
}
