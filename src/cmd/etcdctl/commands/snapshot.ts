// `etcdctl snapshot save` streams a member's database to an `OutputFile`, and verifies it before
// the file gets its name.

import { createHash } from "node:crypto";
import { dirname } from "node:path";
import { formatDuration } from "../../../base/duration-text.ts";
import { humanSize } from "../../../base/human-size.ts";
import type { CommandBody } from "../../../cli/command.ts";
import { errorText } from "../../../client/rpc/error-text.ts";
import { Maintenance } from "../../../client/rpc/generated/maintenance.ts";
import { withinAnnouncedSize } from "../../../client/rpc/snapshot-size.ts";
import { NodeDisk } from "../../../io/node-disk.ts";
import { checkDiskSpace } from "../../../storage/disk-space.ts";
import type { SnapshotResponse } from "../../../wire/generated/messages/rpc-maintenance.ts";
import { RpcError } from "../../../wire/status.ts";
import { statusText } from "../../../wire/status-text.ts";
import { badArguments, Exit, ExitCode, onlyArgument } from "../../common/exit.ts";
import { OutputFile, STDOUT } from "../../common/output-file.ts";
import { OutputWriter } from "../../common/output-writer.ts";
import { ProgressLine } from "../../common/progress-line.ts";
import { type CtlSession, logLine } from "../session/ctl-session.ts";

/** The stream ends with the SHA-256 hash of the preceding bytes. */
const HASH_BYTES = 32;
/** Each write takes a round trip to the thread pool, and etcd sends only 32 KiB per message. */
const BATCH_BYTES = 512 << 10;

interface SavedSnapshot {
  readonly sizeBytes: number;
  readonly version: string;
  /** False if the snapshot went to a pipe or a device. */
  readonly isFile: boolean;
}

/** Returns an error with the exit code `Interrupted`, which this command uses for most failures. */
function interruptedError(text: string): Exit {
  return new Exit(ExitCode.Interrupted, text);
}

function logInfo(session: CtlSession, message: string, fields: Record<string, string>): void {
  if (!session.isLogEnabled) return;
  session.console.err(logLine("info", "", "etcdctl/snapshot-save.ts", message, fields));
}

/** Writes the stream to the target and verifies the hash at its end. */
async function receive(
  session: CtlSession,
  chunks: AsyncIterable<SnapshotResponse>,
  file: OutputFile,
): Promise<SavedSnapshot> {
  const progress = new ProgressLine(session.console, session.deps.nowMs);
  const hash = createHash("sha256");
  let sizeBytes = 0;
  let version = "";
  const batch = new OutputWriter();
  /** Writes the batch. Holds back its last bytes, because they may be the hash and not data. */
  const flush = async (): Promise<Uint8Array> => {
    const bytes = batch.take();
    const data = bytes.subarray(0, Math.max(0, bytes.length - HASH_BYTES));
    hash.update(data);
    await file.write(data);
    return bytes.slice(data.length);
  };
  try {
    for await (const { blob, remainingBytes, version: serverVersion } of chunks) {
      if (sizeBytes === 0) {
        logInfo(session, "opened snapshot stream; downloading", {});
        const expectedBytes = blob.length + remainingBytes;
        if (file.tempPath !== undefined) {
          checkDiskSpace(
            new NodeDisk(),
            dirname(file.tempPath),
            "the snapshot",
            expectedBytes,
            /* reservedBytes */ 0,
          );
        }
      }
      batch.raw(blob);
      sizeBytes += blob.length;
      version = serverVersion === "" ? version : serverVersion;
      if (batch.length >= BATCH_BYTES) batch.raw(await flush());
      const total = sizeBytes + remainingBytes;
      progress.update(sizeBytes, total, `${humanSize(sizeBytes)} of ${humanSize(total)}`);
    }
  } finally {
    progress.end();
  }
  const tail = await flush();
  await file.write(tail);
  if (Buffer.compare(hash.digest(), tail) !== 0) {
    throw interruptedError("the received snapshot is corrupted: SHA-256 checksum mismatch");
  }
  logInfo(session, "completed snapshot read; closing", {});
  return { sizeBytes, version, isFile: file.tempPath !== undefined };
}

async function openOutput(session: CtlSession, path: string): Promise<OutputFile> {
  if (path === STDOUT && session.console.isOutputTerminal) {
    throw badArguments(
      "refusing to write a binary snapshot to a terminal; redirect it to a file or a pipe",
    );
  }
  const file = await OutputFile.open(path);
  if (file.tempPath !== undefined)
    logInfo(session, "created temporary db file", { path: file.tempPath });
  return file;
}

/**
 * Formats "context canceled" and "context deadline exceeded" as plain text, and server errors with
 * their status code.
 */
function receiveErrorText(error: unknown): string {
  if (!(error instanceof RpcError)) return errorText(error);
  return error.message.startsWith("context ") ? error.message : statusText(error);
}

/** Saves a snapshot of one member. Like etcd's command, it replaces an existing file by default. */
export async function save(
  session: CtlSession,
  endpoint: string,
  path: string,
  { overwrite = true }: { readonly overwrite?: boolean } = {},
): Promise<SavedSnapshot> {
  const startMs = session.deps.nowMs();
  const config = await session.config();
  const engine = await session.openClient(
    { ...config, endpoints: [endpoint] },
    /* loggerName */ "client",
  );
  const file = await openOutput(session, path);
  try {
    // Backups have no timeout unless the user sets one.
    const { callOptions, longRunningOptions } = session;
    const options = session.globals.commandTimeoutNs.changed ? callOptions : longRunningOptions;
    const chunks = withinAnnouncedSize(new Maintenance(engine).snapshot(options));
    logInfo(session, "fetching snapshot", { endpoint });
    const saved = await receive(session, chunks, file);
    const took = formatDuration((session.deps.nowMs() - startMs) * 1e6);
    logInfo(session, "fetched snapshot", {
      endpoint,
      size: humanSize(saved.sizeBytes),
      took,
      "etcd-version": saved.version,
    });
    file.commit({ overwrite });
    logInfo(session, "saved", { path });
    return saved;
  } catch (error) {
    if (error instanceof Exit) throw error;
    throw interruptedError(receiveErrorText(error));
  } finally {
    file.close();
  }
}

export const snapshotSave: CommandBody<CtlSession> = {
  example: `  # save a snapshot from the default endpoint
  etcdctl snapshot save backup.db

  # save a snapshot from another member over TLS
  etcdctl --endpoints=https://10.0.0.1:2379 --cacert=ca.crt snapshot save backup.db

  # include a timestamp in the file name
  etcdctl snapshot save backup_$(date +%Y%m%d_%H%M%S).db

  # stream the snapshot to another command
  etcdctl snapshot save - | gzip > backup.db.gz`,
  prepare: () => async (session, args) => {
    const path = onlyArgument(args, "snapshot save expects one argument <filename>");
    const { endpoints } = await session.config();
    if (endpoints.length !== 1) {
      throw interruptedError(
        "snapshot must be requested to one selected node, not multiple " +
          `[${endpoints.join(" ")}]`,
      );
    }
    const { version, isFile } = await save(session, endpoints[0]!, path);
    // Print nothing after writing to a pipe or a device, because it may be standard output (given
    // as "-" or /dev/stdout), where text would corrupt the snapshot.
    if (!isFile) return;
    session.print(`Snapshot saved at ${path}\n`);
    if (version !== "") session.print(`Server version ${version}\n`);
  },
};

/** The deprecated alias for `etcdutl snapshot restore`. */
export async function snapshotRestore(): Promise<CommandBody<CtlSession>> {
  const { restoreCommand: body } = await import("../../etcdutl/snapshot.ts");
  const { etcdutlAlias } = await import("./etcdutl-aliases.ts");
  return etcdutlAlias(["snapshot", "restore"], body);
}

/** The deprecated alias for `etcdutl snapshot status`. */
export async function snapshotStatus(): Promise<CommandBody<CtlSession>> {
  const { statusCommand: body } = await import("../../etcdutl/snapshot.ts");
  const { etcdutlAlias } = await import("./etcdutl-aliases.ts");
  return etcdutlAlias(["snapshot", "status"], body);
}
