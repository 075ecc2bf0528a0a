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
