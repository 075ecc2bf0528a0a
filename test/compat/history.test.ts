// `etcdctl history` must give the same result with Quorate and with a snapshot of etcd.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { programPath } from "../support/programs.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { stockPrograms } from "./stock-etcd.ts";

const root = temporaryDirectory("history");

const etcdctl = (...words: string[]) => promisify(execFile)(programPath("etcdctl"), words);

interface Output {
  readonly events: { type: string; revision: number; kv?: { value: string } }[];
  readonly compact_revision?: number;
  readonly more?: boolean;
}

for (const [name, program] of [
  ["Quorate", () => OUR_ETCD],
  ["etcd", () => stockPrograms("3.7").etcd],
] as const) {
  test(`history lists versions and deletions back to the compaction, with ${name}`, async (t) => {
    const member = await MemberProcess.start(program(), join(root, name), await freePorts());
    t.after(() => member.stop());
    let isComplete = false;
    const run = async (...args: string[]): Promise<string> => {
      const words = [`--endpoints=${member.endpoint}`, "--command-timeout=60s", "history", ...args];
      if (name === "etcd" && isComplete) {
        const path = join(root, "snapshot.db");
        await etcdctl(words[0]!, "snapshot", "save", path);
        words.push(`--snapshot=${path}`);
      }
      const { stdout, stderr } = await etcdctl(...words);
      assert.equal(stderr, "");
      return stdout;
    };
    const summary = async (...args: string[]): Promise<string> => {
      const { events, compact_revision, more }: Output = JSON.parse(await run("-w=json", ...args));
      const texts = events.map(
        ({ type, revision, kv }) => `${revision} ${kv ? atob(kv.value) : type}`,
      );
      return [...texts, more ? "more" : `end ${compact_revision}`].join(", ");
    };
    const { kv, lease } = member.client;
    const key = bytes("k");
    await kv.put({ key, value: bytes("a") });
    await kv.put({ key, value: bytes("b\n") });
    await kv.deleteRange({ key });
    await kv.put({ key: bytes("other"), value: bytes("x") });
    const { id } = await lease.leaseGrant({ ttl: 600 });
    await kv.put({ key, value: bytes("c"), lease: id });
    await lease.leaseRevoke({ id });

    if (name === "etcd") {
      assert.match(
        await run("k", "--rev=3"),
        /^3 .*\n2 .*\n\nAn earlier deletion cannot be listed/m,
      );
      assert.equal(JSON.parse(await run("k", "-w=json")).incomplete, true);
    }
    isComplete = true;
    assert.equal(await summary("k"), "7 DELETE, 6 c, 4 DELETE, 3 b\n, 2 a, end 0");
    assert.equal(await summary("k", "--rev=5", "--limit=2"), "4 DELETE, 3 b\n, more");
    assert.match(
      await run("k"),
      /^3 .* updated +- +b\?\n2 .* created +- +a\n\nThere are no earlier/m,
    );
    assert.match(
      await run("", "--prefix", "--deleted-keys"),
      /^7 .* k\n\n1 deleted key still in history.\n$/m,
    );
    await kv.compact({ revision: 3, physical: true });
    assert.equal(await summary("k"), "7 DELETE, 6 c, 4 DELETE, 3 b\n, end 3");
    await kv.compact({ revision: 4, physical: true });
    assert.equal(await summary("k"), "7 DELETE, 6 c, end 4");
    await kv.compact({ revision: 7, physical: true });
    assert.equal(await summary("other"), "5 x, end 7");
    assert.match(
      await run("never"),
      /^The key does not exist at revision 7.\n.* compacted at revision 7/,
    );
  });
}
