// Default options for simulated members.

import { defaultConfig } from "../../src/config/flags.ts";
import type { MemberOptions } from "../../src/server/options.ts";

const DEFAULTS = defaultConfig();

export function memberOptions(overrides: Partial<MemberOptions> = {}): MemberOptions {
  return {
    ...DEFAULTS,
    name: "m1",
    dataDir: "/data",
    walDir: undefined,
    clientUrls: ["http://127.0.0.1:2379"],
    initialCluster: new Map([["m1", ["http://127.0.0.1:2380"]]]),
    initialClusterToken: "simulated",
    maxSnapshots: 2,
    maxWals: 2,
    backendSmallBatchIntervalMs: undefined,
    autoJoin: undefined,
    autoMaintenance: "off",
    warningApplyMs: 1e9,
    warningUnaryRequestMs: 1e9,
    leaseCheckpoint: false,
    compactHashCheckMs: 0,
    ...overrides,
  };
}

/** Returns options that trigger auto-maintenance quickly: a small quota, batches and raft log. */
export function autoMaintenanceOptions(quotaBackendBytes: number): Partial<MemberOptions> {
  return {
    autoMaintenance: "on",
    quotaBackendBytes,
    compactionBatchLimit: 50,
    backendBatchIntervalMs: 50,
    snapshotCount: 300,
    snapshotCatchupEntries: 50,
  };
}
