// The `etcdctl` binary.

import { commandName } from "../../cli/command.ts";
import { recoverNonUtf8Arguments } from "../../cli/raw-arguments.ts";
import { redactSecrets } from "../../cli/redact.ts";
import type { CallEngine } from "../../client/rpc/call-engine.ts";
import type { ClientOptions } from "../../client/rpc/dial.ts";
import { preventExitDeadlock } from "../../io/garbage-collector.ts";
import { monotonicMs } from "../../io/system-clock.ts";
import { processConsole } from "../common/console.ts";
import { commandTree } from "./root.ts";
import { runEtcdctl } from "./run.ts";
import type { CtlDeps } from "./session/ctl-session.ts";
import { Interrupts } from "./session/interrupts.ts";

const tree = commandTree();

/** Returns the name of the command that `words` select, for the code cache in bin/load.cjs. */
export function commandOf(words: readonly string[]): string {
  return commandName(tree.root, words);
}

export { recoverNonUtf8Arguments, redactSecrets };

async function open(options: ClientOptions): Promise<CallEngine> {
  const { dial } = await import("../../client/rpc/dial.ts");
  return dial(options);
}

/** Runs this process's command line, then exits. */
export async function main(): Promise<void> {
  preventExitDeadlock();
  const interrupts = new Interrupts();
  const deps: CtlDeps = {
    console: processConsole(),
    environment: process.env,
    open,
    sleep: (ms) => new Promise((resolve) => setTimeout(resolve, ms)),
    interrupted: interrupts.wait,
    onStarted: interrupts.markStarted,
    nowMs: monotonicMs,
  };
  process.exit(await runEtcdctl(tree, process.argv.slice(2), deps));
}
