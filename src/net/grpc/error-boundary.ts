// Keeps an exception in one call's transport from reaching the code that uses the call. That code
// is often not a request handler, but the apply loop, the watch fan-out or a compaction, where an
// exception stops the process.
//
// The rule is the same for gRPC and the JSON gateway: the methods of a call do not throw. After an
// exception, the call counts as canceled, so it sends nothing more. Its stream is closed in the
// next event-loop iteration, because a handler does not expect `onCancel` while it is sending. A
// broken invariant still stops the process.

import { externalError } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";

export interface ErrorBoundary {
  /** Marks the call as ended, and calls `closeAfterError`. */
  onError(error: unknown): void;
}

/** No method of a call has more parameters. A rest parameter could allocate on the hot path. */
type CallMethod = (this: ErrorBoundary, a: unknown, b: unknown, c: unknown, d: unknown) => unknown;

/**
 * Makes every public method of a class pass its exceptions to `onError`. The methods in
 * `withResult` are then called again, and return what they do for any call that has ended.
 */
export function containErrors<Call extends ErrorBoundary>(
  prototype: Call,
  withResult: readonly (keyof Call)[] = [],
): void {
  for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
    if (typeof value !== "function" || name === "constructor" || name === "onError") continue;
    const method = value as CallMethod;
    const hasResult = withResult.includes(name as keyof Call);
    const contained: CallMethod = function (a, b, c, d) {
      try {
        return method.call(this, a, b, c, d);
      } catch (error) {
        this.onError(error);
        return hasResult ? method.call(this, a, b, c, d) : undefined;
      }
    };
    Object.defineProperty(prototype, name, { value: contained });
  }
}

/**
 * Logs `error`, and runs `steps` in the next event-loop iteration. A step that throws does not
 * prevent the others.
 * @throws InvariantError if `error` is one
 */
export function closeAfterError(
  { clock, log }: { readonly clock: Clock; readonly log: Logger },
  error: unknown,
  steps: readonly (() => void)[],
): void {
  logError(log, error);
  clock.setImmediate(() => {
    for (const step of steps) {
      try {
        step();
      } catch (stepError) {
        logError(log, stepError);
      }
    }
  });
}

function logError(log: Logger, error: unknown): void {
  const { message, stack } = externalError(error);
  log.error("a call failed because of an internal error", { error: message, stacktrace: stack });
}
