import assert from "node:assert/strict";
import { test } from "node:test";
import { Encrypter, generateX25519Identity, identityToRecipient } from "age-encryption";
import { type BackupFile, backupName, parseBackupName, stateOf } from "./backup-files.ts";
import { expiredBackups } from "./retention.ts";

test("a backup's name contains its member, time, revision and key count", () => {
  const file = { unixMs: Date.UTC(2026, 10, 28, 3, 15, 7), revision: 4711, keyCount: 20 };
  const name = backupName("cdf8-8e9e-", file);
  assert.equal(name, "cdf8-8e9e-20261128T031507Z-r4711-k20.db");
  assert.deepEqual(parseBackupName("cdf8-8e9e-", name), { name, ...file });
  const others = ["cdf8-8e9e-other.db", `${name}.part`, name.replace("2026", "20x6"), `a${name}`];
  for (const other of others) assert.equal(parseBackupName("cdf8-8e9e-", other), undefined, other);
});

/** Takes backups as "revision/keys", oldest first, and returns those to delete. */
function expired(keepCount: number, ...names: string[]): string[] {
  const files = names.map((name, unixMs) => {
    const [revision = 0, keyCount = 0] = name.split("/").map(Number);
    return { name, unixMs, revision, keyCount };
  });
  return expiredBackups(files, keepCount).map(({ name }) => name);
}

test("retention keeps the newest backups, or all of them for a count of 0", () => {
  assert.deepEqual(expired(2, "1/0", "5/4", "9/4", "9/4"), ["1/0", "5/4"]);
  assert.deepEqual(expired(0, "1/0", "5/4", "9/4"), []);
});

test("retention keeps the last backup from before all keys were deleted", () => {
  assert.deepEqual(expired(2, "5/4", "9/8", "10/0", "10/0", "10/0"), ["5/4", "10/0"]);
});

test("retention keeps the last backup from before the cluster was recreated", () => {
  assert.deepEqual(expired(2, "800/40", "900/40", "2/1", "3/1", "4/1"), ["800/40", "2/1"]);
});

test("a name has the backup's position, and says whether peers have confirmed it", () => {
  const base = { timeline: "5f0c", index: 9, checksum: 0xab };
  const marks = { isStandalone: true, isUncompared: true } as const;
  const file = { unixMs: 0, revision: 5, keyCount: 1, base, ...marks };
  const name = "c-a-19700101T000000Z-r5-k1-t5f0c-i9-cab-standalone-uncompared.db";
  assert.equal(backupName("c-a-", file), name);
  assert.deepEqual(parseBackupName("c-a-", name), { name, ...file });
});

test("a name has the backup's size and key label", () => {
  const base = { timeline: "5f0c", index: 9, checksum: 0xab };
  const file = {
    unixMs: 0,
    revision: 5,
    keyCount: 1,
    base,
    sizeBytes: 700,
    key: "aaaaaaaa_bbbbbbbb",
  };
  const name = `${backupName("c-a-", file)}.gz.age`;
  assert.equal(name, "c-a-19700101T000000Z-r5-k1-t5f0c-i9-cab-b700-eaaaaaaaa_bbbbbbbb.db.gz.age");
  assert.deepEqual(parseBackupName("c-a-", name), { name, ...file });
});

test("a backup is judged by its size", async () => {
  const file = { name: "", unixMs: 0, revision: 5, keyCount: 1 };
  const statesOf = (one: BackupFile, ...sizes: number[]) =>
    sizes.map((size) => stateOf(one, size)).join();
  assert.equal(
    statesOf({ ...file, sizeBytes: 9 }, 9, 8, 10, -1),
    "verified,corrupted,corrupted,unchecked",
  );
  assert.equal(statesOf(file, 9, 0), "unchecked,corrupted");
  const encrypter = new Encrypter();
  encrypter.addRecipient(await identityToRecipient(await generateX25519Identity()));
  for (const sizeBytes of [1, 65_536, 65_537, 200_000]) {
    const { length } = await encrypter.encrypt(new Uint8Array(sizeBytes));
    assert.equal(
      statesOf({ ...file, sizeBytes, key: "k" }, length, length - 1),
      "verified,corrupted",
    );
  }
});
