import { Job } from "../../base/job.ts";
import type { CommandBody } from "../../cli/command.ts";
import { memberPaths } from "../../storage/data-dir.ts";
import { Exit } from "../common/exit.ts";
import { asOwner } from "./as-owner.ts";
import { requireFlags, type UtlSession } from "./utl-session.ts";

/**
 * Defragments a stopped member's database. The deprecated `etcdctl defrag --data-dir` also calls
 * this function.
 */
async function defragment(session: UtlSession, dataDir: string): Promise<void> {
  const path = memberPaths({ dataDir, walDir: undefined }).database;
  const describe = (reason: string): string =>
    `Failed to defragment etcd data[${dataDir}] (${reason})`;
  session.checkExists(path, describe);
  const backend = await session.openToWrite(dataDir);
  try {
    Job.runSync(backend.defragmentOffline());
  } catch (error) {
    throw new Exit(1, describe((error as Error).message));
  } finally {
    await new Promise<void>((resolve) => backend.close(resolve));
  }
}

export const defragCommand: CommandBody<UtlSession> = {
  validate: requireFlags("data-dir"),
  prepare(flags) {
    const dataDir = flags.string("data-dir", "", "data directory of a stopped member");
    return async (session) =>
      asOwner({ dataDir: dataDir.value, walDir: undefined }, (paths) =>
        defragment(session, paths.dataDir),
      );
  },
};
