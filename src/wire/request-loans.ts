// Enforces in tests that a request is valid only until its handler returns (see base/loans.ts).

import { endLoan, OVERWRITES_LOANS } from "../base/loans.ts";
import type { Method } from "./rpc.ts";

/** Returns `method` itself, unless this process overwrites lent bytes. */
export function withRequestLoans(method: Method): Method {
  if (!OVERWRITES_LOANS) return method;
  switch (method.kind) {
    case "unary":
      return {
        kind: "unary",
        handle: (call, bytes, start, end) =>
          lend(bytes.subarray(start, end), (...request) => method.handle(call, ...request)),
      };
    case "server-stream":
      return {
        kind: "server-stream",
        handle: (call, bytes, start, end) =>
          lend(bytes.subarray(start, end), (...request) => method.handle(call, ...request)),
      };
    case "bidi-stream":
      return {
        kind: "bidi-stream",
        open(call) {
          const handler = method.open(call);
          return {
            onMessage: (bytes, start, end) =>
              lend(bytes.subarray(start, end), (...request) => handler.onMessage(...request)),
            onEnd: () => handler.onEnd(),
            onCancel: () => handler.onCancel(),
          };
        },
      };
  }
}

/**
 * Lends a copy, because a test may send the same request again. Like a socket's input, the copy is
 * a Buffer, whose `slice` returns a view.
 */
function lend<Result>(
  request: Uint8Array,
  borrow: (bytes: Uint8Array, start: number, end: number) => Result,
): Result {
  const lent = Buffer.from(request);
  try {
    return borrow(lent, 0, lent.length);
  } finally {
    endLoan(lent);
  }
}
