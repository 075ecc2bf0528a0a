// `etcdutl hashkv` computes the same hash as `etcdctl endpoint hashkv`, but offline and without
// modifying the file. As on a server, an interrupted compaction is treated as complete.

import { Job } from "../../base/job.ts";
import type { CommandBody } from "../../cli/command.ts";
import { NodeRandom, randomHashKey } from "../../io/node-random.ts";
import { Compaction } from "../../state/mvcc/compaction.ts";
import { loadMvccFromFile } from "../../state/mvcc/content-summary.ts";
import {
  checkHashRevision,
  HashStorage,
  type KeyValueHash,
  KeyValueHashJob,
} from "../../state/mvcc/hash.ts";
import { BackupError } from "../../storage/backup/backup.ts";
import { DatabaseCorruptedError, type Store } from "../../storage/store.ts";
import { Errors } from "../../wire/errors.ts";
import type { RpcError } from "../../wire/status.ts";
import { Exit } from "../common/exit.ts";
import { boxTable, field, type View } from "../common/printers.ts";
import { PANIC_EXIT_CODE, type UtlSession } from "./utl-session.ts";

const COMPACTION_BATCH = 1000;

function hashAt(store: Store, revision: number): KeyValueHash | RpcError {
  const { mvcc, unfinishedCompactions } = loadMvccFromFile(store, randomHashKey(new NodeRandom()));
  const compaction = new Compaction(mvcc, new HashStorage(), COMPACTION_BATCH);
  // Resuming advances the compact revision, which is all that the hash needs. The jobs never run.
  for (const progress of unfinishedCompactions) {
    if (progress.revision > 0) compaction.resume(progress);
  }
  const error = checkHashRevision(mvcc, revision);
  if (error !== null) return error;
  return Job.runSync(new KeyValueHashJob(mvcc, revision).run());
}

function hashView({ hash, revision, compactRevision }: KeyValueHash): View {
  const cells = [hash, revision, compactRevision].map(String);
  return {
    simple: () => [`${cells.join(", ")}\n`],
    json: () => [
      `{"hash":${hash},"hashRevision":${revision},"compactRevision":${compactRevision}}\n`,
    ],
    table: () => [boxTable(["hash", "hash revision", "compact revision"], [cells])],
    fields: () => [
      field("Hash", hash),
      field("Hash revision", revision),
      field("Compact revision", compactRevision),
    ],
  };
}

/**
 * Opens the database read-only. An invalid file causes the same error as in the commands that open
 * it for writing (`UtlSession.openToWrite`).
 */
async function open(session: UtlSession, path: string): Promise<Store> {
  try {
    return await session.openReadOnly(path);
  } catch (error) {
    if (!(error instanceof BackupError || error instanceof DatabaseCorruptedError)) throw error;
    throw new Exit(PANIC_EXIT_CODE, `failed to open database: ${error.message}`);
  }
}

export const hashKvCommand: CommandBody<UtlSession> = {
  validate: (args) => (args.length === 1 ? undefined : `accepts 1 arg(s), received ${args.length}`),
  prepare(flags) {
    const rev = flags.integer("rev", 0n, "last revision to hash (default: the latest)");
    return async (session, [path]) => {
      session.checkOutputFormat();
      session.checkExists(path!);
      const store = await open(session, path!);
      const hash = hashAt(store, Number(rev.value));
      if (hash === Errors.Compacted)
        throw new Exit(1, "mvcc: required revision has been compacted");
      if (!("hash" in hash)) throw new Exit(1, "mvcc: required revision is a future revision");
      store.closeWhenUnused();
      session.show(hashView(hash));
    };
  },
};
