// Ends a command early. The exit codes are part of the interface: scripts test them.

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

/** Ends the program and prints `Error: <text>` to standard error, unless `text` is undefined. */
export class Exit extends Error {
  override name = "Exit";
  readonly code: number;
  /** undefined prints nothing. */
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
