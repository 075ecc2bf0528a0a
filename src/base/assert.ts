// Invariant checks stay enabled in production. A violation crashes the process, because crash
// recovery is well tested and a wrong response is worse than no response.

export class InvariantError extends Error {
  override name = "InvariantError";
}

/**
 * Checks an invariant. `message` describes the violation for an operator reading a crash log. The
 * two optional values are appended to it, and are formatted only on failure.
 * @throws InvariantError if `condition` is false. Callers must not catch it and continue.
 */
export function assert(
  condition: boolean,
  message: string,
  first?: unknown,
  second?: unknown,
): asserts condition {
  if (condition) return;
  const values = [first, second].filter((value) => value !== undefined).map(String);
  throw new InvariantError(values.length === 0 ? message : `${message}: ${values.join(", ")}`);
}

/**
 * Returns a caught value as an Error, for an error boundary that continues afterward.
 * @throws InvariantError if the value is one, because no boundary may contain that
 */
export function externalError(thrown: unknown): Error {
  if (thrown instanceof InvariantError) throw thrown;
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}
