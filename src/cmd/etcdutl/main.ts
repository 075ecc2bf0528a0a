// The `etcdutl` binary, which operates directly on data files.

import { commandName } from "../../cli/command.ts";
import { invalidArgumentProblem } from "../../cli/raw-arguments.ts";
import { redactSecrets } from "../../cli/redact.ts";
import { preventExitDeadlock } from "../../io/garbage-collector.ts";
import { useHardwareCrcs } from "../../io/hardware-crc.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { NodeDisk } from "../../io/node-disk.ts";
import { processConsole } from "../common/console.ts";
import { ExitCode } from "../common/exit.ts";
import { Interrupts } from "../etcdctl/session/interrupts.ts";
import { commandTree, runEtcdutl } from "./root.ts";

/** Returns the name of the subcommand that the arguments select. Called by bin/load.cjs. */
export function commandOf(words: readonly string[]): string {
  return commandName(commandTree().root, words);
}

export async function main(): Promise<void> {
  preventExitDeadlock();
  useHardwareCrcs();
  // No etcdutl command handles signals, so from here on SIGINT and SIGTERM kill the process.
  new Interrupts().markStarted();
  const deps = { console: processConsole(), disk: new NodeDisk(), clock: new NodeClock() };
  const args = process.argv.slice(2);
  const problem = invalidArgumentProblem(args);
  if (problem !== undefined) deps.console.err(`Error: ${problem}\n`);
  process.exit(problem === undefined ? await runEtcdutl(args, deps) : ExitCode.BadArguments);
}

// bin/load.cjs uses this to keep secrets out of the process title.
export { redactSecrets };
