// etcdutl's command tree and its dispatcher.

import { ETCD_API_VERSION, ETCD_VERSION } from "../../base/etcd-version.ts";
import type { Command, CommandBody } from "../../cli/command.ts";
import { completionBody } from "../../cli/completion.ts";
import { execute } from "../../cli/execute.ts";
import { FlagSet } from "../../cli/flag-set.ts";
import { Exit, ExitCode } from "../common/exit.ts";
import { type UtlDeps, type UtlGlobals, UtlSession } from "./utl-session.ts";

const SECOND_NS = 1e9;

const snapshot: readonly Command<UtlSession>[] = [
  {
    name: "restore",
    arguments: "<filename> --data-dir {output dir} [options]",
    short: "Restores a snapshot into a new data directory",
    load: async () => (await import("./snapshot.ts")).restoreCommand,
  },
  {
    name: "status",
    arguments: "<filename>",
    short: "Verifies a snapshot and prints a summary",
    load: async () => (await import("./snapshot.ts")).statusCommand,
  },
  {
    name: "suggest-bump",
    noAbbreviation: true,
    arguments: "<filename>",
    short: "Prints a safe --bump-revision for restoring a snapshot",
    load: async () => (await import("./snapshot.ts")).suggestBumpCommand,
  },
];

const backup: readonly Command<UtlSession>[] = [
  {
    name: "list",
    arguments: "<location>",
    short: "Lists the recoverable revisions and times",
    load: async () => (await import("./backup.ts")).listCommand,
  },
  {
    name: "remove",
    noAbbreviation: true,
    arguments: "<location> --timeline <ID>",
    short: "Deletes the backups of an earlier timeline",
    load: async () => (await import("./backup-remove.ts")).removeCommand,
  },
  {
    name: "restore",
    arguments: "<location> {--output <filename> | --data-dir <directory>} [options]",
    short: "Restores the data as of a time or revision",
    load: async () => (await import("./backup.ts")).restoreCommand,
  },
  {
    name: "verify",
    arguments: "<location>",
    short: "Checks that all backups are complete and can be restored",
    load: async () => (await import("./backup.ts")).verifyCommand,
  },
];

const commands: readonly Command<UtlSession>[] = [
  {
    name: "backup",
    noAbbreviation: true,
    short: "Manages automatic backups",
    commands: backup,
  },
  {
    name: "completion",
    arguments: "[bash|zsh|fish|powershell]",
    short: "Generates a shell completion script",
    omitFlagsInUsage: true,
    load: async () => completionCommand,
  },
  {
    name: "defrag",
    short: "Defragments a stopped member's database",
    load: async () => (await import("./defrag.ts")).defragCommand,
  },
  {
    name: "doctor",
    noAbbreviation: true,
    arguments: "<data directory or filename>",
    short: "Checks a data directory or snapshot for corruption",
    load: async () => (await import("./doctor.ts")).doctorCommand,
  },
  {
    name: "hashkv",
    arguments: "<filename>",
    short: "Prints the hash of the key history in a database file",
    load: async () => (await import("./hashkv.ts")).hashKvCommand,
  },
  {
    name: "migrate",
    short: "Migrates a stopped member's data to another storage version",
    load: async () => (await import("./migrate.ts")).migrateCommand,
  },
  {
    name: "recover",
    noAbbreviation: true,
    short: "Recovers a stopped member from damaged files or quorum loss",
    load: async () => (await import("./recover.ts")).recoverCommand,
  },
  {
    name: "snapshot",
    short: "Manages snapshots",
    commands: snapshot,
  },
  {
    name: "version",
    short: "Prints the version of etcdutl",
    load: async () => versionCommand,
  },
];

export function commandTree(): { root: Command<UtlSession>; globals: UtlGlobals } {
  const flags = new FlagSet();
  const globals: UtlGlobals = {
    flags,
    timeoutNs: flags.durationNs(
      "timeout",
      10 * SECOND_NS,
      "time to wait for the database's file lock (0 waits forever)",
    ),
    writeOut: flags.string(
      "write-out",
      "simple",
      "output format (fields, json, protobuf, simple, table)",
      { short: "w" },
    ),
  };
  const root: Command<UtlSession> = {
    name: "etcdutl",
    short: "An offline utility for Quorate and etcd data files.",
    persistentFlags: flags,
    commands,
  };
  return { root, globals };
}

/** Matches a usage error, up to the usage text that follows it. */
const USAGE_ERROR = /^Error: [\s\S]*?(?=^Run '|^Usage:)/m;

/** Returns the exit code. */
export async function runEtcdutl(words: readonly string[], deps: UtlDeps): Promise<number> {
  const { root, globals } = commandTree();
  const { console } = deps;
  const streams = {
    out: (text: string) => console.out(text),
    // etcd's etcdutl prints a usage error a second time, after the usage text.
    err: (text: string) => console.err(text + (USAGE_ERROR.exec(text)?.[0] ?? "")),
  };
  try {
    return await execute(root, words, streams, () => new UtlSession(deps, globals));
  } catch (error) {
    const exit = error instanceof Exit ? error : new Exit(ExitCode.Error, (error as Error).message);
    if (exit.text !== undefined) console.err(`Error: ${exit.text}\n`);
    return exit.code;
  }
}

const completionCommand: CommandBody<UtlSession> = completionBody("etcdutl", (session, text) => {
  session.print(text);
});

const versionCommand: CommandBody<UtlSession> = {
  prepare: () => async (session) => {
    session.print(`etcdutl version: ${ETCD_VERSION}\nAPI version: ${ETCD_API_VERSION}\n`);
  },
};
