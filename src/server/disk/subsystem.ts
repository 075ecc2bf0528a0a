// Builds the detection of a bad disk, and the responses to it:
//
//   hung (disk-hang.ts)          ─► move the clients (client-shedding.ts) and leadership
//   slow (disk-latency.ts)       ─► move leadership (leader/placement.ts)
//   deleted (deleted-files.ts)   ─► leave Raft

import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import type { ClusterSubsystem } from "../cluster/subsystem.ts";
import type { MemberCore } from "../core.ts";
import type { EventRecorder } from "../recorders.ts";
import { ClientShedding } from "./client-shedding.ts";
import { DeletedFiles } from "./deleted-files.ts";
import { DiskHang } from "./disk-hang.ts";
import { DiskLatency } from "./disk-latency.ts";

export interface DiskHealthSubsystem {
  readonly hang: DiskHang;
  readonly shedding: Pick<ClientShedding, "isActive" | "sheds">;
  readonly files: Pick<DeletedFiles, "areDeleted" | "areMissing">;
  /** True if the files are deleted, the disk is hung, or the member is still shedding clients. */
  readonly failsHealthChecks: boolean;
  /**
   * Calls `listener` after each change of `hang.isHung`, `shedding.isActive` or `files.areDeleted`,
   * until the returned function is called.
   */
  subscribe(listener: () => void): () => void;
  /** Updates the measurements. Called on every tick, even in quarantine. */
  measure(): void;
  /** Acts on the measurements. Called after `measure`, except in quarantine. */
  respond(): void;
  report(): Pick<
    MemberReport,
    "walSyncMs" | "diskHung" | "sheddingClients" | "diskHangMs" | "longestDiskHangMs"
  >;
}

interface DiskHealthSubsystemDeps {
  readonly cluster: Pick<ClusterSubsystem, "peerStatus">;
  readonly writer: InternalWriter;
  readonly events: Pick<EventRecorder, "record">;
  readonly leaveRaft: () => void;
}

export function createDiskHealth(
  core: MemberCore,
  deps: DiskHealthSubsystemDeps,
): DiskHealthSubsystem {
  const { clock, pauses, wal } = core;
  const { writer, events } = deps;
  const { peerStatus } = deps.cluster;
  const listeners = new Set<() => void>();
  const onChange = (): void => {
    for (const listener of [...listeners]) listener();
  };
  const diskHang = new DiskHang({ ...core, onChange });
  const diskLatency = new DiskLatency({ clock, pauses, walMetrics: wal.metrics });
  const shedding = new ClientShedding({
    ...core,
    admission: writer,
    peerStatus,
    events,
    diskHang,
    onChange,
  });
  const onDeleted = (): void => {
    deps.leaveRaft();
    onChange();
  };
  const files = new DeletedFiles({ ...core, diskHang, onDeleted });
  return {
    hang: diskHang,
    shedding,
    files,
    get failsHealthChecks() {
      return diskHang.isHung || shedding.isActive || files.areDeleted;
    },
    subscribe(listener) {
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
    measure() {
      diskLatency.tick();
      diskHang.tick();
      files.tick();
    },
    respond: () => shedding.tick(),
    report: () => ({
      walSyncMs: diskLatency.history(),
      diskHung: diskHang.isHung,
      sheddingClients: shedding.isActive,
      diskHangMs: Math.round(diskHang.waitMs),
      longestDiskHangMs: Math.round(diskHang.longestWaitMs),
    }),
  };
}
