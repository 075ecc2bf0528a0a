// Runs etcdctl in this process against real members.

import type { CallEngine } from "../../src/client/rpc/call-engine.ts";
import { dial } from "../../src/client/rpc/dial.ts";
import { commandTree } from "../../src/cmd/etcdctl/root.ts";
import { runEtcdctl } from "../../src/cmd/etcdctl/run.ts";
import { MemoryConsole } from "./fake-etcdctl.ts";

export interface LiveSetup {
  readonly stdin?: string | Uint8Array;
  /** Runs while the command waits for confirmation. The answer is then yes. */
  readonly atPrompt?: (() => Promise<unknown>) | undefined;
  /** Lets a test intercept the calls of each client that the command opens. */
  readonly onOpen?: (engine: CallEngine) => void;
  readonly isStderrTerminal?: boolean;
  readonly environment?: Readonly<Record<string, string>>;
}

export async function runLive(
  words: readonly string[],
  { stdin, atPrompt, onOpen, isStderrTerminal, environment = {} }: LiveSetup = {},
): Promise<{ code: number; out: string; err: string }> {
  const console = new MemoryConsole(stdin, isStderrTerminal);
  console.isInputTerminal = atPrompt !== undefined;
  console.readLine = () => atPrompt!().then(() => "y\n");
  const engines: CallEngine[] = [];
  try {
    const code = await runEtcdctl(commandTree(), words, {
      console,
      environment,
      open: async (options) => {
        const engine = dial(options);
        engines.push(engine);
        onOpen?.(engine);
        return engine;
      },
      sleep: async () => {},
      interrupted: () => new Promise(() => {}),
      onStarted() {},
      nowMs: () => 0,
    });
    return { code, out: console.output.toString(), err: console.errors };
  } finally {
    for (const engine of engines) engine.close();
  }
}
