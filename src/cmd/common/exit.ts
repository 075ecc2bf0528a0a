// etcdctl's exit codes. Scripts test them, so they must match etcd's.

import { ParseError } from "../../cli/go-text.ts";

export const ExitCode = {
  Success: 0,
  Error: 1,
  BadConnection: 2,
  InvalidInput: 3,
  BadFeature: 4,
  Interrupted: 5,
  IO: 6,
  BadArguments: 128,
} as const;
export type ExitCode = (typeof ExitCode)[keyof typeof ExitCode];

/** Thrown to exit with `code`. `Error: <text>` is printed to standard error if `text` is set. */
export class Exit extends Error {
  override name = "Exit";
  readonly code: number;
  readonly text: string | undefined;

  constructor(code: number, text?: string, options?: ErrorOptions) {
    super(text ?? `exit ${code}`, options);
    this.code = code;
    this.text = text;
  }
}

export function badArguments(text: string): Exit {
  return new Exit(ExitCode.BadArguments, text);
}

/** Returns the only argument. @throws Exit with the text `usage` if there are more or fewer */
export function onlyArgument(args: readonly string[], usage: string): string {
  if (args.length !== 1) throw badArguments(usage);
  return args[0]!;
}

/** Runs `parse`. If it throws a ParseError, throws `toExit(error.message)` instead. */
export function parseOrExit<Value>(parse: () => Value, toExit: (reason: string) => Exit): Value {
  try {
    return parse();
  } catch (error) {
    throw error instanceof ParseError ? toExit(error.message) : error;
  }
}
