import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { type Fields, silentLogger } from "../../base/log.ts";
import type { PeerResponse } from "../../io/io.ts";
import type { MemberRecord } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import type { AutoMaintenanceMode } from "../options.ts";
import {
  AutoMaintenance,
  answerNeeds,
  askNeeds,
  type OwnFigures,
  type PeerNeeds,
  WriteRate,
} from "./auto-maintenance.ts";
import type { Figures } from "./policy.ts";
import { RecentReaders } from "./recent-readers.ts";

const MB = 1 << 20;
const full: Omit<Figures, keyof OwnFigures> = {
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
  historyRecordsMax: Number.POSITIVE_INFINITY,
  writtenBytesPerMs: 0,
  minuteBytes: 0,
  watchedRevision: Number.POSITIVE_INFINITY,
  readRevision: Number.POSITIVE_INFINITY,
  fullest: () => "",
  ...{
    isLeader: true,
    isNoSpace: false,
    isNoSpaceMine: false,
  },
  isCompacting: false,
  isDefragmenting: false,
};

const NOTHING: PeerNeeds = {
  revision: Number.POSITIVE_INFINITY,
  watched: Number.POSITIVE_INFINITY,
  unknown: null,
};
const GO_MEMBER = "member f cannot report which history its watchers need";

/** Runs auto-maintenance on inputs set by the test, and applies its proposals to a small store. */
class Bench {
  readonly clock = new ManualClock();
  readonly applied = new AppliedState();
  readonly lines: Fields[] = [];
  readonly self: AutoMaintenance;
  figures: Partial<Figures> = {};
  needs: PeerNeeds = NOTHING;
  defragmentations = 0;
  defragmentationError: Error | null = null;
  defragmentBy: ((done: (error: Error | null) => void) => void) | undefined;
  proposed = 0;

  constructor(mode: AutoMaintenanceMode = "on") {
    for (let i = 0; i < 99; i++) this.applied.put("k", `${i}`);
    const tell = (_message: string, fields: Fields = {}): void => {
      this.lines.push(fields);
    };
    this.self = new AutoMaintenance({
      clock: this.clock,
      state: this.applied.state,
      memberId: 1n,
      mode,
      log: { ...silentLogger, info: tell, warn: tell },
      autoCompaction: undefined,
      isLeader: () => true,
      backend: this.#backend(),
      proposals: {
        propose: (field, body, _start, _end, waiter) => {
          this.proposed++;
          const outcome = this.applied.apply(field, body);
          waiter.settle(outcome);
          const after = { compactRevision: 100, inUseBytes: 8 * MB, historyBytes: 0 };
          this.figures = { ...this.figures, ...after };
          this.applied.finishCompaction();
        },
      },
      figures: (own) => ({ ...full, ...own, ...this.figures }),
      askPeers: (_timeoutMs, done) => done(this.needs),
    });
  }

  results(): string[] {
    return this.self.events.map(({ action, result }) => `${action} ${result}`);
  }

  #backend(): Backend {
    const bench = this;
    return {
      get sizeBytes() {
        return bench.figures.fileBytes ?? full.fileBytes;
      },
      get sizeInUseBytes() {
        return bench.figures.inUseBytes ?? full.inUseBytes;
      },
      commit: (done?: () => void) => done?.(),
      defragment: (done: (error: Error | null) => void) => {
        bench.defragmentations++;
        if (bench.defragmentBy !== undefined) {
          bench.defragmentBy(done);
          return;
        }
        if (bench.defragmentationError === null)
          bench.figures = { ...bench.figures, fileBytes: 9 * MB };
        done(bench.defragmentationError);
      },
    } as unknown as Backend;
  }
}

test("compacts, then defragments, and logs each action once with the reclaimed bytes", () => {
  const bench = new Bench();
  bench.self.check();
  bench.clock.pass(1000);
  assert.deepEqual(bench.results(), ["compact done", "defragment done"]);
  assert.deepEqual(
    bench.lines.map((fields) => fields["reclaimed-bytes"]),
    [72 * MB, 72 * MB],
  );
  assert.equal(bench.self.bytesWon.value, 144 * MB);
  assert.equal(bench.self.actions.with("compact", "done").value, 1);
  bench.self.check();
  bench.clock.pass(3600_000);
  assert.equal(bench.self.events.length, 2, "no further actions");
});

test("an ineffective defragmentation is retried with exponential backoff", () => {
  const bench = new Bench();
  bench.figures = { fileBytes: 50 * MB, inUseBytes: 10 * MB, historyBytes: 0 };
  bench.defragmentBy = (done) => done(null);
  for (let second = 0; second < 3600; second++) {
    bench.self.check();
    bench.clock.pass(1000);
  }
  assert.ok(bench.defragmentations >= 5 && bench.defragmentations <= 9);
});

test("compaction is skipped, with backoff, while a peer cannot report its needs", () => {
  const bench = new Bench();
  bench.needs = { ...NOTHING, unknown: GO_MEMBER };
  for (let second = 0; second < 3600; second++) {
    bench.self.check();
    bench.clock.pass(1000);
  }
  assert.equal(bench.proposed, 0);
  assert.ok(bench.self.events.length >= 5 && bench.self.events.length <= 9);
  for (const { result } of bench.self.events) assert.equal(result, `failed: ${GO_MEMBER}`);
});

test("an urgent compaction proceeds even if a peer cannot report its needs", () => {
  const bench = new Bench();
  bench.needs = { ...NOTHING, unknown: GO_MEMBER };
  bench.figures = { inUseBytes: 97 * MB, windowRevision: 0 };
  bench.self.check();
  assert.deepEqual(bench.results(), ["compact done"]);
});

test("a bloated file is defragmented even if a peer cannot report its needs", () => {
  const bench = new Bench();
  bench.needs = { ...NOTHING, unknown: GO_MEMBER };
  bench.figures = { fileBytes: 300 * MB };
  bench.self.check();
  bench.clock.pass(1000);
  bench.self.check();
  assert.deepEqual(bench.results().slice(0, 2), [
    `compact failed: ${GO_MEMBER}`,
    "defragment done",
  ]);
});

test("history that another member's clients need is only compacted when it is urgent", () => {
  const bench = new Bench();
  bench.needs = { ...NOTHING, revision: 60 };
  bench.self.check();
  assert.equal(bench.applied.state.mvcc.compactRevision, 60);
  const held = new Bench();
  held.applied.compact(60);
  held.needs = { ...NOTHING, revision: 60, watched: 70 };
  held.self.check();
  assert.match(held.results()[0] ?? "", /clients of another member need history from revision 60/);
  held.self.check();
  assert.equal(held.results().length, 1, "not retried immediately");
  held.figures = { inUseBytes: 97 * MB, compactRevision: 60 };
  held.self.check();
  assert.equal(held.applied.state.mvcc.compactRevision, 70, "a lagging watcher is still respected");
});

test("during a defragmentation history is still compacted, but nothing else is started", () => {
  const bench = new Bench();
  bench.figures = { fileBytes: 300 * MB, inUseBytes: 8 * MB, historyBytes: 0 };
  let copied = (): void => {};
  bench.defragmentBy = (done) => {
    copied = () => done(null);
  };
  bench.self.check();
  bench.self.check();
  assert.equal(bench.proposed, 0);
  bench.figures = { fileBytes: 300 * MB };
  bench.self.check();
  assert.deepEqual(bench.results(), ["compact done"]);
  assert.ok(bench.self.isActing);
  copied();
  assert.deepEqual(bench.results(), ["compact done", "defragment done"]);
});

test("a defragmentation that fails on a full disk is logged and retried later", () => {
  const bench = new Bench();
  bench.figures = { fileBytes: 300 * MB, inUseBytes: 8 * MB, historyBytes: 0 };
  bench.defragmentationError = new Error("ENOSPC");
  bench.self.check();
  bench.clock.pass(1000);
  bench.self.check();
  assert.deepEqual(bench.results(), ["defragment failed: ENOSPC"]);
  bench.clock.pass(30_000);
  bench.defragmentationError = null;
  bench.self.check();
  assert.equal(bench.results().at(-1), "defragment done");
});

test("observe mode only logs, once an hour, and off mode does nothing", () => {
  const bench = new Bench("observe");
  for (let minute = 0; minute < 90; minute++) {
    bench.self.check();
    bench.clock.pass(60_000);
  }
  assert.deepEqual(bench.results(), ["compact observed", "compact observed"]);
  assert.equal(bench.proposed + bench.defragmentations, 0);
  const off = new Bench("off");
  off.self.check();
  assert.deepEqual(off.results(), []);
});

test("a revision that was read is remembered for five minutes", () => {
  const readers = new RecentReaders();
  const at = (minutes: number, compacted = -1): number =>
    readers.oldest(minutes * 60_000, compacted);
  readers.note(50, 60_000);
  readers.note(70, 61_000);
  assert.equal(at(6.02), 50);
  readers.note(60, 121_000);
  assert.equal(at(6.9), 50);
  assert.equal(at(7.1), 60);
  assert.equal(at(7.1, 61), Number.POSITIVE_INFINITY, "compacted revisions are ignored");
  assert.equal(at(9), Number.POSITIVE_INFINITY);
  readers.note(80, 900 * 60_000);
  assert.equal(at(900), 80);
});

test("the oldest revision of all peers wins, and an unreachable peer blocks for five minutes", () => {
  const clock = new ManualClock();
  const silentSinceMs = new Map<bigint, number>();
  const members = [1n, 2n, 3n, 4n].map(
    (id) => ({ id, peerUrls: [`http://${id}`] }) as unknown as MemberRecord,
  );
  const none = Number.POSITIVE_INFINITY;
  const all: Record<string, PeerResponse | Error> = {
    "http://2": answerNeeds({ revision: 40, watched: none }),
    "http://3": answerNeeds({ revision: 30, watched: 35 }),
    "http://4": answerNeeds({ revision: none, watched: none }),
  };
  const ask = (different: Record<string, PeerResponse | Error>): PeerNeeds => {
    let needs: PeerNeeds | undefined;
    const network = {
      ask: (url: string, _request: object, done: (response: PeerResponse | Error) => void) =>
        done({ ...all, ...different }[url]!),
    };
    const question = { network, members, memberId: 1n, timeoutMs: 100, clock, silentSinceMs };
    askNeeds(question, (result) => {
      needs = result;
    });
    return needs!;
  };
  assert.deepEqual(ask({}), { revision: 30, watched: 35, unknown: null });
  const go = { status: 404, headers: {}, body: Buffer.from("404 page not found\n") };
  const odd = { status: 200, headers: {}, body: Buffer.from("null") };
  for (const response of [go, odd]) {
    assert.match(ask({ "http://3": response }).unknown ?? "", /^member 3 cannot report/);
  }
  const paused = { "http://3": new Error("timed out") };
  for (let minute = 0; minute < 5; minute++) {
    const { revision, unknown } = ask(paused);
    assert.equal(revision, 40);
    assert.match(unknown ?? "", /^member 3 is not responding/, `after ${minute} minutes`);
    clock.pass(60_000);
  }
  assert.deepEqual(ask(paused), { revision: 40, watched: none, unknown: null });
  assert.equal(ask({}).unknown, null);
  assert.notEqual(ask(paused).unknown, null, "a response resets the five minutes");
});

test("the rate covers the last two seconds and falls to zero after a burst", () => {
  const rate = new WriteRate(2000);
  assert.equal(rate.note(1000, 0), 0);
  assert.equal(rate.note(5000, 10), 0, "too few samples");
  for (let atMs = 100; atMs <= 5000; atMs += 50) assert.equal(rate.note(1000 + 7 * atMs, atMs), 7);
  assert.equal(rate.note(36_000, 6000), 3.5, "half of the time nothing was written");
  assert.equal(rate.note(36_000, 16_000), 0);
  assert.equal(rate.note(56_000, 26_000), 2, "after a long gap between samples");
  assert.equal(rate.writtenBytes, 20_000);
  assert.equal(rate.note(20_000, 26_100), 0, "a decrease is not counted");
});
