// The requests of the key browser. Keys are strings with one character per byte.
//
// Browsing uses serializable reads so that it works without a quorum. Each write is a transaction
// that compares the key's mod revision, so the console never overwrites a change that the operator
// has not seen.

import { signal } from "@preact/signals";
import type { EnclosingSamples, HistorySource } from "../../client/history.ts";
import {
  CorruptedReadError,
  checksumOf,
  type KeyVersion,
  type RevertStore,
} from "../../client/revert.ts";
import type { ChangeList } from "../../client/revert-time.ts";
import { type PageSource, readPages } from "../../client/rpc/pager.ts";
import type { GuardedWrite } from "../../client/write-batcher.ts";
import { newResponseHeader } from "../../wire/generated/codecs/rpc.ts";
import type { RangeRequestInit } from "../../wire/generated/codecs/rpc-kv.ts";
import { type KeyRange, prefixRange, readableParts } from "../access.ts";
import { prefixEnd } from "../key-tree.ts";
import {
  type ChangesResponse,
  decodeBytes,
  decodeKey,
  type Int64,
  type KeyValue,
  type RangeResponse,
  toNumber,
} from "../messages.ts";
import { ResponseTooLargeError } from "../response-text.ts";
import { byteString, bytesOf } from "../value-text.ts";
import { ApiError, call, longCall } from "./api.ts";
import { access } from "./permissions.ts";

/** Counts the page's own writes, so that its views reload after each. */
export const ownWriteCount = signal(0);

/** Returns the parts of a range that the user may read, or all of it if that is unknown. */
export function permittedParts(range: KeyRange): KeyRange[] {
  const current = access.peek();
  return current === undefined ? [range] : readableParts(current, range);
}

/** Reads up to `limit` key names in `[from, end)`, omitting those that the user may not read. */
export async function readKeys(from: string, end: string, limit: number): Promise<string[]> {
  const names: string[] = [];
  for (const { key, rangeEnd } of permittedParts({ key: from || "\0", rangeEnd: end })) {
    const { kvs = [] } = await call<RangeResponse>("kv/range", {
      key: btoa(key),
      range_end: btoa(rangeEnd),
      limit: limit - names.length,
      keys_only: true,
      serializable: true,
    });
    for (const { key } of kvs) names.push(decodeKey(key));
    if (names.length === limit) break;
  }
  return names;
}

/** A write was rejected because the key is no longer as the operator saw it. */
export class ConflictError extends Error {
  /** Undefined if the key does not exist. */
  readonly current: KeyValue | undefined;

  constructor(expected: KeyValue | undefined, current: KeyValue | undefined) {
    const change = current === undefined ? "was deleted" : "has changed";
    super(
      expected === undefined
        ? "This write was rejected because the key already exists."
        : `This write was rejected because the key ${change} since revision ${expected.mod_revision}.`,
    );
    this.current = current;
  }
}

interface GuardedOperation {
  readonly op: object;
  readonly expected: KeyValue | undefined;
  /**
   * Reports whether the key is as `op` would leave it. That counts as a success, because this may
   * be the retry of a write whose response was lost.
   */
  readonly isDone: (current: KeyValue | undefined) => boolean;
}

interface GuardedResponse {
  readonly succeeded?: boolean;
  readonly responses: readonly { readonly response_range?: RangeResponse }[];
}

async function writeIfUnchanged(key: string, write: GuardedOperation): Promise<void> {
  const { op, expected, isDone } = write;
  try {
    const { succeeded, responses } = await call<GuardedResponse>("kv/txn", {
      compare: [{ key: btoa(key), target: "MOD", mod_revision: expected?.mod_revision ?? "0" }],
      success: [op],
      failure: [{ request_range: { key: btoa(key) } }],
    });
    const current = responses[0]?.response_range?.kvs?.[0];
    if (!succeeded && !isDone(current)) throw new ConflictError(expected, current);
  } catch (error) {
    if (!(error instanceof ApiError && error.isOutcomeUnknown)) throw error;
    throw new Error(`${error.message} The write may have been stored. It is safe to try again.`);
  } finally {
    ownWriteCount.value++;
  }
}

interface Put {
  /** In base64. */
  readonly value: string;
  /** If undefined, the key must not exist. */
  readonly expected: KeyValue | undefined;
  /** The lease for a key that does not exist. An existing key keeps its lease. */
  readonly lease?: string | undefined;
}

/** @throws ConflictError if the key has changed since `expected` was read */
export function putKey(key: string, { value, expected, lease }: Put): Promise<void> {
  const attachment = expected === undefined ? { lease } : { ignore_lease: true };
  return writeIfUnchanged(key, {
    op: { request_put: { key: btoa(key), value, ...attachment } },
    expected,
    isDone: (current) =>
      current !== undefined &&
      (current.value ?? "") === value &&
      current.lease === (expected === undefined ? lease : expected.lease),
  });
}

/**
 * Writes back an old version of a key, as `putKey` does. The member returns old values without
 * verifying them, so the value is first compared with its checksum.
 *
 * @param revision the revision at which `version` was read
 */
export async function restoreVersion(
  version: KeyValue,
  revision: number,
  put: Omit<Put, "value">,
): Promise<void> {
  const checksum = await rangeChecksum({ key: version.key, revision });
  if (checksum !== checksumOf(keyVersionOf(version))) throw new CorruptedReadError();
  await putKey(decodeKey(version.key), { ...put, value: version.value ?? "" });
}

async function rangeChecksum(request: object, abort?: AbortSignal): Promise<number> {
  const response = await longCall<{ checksum?: number }>("admin/range-checksum", request, abort);
  return response.checksum ?? 0;
}

function keyVersionOf({ key, value = "", lease = "0", mod_revision }: KeyValue): KeyVersion {
  const modRevision = toNumber(mod_revision);
  return { key: decodeKey(key), value: atob(value), lease: BigInt(lease), modRevision };
}

/** @throws ConflictError if the key has changed since `expected` was read */
export function deleteKey(key: string, expected: KeyValue): Promise<void> {
  const op = { request_delete_range: { key: btoa(key) } };
  return writeIfUnchanged(key, { op, expected, isDone: (current) => current === undefined });
}

/** Bounds a page in which the values are much larger than in the previous one. */
const MAX_REVERT_PAGE_KEYS = 200;

/** Reads one page for client/rpc/pager.ts. It has fewer keys if all of them would be too large. */
async function readPage(
  request: RangeRequestInit,
  abort: AbortSignal,
): ReturnType<PageSource["range"]> {
  const { revision, limit = 1 } = request;
  const [key, rangeEnd] = [btoa(byteString(request.key!)), btoa(byteString(request.rangeEnd!))];
  try {
    const body = { key, range_end: rangeEnd, revision, limit };
    const {
      header,
      kvs = [],
      more = false,
      count,
    } = await call<RangeResponse>("kv/range", body, abort);
    return {
      header: { ...newResponseHeader(), revision: toNumber(header.revision) },
      kvs: kvs.map((kv) => ({
        key: decodeBytes(kv.key),
        value: decodeBytes(kv.value),
        lease: BigInt(kv.lease ?? 0),
        modRevision: toNumber(kv.mod_revision),
        createRevision: toNumber(kv.create_revision),
        version: toNumber(kv.version),
      })),
      more,
      count: toNumber(count),
    };
  } catch (error) {
    if (!(error instanceof ResponseTooLargeError) || limit === 1) throw error;
    return readPage({ ...request, limit: Math.ceil(limit / 8) }, abort);
  }
}

function guardedTxn({ key: name, modRevision, put }: GuardedWrite): object {
  const key = btoa(name);
  const op =
    put === undefined
      ? { request_delete_range: { key } }
      : { request_put: { key, value: btoa(put.value), lease: String(put.lease) } };
  return { compare: [{ key, target: "MOD", mod_revision: modRevision }], success: [op] };
}

interface NestedTxnResponse {
  readonly responses: readonly { readonly response_txn: { readonly succeeded?: boolean } }[];
}

/**
 * Returns the read and write operations that client/revert.ts needs to revert a prefix from the
 * current revision (the "base") to `targetRevision`.
 */
export async function openRevertStore(
  prefix: string,
  targetRevision: number,
  { abort, onRead }: { readonly abort: AbortSignal; readonly onRead: (bytes: number) => void },
): Promise<RevertStore> {
  const key = btoa(prefix || "\0");
  const { header } = await call<RangeResponse>("kv/range", { key, count_only: true }, abort);
  if (targetRevision > toNumber(header.revision)) {
    throw new Error(
      `Revision ${targetRevision} does not exist yet. The latest is ${header.revision}.`,
    );
  }
  async function* readPrefix(revision: number): AsyncGenerator<KeyVersion> {
    const range = { key: bytesOf(prefix || "\0"), rangeEnd: bytesOf(prefixEnd(prefix)), revision };
    const source: PageSource = { range: (request) => readPage(request, abort) };
    const sizes = { firstKeys: 1, maxKeys: MAX_REVERT_PAGE_KEYS };
    for await (const { kvs } of readPages(source, range, sizes)) {
      onRead(kvs.reduce((sum, kv) => sum + kv.key.length + kv.value.length, 0));
      for (const kv of kvs) yield { ...kv, key: byteString(kv.key), value: byteString(kv.value) };
    }
  }
  return {
    readTarget: () => readPrefix(targetRevision),
    targetChecksum: () =>
      rangeChecksum({ key, range_end: btoa(prefixEnd(prefix)), revision: targetRevision }, abort),
    readBase: () => readPrefix(toNumber(header.revision)),
    leaseExists: async (id) =>
      (await call<{ TTL?: Int64 }>("lease/timetolive", { ID: String(id) }, abort)).TTL !== "-1",
    write: async (writes) => {
      const success = writes.map((write) => ({ request_txn: guardedTxn(write) }));
      const { responses } = await call<NestedTxnResponse>("kv/txn", { success }, abort);
      return responses.map(({ response_txn }) => response_txn.succeeded === true);
    },
  };
}

/** Returns the oldest revision that can still be read. */
export async function oldestRevision(prefix: string, abort: AbortSignal): Promise<number> {
  const request = { key: btoa(prefixRange(prefix).key), limit: 1 };
  return toNumber((await call<ChangesResponse>("admin/changes", request, abort)).compact_revision);
}

/** Lists the latest changes under a prefix, up to `revision`. */
export async function listChanges(
  prefix: string,
  revision: number,
  abort: AbortSignal,
): Promise<ChangeList> {
  const request = { key: btoa(prefix || "\0"), range_end: btoa(prefixEnd(prefix)), revision };
  const response = await call<ChangesResponse>("admin/changes", request, abort);
  const changes = (response.changes ?? []).map((change) => ({
    revision: toNumber(change.revision),
    puts: toNumber(change.puts),
    deletes: toNumber(change.deletes),
    firstKey: decodeKey(change.first_key),
  }));
  const compactRevision = toNumber(response.compact_revision);
  return { changes, more: response.more === true, compactRevision };
}

/** Returns the operations that client/history.ts needs. */
export function historySource(name: string, abort: AbortSignal): HistorySource<KeyValue> {
  const request = { key: btoa(name), serializable: true };
  const deletions = (revision: number) => {
    const body = { ...request, revision, limit: 1, deletes_only: true };
    return call<ChangesResponse>("admin/changes", body, abort);
  };
  return {
    read: async (revision) =>
      (await call<RangeResponse>("kv/range", { ...request, revision }, abort)).kvs?.[0],
    modRevisionOf: (kv) => toNumber(kv.mod_revision),
    sizeOf: (kv) => kv.value?.length ?? 0,
    lastDeletion: async (upTo) => toNumber((await deletions(upTo)).changes?.[0]?.revision),
    compactRevision: async () => toNumber((await deletions(/* revision */ 0)).compact_revision),
  };
}

/** Calls `Admin.RevisionAt`. */
export async function revisionAt(
  request: { readonly revision: number } | { readonly age_ms: number },
  abort: AbortSignal,
): Promise<EnclosingSamples & { readonly unixMs: number; readonly nowUnixMs: number }> {
  const response = await call<Record<string, Int64>>("admin/revision-at", request, abort);
  return {
    unixMs: toNumber(response["unix_ms"]),
    revision: toNumber(response["revision"]),
    sampleUnixMs: toNumber(response["sample_unix_ms"]),
    nextRevision: toNumber(response["next_revision"]),
    nextSampleUnixMs: toNumber(response["next_sample_unix_ms"]),
    nowUnixMs: toNumber(response["now_unix_ms"]),
  };
}
