// `etcdutl backup verify --max-age` and `etcdutl backup remove`, on copies of one real backup whose
// names give them other times and timelines.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { copyFileSync, mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { before, type TestContext, test } from "node:test";
import { directoryName } from "../../../src/additions/backup/archive-layout.ts";
import { type BackupFile, backupName } from "../../../src/additions/backup/backup-files.ts";
import { claimName, closedName } from "../../../src/additions/backup/claims.ts";
import { segmentName } from "../../../src/additions/backup/segment.ts";
import { runEtcdutl } from "../../../src/cmd/etcdutl/root.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { listBackups } from "../../support/backup-directory.ts";
import { MemoryConsole } from "../../support/fake-etcdctl.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const HOUR_MS = 3600_000;
const folder = temporaryDirectory("backup-timelines");
const originals = join(folder, "backups");
let original: BackupFile;

before(async () => {
  const flags = [`--backup-dir=${originals}`];
  const member = await MemberProcess.start(OUR_ETCD, join(folder, "m1"), await freePorts(), flags);
  try {
    execFileSync(programPath("etcdctl"), [`--endpoints=${member.endpoint}`, "backup"]);
  } finally {
    await member.stop();
  }
  original = listBackups(originals)[0]!;
});

/** Creates a location. `agesByTimeline` has the age of each full backup in hours, oldest first. */
function locationWith(t: TestContext, agesByTimeline: Readonly<Record<string, number[]>>) {
  const root = temporaryDirectory("location", t);
  for (const [timeline, ages] of Object.entries(agesByTimeline)) {
    for (const hours of ages) {
      const base = { ...original.base!, timeline };
      const name = backupName("c-1-", { ...original, base, unixMs: Date.now() - hours * HOUR_MS });
      const suffix = original.name.endsWith(".gz") ? ".gz" : "";
      copyFileSync(join(originals, original.name), join(root, name + suffix));
    }
  }
  return {
    files: () => readdirSync(root, { recursive: true, encoding: "utf8" }).sort(),
    add(path: string): void {
      mkdirSync(dirname(join(root, path)), { recursive: true });
      writeFileSync(join(root, path), "");
    },
    /** With `answer`, the input is a terminal. */
    async run(command: string, answer?: string): Promise<{ code: number; text: string }> {
      const console = new MemoryConsole(answer);
      console.isInputTerminal = answer !== undefined;
      const deps = { console, disk: new NodeDisk(), clock: new NodeClock() };
      const code = await runEtcdutl(["backup", ...command.split(" "), root], deps);
      return { code, text: `${console.output}${console.errors}` };
    },
  };
}

const VERIFICATIONS: [string, Record<string, number[]>, string, RegExp | undefined][] = [
  ["a recent backup passes", { a: [50, 2] }, "--max-age=1d", undefined],
  ["an old backup fails", { a: [50, 26] }, "--max-age=25h", /is 1d 2h old, which exceeds/],
  ["an old backup passes without the flag", { a: [50] }, "--timeline=a", undefined],
  ["a timeline that a restore replaced passes", { a: [50], b: [30, 2] }, "--max-age=1d", undefined],
  ["a selected timeline counts", { a: [50], b: [2] }, "--max-age=1d --timeline=a", /exceeds/],
  ["a neighbor hides nothing", { a: [70, 50], b: [60, 2] }, "--max-age=1d", /a: .*\n.* exceeds/],
  ["a backup from the future hides nothing", { a: [50, -100] }, "--max-age=1d", /in the future/],
  ["an empty location fails", {}, "--max-age=1d", /found no backups/],
  ["a limit of 0 is rejected", { a: [1] }, "--max-age=0", /must be positive/],
];

for (const [name, ages, flags, error] of VERIFICATIONS) {
  test(`verify: ${name}`, async (t) => {
    const { code, text } = await locationWith(t, ages).run(`verify ${flags}`);
    assert.equal(code !== 0, error !== undefined, text);
    assert.match(text, error ?? /: OK$/m);
  });
}

test("verify: an unreadable backup is not a restorable point", async (t) => {
  const location = locationWith(t, { a: [50] });
  const base = { ...original.base!, timeline: "a" };
  location.add(backupName("c-1-", { ...original, base, unixMs: Date.now() }));
  assert.match((await location.run("verify --max-age=1d")).text, /is 2d.* old/);
});

test("remove deletes every file of a timeline, and no other", async (t) => {
  const location = locationWith(t, { b: [30, 2] });
  const addFilesOf = (timeline: string, hours: number): void => {
    const unixMs = Date.now() - hours * HOUR_MS;
    const times = { fromMs: unixMs, toMs: unixMs + 1000 };
    const span = { timeline, chainStart: 0, term: 2, fromIndex: 1, toIndex: 2, revision: 2 };
    const base = { timeline, index: 1, checksum: 0 };
    for (const owner of ["c-1", "c-2"]) {
      const directory = directoryName({ timeline, number: 1, previous: undefined });
      const segment = `archive/${owner}/${directory}/${segmentName({ ...span, ...times })}`;
      const backup = backupName(`${owner}-`, { unixMs, revision: 1, keyCount: 1, base });
      const claim = claimName({ owner, timeline, number: 1, directory: 0, lastIndex: 9 }, "0f");
      for (const path of [segment, `${segment}.part`, backup, `${backup}.part`, claim]) {
        location.add(path);
      }
    }
    location.add(closedName(timeline));
  };
  // One ID is a prefix of the other.
  addFilesOf("abc", 60);
  location.add("notes-about-ab.txt");
  const others = location.files();
  addFilesOf("ab", 50);
  const { code, text } = await location.run("remove --timeline=ab", "y\n");
  assert.equal(code, 0, text);
  assert.match(text, /Plan: delete 4 full backups and 4 segments .*Keep: +timeline b /s);
  assert.doesNotMatch(text, /Warning/);
  assert.deepEqual(location.files(), others);
});

const REJECTIONS: [string, string, string | undefined, RegExp][] = [
  ["in a dry run", "--timeline=a --dry-run --yes", undefined, /Dry run/],
  ["without consent", "--timeline=a", "n\n", /Plan: .*aborted/s],
  ["without a terminal", "--timeline=a", undefined, /pass --yes/],
  ["without a timeline", "--yes", undefined, /set --timeline/],
  ["of an unknown timeline", "--timeline=d --yes", undefined, /found no backups of timeline d/],
  ["of the newest timeline", "--timeline=b --yes", undefined, /no other timeline has newer/],
];

for (const [name, flags, answer, message] of REJECTIONS) {
  test(`remove deletes nothing ${name}`, async (t) => {
    const location = locationWith(t, { a: [50], b: [2] });
    // A newer backup that is truncated is no substitute.
    const base = { ...original.base!, timeline: "e" };
    location.add(backupName("c-1-", { ...original, base, unixMs: Date.now() }));
    const files = location.files();
    assert.match((await location.run(`remove ${flags}`, answer)).text, message);
    assert.deepEqual(location.files(), files);
  });
}

test("remove warns about a timeline that ran beside the others", async (t) => {
  const location = locationWith(t, { a: [50, 3], b: [40, 2] });
  assert.match((await location.run("remove --timeline=a --dry-run")).text, /may still be in use/);
});

test("remove finishes an interrupted removal", async (t) => {
  const location = locationWith(t, { b: [2] });
  const files = location.files();
  location.add(closedName("a"));
  assert.equal((await location.run("remove --timeline=a --yes")).code, 0);
  assert.deepEqual(location.files(), files);
});
