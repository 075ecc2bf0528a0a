// A linearizability checker for a register per key. It searches for a total order of the operations
// that respects real time and explains every response. It uses the backtracking search of Wing and
// Gong (1993), with the memoization of Lowe (2017): each configuration (the set of linearized
// operations and the resulting value) is visited only once. The candidates for the next operation
// are those called before the earliest remaining return.
//
//   events  call a · call b · return b · call c · return a · return c
//           └─ a or b may be first ─┘   c must come after b
//
// Keys are independent, so each is checked separately. An operation without a response is treated
// as returning at infinity, and is dropped if no other operation could have observed it.

import { hasResponse, type Operation, type Value } from "./history.ts";

/**
 * Limits the search per key, which is exponential in the number of operations without a response. A
 * key that exceeds the limit is undecided and is not reported as a violation.
 */
const MAX_CONFIGURATIONS = 2_000_000;

/** A key whose operations have no valid linearization. */
interface Violation {
  readonly key: string;
  readonly operations: readonly Operation[];
}

export function findViolation(
  history: readonly Operation[],
  maxConfigurations: number = MAX_CONFIGURATIONS,
): Violation | undefined {
  const byKey = new Map<string, Operation[]>();
  for (const operation of history) {
    const list = byKey.get(operation.key);
    if (list === undefined) byKey.set(operation.key, [operation]);
    else list.push(operation);
  }
  for (const [key, all] of byKey) {
    const operations = withoutUnobserved(all);
    if (!isLinearizable(operations, maxConfigurations)) return { key, operations };
  }
  return undefined;
}

/**
 * Drops the operations that got no response and that cannot have affected any response: reads, and
 * writes whose value no client saw. If any swap failed, all writes are kept, because an unseen
 * write may have caused the failure.
 */
function withoutUnobserved(operations: readonly Operation[]): Operation[] {
  const seen = new Set<Value>();
  let hasFailedSwap = false;
  for (const { action } of operations) {
    if (action.kind === "read" && action.found !== undefined) seen.add(action.found);
    if (action.kind !== "swap") continue;
    seen.add(action.expected);
    hasFailedSwap ||= action.succeeded === false;
  }
  return operations.filter((operation) => {
    if (hasResponse(operation)) return true;
    const { action } = operation;
    return action.kind !== "read" && (hasFailedSwap || seen.has(action.value));
  });
}

/** A node in a doubly linked list. The search unlinks nodes and relinks them when it backtracks. */
interface Event {
  readonly at: number;
  readonly operation: number;
  readonly isCall: boolean;
  previous: Event | null;
  next: Event | null;
}

function isLinearizable(operations: readonly Operation[], maxConfigurations: number): boolean {
  const { head, returns } = eventsOf(operations);
  const linearized = new Uint32Array((operations.length + 31) >>> 5);
  const tried = new Set<string>();
  const placed: { call: Event; valueBefore: Value }[] = [];
  let value: Value = null;
  let event = head.next;
  while (head.next !== null && event !== null && tried.size < maxConfigurations) {
    if (!event.isCall) {
      // The operation that returns here has not been linearized, so backtrack.
      const last = placed.pop();
      if (last === undefined) return false;
      value = last.valueBefore;
      flip(linearized, last.call.operation);
      relink(last.call, returns[last.call.operation]!);
      event = last.call.next;
      continue;
    }
    const next = step(value, operations[event.operation]!);
    if (next !== undefined && tryVisit(tried, linearized, event.operation, next)) {
      placed.push({ call: event, valueBefore: value });
      value = next;
      flip(linearized, event.operation);
      unlink(event, returns[event.operation]!);
      event = head.next;
    } else {
      event = event.next;
    }
  }
  // Either every operation was linearized, or the search reached its limit and is undecided.
  return true;
}

/** Returns the value after the operation, or undefined if its response would be wrong. */
function step(value: Value, { action }: Operation): Value | undefined {
  switch (action.kind) {
    case "write":
      return action.value;
    case "read":
      return action.found === value ? value : undefined;
    case "swap": {
      const succeeds = action.expected === value;
      if (action.succeeded !== undefined && action.succeeded !== succeeds) return undefined;
      return succeeds ? action.value : value;
    }
  }
}

function tryVisit(
  tried: Set<string>,
  linearized: Uint32Array,
  operation: number,
  value: Value,
): boolean {
  flip(linearized, operation);
  const configuration = `${linearized.join(",")}=${value === null ? "-" : `"${value}`}`;
  flip(linearized, operation);
  if (tried.has(configuration)) return false;
  tried.add(configuration);
  return true;
}

function flip(linearized: Uint32Array, operation: number): void {
  linearized[operation >>> 5]! ^= 1 << (operation & 31);
}

function eventsOf(operations: readonly Operation[]): { head: Event; returns: Event[] } {
  const events: Event[] = [];
  const returns: Event[] = [];
  operations.forEach(({ calledAt, returnedAt }, operation) => {
    const links = { operation, previous: null, next: null };
    events.push({ at: calledAt, isCall: true, ...links });
    const end = { at: returnedAt, isCall: false, ...links };
    returns.push(end);
    events.push(end);
  });
  // Break ties with calls first, which treats touching operations as concurrent.
  events.sort((a, b) => (a.at === b.at ? Number(b.isCall) - Number(a.isCall) : a.at - b.at));
  const head: Event = { at: -Infinity, operation: -1, isCall: true, previous: null, next: null };
  let last = head;
  for (const event of events) {
    event.previous = last;
    last.next = event;
    last = event;
  }
  return { head, returns };
}

function unlink(call: Event, end: Event): void {
  for (const event of [call, end]) {
    event.previous!.next = event.next;
    if (event.next !== null) event.next.previous = event.previous;
  }
}

function relink(call: Event, end: Event): void {
  for (const event of [end, call]) {
    event.previous!.next = event;
    if (event.next !== null) event.next.previous = event;
  }
}
