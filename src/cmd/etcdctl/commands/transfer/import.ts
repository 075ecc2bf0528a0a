// `etcdctl import`: flags, input, plan output and confirmation. import-plan.ts has the algorithm.

import { createReadStream } from "node:fs";
import { bytesOf } from "../../../../base/byte-text.ts";
import { countOf, numberText } from "../../../../base/english.ts";
import { FileError } from "../../../../base/file-error.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import { quote } from "../../../../cli/go-text.ts";
import { missedCount } from "../../../../client/key-report.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { CheckedKv } from "../../../../client/rpc/response-checks.ts";
import { isBatchTooLarge } from "../../../../client/write-batcher.ts";
import type { KeyValue } from "../../../../wire/generated/messages/kv.ts";
import { confirm } from "../../../common/confirm.ts";
import type { Console } from "../../../common/console.ts";
import { badArguments, Exit, ExitCode } from "../../../common/exit.ts";
import { render } from "../../../common/printers.ts";
import { ProgressLine } from "../../../common/progress-line.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import {
  prefixRange,
  printText,
  reportJson,
  sectionsText,
  sendGuardedWrites,
} from "../admin/bulk-keys.ts";
import { useOneCluster } from "../admin/one-cluster.ts";
import { parseExport } from "./export-format.ts";
import { type FileSummary, Import, type ImportStore, importSections } from "./import-plan.ts";

const STDIN = "-";

interface ImportRequest {
  readonly path: string;
  readonly dryRun: boolean;
  readonly yes: boolean;
}

/** @throws Exit, or any other error before the first write */
async function runImport(session: CtlSession, job: Import, request: ImportRequest): Promise<void> {
  const print = (text: string): void => printText(session, text);
  const store = await openStore(session);
  const lines = parseExport(chunksOf(session.console, request.path));
  const file = await withProgress(session, "read", 0, (update) => job.read(lines, update));
  print(fileSummaryText(file));
  const plan = await withProgress(session, "compared", file.keyCount, (update) =>
    job.plan(store, file, update),
  );
  print(sectionsText(importSections(plan)));
  const printJson = (result: string): void => {
    if (session.style().format !== "json") return;
    const reports = { plan: reportJson(plan), applied: reportJson(job.result) };
    session.print(`${JSON.stringify({ result, keys: file.keyCount, ...reports })}\n`);
  };

  const total = plan.create.count + plan.overwrite.count;
  if (total === 0 || request.dryRun) {
    print(total === 0 ? "There is nothing to import." : "Dry run: nothing was changed.");
    printJson(total === 0 ? "no-changes" : "dry-run");
    return;
  }
  if (plan.overwrite.count > 0 && !request.yes) await confirm(session.console);
  const failureText = await withProgress(session, "written", total, (update) =>
    job.apply(store, update),
  ).then(() => undefined, errorText);
  const { create, overwrite } = job.result;
  const missed = missedCount(job.result);
  const skipped = importSections(job.result).filter(
    ({ outcome }) => outcome !== "create" && outcome !== "overwrite",
  );
  if (skipped.length > 0) print(sectionsText(skipped));
  print(
    `Imported ${countOf(create.count + overwrite.count, "key")}: ` +
      `${numberText(create.count)} created, ${numberText(overwrite.count)} overwritten.`,
  );
  if (failureText === undefined && missed === 0) return printJson("imported");
  printJson("incomplete");
  const reason = failureText ?? `${countOf(missed, "key")} could not be written`;
  const text = `the import is incomplete: ${reason}. It is safe to run the command again.`;
  throw new Exit(ExitCode.Error, text);
}

function fileSummaryText(file: FileSummary): string {
  const { prefix, destPrefix, revision, keyCount, exportedKeyCount = keyCount } = file;
  const source = quote(prefix) + (revision === undefined ? "" : ` at revision ${revision}`);
  const text = `Importing ${countOf(keyCount, "key")} from ${source} into ${quote(destPrefix)}.`;
  if (exportedKeyCount === keyCount) return text;
  return `${text}\nThe file was edited: it was exported with ${countOf(exportedKeyCount, "key")}.`;
}

/** Shows the progress of one stage. `total` is 0 if it is unknown. */
function withProgress<Result>(
  session: CtlSession,
  verb: string,
  total: number,
  run: (update: (keyCount: number) => void) => Promise<Result>,
): Promise<Result> {
  const progress = new ProgressLine(session.console, session.deps.nowMs);
  return run((done) => progress.update(done, total, `${countOf(done, "key")} ${verb}`)).finally(
    () => progress.end(),
  );
}

async function* chunksOf(console: Console, path: string): AsyncGenerator<Uint8Array> {
  try {
    yield* path === STDIN ? console.readChunks() : createReadStream(path);
  } catch (error) {
    throw new FileError("read", path, error);
  }
}

async function openStore(session: CtlSession): Promise<ImportStore> {
  await useOneCluster(session);
  // Without the failure log, because the server is expected to reject batches that are too large.
  const config = { ...(await session.config()), onFailure() {} };
  const kv = new CheckedKv(await session.openClient(config, /* loggerName */ ""));
  async function read(keys: readonly Uint8Array[]): Promise<(KeyValue | undefined)[]> {
    try {
      const success = keys.map((key) => ({ requestRange: { key } }));
      const { responses } = await kv.txn({ success }, session.callOptions);
      return responses.map(({ responseRange }) => responseRange!.kvs[0]);
    } catch (error) {
      if (keys.length <= 1 || !isBatchTooLarge(error)) throw error;
      const half = keys.length >> 1;
      return [...(await read(keys.slice(0, half))), ...(await read(keys.slice(half)))];
    }
  }
  return {
    async hasKeysUnder(prefix) {
      const request = { ...prefixRange(prefix), countOnly: true };
      return (await kv.range(request, session.longRunningOptions)).count > 0;
    },
    read,
    write: (writes) => sendGuardedWrites(session, kv, writes),
  };
}

export const importCommand: CommandBody<CtlSession> = {
  long: `Writes the keys from a file of "etcdctl export", or from standard input if the file is "-". The
command checks the whole file before it writes anything. It then shows its plan, and asks for
confirmation if the plan overwrites a key. It deletes no keys.

These keys are skipped and listed:

  - keys that had a lease, unless you pass --detach-leases, and the keys of locks and elections
  - keys that have a lease in this cluster
  - keys under quorate.io/, unless --dest-prefix begins with that

If another client changes a key after the plan was made, the key keeps that client's value. The
command lists such keys and exits with status 1.

The import is not atomic. If it is interrupted, it is safe to repeat. It requires permission to read
and write the prefix, and space for twice the keys and values in $TMPDIR or /tmp.`,
  example: `  etcdctl import shop.jsonl

  # copy a prefix within a cluster
  etcdctl export /shop/ | etcdctl import - --dest-prefix /staging/shop/`,
  prepare(flags) {
    const destPrefix = flags.string("dest-prefix", "", "prefix that replaces the file's prefix");
    const detachLeases = flags.boolean(
      "detach-leases",
      false,
      "import keys that had a lease as keys that never expire",
    );
    const limit = flags.unsigned("limit", 20n, "number of keys to list per action; 0 lists all");
    const dryRun = flags.boolean("dry-run", false, "show the plan and exit");
    const yes = flags.boolean("yes", false, "do not ask for confirmation");
    return async (session, args) => {
      if (args.length !== 1) {
        throw badArguments('import command needs a file, or "-" for standard input');
      }
      const path = args[0]!;
      const silent = (): string[] => [];
      // Reject an unsupported --write-out before anything is changed.
      render({ simple: silent, json: silent }, session.style());
      const options = {
        destPrefix: destPrefix.changed ? bytesOf(destPrefix.value) : undefined,
        detachLeases: detachLeases.value,
        maxListedKeys: Number(limit.value) || Number.POSITIVE_INFINITY,
      };
      const request = { path, dryRun: dryRun.value, yes: yes.value };
      await Import.run(options, (job) => runImport(session, job, request)).catch((error) => {
        if (error instanceof Exit) throw error;
        const source = path === STDIN ? "standard input" : path;
        const text = `cannot import ${source}: ${errorText(error)}. Nothing was changed.`;
        throw new Exit(ExitCode.Error, text);
      });
    };
  },
};
