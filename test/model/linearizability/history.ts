// A client-observed history: operations with their invocation times, response times and results.

/** The value of a key; null if the key does not exist. */
export type Value = string | null;

export interface Operation {
  readonly key: string;
  readonly action: Action;
  /** When the client sent the request and when it got the response; Infinity if none came. */
  readonly calledAt: number;
  readonly returnedAt: number;
  /** The revision in the response header; 0 without a response. */
  readonly revision: number;
}

export type Action =
  | { readonly kind: "write"; readonly value: Value }
  /** `found` is undefined if no response came. */
  | {
      readonly kind: "read";
      readonly found: Value | undefined;
      readonly modRevision: number;
    }
  /** Sets `value` if the key had `expected`. `succeeded` is undefined if no response came. */
  | {
      readonly kind: "swap";
      readonly expected: Value;
      readonly value: Value;
      readonly succeeded: boolean | undefined;
    };

export function hasResponse({ returnedAt }: Operation): boolean {
  return returnedAt !== Infinity;
}

/** Formats an operation for messages: `k: swap(a → b) = true [3, 9] @17`. */
export function describe(operation: Operation): string {
  const { key, action, calledAt, returnedAt, revision } = operation;
  const text =
    action.kind === "write"
      ? `write(${action.value})`
      : action.kind === "read"
        ? `read = ${action.found} @${action.modRevision}`
        : `swap(${action.expected} → ${action.value}) = ${action.succeeded}`;
  return `${key}: ${text} [${calledAt}, ${returnedAt}] @${revision}`;
}
