// Loading an index checkpoint must yield the same in-memory state as scanning all records.

import assert from "node:assert/strict";
import { test } from "node:test";
import { GeneratorJob, Job } from "../../../src/base/job.ts";
import { COLUMN_COUNT, ROOT } from "../../../src/state/accounting/prefix-tree.ts";
import { KeyValueHashJob } from "../../../src/state/mvcc/hash.ts";
import {
  IndexCheckpointError,
  type IndexCheckpointWriter,
} from "../../../src/state/mvcc/index-checkpoint.ts";
import { State } from "../../../src/state/state.ts";
import { AppliedState, bytes } from "../../model/applied-state.ts";
import type { MemoryStore } from "../../model/memory-store.ts";
import { stateOptions } from "../../model/model-checker.ts";
import { SimRandom } from "../../simulation/sim-random.ts";

/** Opens a copy of the store from a checkpoint, as a member does at startup. */
function open(store: MemoryStore, sections: readonly Uint8Array[]): AppliedState {
  const copy = store.copy();
  let next = 0;
  const loading = State.startLoading(stateOptions(copy), () => sections[next++]?.slice());
  Job.runSync(loading.load(7));
  return Object.assign(Object.create(AppliedState.prototype) as AppliedState, {
    store: copy,
    state: loading.state,
    onStep: () => {},
    authInfo: { username: "", authRevision: 0 },
  });
}

/** Compares all in-memory state that startup derives from the records. */
function assertEqual(loaded: AppliedState, rebuilt: AppliedState, message: string): void {
  const [actual, expected] = [contentOf(loaded), contentOf(rebuilt)];
  for (const [part, value] of Object.entries(expected)) {
    assert.deepEqual(actual[part], value, `${message}: ${part}`);
  }
}

function contentOf({ state, store }: AppliedState): Record<string, unknown> {
  const { mvcc, leases } = state;
  const { index, spaceUsage } = mvcc;
  const slots = new Uint32Array(index.keyCount + 1);
  const count = index.collect("", undefined, slots, slots.length);
  const keys = Array.from(slots.subarray(0, count), (slot) => {
    const history: unknown[] = [];
    index.history.forEach(slot, (main, sub, tombstone) => history.push([main, sub, tombstone]));
    const isLive = index.history.findNewest(slot);
    const { foundCreateRevision, foundVersion } = index.history;
    const key = index.keyOf(slot);
    assert.equal(index.findLatin1(key), slot);
    return [
      key,
      isLive ? [foundCreateRevision, foundVersion] : [],
      history,
      spaceUsage.sizeOf(slot),
    ];
  });
  const rows: Record<string, number[]> = {};
  const visit = (node: number): void => {
    const row = [
      ...spaceUsage.tree.counters.subarray(node * COLUMN_COUNT, node * COLUMN_COUNT + 5),
    ];
    if (row.some((value) => value !== 0)) rows[spaceUsage.tree.pathOf(node)] = row;
    for (const child of spaceUsage.tree.childrenOf(node)) visit(child);
  };
  visit(ROOT);
  const hash = Job.runSync(new KeyValueHashJob(mvcc, 0).run());
  const first = Math.max(1, mvcc.compactRevision);
  const revisionEnds = Array.from({ length: mvcc.currentRevision - first + 1 }, (_, at) => [
    mvcc.revisionEnds.lastSubOf(first + at),
    mvcc.revisionEnds.hasRecordBetween(first + at, 0, first + at + 1, 0),
  ]);
  return {
    keys,
    revisionEnds,
    rows,
    deleted: [index.deletedKeyCount, spaceUsage.tombstones],
    records: store.recordCount,
    hash: hash,
    checksum: mvcc.checksums.sum,
    live: [index.liveCount, index.countLive("/b", "/c"), index.countLive("/a", undefined)],
    revisions: [mvcc.currentRevision, mvcc.compactRevision],
    leases: [...leases.all()].map((lease) => [lease.id, state.keysOf(lease)]),
  };
}

function applyRandomWrite(applied: AppliedState, random: SimRandom, keyCount: number): void {
  const key = `/${random.pick(["a", "b", "b/c"])}/${random.below(keyCount)}`;
  const lease = BigInt(1 + random.below(3));
  switch (random.below(12)) {
    case 0:
      applied.delete(key);
      return;
    case 1:
      applied.delete(key, `${key}9`);
      return;
    case 2:
      applied.grant(lease);
      return;
    case 3:
      if (random.oneIn(4)) applied.revoke(lease);
      return;
    case 4:
      applied.txn({
        success: [key, `${key}-`].map((name) => ({ requestPut: { key: bytes(name) } })),
      });
      return;
    case 5:
      applied.put(`${key}${"long".repeat(300)}`, "x");
      return;
    default: {
      const isLeased = random.oneIn(4) && applied.state.leases.exists(lease);
      applied.put(key, "v".repeat(random.below(300)), isLeased ? { lease } : {});
    }
  }
}

/** Randomly interleaves writes, compaction steps and checkpoint steps, as the server does. */
class Workload {
  readonly applied: AppliedState;
  readonly #random: SimRandom;
  readonly #keyCount: number;
  #writer: IndexCheckpointWriter | undefined;
  #writing: GeneratorJob | undefined;
  #sections: Uint8Array[] = [];
  /** The last complete checkpoint. */
  saved: { readonly sections: readonly Uint8Array[]; readonly revision: number } | undefined;
  readonly #savesEvery: number;

  constructor(random: SimRandom) {
    this.#random = random;
    this.applied = new AppliedState({
      compactionBatchLimit: random.pick([3, 20, 1000]),
      keysPerStep: random.pick([2, 512]),
    });
    this.#savesEvery = random.pick([1, 5, 20]);
    this.#keyCount = random.pick([3, 20, 100]);
  }

  step(): void {
    const random = this.#random;
    const { state } = this.applied;
    const kind = random.below(80);
    if (kind < 30) {
      for (let n = 0; n < 10; n++) applyRandomWrite(this.applied, random, this.#keyCount);
    } else if (kind < 33) {
      const { currentRevision, compactRevision } = state.mvcc;
      const revision = currentRevision - random.below(20);
      if (revision > compactRevision && revision > 0) this.applied.compact(revision);
    } else if (kind < 55) this.#compact();
    else if (random.oneIn(this.#savesEvery)) this.#save();
  }

  #compact(): void {
    const { compaction, mvcc } = this.applied.state;
    for (let n = this.#random.below(30); n >= 0; n--) compaction.step();
    mvcc.tombstoneJournal.trim(mvcc.records);
  }

  #save(): void {
    this.#writer ??= this.applied.state.startIndexCheckpoint();
    if (this.#writer === undefined) return;
    this.#writing ??= new GeneratorJob(this.#writer.run((section) => this.#sections.push(section)));
    const isDone = this.#writing.step();
    const { isValid, revision } = this.#writer;
    if (isDone && isValid) {
      this.saved = { sections: this.#sections, revision };
      this.applied.state.mvcc.tombstoneJournal.checkpointRevision = revision;
    }
    if (!isDone && isValid) return;
    this.#writing = undefined;
    this.#writer = undefined;
    this.#sections = [];
  }
}

const SEEDS = Number(process.env["SIM_SEEDS"] ?? 150);

test("loading a checkpoint yields the same state as scanning all records", () => {
  // Counts the seeds by compaction phase, to check that the workload reaches every phase.
  const counts = { hash: 0, collect: 0, delete: 0, trim: 0, idle: 0, journal: 0, noCheckpoint: 0 };
  for (let seed = 1; seed <= SEEDS; seed++) {
    const random = new SimRandom(`checkpoint ${seed}`);
    const workload = new Workload(random);
    for (let n = random.below(300); n >= 0; n--) workload.step();
    const { applied, saved } = workload;
    if (saved === undefined) {
      counts.noCheckpoint++;
      continue;
    }
    counts[applied.state.compaction.current?.phase ?? "idle"]++;
    if (applied.state.mvcc.tombstoneJournal.sizeBytes > 0) counts.journal++;
    const loaded = open(applied.store, saved.sections);
    const rebuilt = applied.restarted();
    for (const state of [loaded, rebuilt]) state.finishCompaction();
    assertEqual(loaded, rebuilt, `seed ${seed}`);
    for (const state of [loaded, rebuilt]) {
      const again = new SimRandom(`later ${seed}`);
      for (let n = 0; n < 60; n++) applyRandomWrite(state, again, 20);
      state.compact(state.state.mvcc.currentRevision - again.below(5));
      state.finishCompaction();
      for (let n = 0; n < 20; n++) applyRandomWrite(state, again, 20);
    }
    assertEqual(loaded, rebuilt, `seed ${seed}, later`);
  }
  assert.ok(
    Object.values(counts).every((count) => count > 0),
    JSON.stringify(counts),
  );
});

/**
 * Interrupts a startup after `steps` steps, and returns the checkpoint that it writes. Returns
 * `sections` unchanged if the startup finishes first.
 */
function interruptStartup(
  store: MemoryStore,
  sections: readonly Uint8Array[] | undefined,
  steps: number,
) {
  let next = 0;
  const loading = State.startLoading(
    stateOptions(store.copy()),
    sections && (() => sections[next++]?.slice()),
  );
  const job = new GeneratorJob(loading.load(7));
  for (let n = 0; n < steps || !loading.canCheckpoint; n++) {
    if (job.step()) return sections;
  }
  const saved: Uint8Array[] = [];
  Job.runSync(loading.writeCheckpoint((part) => saved.push(part)));
  return saved;
}

test("startup can checkpoint its progress at any point, even with an unfinished compaction", () => {
  const counts = { idle: 0, compacting: 0, journal: 0 };
  for (let seed = 1; seed <= SEEDS; seed++) {
    const random = new SimRandom(`interrupted ${seed}`);
    const workload = new Workload(random);
    for (let n = random.below(300); n >= 0; n--) workload.step();
    const { applied } = workload;
    const saved = random.oneIn(3) ? undefined : workload.saved;
    let sections = saved?.sections;
    for (let start = 0; start < 2; start++) {
      sections = interruptStartup(applied.store, sections, random.below(20));
    }
    if (sections === undefined || sections === saved?.sections) continue;
    counts[applied.state.compaction.current === undefined ? "idle" : "compacting"]++;
    if (saved && applied.state.mvcc.tombstoneJournal.sizeBytes > 0) counts.journal++;
    const loaded = open(applied.store, sections);
    const rebuilt = applied.restarted();
    for (const state of [loaded, rebuilt]) state.finishCompaction();
    assertEqual(loaded, rebuilt, `seed ${seed}`);
  }
  assert.ok(Math.min(...Object.values(counts)) > 0, JSON.stringify(counts));
});

test("a checkpoint that is compacted further than the database is rejected", () => {
  const applied = new AppliedState();
  const save = (): Uint8Array[] => {
    const writer = applied.state.startIndexCheckpoint()!;
    const sections: Uint8Array[] = [];
    Job.runSync(writer.run((section) => sections.push(section)));
    return sections;
  };
  for (let n = 0; n < 10; n++) applied.put("a", `${n}`);
  const store = applied.store.copy();
  applied.compact(5);
  applied.finishCompaction();
  assert.throws(() => open(store, save()), IndexCheckpointError);
});

test("a multi-section checkpoint is correct despite concurrent writes", () => {
  const random = new SimRandom("many sections");
  const applied = new AppliedState();
  for (let n = 0; n < 60_000; n++) {
    applied.put(`/${n % 30}/${(n * 7919) % 30_011}`, "v".repeat(n % 50));
  }
  const writer = applied.state.startIndexCheckpoint()!;
  const sections: Uint8Array[] = [];
  for (const _ of writer.run((section) => sections.push(section))) {
    for (let n = 0; n < 50; n++) applied.put(`/${n}/${random.below(40_000)}`, "new");
  }
  assert.ok(sections.length > 6, `${sections.length} sections`);
  assertEqual(open(applied.store, sections), applied.restarted(), "many sections");
  for (const at of [1, sections.length - 2, sections.length - 1]) {
    const incomplete = sections.filter((_, part) => part !== at);
    assert.throws(
      () => open(applied.store, incomplete),
      IndexCheckpointError,
      `without section ${at}`,
    );
  }
});

test("a compaction can run at any point of a checkpoint", () => {
  for (let delaySteps = 0; delaySteps < 12; delaySteps += 3) {
    const random = new SimRandom(`concurrent ${delaySteps}`);
    const applied = new AppliedState({ compactionBatchLimit: 1000 });
    for (let n = 0; n < 3000; n++) applied.put(`/b/${n}`, "first");
    for (let n = 0; n < 2000; n++) applyRandomWrite(applied, random, 3000);
    const writer = applied.state.startIndexCheckpoint()!;
    const sections: Uint8Array[] = [];
    const job = new GeneratorJob(writer.run((section) => sections.push(section)));
    for (let step = 0; !job.isDone; step++) {
      job.step();
      for (let n = 0; n < 20; n++) applyRandomWrite(applied, random, 3000);
      if (step < delaySteps) continue;
      applied.compact(applied.state.mvcc.currentRevision);
      applied.finishCompaction();
    }
    assert.ok(writer.isValid);
    const loaded = open(applied.store, sections);
    loaded.finishCompaction();
    assertEqual(loaded, applied.restarted(), `after ${delaySteps} steps`);
  }
});

test("a key that one transaction deleted twice stays deleted after a crash during a compaction", () => {
  const applied = new AppliedState({ compactionBatchLimit: 1 });
  const writer = applied.state.startIndexCheckpoint()!;
  const sections: Uint8Array[] = [];
  Job.runSync(writer.run((section) => sections.push(section)));
  applied.put("a");
  const deletion = { requestDeleteRange: { key: bytes("a"), rangeEnd: bytes("\0") } };
  applied.txn({ success: [deletion, { requestPut: { key: bytes("a") } }, deletion] });
  applied.compact(3);
  applied.finishCompaction();
  applied.put("b");
  applied.compact(4);
  while (applied.state.compaction.step() !== "idle") {
    const loaded = open(applied.store, sections);
    loaded.finishCompaction();
    assert.deepEqual(loaded.restarted().keys(), ["b"]);
  }
});

test("a checkpoint is abandoned if compaction frees a history that it has copied in part", () => {
  const applied = new AppliedState({ compactionBatchLimit: 1000 });
  for (let n = 0; n < 5000; n++) applied.put("hot");
  const writer = applied.state.startIndexCheckpoint()!;
  const job = new GeneratorJob(writer.run(() => {}));
  job.step();
  applied.compact(applied.state.mvcc.currentRevision);
  applied.finishCompaction();
  job.step();
  assert.equal(writer.isValid, false);
});
