// The scratch database in which a recovery takes place.

import type { Disk } from "../io/io.ts";
import { finish, type Task, waitFor, withCleanup } from "../io/task.ts";
import { loadState, type OfflineDeps, openOffline } from "../server/offline.ts";
import type { State } from "../state/state.ts";
import type { Backend } from "../storage/backend.ts";
import { View } from "../storage/bolt/db.ts";
import { encodeMetaPage, type Meta } from "../storage/bolt/meta.ts";
import { fallbackMeta } from "../storage/checksum.ts";
import { Bucket, MetaKey, readRevision } from "../storage/schema.ts";
import { decodeKeyValue, type KeyValue } from "../wire/generated/codecs/kv.ts";

const COPY_BYTES = 1024 * 1024;

/** An open database, and its state. */
export interface Scratch {
  readonly path: string;
  readonly backend: Backend;
  readonly state: State;
}

/** Opens or creates a database for the duration of `use`, which must commit its changes. */
export function* withBackend<Result>(
  deps: OfflineDeps,
  path: string,
  use: (backend: Backend) => Task<Result>,
): Task<Result> {
  const { backend, run, close } = yield* openOffline(deps, path);
  return yield* withCleanup(run(use(backend)), close());
}

/** Like `withBackend`, but also loads the state. */
export function withScratch<Result>(
  deps: OfflineDeps,
  path: string,
  use: (scratch: Scratch) => Task<Result>,
): Task<Result> {
  return withBackend(deps, path, function* (backend) {
    return yield* use({ path, backend, state: yield* loadState(deps, backend) });
  });
}

export function* commit(backend: Backend): Task {
  // The backend commits records only at the end of an entry.
  backend.resetApplied(backend.appliedIndex, backend.term);
  yield* waitFor((resume) => backend.commit(resume));
}

/**
 * Copies a file durably. With `meta`, it points both meta pages of the copy at that commit.
 * Otherwise it leaves holes for zeros, because most of a small member's WAL segment is unused.
 */
export function* copyFile(
  disk: Disk,
  from: string,
  to: string,
  { meta, onCopied }: { readonly meta?: Meta; readonly onCopied?: (bytes: number) => void },
): Task {
  const source = disk.open(from, { mode: "read" });
  try {
    const target = disk.open(to, { mode: "create" });
    try {
      const sizeBytes = meta ? meta.pageCount * meta.pageSize : source.sizeBytes();
      const buffer = new Uint8Array(Math.min(COPY_BYTES, sizeBytes));
      const zeros = Buffer.alloc(buffer.length);
      target.truncate(sizeBytes);
      for (let at = 0; at < sizeBytes; at += buffer.length) {
        const chunk = buffer.subarray(0, source.read(buffer, at));
        if (meta || !zeros.subarray(0, chunk.length).equals(chunk))
          yield* finish((done) => target.write(chunk, at, done));
        onCopied?.(chunk.length);
      }
      for (const page of meta ? [meta, fallbackMeta(View.open(source, meta))] : []) {
        target.writeBlocking(encodeMetaPage(page), (page.txid % 2) * page.pageSize);
      }
      yield* finish((done) => target.sync(done));
    } finally {
      target.close();
    }
  } finally {
    source.close();
  }
}

/** Returns the current record of a key, given its slot in the index. */
export function recordOf(
  { state: { mvcc }, backend }: Scratch,
  slot: number,
): KeyValue | undefined {
  if (!mvcc.findRecordOf(slot, mvcc.readRevision)) return undefined;
  return decodeKeyValue(backend.foundBytes, backend.foundStart, backend.foundEnd);
}

/** Returns the slots of the keys from `from` to `to`, which is exclusive, or to the end. */
export function liveSlots({ mvcc: { index } }: State, from: string, to?: string): Uint32Array {
  const slots = new Uint32Array(to !== undefined && to <= from ? 0 : index.countLive(from, to));
  return slots.subarray(0, slots.length && index.collectLive(from, to, slots, slots.length));
}

/** Returns the revision at which a member would start. All changes must be committed. */
export function currentRevision(backend: Backend): number {
  const compacted = backend.get(Bucket.meta, MetaKey.scheduledCompactRev);
  return Math.max(1, backend.lastRevision, compacted ? readRevision(compacted).main : 0);
}
