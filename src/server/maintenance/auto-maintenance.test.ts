import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { runTask } from "../../../test/support/run-task.ts";
import { type Fields, silentLogger } from "../../base/log.ts";
import type { AutoMaintenanceMode } from "../../config/flags.ts";
import type { PeerResponse } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { TaskScope, waitFor } from "../../io/task.ts";
import type { MemberRecord } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import {
  encodeRetentionResponse,
  type RetentionResponse,
} from "../../wire/generated/messages/peer.ts";
import {
  AutoMaintenance,
  type PeerRetentionNeeds,
  queryRetention,
  retentionResponse,
  type TrackedInputs,
  WriteRate,
} from "./auto-maintenance.ts";
import type { PolicyInputs } from "./policy.ts";
import { RecentReaders } from "./recent-readers.ts";

const MB = 1 << 20;
const full: Omit<PolicyInputs, keyof TrackedInputs> = {
  fileBytes: 81 * MB,
  inUseBytes: 80 * MB,
  quotaBytes: 100 * MB,
  liveBytes: 7 * MB,
  historyBytes: 73 * MB,
  recordCount: 100,
  currentRevision: 100,
  compactRevision: -1,
  windowRevision: 100,
  historyRecords: 90,
  maxHistoryRecords: Number.POSITIVE_INFINITY,
  isMemoryExhausted: false,
  writtenBytesPerMs: 0,
  lastMinuteBytes: 0,
  watchedRevision: Number.POSITIVE_INFINITY,
  oldestReadRevision: Number.POSITIVE_INFINITY,
  largestPrefixes: () => "",
  isLeader: true,
  isNoSpace: false,
  isNoSpaceLocal: false,
  isCompacting: false,
  isDefragmenting: false,
};

const NO_NEEDS: PeerRetentionNeeds = {
  revision: Number.POSITIVE_INFINITY,
  watched: Number.POSITIVE_INFINITY,
  unknownReason: null,
};
const UNKNOWN_NEEDS_REASON = "member f cannot report which history its watchers need";

/** Runs auto-maintenance on inputs set by the test, and applies its proposals to a small store. */
class Fixture {
  readonly clock = new ManualClock();
  readonly tasks = new TaskScope();
  readonly applied = new AppliedState();
  readonly lines: Fields[] = [];
  readonly auto: AutoMaintenance;
  inputs: Partial<PolicyInputs> = {};
  needs: PeerRetentionNeeds = NO_NEEDS;
  defragmentations = 0;
  defragmentationError: Error | null = null;
  onDefragment: ((done: (error: Error | null) => void) => void) | undefined;
  proposed = 0;

  constructor(mode: AutoMaintenanceMode = "on") {
    for (let i = 0; i < 99; i++) this.applied.put("k", `${i}`);
    const capture = (_message: string, fields: Fields = {}): void => {
      this.lines.push(fields);
    };
    this.auto = new AutoMaintenance({
      clock: this.clock,
      tasks: this.tasks,
      defragmenter: {
        run: () => waitFor((resume) => this.#defragment((error) => resume(error ?? undefined))),
      },
      state: this.applied.state,
      eventLog: { record() {} },
      memberId: 1n,
      mode,
      log: { ...silentLogger, info: capture, warn: capture },
      autoCompaction: undefined,
      isLeader: () => true,
      backend: this.#backend(),
      admission: {
        writeInternal: (field, body, waiter) => {
          this.proposed++;
          const outcome = this.applied.apply(field, body);
          waiter.settle(outcome);
          const after = { compactRevision: 100, inUseBytes: 8 * MB, historyBytes: 0 };
          this.inputs = { ...this.inputs, ...after };
          this.applied.finishCompaction();
        },
      },
      policyInputs: (tracked) => ({ ...full, ...tracked, ...this.inputs }),
      queryPeers: () => waitFor((resume) => resume(this.needs)),
    });
  }

  results(): string[] {
    return this.auto.events.map(({ action, result }) => `${action} ${result}`);
  }

  #defragment(done: (error: Error | null) => void): void {
    this.defragmentations++;
    if (this.onDefragment !== undefined) {
      this.onDefragment(done);
      return;
    }
    if (this.defragmentationError === null) this.inputs = { ...this.inputs, fileBytes: 9 * MB };
    done(this.defragmentationError);
  }

  #backend(): Backend {
    const fixture = this;
    return {
      get sizeBytes() {
        return fixture.inputs.fileBytes ?? full.fileBytes;
      },
      get sizeInUseBytes() {
        return fixture.inputs.inUseBytes ?? full.inUseBytes;
      },
      commit: (done?: () => void) => done?.(),
    } as unknown as Backend;
  }
}

test("compacts, then defragments, and logs each action once with the reclaimed bytes", () => {
  const fixture = new Fixture();
  fixture.auto.check();
  fixture.clock.advance(1000);
  assert.deepEqual(fixture.results(), ["compact done", "defragment done"]);
  assert.deepEqual(
    fixture.lines.map((fields) => fields["reclaimed-bytes"]),
    [72 * MB, 72 * MB],
  );
  assert.equal(fixture.auto.reclaimedBytes.value, 144 * MB);
  assert.equal(fixture.auto.actions.with("compact", "done").value, 1);
  fixture.auto.check();
  fixture.clock.advance(3600_000);
  assert.equal(fixture.auto.events.length, 2, "no further actions");
});

test("an ineffective defragmentation is retried with exponential backoff", () => {
  const fixture = new Fixture();
  fixture.inputs = { fileBytes: 50 * MB, inUseBytes: 10 * MB, historyBytes: 0 };
  fixture.onDefragment = (done) => done(null);
  for (let second = 0; second < 3600; second++) {
    fixture.auto.check();
    fixture.clock.advance(1000);
  }
  assert.ok(fixture.defragmentations >= 5 && fixture.defragmentations <= 9);
});

test("compaction is skipped, with backoff, while a peer cannot report its needs", () => {
  const fixture = new Fixture();
  fixture.needs = { ...NO_NEEDS, unknownReason: UNKNOWN_NEEDS_REASON };
  for (let second = 0; second < 3600; second++) {
    fixture.auto.check();
    fixture.clock.advance(1000);
  }
  assert.equal(fixture.proposed, 0);
  assert.ok(fixture.auto.events.length >= 5 && fixture.auto.events.length <= 9);
  for (const { result } of fixture.auto.events)
    assert.equal(result, `failed: ${UNKNOWN_NEEDS_REASON}`);
});

test("an urgent compaction proceeds even if a peer cannot report its needs", () => {
  const fixture = new Fixture();
  fixture.needs = { ...NO_NEEDS, unknownReason: UNKNOWN_NEEDS_REASON };
  fixture.inputs = { inUseBytes: 97 * MB, windowRevision: 0 };
  fixture.auto.check();
  assert.deepEqual(fixture.results(), ["compact done"]);
});

test("a bloated file is defragmented even if a peer cannot report its needs", () => {
  const fixture = new Fixture();
  fixture.needs = { ...NO_NEEDS, unknownReason: UNKNOWN_NEEDS_REASON };
  fixture.inputs = { fileBytes: 300 * MB };
  fixture.auto.check();
  fixture.clock.advance(1000);
  fixture.auto.check();
  assert.deepEqual(fixture.results().slice(0, 2), [
    `compact failed: ${UNKNOWN_NEEDS_REASON}`,
    "defragment done",
  ]);
});

test("history that another member's clients need is only compacted when it is urgent", () => {
  const fixture = new Fixture();
  fixture.needs = { ...NO_NEEDS, revision: 60 };
  fixture.auto.check();
  assert.equal(fixture.applied.state.mvcc.compactRevision, 60);
  const held = new Fixture();
  held.applied.compact(60);
  held.needs = { ...NO_NEEDS, revision: 60, watched: 70 };
  held.auto.check();
  assert.match(
    held.results()[0] ?? "",
    /clients of another member need the history since revision 60/,
  );
  held.auto.check();
  assert.equal(held.results().length, 1, "not retried immediately");
  held.inputs = { inUseBytes: 97 * MB, compactRevision: 60 };
  held.auto.check();
  assert.equal(held.applied.state.mvcc.compactRevision, 70, "a lagging watcher is still respected");
});

test("if a client compacts first, the failure is not attributed to another member", () => {
  const fixture = new Fixture();
  fixture.applied.compact(100);
  fixture.auto.check();
  assert.match(fixture.results()[0] ?? "", /revision 100 has already been compacted$/);
});

test("during a defragmentation history is still compacted, but nothing else is started", () => {
  const fixture = new Fixture();
  fixture.inputs = { fileBytes: 300 * MB, inUseBytes: 8 * MB, historyBytes: 0 };
  let finishDefragmentation = (): void => {};
  fixture.onDefragment = (done) => {
    finishDefragmentation = () => done(null);
  };
  fixture.auto.check();
  fixture.auto.check();
  assert.equal(fixture.proposed, 0);
  fixture.inputs = { fileBytes: 300 * MB };
  fixture.auto.check();
  assert.deepEqual(fixture.results(), ["compact done"]);
  assert.ok(fixture.auto.isRunning);
  finishDefragmentation();
  assert.deepEqual(fixture.results(), ["compact done", "defragment done"]);
});

test("a defragmentation that fails on a full disk is logged and retried later", () => {
  const fixture = new Fixture();
  fixture.inputs = { fileBytes: 300 * MB, inUseBytes: 8 * MB, historyBytes: 0 };
  fixture.defragmentationError = new Error("ENOSPC");
  fixture.auto.check();
  fixture.clock.advance(1000);
  fixture.auto.check();
  assert.deepEqual(fixture.results(), ["defragment failed: ENOSPC"]);
  fixture.clock.advance(30_000);
  fixture.defragmentationError = null;
  fixture.auto.check();
  assert.equal(fixture.results().at(-1), "defragment done");
});

test("observe mode only logs, once an hour, and off mode does nothing", () => {
  const fixture = new Fixture("observe");
  for (let minute = 0; minute < 90; minute++) {
    fixture.auto.check();
    fixture.clock.advance(60_000);
  }
  assert.deepEqual(fixture.results(), ["compact observed", "compact observed"]);
  assert.equal(fixture.proposed + fixture.defragmentations, 0);
  const off = new Fixture("off");
  off.auto.check();
  assert.deepEqual(off.results(), []);
});

test("a revision that was read is remembered for five minutes", () => {
  const readers = new RecentReaders();
  const oldestAt = (minutes: number, compacted = -1): number =>
    readers.oldest(minutes * 60_000, compacted);
  readers.record(/* revision */ 50, /* nowMs */ 60_000);
  readers.record(70, 61_000);
  assert.equal(oldestAt(6.02), 50);
  readers.record(60, 121_000);
  assert.equal(oldestAt(6.9), 50);
  assert.equal(oldestAt(7.1), 60);
  assert.equal(oldestAt(7.1, 61), Number.POSITIVE_INFINITY, "compacted revisions are ignored");
  assert.equal(oldestAt(9), Number.POSITIVE_INFINITY);
  readers.record(80, 900 * 60_000);
  assert.equal(oldestAt(900), 80);
});

test("the oldest revision of all peers wins, and an unreachable peer blocks compaction for five minutes", () => {
  const clock = new ManualClock();
  const unreachableSinceMs = new Map<bigint, number>();
  const members = [1n, 2n, 3n, 4n].map(
    (id): MemberRecord => ({
      id,
      name: "",
      peerUrls: [`http://${id}`],
      clientUrls: [],
      isLearner: false,
    }),
  );
  const none = Number.POSITIVE_INFINITY;
  const responseOf = (id: number, message: RetentionResponse): PeerResponse => ({
    status: 200,
    headers: { "x-etcd-cluster-id": "c", "x-server-from": `${id}` },
    body: encodeRetentionResponse(message),
  });
  const defaults: Record<string, PeerResponse | PeerError> = {
    "http://2": responseOf(2, retentionResponse({ revision: 40, watched: none })),
    "http://3": responseOf(3, retentionResponse({ revision: 30, watched: 35 })),
    "http://4": responseOf(4, retentionResponse({ revision: none, watched: none })),
  };
  const queryWith = (overrides: Record<string, PeerResponse | PeerError>): PeerRetentionNeeds => {
    const network = {
      request: (
        url: string,
        _request: object,
        done: (response: PeerResponse | PeerError) => void,
      ) => done({ ...defaults, ...overrides }[url]!),
    };
    const query = {
      network,
      members,
      clusterId: 0xcn,
      memberId: 1n,
      timeoutMs: 100,
      clock,
      unreachableSinceMs,
    };
    // The fake network responds synchronously.
    return runTask(queryRetention(query));
  };
  assert.deepEqual(queryWith({}), { revision: 30, watched: 35, unknownReason: null });
  const etcdResponse = { status: 404, headers: {}, body: Buffer.from("404 page not found\n") };
  const valid = responseOf(3, { neededRevision: 1, watchedRevision: 1 });
  const malformed = { ...valid, body: Buffer.from("null") };
  const quarantined = { ...valid, status: 503 };
  const invalid = [
    responseOf(3, { neededRevision: 2 ** 60, watchedRevision: 1 }),
    responseOf(3, { neededRevision: 1, watchedRevision: -2 }),
  ];
  for (const response of [etcdResponse, malformed, quarantined, ...invalid]) {
    assert.match(
      queryWith({ "http://3": response }).unknownReason ?? "",
      /^member 3 cannot report/,
    );
  }
  assert.equal(queryWith({ "http://4": valid }).revision, 30, "the wrong member is ignored");
  assert.equal(queryWith({}).unknownReason, null);
  const paused = { "http://3": new PeerError("timeout", "timed out") };
  for (let minute = 0; minute < 5; minute++) {
    const { revision, unknownReason } = queryWith(paused);
    assert.equal(revision, 40);
    assert.match(unknownReason ?? "", /^member 3 is not responding/, `after ${minute} minutes`);
    clock.advance(60_000);
  }
  assert.deepEqual(queryWith(paused), { revision: 40, watched: none, unknownReason: null });
  assert.equal(queryWith({}).unknownReason, null);
  assert.notEqual(queryWith(paused).unknownReason, null, "a response resets the five minutes");
  members.splice(2, 1);
  queryWith({});
  assert.equal(unreachableSinceMs.size, 0, "a removed member is forgotten");
});

test("the write rate covers the last two seconds and falls to zero after a burst", () => {
  const rate = new WriteRate(2000);
  assert.equal(rate.record(1000, 0), 0);
  assert.equal(rate.record(5000, 10), 0, "too few samples");
  for (let atMs = 100; atMs <= 5000; atMs += 50)
    assert.equal(rate.record(1000 + 7 * atMs, atMs), 7);
  assert.equal(rate.record(36_000, 6000), 3.5, "half of the time nothing was written");
  assert.equal(rate.record(36_000, 16_000), 0);
  assert.equal(rate.record(56_000, 26_000), 2, "after a long gap between samples");
  assert.equal(rate.writtenBytes, 20_000);
  assert.equal(rate.record(20_000, 26_100), 0, "a decrease is not counted");
});
