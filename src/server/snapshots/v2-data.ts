// Detects application keys in the v2 store of etcd 3.5 or earlier.
//
// Quorate does not serve the v2 API, and its first Raft snapshot would discard those keys. Like
// etcd 3.6, it fails at startup if it finds any. The keys are not in the database, only in the
// newest `.snap` file and in the log entries after it.

import { KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import { listV2Keys } from "../../storage/snapshot/v2-store.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { EntryType } from "../../wire/generated/messages/raft.ts";
import { decodeLegacyRequest } from "../../wire/legacy-request.ts";
import type { MemberOptions } from "../options.ts";

/** The directory of the v2 store that the API exposed as /v2/keys. */
const KEYS_DIRECTORY = "/1";
const EXAMPLE_COUNT = 3;

export class V2DataError extends Error {
  override readonly name: string = "V2DataError";
  readonly problem: string;
  readonly advice: string =
    "keep running etcd until the applications that use these keys have moved to the v3 API " +
    "(Patroni: the etcd3 section); to discard the keys, start with " +
    "--v2-deprecation=write-only-skip-check";

  constructor(keys: readonly string[]) {
    super();
    const examples = keys.slice(0, EXAMPLE_COUNT).map((key) => JSON.stringify(key));
    if (keys.length > EXAMPLE_COUNT) examples.push("...");
    // The first clause matches etcd 3.6's error message.
    this.problem =
      "detected disallowed custom content in v2store: Quorate does not serve the v2 API, so " +
      `${keys.length} v2 ${keys.length === 1 ? "key" : "keys"} would be lost (${examples.join(", ")})`;
    this.message = `${this.problem}; ${this.advice}`;
  }
}

/** @throws V2DataError if there are keys, unless the operator has chosen to discard them */
export function checkV2Keys(
  keys: readonly string[],
  {
    log,
    options,
  }: { readonly log: Logger; readonly options: Pick<MemberOptions, "discardsV2Data"> },
): void {
  if (keys.length === 0) return;
  if (!options.discardsV2Data) throw new V2DataError(keys);
  log.warn("discarding the keys of the v2 store", { keys: keys.length });
}

/**
 * Returns the v2 keys, sorted. `dump` is the data of the newest `.snap` file, and `entries` are the
 * log entries after that snapshot. Compare-and-swap conditions and TTLs are not evaluated, so the
 * result can include keys that no longer exist.
 */
export function findV2Keys(dump: Uint8Array | undefined, entries: readonly WalEntry[]): string[] {
  const paths = new KeyedSet(dump === undefined ? [] : listV2Keys(dump));
  for (const { type, data } of entries) {
    const request = type === EntryType.EntryNormal ? decodeLegacyRequest(data) : undefined;
    if (request === undefined) continue;
    const { method, path } = request;
    if (method === "PUT" || method === "POST") paths.add(path);
    else if (method === "DELETE" && (!paths.delete(path) || request.isRecursive)) {
      // The path may be a directory, so delete everything under it too.
      for (const other of paths) if (other.startsWith(`${path}/`)) paths.delete(other);
    }
  }
  return [...paths]
    .filter((path) => path.startsWith(`${KEYS_DIRECTORY}/`))
    .map((path) => path.slice(KEYS_DIRECTORY.length))
    .sort();
}
