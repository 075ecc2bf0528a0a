// Commits transactions. If the outcome is unknown, for instance because the leader has changed, it
// sends the transaction again, provided that its own writes make its conditions false: whichever
// copy arrives first is applied then, and no other.

import type { Clock, Timer } from "../io/io.ts";
import { CONTEXT_DEADLINE_EXCEEDED, Unreachable } from "../net/grpc/client-errors.ts";
import {
  type CompareInit,
  CompareResult,
  CompareTarget,
  type RequestOpInit,
  type TxnResponse,
} from "../wire/generated/messages/rpc-txn.ts";
import { Code, RpcError } from "../wire/status.ts";
import type { CallEngine, CallOptions } from "./call-engine.ts";
import { Kv } from "./kv.ts";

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
 * leader to which its member has passed it on. Later copies wait twice as long each.
 */
const COPY_MS = 2_000;

/**
 * Commits a transaction. @throws RpcError when it failed, and also when its conditions are false
 * after an attempt without a response: it may have been that attempt that made them false
 */
export async function commitOnce(
  caller: CallEngine,
  commit: Commit,
  options: CallOptions,
): Promise<TxnResponse> {
  const kv = new Kv(caller);
  if (!endsItself(commit)) return kv.txn(commit, options);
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
  for (let waitMs = COPY_MS; ; waitMs *= 2) {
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

function nameOf(request: { readonly key?: Uint8Array | undefined } | Uint8Array): string {
  return request instanceof Uint8Array ? "" : Buffer.from(request.key ?? []).toString("latin1");
}
