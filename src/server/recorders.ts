// What the core records for the additions: its events, and what its clients do. The core never
// reads any of it back, so a recorder cannot affect a response.
//
// Handlers and admission control hold the recorders themselves, so a request costs one direct call
// and no dispatch. The other connections to the additions are in member/hooks.ts.

import { latin1, latin1Bytes } from "../base/latin1.ts";
import type { ConfChangeOutcome } from "../state/state.ts";
import type { WatchStream } from "../state/watch/watcher.ts";
import type { RangeView } from "../wire/kv-requests.ts";
import type { ClientInfo } from "../wire/rpc.ts";

/** Longer keys are truncated in reports. */
const MAX_KEY_BYTES = 256;

export interface Recorders {
  readonly events: EventRecorder;
  readonly clients: ClientCounter;
  readonly activity: ActivityRecorder;
}

/** Records what an operator may want to look up later. */
export interface EventRecorder {
  record(
    kind: "disk-hang" | "election" | "maintenance",
    text: string,
    options?: { readonly failed?: boolean },
  ): void;
  leaderChanged(leaderId: bigint, term: number): void;
  compacted(revision: number): void;
  membershipChanged(outcome: ConfChangeOutcome): void;
}

/** Counts each client's requests. Called for every request. */
export interface ClientCounter {
  recordWrite(
    client: ClientInfo,
    user: string,
    kind: WriteKind,
    bytes: number,
    nowMs: number,
  ): void;
  recordRejectedWrite(client: ClientInfo, user: string, nowMs: number): void;
  beginRead(client: ClientInfo, user: string): void;
  /** Adds the response to this connection's last `beginRead`. */
  addResponse(client: ClientInfo, keys: number, bytes: number): void;
}

/** Records the requests that may be slow or expensive, and the open Watch calls. */
export interface ActivityRecorder {
  /** Takes the place of `ClientCounter.addResponse`. */
  finishRead(client: ClientInfo, read: CompletedRequest): void;
  recordSlowWrite(client: ClientInfo, write: CompletedRequest): void;
  readonly watchCalls: Pick<Set<WatchingCall>, "add" | "delete">;
}

export const WriteKind = { Put: 0, Txn: 1, Delete: 2, Lease: 3 } as const;
export type WriteKind = (typeof WriteKind)[keyof typeof WriteKind];

/** The bounds of a range, with one character per byte. */
export interface KeyBounds {
  readonly key: string;
  readonly rangeEnd: string;
}

/** Converts a key with one character per byte to the form in which reports show it. */
export function reportedKey(key: string): Uint8Array {
  return new Uint8Array(latin1Bytes(key.slice(0, MAX_KEY_BYTES)));
}

/** Copies the bounds of a range request out of the connection's read buffer. */
export function copyBounds(bytes: Uint8Array, view: RangeView): KeyBounds {
  const copy = (start: number, end: number): string =>
    latin1(bytes, start, Math.min(end, start + MAX_KEY_BYTES));
  return {
    key: copy(view.keyStart, view.keyEnd),
    rangeEnd: copy(view.rangeEndStart, view.rangeEndEnd),
  };
}

export interface CompletedRequest {
  /** The full path, such as "/etcdserverpb.KV/Range". */
  readonly method: string;
  readonly bounds?: KeyBounds | undefined;
  /** The number of keys in the response; 0 if unknown. */
  readonly keys: number;
  /** The size of the response for a read, and of the request for a write. */
  readonly bytes: number;
  readonly durationMs: number;
}

/** An open Watch call. */
export interface WatchingCall {
  readonly clientInfo: ClientInfo;
  readonly username: string;
  readonly stream: Pick<WatchStream, "watchers" | "unsyncedCount" | "sink">;
}
