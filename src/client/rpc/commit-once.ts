// Commits transactions. If the outcome is unknown, for instance because the leader has changed, it
// sends the transaction again, provided that its own writes make its conditions false: whichever
// copy arrives first is applied then, and no other.
//
// A server accepts 128 conditions or operations in one transaction, so a larger one is sent as
// groups within a transaction. A group cannot see the result of another one. But a server evaluates
// the conditions of all groups and validates the chosen operations before it writes anything. So a
// group whose conditions are false chooses a read in the future, whose error refuses all groups:
//
//   txn ─┬─ if 64 conditions then 64 operations else read the future
//        ├─ if 64 conditions then 64 operations else read the future
//        └─ …

import type { Clock, Timer } from "../../io/io.ts";
import { CONTEXT_DEADLINE_EXCEEDED, Unreachable } from "../../net/grpc/client-errors.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type CompareInit,
  CompareResult,
  CompareTarget,
  type RequestOpInit,
  type TxnResponse,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Code, isError, RpcError } from "../../wire/status.ts";
import { type CallEngine, type CallOptions, uploadMs } from "./call-engine.ts";
import { Kv, OPERATIONS_MAX } from "./kv.ts";

/** A transaction whose parts are not encoded yet. */
interface Commit {
  readonly compare: readonly CompareInit[];
  readonly success: readonly RequestOpInit[];
  readonly failure: readonly RequestOpInit[];
}

/** Pause after a failed attempt: an election takes a second or more. */
const RETRY_MS = 100;

/**
 * When to send a second copy although the first may still be answered: it may be lost with the
 * leader to which its member has passed it on. Most elections are over by then. Later copies wait
 * twice as long each.
 */
const COPY_MS = 1_500;

/** The groups and their contents share the limit, so 64 groups of 64 hold the most: 4,096. */
const GROUP_SIZE = OPERATIONS_MAX / 2;

/**
 * Commits a transaction. If it needs groups, `failure` is a call of its own, so it may only read.
 * @throws RpcError when it failed, and also when its conditions are false after an attempt without
 * a response: it may have been that attempt that made them false
 */
export async function commitOnce(
  caller: CallEngine,
  commit: Commit,
  options: CallOptions,
): Promise<TxnResponse> {
  const isSafe = endsItself(commit);
  const { compare, success, failure } = commit;
  const send = (request: Commit): Promise<TxnResponse> =>
    isSafe
      ? sendCopies(caller, request, options, COPY_MS + uploadMs(valueBytes(success)))
      : new Kv(caller).txn(request, options);
  if (Math.max(compare.length, success.length) <= OPERATIONS_MAX) return send(commit);
  try {
    return await send(inGroups(commit));
  } catch (error) {
    if (!isError(error, Errors.FutureRev)) throw error;
    return { ...(await new Kv(caller).txn({ success: failure }, options)), succeeded: false };
  }
}

/** Returns a transaction that fails with `FutureRev` if a condition is false: see above. */
function inGroups({ compare, success }: Commit): Commit {
  const groups: RequestOpInit[] = [];
  for (let from = 0; from < Math.max(compare.length, success.length); from += GROUP_SIZE) {
    const conditions = compare.slice(from, from + GROUP_SIZE);
    const operations = success.slice(from, from + GROUP_SIZE);
    // A user who may compare a key may also read it.
    const failure = conditions.slice(0, 1).map(({ key }) => ({
      requestRange: { key, revision: Number.MAX_SAFE_INTEGER },
    }));
    groups.push({ requestTxn: { compare: conditions, success: operations, failure } });
  }
  return { compare: [], success: groups, failure: [] };
}

/** Sends copies of a transaction until its outcome is known, or cannot be known. */
async function sendCopies(
  caller: CallEngine,
  commit: Commit,
  options: CallOptions,
  firstWaitMs: number,
): Promise<TxnResponse> {
  const kv = new Kv(caller);
  const { clock, random } = caller;
  const endMs = clock.monotonicMs() + (options.timeoutMs ?? Number.POSITIVE_INFINITY);
  const copies = new Set<Promise<void>>();
  let applied: TxnResponse | undefined;
  let refused: TxnResponse | undefined;
  let unanswered: RpcError | undefined;
  let failure: unknown;
  const send = async (leftMs: number): Promise<void> => {
    const timeoutMs = Number.isFinite(leftMs) ? Math.max(1, leftMs) : undefined;
    try {
      const response = await kv.txn(commit, { ...options, timeoutMs, isRepeatable: false });
      if (response.succeeded) applied = response;
      else refused = response;
    } catch (error) {
      const mayHelp = error instanceof RpcError && error.code === Code.Unavailable;
      if (mayHelp && !(error instanceof Unreachable)) unanswered = error;
      else failure = error;
      // This copy may have been applied, whatever becomes of the others.
      if (error === CONTEXT_DEADLINE_EXCEEDED) unanswered ??= CONTEXT_DEADLINE_EXCEEDED;
    }
  };
  for (let waitMs = firstWaitMs; ; waitMs *= 2) {
    const leftMs = endMs - clock.monotonicMs();
    // A false condition stays false, so another copy would say the same.
    const isOpen = refused === undefined && failure === undefined;
    if (isOpen && (leftMs > RETRY_MS || unanswered === undefined)) {
      const copy: Promise<void> = send(leftMs).finally(() => copies.delete(copy));
      copies.add(copy);
    }
    await firstOf(copies, clock, isOpen ? waitMs : undefined);
    if (applied !== undefined) return applied;
    if (copies.size > 0) continue;
    if (failure !== undefined) throw unanswered ?? failure;
    if (refused !== undefined && unanswered === undefined) return refused;
    if (refused !== undefined || endMs - clock.monotonicMs() <= RETRY_MS) throw unanswered;
    await firstOf([], clock, random.below(RETRY_MS) + 1);
  }
}

/** Waits for the first of several promises, or for the given time. */
async function firstOf(
  promises: Iterable<Promise<void>>,
  clock: Clock,
  waitMs: number | undefined,
): Promise<void> {
  let timer: Timer | undefined;
  const late = new Promise<void>((resolve) => {
    if (waitMs !== undefined) timer = clock.after(waitMs, resolve);
  });
  await Promise.race([...promises, late]);
  timer?.cancel();
}

/** Reports whether a condition on the last change of a key is false after the transaction. */
function endsItself({ compare, success }: Commit): boolean {
  const puts = new Set<string>();
  const deletes = new Set<string>();
  for (const { requestPut, requestDeleteRange } of success) {
    if (requestPut !== undefined) puts.add(nameOf(requestPut));
    if (requestDeleteRange !== undefined) deletes.add(nameOf(requestDeleteRange));
  }
  return compare.some((condition) => {
    if (condition.target !== CompareTarget.MOD) return false;
    const existed = condition.result === CompareResult.EQUAL && condition.modRevision !== 0;
    return puts.has(nameOf(condition)) || (existed && deletes.has(nameOf(condition)));
  });
}

function valueBytes(operations: readonly RequestOpInit[]): number {
  return operations.reduce((sum, { requestPut: put }) => {
    return sum + ((put instanceof Uint8Array ? put : put?.value)?.length ?? 0);
  }, 0);
}

function nameOf(request: { readonly key?: Uint8Array | undefined } | Uint8Array): string {
  return request instanceof Uint8Array ? "" : Buffer.from(request.key ?? []).toString("latin1");
}
