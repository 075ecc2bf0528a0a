// Runs one etcdctl command line and maps errors to exit codes.

import { execute } from "../../cli/execute.ts";
import { Exit, ExitCode } from "../common/exit.ts";
import type { CtlRoot } from "./root.ts";
import { CtlSession, type CtlWorld } from "./session/ctl-session.ts";

/** Returns the exit code. */
export async function runEtcdctl(
  { root, globals }: CtlRoot,
  words: readonly string[],
  world: CtlWorld,
): Promise<number> {
  const { console } = world;
  let session: CtlSession | undefined;
  try {
    return await execute(root, words, console, (path, flags) => {
      const alsoKnown = path.at(-1)?.name === "watch" ? watchVariables : [];
      session = new CtlSession(world, globals, flags, { alsoKnown });
      // The command runs next, so this fires at its first `await`. We avoid `queueMicrotask`
      // because it loads Node's async_hooks.
      Promise.resolve().then(world.begun);
      return session;
    });
  } catch (error) {
    return await explain(error, world);
  } finally {
    session?.end();
  }
}

const watchVariables = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

async function explain(error: unknown, world: CtlWorld): Promise<number> {
  if (error instanceof Exit) {
    if (error.text !== undefined) world.console.err(`Error: ${error.text}\n`);
    return error.code;
  }
  const { RpcError } = await import("../../wire/status.ts");
  if (!(error instanceof RpcError)) throw error;
  const { errorText } = await import("../../client/rpc/error-text.ts");
  world.console.err(`Error: ${errorText(error)}\n`);
  return ExitCode.Error;
}
