// Assembles etcdctl's root command from the definitions in tree.ts.

import type { Command, CommandGroup } from "../../cli/command.ts";
import type { CtlSession } from "./session/ctl-session.ts";
import { type CtlGlobals, defineGlobals } from "./session/globals.ts";
import { topLevelCommands } from "./tree.ts";

export interface CtlRoot {
  readonly root: Command<CtlSession>;
  readonly globals: CtlGlobals;
}

const groups: readonly CommandGroup[] = [
  { id: "kv", title: "Key-value commands" },
  { id: "cluster", title: "Cluster maintenance commands" },
  { id: "quorate", title: "Quorate commands" },
  { id: "concurrency", title: "Concurrency commands" },
  { id: "auth", title: "Authentication commands" },
  { id: "util", title: "Utility commands" },
];

/** Returns a fresh command tree. */
export function commandTree(): CtlRoot {
  const globals = defineGlobals();
  const commands = topLevelCommands().map((command) => {
    const { name, short, commands: children } = command;
    if (children === undefined) return command;
    return { ...command, listingText: `${short}; see \`etcdctl ${name} --help\`` };
  });
  const root: Command<CtlSession> = {
    name: "etcdctl",
    short: "A command-line client for Quorate and etcd.",
    footer:
      'Use "etcdctl options" for a list of global command-line options ' +
      "(applies to all commands).",
    persistentFlags: globals.flags,
    groups,
    commands,
  };
  return { root, globals };
}
