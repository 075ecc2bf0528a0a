// For commands that an operator runs during an incident, and that need the root role.

import { errorText } from "../../../../client/rpc/error-text.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import type { CtlSession } from "../../session/ctl-session.ts";

/** etcd's prefix and status code for these errors depend on the method, so only the text counts. */
const NOT_LOGGED_IN = /user name is empty/;
const NOT_PERMITTED = /(auth|etcdserver): permission denied/;

/**
 * Runs a command that reports its own progress and errors, and so leaves out the client's JSON log
 * lines unless --debug is set. If the user lacks the root role, the error says how to log in.
 * @throws Exit, or what `run` throws
 */
export async function runAsRoot<Result>(
  session: CtlSession,
  command: string,
  run: () => Promise<Result>,
): Promise<Result> {
  session.isLogEnabled = session.globals.debug.value;
  try {
    return await run();
  } catch (error) {
    const text = error instanceof Exit ? (error.text ?? "") : errorText(error);
    if (!NOT_LOGGED_IN.test(text) && !NOT_PERMITTED.test(text)) throw error;
    const reason = NOT_LOGGED_IN.test(text) ? "no user was given" : "this user lacks it";
    const advice = "Add --user root, or set ETCDCTL_USER=root:PASSWORD.";
    throw new Exit(ExitCode.Error, `${command} needs the root role, but ${reason}. ${advice}`, {
      cause: error,
    });
  }
}
