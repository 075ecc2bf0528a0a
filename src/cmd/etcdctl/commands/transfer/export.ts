// `etcdctl export` streams the keys under a prefix, at one revision, to a file.

import { bytesOf } from "../../../../base/byte-text.ts";
import { countOf, numberText } from "../../../../base/english.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import { quote } from "../../../../cli/go-text.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { CheckedKv, malformedResponse } from "../../../../client/rpc/response-checks.ts";
import type { KeyValue } from "../../../../wire/generated/messages/kv.ts";
import type { RangeChecksumRequest } from "../../../../wire/generated/messages/quorate.ts";
import type { OutputChunk } from "../../../common/console.ts";
import { toWrites } from "../../../common/console.ts";
import { badArguments, Exit, ExitCode } from "../../../common/exit.ts";
import { OutputFile, STDOUT } from "../../../common/output-file.ts";
import { render, type View } from "../../../common/printers.ts";
import { ProgressLine } from "../../../common/progress-line.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { prefixRange, readInChunks } from "../admin/bulk-keys.ts";
import { useOneCluster } from "../admin/one-cluster.ts";
import { endLine, headerLine, keyLines } from "./export-format.ts";

interface ExportRequest {
  readonly prefix: Uint8Array;
  readonly write: (output: OutputChunk) => Promise<void>;
  readonly onProgress: (keyCount: number, total: number) => void;
}

interface ExportSummary {
  readonly revision: number;
  readonly keys: number;
  readonly leasedKeys: number;
}

/** The keys of a range at one revision, in ascending order. */
interface KeySource {
  readonly revision: number;
  readonly count: number;
  readonly chunks: AsyncIterable<KeyChunk> | Iterable<KeyChunk>;
}

interface KeyChunk {
  readonly kvs: readonly KeyValue[];
}

async function readCluster(session: CtlSession, range: RangeChecksumRequest): Promise<KeySource> {
  await useOneCluster(session);
  // Without the failure log, because etcd before 3.7 is expected to reject the streamed read.
  const config = { ...(await session.config()), onFailure() {} };
  const kv = new CheckedKv(await session.openClient(config, /* loggerName */ ""));
  const { header, count } = await kv.range(
    { ...range, countOnly: true },
    session.longRunningOptions,
  );
  const revision = range.revision || header.revision;
  return { revision, count, chunks: readInChunks(session, kv, { ...range, revision }) };
}

async function readSnapshot(path: string, range: RangeChecksumRequest): Promise<KeySource> {
  const { EtcdSnapshot } = await import("../admin/etcd-snapshot.ts");
  return (await EtcdSnapshot.open(path)).range(range);
}

async function exportKeys(source: KeySource, request: ExportRequest): Promise<ExportSummary> {
  const { revision, count } = source;
  const { prefix, write } = request;
  let keys = 0;
  let leasedKeys = 0;
  await write(headerLine({ prefix, revision }));
  for await (const { kvs } of source.chunks) {
    await write(keyLines(kvs));
    keys += kvs.length;
    leasedKeys += kvs.filter(({ lease }) => lease !== 0n).length;
    request.onProgress(keys, count);
  }
  if (keys !== count) throw malformedResponse(`has ${keys} of ${count} keys`);
  await write(endLine(keys));
  return { revision, keys, leasedKeys };
}

function summaryView(prefix: Uint8Array, summary: ExportSummary): View {
  const { revision, keys, leasedKeys } = summary;
  const leases = leasedKeys > 0 ? `, ${numberText(leasedKeys)} of them with a lease` : "";
  return {
    simple: () => [
      `Exported ${countOf(keys, "key")} under ${quote(prefix)} at revision ${revision}${leases}.\n`,
    ],
    json: () => [`${JSON.stringify(summary)}\n`],
  };
}

export const exportCommand: CommandBody<CtlSession> = {
  long: `Writes the keys under a prefix to a file or to standard output, for "etcdctl import". All keys are
read at one revision. The empty prefix "" selects all keys.

The format is JSON Lines, with one key per line. Text stays readable, and other keys and values are
written in base64. A file gets its name only when it is complete, and only its owner can read it.

The summary goes to standard error if the keys go to standard output.`,
  example: `  etcdctl export /shop/ shop.jsonl

  # copy a prefix to another cluster
  etcdctl export /shop/ | etcdctl import - --endpoints=10.0.1.1:2379`,
  prepare(flags) {
    const revision = flags.unsigned("rev", 0n, "revision to export (default: the current one)");
    const snapshot = flags.string("snapshot", "", "read this snapshot file instead of the cluster");
    return async (session, args) => {
      if (args.length < 1 || args.length > 2) {
        throw badArguments("export command needs a prefix, and optionally a file");
      }
      const { console } = session;
      const prefix = bytesOf(args[0]!);
      const path = args[1] ?? STDOUT;
      const silent = (): string[] => [];
      // Reject an unsupported --write-out before the work is done.
      render({ simple: silent, json: silent }, session.style());
      const file = path === STDOUT ? undefined : await OutputFile.open(path);
      const progress = new ProgressLine(console, session.deps.nowMs);
      // The bar would overwrite keys on the same terminal.
      const showsProgress = file !== undefined || !console.isOutputTerminal;
      let summary: ExportSummary;
      try {
        const range = { ...prefixRange(prefix), revision: Number(revision.value) };
        const source = await (snapshot.value === ""
          ? readCluster(session, range)
          : readSnapshot(snapshot.value, range));
        summary = await exportKeys(source, {
          prefix,
          async write(output) {
            if (file === undefined) return console.outAsync([output]);
            for (const bytes of toWrites(output)) await file.write(bytes);
          },
          onProgress(done, total) {
            if (showsProgress) progress.update(done, total, countOf(done, "key"));
          },
        });
        file?.commit();
      } catch (error) {
        if (error instanceof Exit) throw error;
        throw new Exit(ExitCode.Error, `the export failed: ${errorText(error)}`);
      } finally {
        progress.end();
        file?.close();
      }
      const view = summaryView(prefix, summary);
      // A pipe or a device may be standard output under another name.
      if (file?.tempPath !== undefined) session.show(view);
      else console.err(render(view, session.style()));
    };
  },
};
