// Continuous backup of a `TestCluster` to a shared destination, and a model of its history.
// The model is built from watch events and responses, so it does not depend on the archive's code.

import assert from "node:assert/strict";
import {
  type ArchiveSource,
  type RestoreTarget,
  readCatalog,
  selectTimeline,
} from "../../../src/additions/backup/archive-catalog.ts";
import type { BackupStore } from "../../../src/additions/backup/backup-store.ts";
import { type RecoveryDeps, recover } from "../../../src/additions/backup/restore.ts";
import type { FullMember } from "../../../src/additions/member.ts";
import type { Done, Io } from "../../../src/io/io.ts";
import { MemoryDisk } from "../../../src/io/memory-disk.ts";
import { SystemClock } from "../../../src/io/system-clock.ts";
import { RangeResult, range } from "../../../src/state/range/range.ts";
import type { State } from "../../../src/state/state.ts";
import {
  decodeKeyValue,
  EventType,
  type KeyValue,
} from "../../../src/wire/generated/messages/kv.ts";
import { encodeRangeRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { decodeWatchResponse } from "../../../src/wire/generated/messages/rpc-watch.ts";
import { RangeView, viewRange } from "../../../src/wire/kv-requests.ts";
import { FakeWatchSink } from "../../support/watch-sink.ts";
import type { HostDeps, SimNode } from "../cluster/sim-node.ts";
import { SimRandom } from "../sim-random.ts";
import type { TestCluster } from "../test-cluster.ts";
import type { Feature } from "./feature.ts";

export const CONTINUOUS_BACKUP = {
  directory: "s3://bucket",
  intervalMs: 3_600_000,
  keepCount: 0,
  isContinuous: true,
} as const;

/** A bucket. While it is "lossy", requests take effect but report a failure. */
export class SimBucket implements ArchiveSource {
  readonly files: Map<string, Uint8Array> = new Map();
  status: "up" | "down" | "lossy" | "hanging" = "up";
  /** Decides whether a request fails although the bucket is up. */
  shouldFail: (operation: keyof BackupStore, path: string) => boolean = () => false;
  /** The requests that S3 would bill, if every file fits in one part. */
  requestCounts = { list: 0, put: 0, remove: 0 };

  async list(directory: string): Promise<string[]> {
    return this.#names(directory);
  }

  async *read(path: string): AsyncIterable<Uint8Array> {
    yield this.files.get(path) ?? assert.fail("no such file");
  }

  storeFor({ clock, disk, random }: Io): BackupStore {
    const latency = random.fork("bucket");
    const request = (effect: () => void, done: Done): void => {
      clock.after(1 + latency.below(200), () => {
        const { status } = this;
        if (status === "hanging") return request(effect, done);
        if (status !== "down") effect();
        clock.after(latency.below(200), () => done(status === "up" ? null : new Error("outage")));
      });
    };
    const put: BackupStore["put"] = (path, chunks, done) => {
      this.requestCounts.put++;
      request(() => this.files.set(path, Buffer.concat(chunks)), done);
    };
    const rejects = (
      operation: keyof BackupStore,
      path: string,
      done: (error: Error) => void,
    ): boolean => {
      const fails = this.shouldFail(operation, path);
      if (fails) clock.after(1, () => done(new Error("access denied")));
      return fails;
    };
    return {
      put(path, chunks, done) {
        if (!rejects("put", path, done)) put(path, chunks, done);
      },
      putFile(path, localPath, done) {
        if (rejects("putFile", path, done)) return;
        const file = disk.open(localPath, { mode: "read" });
        const bytes = new Uint8Array(file.sizeBytes());
        file.read(bytes, 0);
        file.close();
        put(path, [bytes], done);
      },
      list: (directory, { after = "", limit }, done) => {
        if (rejects("list", directory, done)) return;
        let names: string[];
        this.requestCounts.list++;
        request(
          () => (names = this.#names(directory).filter((name) => name > after)),
          (error) => done(error ?? names.slice(0, limit)),
        );
      },
      remove: (paths, done) => {
        if (paths.some((path) => rejects("remove", path, done))) return;
        this.requestCounts.remove += paths.length;
        request(() => {
          for (const path of paths) this.files.delete(path);
        }, done);
      },
    };
  }

  #names(directory: string): string[] {
    const prefix = directory === "" ? "" : `${directory}/`;
    const paths = [...this.files.keys()].filter((path) => path.startsWith(prefix));
    return [...new Set(paths.map((path) => path.slice(prefix.length).split("/")[0]!))].sort();
  }
}

interface Revision {
  /** When the first member reported the revision. */
  readonly unixMs: number;
  /** By key; undefined for a deletion. */
  readonly changes: Map<string, string | undefined>;
}

export class ArchiveFeature implements Feature {
  readonly bucket: SimBucket = new SimBucket();
  readonly history: Map<number, Revision> = new Map();
  /** The files that restores have reported as unusable. */
  readonly badFiles: Set<string> = new Set();
  readonly #cluster: TestCluster;

  constructor(cluster: TestCluster) {
    this.#cluster = cluster;
  }

  setUp(): void {
    this.awaitArchived();
  }

  depsFor(_: SimNode, io: Io): Partial<HostDeps> {
    return { backupStore: this.bucket.storeFor(io) };
  }

  opened(node: SimNode): void {
    const member = node.member!;
    const { history } = this;
    const sink = new FakeWatchSink((response) => {
      for (const { type, kv } of decodeWatchResponse(response).events) {
        const unixMs = member.clock.wallMs();
        const revision = history.get(kv!.modRevision) ?? { unixMs, changes: new Map() };
        revision.changes.set(text(kv!.key), type === EventType.PUT ? describe(kv!) : undefined);
        history.set(kv!.modRevision, revision);
      }
    });
    const all = { from: "", to: undefined, flags: 0, startRevision: 0, id: 0n };
    member.watch.create(
      member.watch.openStream(sink, () => {}),
      all,
    );
  }

  /** Waits until every running member has archived all changes made before this call. */
  awaitArchived(): void {
    const { world } = this.#cluster;
    const startMs = world.nowMs;
    const isArchived = ({ additions: { backups }, mvcc }: FullMember): boolean => {
      const { ageMs, revision } = backups!.health().archive!;
      return ageMs >= 0 && ageMs < world.nowMs - startMs && revision === mvcc.currentRevision;
    };
    do {
      assert.ok(world.nowMs - startMs < 900_000, "the archive has not caught up");
      world.runFor(500);
    } while (!this.#cluster.running.every(isArchived));
  }

  /** Returns the model's keys at a revision. */
  keysAt(revision: number): Map<string, string> {
    const keys = new Map<string, string>();
    for (let at = 2; at <= revision; at++) {
      const { changes } = this.history.get(at) ?? assert.fail(`no watcher saw revision ${at}`);
      for (const [key, value] of changes) {
        if (value === undefined) keys.delete(key);
        else keys.set(key, value);
      }
    }
    return keys;
  }

  recoveryDeps(): RecoveryDeps {
    const disk = new MemoryDisk();
    disk.makeDirectory("/scratch");
    return {
      source: this.bucket,
      disk,
      clock: new SystemClock(),
      random: new SimRandom(1),
      scratchDir: "/scratch",
      onBadFile: (path) => void this.badFiles.add(path),
    };
  }

  /** Restores a point, checks its keys against the model, and returns its revision. */
  async restore(target?: RestoreTarget, check?: (state: State) => void): Promise<number> {
    const timeline = selectTimeline(await readCatalog(this.bucket), undefined, target);
    const replayer = await recover(this.recoveryDeps(), timeline, target);
    const { revision, state } = replayer;
    try {
      if (target !== undefined && "revision" in target) assert.equal(revision, target.revision);
      assert.deepEqual(keysOf(state), this.keysAt(revision));
      check?.(state);
    } finally {
      // An open database would keep the process alive after a failed assertion.
      await replayer.close();
    }
    return revision;
  }
}

export function keysOf({ mvcc }: State): Map<string, string> {
  const request = encodeRangeRequest({ key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0) });
  const [view, result] = [new RangeView(), new RangeResult()];
  viewRange(request, 0, request.length, view);
  assert.equal(range(mvcc, request, view, result), null);
  const kvs = result.kvs.views().map((bytes) => decodeKeyValue(bytes));
  return new Map(kvs.map((kv) => [text(kv.key), describe(kv)]));
}

export function describe({ value, createRevision, modRevision, version, lease }: KeyValue): string {
  return `${text(value)} ${createRevision} ${modRevision} ${version} ${lease}`;
}

function text(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString();
}
