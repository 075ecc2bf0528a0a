// Deprecated aliases for the offline commands that moved from etcdctl to etcdutl. Many guides and
// scripts still use the old names.

import type { CommandBody } from "../../../cli/command.ts";
import { NodeClock } from "../../../io/node-clock.ts";
import { NodeDisk } from "../../../io/node-disk.ts";
import { Exit } from "../../common/exit.ts";
import { runEtcdutl } from "../../etcdutl/root.ts";
import type { CtlSession } from "../session/ctl-session.ts";

/** Runs etcdutl in this process. @throws Exit with its exit code */
export async function runAsEtcdutl(
  session: CtlSession,
  command: readonly string[],
  args: readonly string[],
): Promise<void> {
  session.console.err(`Deprecated: use \`etcdutl ${command.join(" ")}\` instead.\n`);
  const format = `--write-out=${session.globals.writeOut.value}`;
  const deps = { console: session.console, disk: new NodeDisk(), clock: new NodeClock() };
  const code = await runEtcdutl([format, ...command, ...args], deps);
  if (code !== 0) throw new Exit(code);
}

/**
 * Returns an etcdctl command that accepts the same flags as the etcdutl command `body`, and runs
 * that command. `UtlSession` is etcdutl's session type.
 */
export function etcdutlAlias<UtlSession>(
  command: readonly string[],
  body: CommandBody<UtlSession>,
): CommandBody<CtlSession> {
  return {
    prepare(flags) {
      body.prepare(flags);
      return async (session, args) => {
        const flagArguments = flags
          .sorted()
          .filter((flag) => flag.changed && flag.name !== "help")
          .map((flag) => `--${flag.name}=${flag.text()}`);
        await runAsEtcdutl(session, command, [...flagArguments, "--", ...args]);
      };
    },
  };
}
