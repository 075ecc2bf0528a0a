import assert from "node:assert/strict";
import { test } from "node:test";
import type { BackupFile } from "./backup-files.ts";
import { type ArchiveFacts, type BackupFacts, healthOf, nextAction } from "./backup-plan.ts";
import { keyLabelOf, recipientsText } from "./encryption.ts";

const HOUR_MS = 3_600_000;
const NOW_MS = 100 * HOUR_MS;
const OPTIONS = { directory: "/backups", intervalMs: 24 * HOUR_MS, keepCount: 7 };
const NEW_KEY = { ...OPTIONS, ageRecipients: ["age1zzzznewnewnw"] };
const BASE = { timeline: "aa", index: 50, checksum: 0 };
const OLD_FORMAT: BackupFile = { name: "a.db", unixMs: 0, revision: 40, keyCount: 4, base: BASE };
const END = { timeline: "aa", chainStart: 10, toIndex: 70, revision: 60, endMs: NOW_MS - 2000 };
const LATER_CHAIN = { ...END, chainStart: 80, toIndex: 90, revision: 75, endMs: NOW_MS - 1000 };

function latest(file: Partial<BackupFile> = {}, isSinceStartup = true) {
  return {
    file: { ...OLD_FORMAT, sizeBytes: 9, ...file },
    takenMs: NOW_MS - HOUR_MS,
    isSinceStartup,
  };
}

function archive(changes: Partial<ArchiveFacts> = {}): ArchiveFacts {
  const none = {
    suspicion: undefined,
    error: undefined,
    delay: undefined,
    earlierDelay: undefined,
  };
  return {
    ...none,
    lastUpload: END,
    ends: [END],
    isDataTrusted: true,
    isConfirmedByPeers: false,
    ...changes,
  };
}

const HEALTHY: BackupFacts = {
  options: OPTIONS,
  nowMs: NOW_MS,
  startedMs: NOW_MS - 2 * HOUR_MS,
  timeline: "aa",
  latest: latest(),
  seenMs: NOW_MS,
  dueAtMs: NOW_MS + 23 * HOUR_MS,
  early: { untilMs: 0, keyCount: 8 },
  isRetentionDue: false,
  mayDelete: true,
  isRequested: false,
  keyCount: 8,
  suspicion: undefined,
  objection: undefined,
  archive: archive(),
};

const FAILED = { reason: "disk full", isFirst: false };
const GAP = { lastUpload: LATER_CHAIN, ends: [END, LATER_CHAIN] };

/** The facts that differ, then the action, the revisions that can be restored, and any failure. */
const TABLE: Record<string, [Partial<BackupFacts>, string]> = {
  "nothing is due": [{}, "wait 40 60"],
  "the interval has passed": [{ dueAtMs: NOW_MS }, "take 40 60"],
  "an operator asks during a backoff": [
    { isRequested: true, failure: FAILED },
    "take 40 60 failing",
  ],
  "a new cluster has doubled": [{ early: { untilMs: NOW_MS + 1, keyCount: 8 } }, "take 40 60"],
  "a new cluster has not doubled": [{ early: { untilMs: NOW_MS + 1, keyCount: 9 } }, "wait 40 60"],
  "there is no full backup": [{ latest: undefined }, "take 0 0"],
  "one attempt has failed": [{ failure: { ...FAILED, isFirst: true } }, "wait 40 60"],
  "the backup is overdue": [{ latest: { ...latest(), takenMs: 0 } }, "wait 40 60 failing"],
  "one check has failed": [{ checkFailure: { reason: "503", isLasting: false } }, "wait 40 60"],
  "the checks keep failing": [
    { checkFailure: { reason: "503", isLasting: true } },
    "wait 40 60 failing",
  ],
  "retention is due": [{ isRetentionDue: true, isRequested: true }, "prune 40 60"],
  "an original may be running": [{ isRetentionDue: true, mayDelete: false }, "wait 40 60"],
  "the new backup is gone": [{ isRetentionDue: true, latest: undefined }, "take 0 0"],
  "the recipients are new": [
    { options: NEW_KEY, latest: latest({ key: "oldoldol" }) },
    "take 40 0",
  ],
  "encryption was turned on": [{ options: NEW_KEY }, "take 40 0"],
  "encryption was turned off": [{ latest: latest({ key: "newnewnw" }) }, "take 40 0"],
  "the new key's backup failed": [{ options: NEW_KEY, failure: FAILED }, "wait 40 0 failing"],
  "the new key has a backup": [
    { options: NEW_KEY, latest: latest({ key: "newnewnw" }) },
    "wait 40 60",
  ],
  "an older release took the backup": [{ latest: { ...latest(), file: OLD_FORMAT } }, "take 40 0"],
  "a peer encrypts": [{ objection: "m2 encrypts", dueAtMs: 0 }, "wait 40 60 failing"],
  "the archive has a gap": [{ archive: archive(GAP) }, "take 40 60"],
  "it has a gap and is failing": [{ archive: archive({ ...GAP, error: "503" }) }, "wait 40 60"],
  "a backup follows the gap": [
    { archive: archive(GAP), latest: latest({ revision: 78, base: { ...BASE, index: 95 } }) },
    "wait 78 78",
  ],
  "the segments are of a closed timeline": [
    { timeline: "bb", latest: latest({ base: { ...BASE, timeline: "bb" } }) },
    "wait 40 0",
  ],
  "no peer has confirmed a restart": [{ latest: latest({}, false) }, "take 40 0"],
  "peers have confirmed a restart": [
    { latest: latest({}, false), archive: archive({ isConfirmedByPeers: true }) },
    "wait 40 60",
  ],
  "the member is suspect": [
    { suspicion: "differs", archive: archive({ suspicion: "differs" }) },
    "wait 40 0",
  ],
  "a suspect's backup was not compared": [
    { suspicion: "differs", latest: latest({ isUncompared: true }), archive: undefined },
    "withdraw 40 0",
  ],
  "a suspect's backup precedes its startup": [
    { suspicion: "differs", latest: latest({}, false), archive: undefined },
    "withdraw 40 0",
  ],
};

for (const [situation, [changes, expected]] of Object.entries(TABLE)) {
  test(`${situation}: ${expected}`, () => {
    const facts = { ...HEALTHY, ...changes };
    const { revision, archive, failing } = healthOf(facts);
    const summary = `${nextAction(facts).kind} ${revision} ${archive?.revision ?? 0}`;
    assert.equal(summary + (failing ? " failing" : ""), expected);
  });
}

test("the report names the key of the backup, and not the one that is configured", () => {
  const health = healthOf({ ...HEALTHY, options: NEW_KEY, latest: latest({ key: "oldoldol" }) });
  assert.deepEqual([health.recipients, health.encrypts], ["age1...oldoldol", true]);
  assert.equal(recipientsText({ ...OLD_FORMAT, name: "a.db.age" }), "an unknown key");
});

test("a key label depends on the set of recipients, and stays short", () => {
  const labelOf = (letters: string) =>
    keyLabelOf({ ...OPTIONS, ageRecipients: [...letters].map((one) => `age1${one.repeat(58)}`) })!;
  assert.equal(labelOf("cac"), labelOf("ac"));
  assert.notEqual(labelOf("acdefg"), labelOf("acdefh"));
  const text = recipientsText({ ...OLD_FORMAT, key: labelOf("acdefg") });
  assert.equal(text, "age1...aaaaaaaa, age1...cccccccc, age1...dddddddd, others");
});
