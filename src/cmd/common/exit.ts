// etcdctl's exit codes. Scripts test them, so they must match etcd's.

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
