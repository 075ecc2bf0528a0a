// Hooks that poll the API. Polling pauses while the tab is hidden or a login is pending, and backs
// off exponentially after errors. While requests fail, the last good response is kept, so that it
// can be shown as outdated. It is dropped if the user changes, or is no longer allowed to see it.

import { useEffect, useRef, useState } from "preact/hooks";
import type { MemberResult } from "../cluster-stats.ts";
import { type HealthReport, type MemberHealth, memberName } from "../messages.ts";
import {
  type ApiError,
  call,
  identity,
  loginPrompt,
  NoResponseError,
  PERMISSION_DENIED,
} from "./api.ts";

const MAX_BACKOFF_MS = 30_000;
/** A costly query waits at least this many times as long as it took, to limit the member's load. */
const COSTLY_IDLE_FACTOR = 10;

export interface Query<T> {
  readonly data: T | undefined;
  /** The response before `data`, for computing rates. */
  readonly previous: T | undefined;
  /** When `data` arrived, as a Unix time. */
  readonly updatedMs: number | undefined;
  readonly error: ApiError | undefined;
  readonly refresh: () => void;
}

/** Polls an API method on the member that serves this page. */
export function useQuery<T>(method: string, body: object, intervalMs: number): Query<T> {
  // While a login is pending, only the status query keeps running. It can still succeed: a member
  // without a leader cannot process logins, so it reports its status to unauthenticated clients.
  const isPaused = loginPrompt.value !== "none" && method !== "admin/status";
  const id = JSON.stringify([method, body]);
  return usePolling((abort) => call<T>(method, body, abort), { id, intervalMs, isPaused });
}

/**
 * Polls an Admin method once per member, through the member that serves this page. The results are
 * in the order of `health.members`. The query as a whole fails only if the serving member
 * (`health.reporter_id`) does not respond or denies permission, because that affects all results.
 */
export function useMemberQuery<T>(
  health: HealthReport,
  { method, body, intervalMs }: { method: string; body?: object; intervalMs: number },
): Query<MemberResult<T>[]> {
  const load: Load<MemberResult<T>[]> = async (abort, preview) => {
    const members = health.members ?? [];
    const results = members.map(
      (target): MemberResult<T> => ({
        member: memberName(target),
        data: undefined,
        error: target.reachable ? "Waiting for its response…" : "It is unreachable.",
      }),
    );
    let ownError: ApiError | undefined;
    const ask = async ({ id, reachable }: MemberHealth, at: number): Promise<void> => {
      if (!reachable) return;
      const { member } = results[at]!;
      try {
        results[at] = { member, data: await call<T>(method, { ...body, member_id: id }, abort) };
        // A member that hangs must not hold up the others.
        preview([...results]);
      } catch (error) {
        if (id === health.reporter_id) ownError = error as ApiError;
        results[at] = { member, data: undefined, error: (error as ApiError).message };
      }
    };
    await Promise.all(members.map(ask));
    const isCommon =
      results.every(({ data }) => data === undefined) &&
      (ownError instanceof NoResponseError || ownError?.code === PERMISSION_DENIED);
    if (isCommon) throw ownError;
    return results;
  };
  const id = JSON.stringify([method, body]);
  return usePolling(load, { id, intervalMs });
}

interface PollingOptions {
  /** Identifies the request. When it changes, the previous data is discarded. */
  readonly id: string;
  readonly intervalMs: number;
  /** Default: true while a login is pending. */
  readonly isPaused?: boolean;
  /** Set this if one load can take many requests. */
  readonly isCostly?: boolean;
  /** When this changes, the data is reloaded immediately. */
  readonly version?: unknown;
}

/** `preview` shows an incomplete result until the first complete one has arrived. */
type Load<T> = (abort: AbortSignal, preview: (data: T) => void) => Promise<T>;

export function usePolling<T>(load: Load<T>, options: PollingOptions): Query<T> {
  const { intervalMs, isPaused = loginPrompt.value !== "none", isCostly, version } = options;
  const id = identity.value + options.id;
  const [state, setState] = useState<{
    id: string;
    data?: T | undefined;
    previous?: T | undefined;
    updatedMs?: number;
    error?: ApiError;
  }>({
    id,
  });
  const [refreshCount, setRefreshCount] = useState(0);
  const latestLoad = useRef(load);
  latestLoad.current = load;
  useEffect(() => {
    if (isPaused) return undefined;
    const controller = new AbortController();
    let timer = 0;
    let delayMs = intervalMs;
    let isLoading = false;
    const preview = (data: T): void => {
      if (controller.signal.aborted) return;
      setState((old) => (old.id === id && old.updatedMs !== undefined ? old : { id, data }));
    };
    const poll = async (): Promise<void> => {
      window.clearTimeout(timer);
      if (isLoading || document.hidden) return;
      isLoading = true;
      try {
        const beganMs = Date.now();
        const data = await latestLoad.current(controller.signal, preview);
        if (controller.signal.aborted) return;
        const updatedMs = Date.now();
        setState((old) => ({
          id,
          data,
          updatedMs,
          previous: old.id === id && old.updatedMs !== undefined ? old.data : undefined,
        }));
        delayMs = Math.max(intervalMs, isCostly ? COSTLY_IDLE_FACTOR * (updatedMs - beganMs) : 0);
      } catch (caught) {
        if (controller.signal.aborted) return;
        const error = caught as ApiError;
        const keepsData = error.code !== PERMISSION_DENIED;
        setState((old) => ({ ...(old.id === id && keepsData ? old : { id }), error }));
        delayMs = Math.max(intervalMs, Math.min(delayMs * 2, MAX_BACKOFF_MS));
      }
      isLoading = false;
      timer = window.setTimeout(poll, delayMs);
    };
    document.addEventListener("visibilitychange", () => void poll(), { signal: controller.signal });
    void poll();
    return () => {
      controller.abort();
      window.clearTimeout(timer);
    };
  }, [id, intervalMs, isPaused, refreshCount, version, loginPrompt.value]);
  const { data, previous, updatedMs, error } = state.id === id ? state : {};
  return { data, previous, updatedMs, error, refresh: () => setRefreshCount((count) => count + 1) };
}
