// The data that the kill tests start with, and the checks of the files that a kill leaves behind.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { stockBinaries } from "../../../tools/stock.ts";
import type { MemberProcess } from "../../support/member-process.ts";

interface History {
  /** The store's revision afterward. */
  readonly revisions: number;
  readonly keys: number;
  /** Values have 600 bytes, plus up to this many. */
  readonly spreadBytes: number;
}

/** Overwrites the keys of an empty store in scattered order. */
export async function fill({ client }: MemberProcess, history: History): Promise<void> {
  const { revisions, keys, spreadBytes } = history;
  for (let i = 1; i < revisions; ) {
    const puts: Promise<unknown>[] = [];
    for (; i < revisions && puts.length < 500; i++) {
      const key = Buffer.from(`key ${(i * 7919) % keys}`);
      puts.push(client.kv.put({ key, value: Buffer.alloc(600 + (i % spreadBytes), i) }));
    }
    await Promise.all(puts);
  }
}

/** Asserts that no temporary file remains, and that the database passes `bbolt check`. */
export function checkFile(dataDir: string): void {
  const snap = join(dataDir, "member", "snap");
  const names = readdirSync(snap).filter((name) => !name.endsWith(".snap"));
  assert.deepEqual(names, ["db"]);
  const { bbolt } = stockBinaries("3.7");
  const checked = spawnSync(bbolt!, ["check", join(snap, "db")], { encoding: "utf8" });
  assert.equal(checked.stdout.trim(), "OK", checked.stdout + checked.stderr);
}
