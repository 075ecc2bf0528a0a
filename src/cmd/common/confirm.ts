// The confirmation prompt of commands that destroy data or interrupt clients.

import type { Console } from "./console.ts";
import { Exit, ExitCode } from "./exit.ts";

/**
 * Asks whether to continue. Call it after printing the plan, unless `--yes` was given.
 *
 * @throws Exit unless the answer is yes. Input that is not a terminal never counts as consent,
 * because it may be the rest of a piped script.
 */
export async function confirm(console: Console): Promise<void> {
  if (!console.isInputTerminal) {
    throw new Exit(
      ExitCode.Error,
      "confirmation required, but standard input is not a terminal; pass --yes to continue",
    );
  }
  console.err("Continue? [y/N] ");
  if (!/^y(es)?$/i.test((await console.readLine()).trim())) {
    throw new Exit(ExitCode.Error, "aborted; nothing was changed");
  }
}
