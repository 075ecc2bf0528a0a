// The error boundary for incoming connections, from `accept` until a protocol takes over the
// socket. Node throws where Go returns an error, for example when it cannot format a name in a
// certificate. The client chooses that input, so the exception must end only its connection.
// connect.ts does the same for outgoing connections.

import type { Socket } from "node:net";
import { externalError } from "../base/assert.ts";
import type { Logger } from "../base/log.ts";

/**
 * Runs one step of accepting a connection. If the step throws or rejects, logs the cause and
 * destroys the socket.
 * @throws InvariantError if the step breaks one of our own invariants
 */
export function runAcceptStep(socket: Socket, log: Logger, step: () => Promise<void> | void): void {
  const fail = (thrown: unknown): void => {
    const { message, stack } = externalError(thrown);
    log.error("failed to serve a connection", { error: message, stacktrace: stack });
    socket.destroy();
  };
  try {
    // A function that is typed to return void may return anything.
    const result = step();
    if (result instanceof Promise) result.catch(fail);
  } catch (error) {
    fail(error);
  }
}
