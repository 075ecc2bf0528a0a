// Opens the backend and its state machine: from the database, or in quarantine, from an empty
// placeholder (placeholder.ts).

import { InvariantError } from "../../base/assert.ts";
import { CorruptionError } from "../../base/corruption-error.ts";
import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { humanSize } from "../../base/human-size.ts";
import type { Steps } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import { randomHashKey } from "../../io/node-random.ts";
import { State, type StateOptions } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { dbSizeLogFields } from "../../storage/defragmentation.ts";
import { DiskSpaceError } from "../../storage/disk-space.ts";
import { Bucket, MetaKey } from "../../storage/schema.ts";
import {
  parseStorageVersion,
  STORAGE_VERSION,
  storageVersionProblem,
} from "../../storage/storage-version.ts";
import type { WalSnapshot } from "../../storage/wal/read-log.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import { logMemory, type ProcessMemory } from "../admission/memory-admission.ts";
import { QUOTA_KEY_PREFIX } from "../admission/quota-keys.ts";
import { THROTTLE_PREFIX } from "../admission/throttle-keys.ts";
import { initialMembers } from "../cluster/identity.ts";
import { type MemberOptions, minLeaseTtlSeconds } from "../options.ts";
import type { BootDeps, Booted, BootHooks } from "./boot.ts";
import { loadState } from "./load-state.ts";
import { openBackendSteps } from "./log-and-database.ts";
import { fillPlaceholder, placeholderPath } from "./placeholder.ts";

/** Corruption can surface as any of these errors before a checksum is verified. */
const CORRUPTION_SYMPTOMS = [
  CorruptionError,
  InvariantError,
  ProtoError,
  SyntaxError,
  RangeError,
  TypeError,
];

type LoadedDatabase = Pick<Booted, "backend" | "state" | "startupReadBytes">;

function* openBackend(
  { io, log, options }: BootDeps,
  hooks: BootHooks,
  path: string,
): Steps<Backend> {
  const backend = yield* openBackendSteps({
    ...io,
    log,
    options,
    path,
    onFatal: (error) => hooks.onFatal(error),
    onCorruption: (error) => hooks.onCorruption(error),
  });
  hooks.backends.push(backend);
  return backend;
}

/** @throws CorruptionError, DatabaseCorruptedError, or an error that does not prove corruption */
export function* loadDatabase(
  deps: BootDeps,
  hooks: BootHooks,
  dataDir: DataDir,
): Steps<LoadedDatabase> {
  const { options, log } = deps;
  const backend = yield* openBackend(deps, hooks, dataDir.databasePath);
  try {
    checkVersion(backend, dataDir.databasePath);
    yield* defragmentAtStart(backend, options, log);
    const loadDeps = {
      ...deps,
      backend,
      dataDir,
      stateOptions: stateOptionsOf(deps, backend, hooks),
    };
    const { state, startupReadBytes } = yield* loadState(loadDeps);
    // Base the estimate of the size in use on the records just loaded. An overestimate would make
    // auto-maintenance compact recent history and reject puts.
    backend.setSizeInUseEstimate(state.mvcc.spaceUsage.recordBytes);
    log.info("kvstore restored", { "current-rev": state.mvcc.currentRevision });
    if (deps.memory !== undefined) logMemory(deps.memory, state.mvcc, log);
    return { backend, state, startupReadBytes };
  } catch (error) {
    if (!mayBeCorruption(error)) throw error;
    // A bug could throw the same kinds of errors, and must not cause a healthy database to be
    // quarantined. So an error other than CorruptionError counts as corruption only if a check of
    // the file finds a problem.
    const problem = error instanceof CorruptionError ? error.message : backend.checkIntegrity()[0];
    throw problem === undefined ? error : new CorruptionError(problem);
  }
}

export function* loadPlaceholder(
  deps: BootDeps,
  hooks: BootHooks,
  dataDir: DataDir,
  snapshot: WalSnapshot,
): Steps<LoadedDatabase> {
  deps.log.warn("starting in quarantine; this member rejects clients until it is repaired", {
    "corrupted-database": dataDir.corruptedPath,
  });
  const backend = yield* openBackend(deps, hooks, placeholderPath(dataDir));
  fillPlaceholder(backend, {
    disk: deps.io.disk,
    dataDir,
    snapshot,
    configured: initialMembers(deps.options),
  });
  return { backend, state: State.open(stateOptionsOf(deps, backend, hooks)), startupReadBytes: 0 };
}

function stateOptionsOf(
  { io, log, options, memory }: BootDeps,
  backend: Backend,
  hooks: BootHooks,
): StateOptions {
  return {
    records: backend,
    log,
    quotaBytes: options.quotaBackendBytes,
    quotaMeasure: options.autoMaintenance === "on" ? "live data" : "file",
    trackedPrefixes: [QUOTA_KEY_PREFIX, THROTTLE_PREFIX],
    minLeaseTtl: minLeaseTtlSeconds(options),
    maxLearners: options.maxLearners,
    compactionBatchLimit: options.compactionBatchLimit,
    serverVersion: ETCD_VERSION,
    hashKey: randomHashKey(io.random),
    savesMemory: memory !== undefined && isMemoryTight(memory, backend),
    compactionRoundBytes: memoryPlan(options.memoryBytes).compactionRound,
    isAwaited: (high, low) => hooks.isAwaited(high, low),
    keysPerStep: options.keysPerStep,
    onChanges: (changes) => hooks.onChanges(changes),
    onCorruption: (error) => hooks.onCorruption(error),
  };
}

/**
 * Reports whether memory might be too small to sort all keys at the end of the load, which needs a
 * second copy of them. The size of the records is used as an upper bound for one copy.
 */
function isMemoryTight(memory: ProcessMemory, { sizeInUseBytes }: Backend): boolean {
  const { usedBytes, limitBytes } = memory.read();
  return limitBytes - usedBytes < 2 * sizeInUseBytes;
}

/** @throws Error if the database has a newer storage version, which this version could misread */
function checkVersion(backend: Backend, path: string): void {
  const bytes = backend.get(Bucket.meta, MetaKey.storageVersion);
  if (bytes === undefined) return;
  const current = parseStorageVersion(Buffer.from(bytes).toString("latin1"));
  const problem = current && storageVersionProblem(current, STORAGE_VERSION);
  if (problem === undefined) return;
  throw new Error(
    `${problem}: ${path} was written by another version of etcd; start that version and downgrade ` +
      'with "etcdctl downgrade" or "etcdutl migrate"',
  );
}

/**
 * Defragments at startup, before any client is served, if the free pages add up to at least
 * --bootstrap-defrag-threshold-megabytes.
 */
export function* defragmentAtStart(
  backend: Backend,
  options: Pick<MemberOptions, "bootstrapDefragThresholdBytes">,
  log: Logger,
): Steps {
  const thresholdBytes = options.bootstrapDefragThresholdBytes;
  if (thresholdBytes === 0) return;
  const { sizeBytes, sizeInUseBytes } = backend;
  if (sizeBytes - sizeInUseBytes >= thresholdBytes) {
    try {
      yield* backend.defragmentOffline();
    } catch (error) {
      if (!(error instanceof DiskSpaceError)) throw error;
      // The member can serve requests without defragmenting, and free the space later.
      log.warn("skipping defragmentation", { error: error.message });
    }
    return;
  }
  log.info("Skipping defragmentation", {
    ...dbSizeLogFields(sizeBytes, sizeInUseBytes),
    "bootstrap-defrag-threshold-bytes": thresholdBytes,
    "bootstrap-defrag-threshold": humanSize(thresholdBytes),
  });
}

export function mayBeCorruption(error: unknown): boolean {
  return CORRUPTION_SYMPTOMS.some((kind) => error instanceof kind);
}
