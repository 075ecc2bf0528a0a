// Sets flags from environment variables: `ETCDCTL_WRITE_OUT` sets `--write-out`. As in etcdctl,
// setting both the variable and the flag is an error, and an unknown variable is only a warning.

import type { Flag, FlagSet } from "./flag-set.ts";
import { ParseError } from "./go-text.ts";
import { redactVariable } from "./redact.ts";

export function envNameOf(prefix: string, flagName: string): string {
  return `${prefix}_${flagName.toUpperCase().replaceAll("-", "_")}`;
}

interface EnvironmentReport {
  /** Variables whose flag is also on the command line. */
  readonly conflicts: readonly string[];
  /**
   * The variables that have the prefix but match no flag or are empty, each formatted by
   * `redactVariable`.
   */
  readonly unknown: readonly string[];
}

/**
 * Sets flags from their variables. Invalid values are silently ignored, as in etcd's etcdctl.
 * `extraVariables` are not reported as unknown, even though they match no flag.
 */
export function applyEnvironment(
  prefix: string,
  flags: FlagSet,
  environment: Readonly<Record<string, string | undefined>>,
  extraVariables: readonly string[] = [],
): EnvironmentReport {
  const byVariable = new Map<string, Flag<unknown>>();
  for (const flag of flags.sorted()) byVariable.set(envNameOf(prefix, flag.name), flag);
  const conflicts: string[] = [];
  const unknown: string[] = [];
  for (const [name, value] of Object.entries(environment)) {
    if (!name.startsWith(`${prefix}_`) || value === undefined) continue;
    const flag = byVariable.get(name);
    if (flag?.changed === true) conflicts.push(name);
    else if (flag === undefined || value === "") {
      if (!extraVariables.includes(name)) unknown.push(redactVariable(name, value));
    } else setIgnoringErrors(flag, value);
  }
  return { conflicts, unknown };
}

function setIgnoringErrors(flag: Flag<unknown>, value: string): void {
  try {
    flag.set(value);
  } catch (error) {
    if (!(error instanceof ParseError)) throw error;
  }
}
