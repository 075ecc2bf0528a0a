// Reads options from the environment: ETCD_MAX_WALS=3 is equivalent to --max-wals 3. As in etcd,
// setting both a flag and its variable is ambiguous and fails startup.

import type { Fields, Logger } from "../../base/log.ts";
import { ParseError, quote } from "../../cli/go-text.ts";
import { redactFlagValue, redactVariable } from "../../cli/redact.ts";
import { environmentName } from "../../config/flag.ts";
import { FLAGS, type FlagValues } from "../../config/flags.ts";
import { findRemovedFlag } from "./removed-flags.ts";

export type Environment = Readonly<Record<string, string | undefined>>;

/** A flag and its environment variable are both set. Logged at the fatal level. */
export class FlagConflictError extends Error {
  override name = "FlagConflictError";
  readonly fields: Fields;

  constructor(message: string, fields: Fields) {
    super(message);
    this.fields = fields;
  }
}

/**
 * Applies the ETCD_* environment variables to `values`.
 *
 * @throws ParseError for an invalid value, FlagConflictError if the corresponding flag is also set
 */
export function applyEnvironment(environment: Environment, values: FlagValues, log: Logger): void {
  const { ETCD_VERSION: version } = environment;
  if (version !== undefined && version !== "") {
    log.warn("cannot set special environment variable", { key: "ETCD_VERSION", value: version });
  }
  const shadowedByFlag = new Set(
    FLAGS.filter((flag) => values.isSet(flag.name)).map((flag) => environmentName(flag.name)),
  );
  const used = new Set(["ETCD_VERSION"]);
  let parseError: ParseError | undefined;
  for (const flag of FLAGS) {
    const variable = environmentName(flag.name);
    const value = environment[variable];
    if (value === undefined || value === "" || shadowedByFlag.has(variable) || used.has(variable))
      continue;
    used.add(variable);
    try {
      values.parse(flag, value);
      log.info("recognized and used environment variable", {
        "variable-name": variable,
        "variable-value": redactFlagValue(flag.name, value),
      });
    } catch (error) {
      if (!(error instanceof ParseError)) throw error;
      parseError = new ParseError(
        `invalid value ${quote(redactFlagValue(flag.name, value))} for ${variable}: ${error.message}`,
      );
    }
  }
  for (const [variable, value = ""] of Object.entries(environment)) {
    const name = /^ETCD_(.+)/.exec(variable)?.[1]?.toLowerCase().replaceAll("_", "-");
    if (name === undefined || findRemovedFlag(name) === undefined) continue;
    used.add(variable);
    if (value !== "" && !values.removed.has(name)) values.removed.set(name, value);
  }
  checkUnusedVariables(environment, used, shadowedByFlag, log);
  if (parseError !== undefined) throw parseError;
}

function checkUnusedVariables(
  environment: Environment,
  used: ReadonlySet<string>,
  shadowedByFlag: ReadonlySet<string>,
  log: Logger,
): void {
  for (const [variable, value] of Object.entries(environment)) {
    if (used.has(variable)) continue;
    if (shadowedByFlag.has(variable)) {
      // The unbalanced parenthesis is part of etcd's message.
      throw new FlagConflictError(
        "conflicting environment variable is shadowed by corresponding command-line flag " +
          "(either unset environment variable or disable flag))",
        { "environment-variable": variable },
      );
    }
    if (variable.startsWith("ETCD_")) {
      log.warn("unrecognized environment variable", {
        "environment-variable": redactVariable(variable, value),
      });
    }
  }
}
