// Password prompts. Terminal echo is disabled by running `stty`, which fails harmlessly when
// standard input is a pipe.

import { spawnSync } from "node:child_process";
import type { Console } from "../../common/console.ts";
import { badArguments } from "../../common/exit.ts";
import type { CtlSession } from "./ctl-session.ts";

function setEcho(isOn: boolean): void {
  spawnSync("stty", [isOn ? "echo" : "-echo"], { stdio: ["inherit", "inherit", "inherit"] });
}

function restoreAndExit(): void {
  setEcho(true);
  process.exit(1);
}

/** Prompts for a password and trims surrounding whitespace, as etcd's etcdctl does. */
export async function promptPassword(console: Console, prompt: string): Promise<string> {
  console.out(prompt);
  setEcho(false);
  process.once("SIGINT", restoreAndExit);
  try {
    return (await console.readLine()).trim();
  } finally {
    process.off("SIGINT", restoreAndExit);
    setEcho(true);
    console.out("\n");
  }
}

/**
 * Reads a new password. In interactive mode it prompts twice, for confirmation. Otherwise it reads
 * one line of standard input.
 * @throws Exit if an interactive password is empty or the two entries differ
 */
export async function readNewPassword(
  session: CtlSession,
  name: string,
  options: { interactive: boolean },
): Promise<string> {
  const { console } = session;
  if (!options.interactive) return (await console.readLine()).trim();
  const first = await promptPassword(console, `Password of ${name}: `);
  if (first === "") throw badArguments("empty password");
  const again = `Type password of ${name} again for confirmation: `;
  const second = await promptPassword(console, again);
  if (first !== second) throw badArguments("given passwords are different");
  return first;
}
