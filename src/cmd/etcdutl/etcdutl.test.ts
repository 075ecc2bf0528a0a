import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { describe, it } from "node:test";
import { gzipSync } from "node:zlib";
import { SimDisk } from "../../../test/simulation/sim-disk.ts";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { MemoryConsole } from "../../../test/support/fake-etcdctl.ts";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { directoryName } from "../../additions/backup/archive-layout.ts";
import { backupName } from "../../additions/backup/backup-files.ts";
import { segmentName } from "../../additions/backup/segment.ts";
import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { silentLogger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { Backend } from "../../storage/backend.ts";
import { openDatabase } from "../../storage/backup/backup.ts";
import { clockRevision } from "../../storage/backup/revision-bump.ts";
import { Bucket, MetaKey } from "../../storage/schema.ts";
import { Wal } from "../../storage/wal/wal.ts";
import { encodeInternalRaftRequest } from "../../wire/generated/messages/raft-internal.ts";
import { writeKeyValueOf } from "../../wire/key-value.ts";
import { runEtcdutl } from "./root.ts";

const bytesOf = (value: string): Uint8Array => new TextEncoder().encode(value);

class Harness {
  readonly clock: Clock = new NodeClock();
  readonly disk = new SimDisk({ clock: this.clock, random: new SimRandom(1) });
  out = "";
  err = "";

  constructor() {
    this.disk.makeDirectory("/d/member/snap");
  }

  open(path = "/d/member/snap/db"): Backend {
    const { clock, disk } = this;
    const batch = { batchIntervalMs: 100, batchLimit: 1000 };
    const onFatal = (error: Error): never => {
      throw error;
    };
    return Backend.open({ clock, disk, log: silentLogger, path, ...batch, onFatal });
  }

  async edit(change: (backend: Backend) => void): Promise<void> {
    const backend = this.open();
    change(backend);
    await new Promise<void>((resolve) => backend.close(resolve));
  }

  /** Puts the key k twice, at revisions 2 and 3. */
  async fill(): Promise<void> {
    await this.edit((backend) => {
      for (const main of [2, 3]) {
        const buffer = new Uint8Array(50);
        const value = bytesOf(`v${main}`);
        const key = bytesOf("k");
        const end = writeKeyValueOf(buffer, 0, key, 0, 1, 2, main, main - 1, value, 0, 2, 0n);
        const at = backend.reserveRecord(main, /* sub */ 0, /* tombstone */ false, end);
        backend.recordBuffer.set(buffer.subarray(0, end), at);
      }
      backend.put(Bucket.meta, MetaKey.storageVersion, bytesOf("3.7.0"));
      backend.setApplied(5, 2);
    });
  }

  async run(...words: string[]): Promise<number> {
    const console = new MemoryConsole();
    const code = await runEtcdutl(words, { console, disk: this.disk, clock: this.clock });
    this.out = console.output.toString();
    this.err = console.errors;
    return code;
  }

  read(path: string): Buffer {
    const file = this.disk.open(path, { mode: "read" });
    const bytes = Buffer.alloc(file.sizeBytes());
    file.read(bytes, 0);
    file.close();
    return bytes;
  }

  write(path: string, bytes: Uint8Array): void {
    this.disk.remove(path);
    const file = this.disk.open(path, { mode: "create" });
    file.writeBlocking(bytes, 0);
    file.close();
  }

  storageVersion(): string | undefined {
    const store = openDatabase(this.disk.open("/d/member/snap/db", { mode: "read" }));
    const value = store.db.view.bucket(Bucket.meta)?.get(MetaKey.storageVersion);
    return value && new TextDecoder().decode(value);
  }
}

describe("etcdutl", () => {
  it("prints its version, its help and an error for unknown commands", async () => {
    const harness = new Harness();
    assert.equal(await harness.run("version"), 0);
    assert.equal(harness.out, `etcdutl version: ${ETCD_VERSION}\nAPI version: 3.7\n`);
    assert.equal(await harness.run("snapshot"), 0);
    assert.match(harness.out, /restore .*\n.*status /);
    assert.equal(await harness.run("nosuch"), 1);
    const line = 'Error: unknown command "nosuch" for "etcdutl"\n';
    assert.equal(harness.err, `${line}Run 'etcdutl --help' for usage.\n${line}`);
  });

  it("repeats an error about the flags after the usage", async () => {
    const harness = new Harness();
    assert.equal(await harness.run("defrag"), 1);
    const line = 'Error: required flag(s) "data-dir" not set\n';
    assert.ok(harness.err.startsWith(`${line}Usage:\n`));
    assert.ok(harness.err.endsWith(`\n\n${line}`));
  });

  it("prints the status in every format", async () => {
    const harness = new Harness();
    await harness.fill();
    const path = "/d/member/snap/db";
    assert.equal(await harness.run("snapshot", "status", path), 0);
    assert.match(harness.out, /^[0-9a-f]{1,8}, 3, 1, 20 kB, 3\.7\.0\n$/);
    assert.equal(await harness.run("snapshot", "status", path, "-w", "json"), 0);
    const { hash, ...rest } = JSON.parse(harness.out);
    assert.deepEqual(rest, { revision: 3, totalKey: 1, totalSize: 20480, version: "3.7.0" });
    assert.equal(await harness.run("-w", "fields", "snapshot", "status", path), 0);
    assert.match(harness.out, new RegExp(`^"Hash" : ${hash}\n"Revision" : 3\n"Keys" : 1\n`));
    assert.equal(await harness.run("-w", "table", "snapshot", "status", path), 0);
    assert.match(harness.out, /│ +HASH +│ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │/);
    assert.equal(await harness.run("-w", "protobuf", "snapshot", "status", path), 4);
    assert.equal(harness.err, "Error: protobuf not supported as output format\n");
    assert.equal(await harness.run("snapshot", "status", "/none"), 1);
    assert.equal(harness.err, "Error: stat /none: no such file or directory\n");
    assert.equal(await harness.run("snapshot", "status"), 128);
  });

  it("hashes a file without changing it and applies a pending compaction", async () => {
    const harness = new Harness();
    await harness.fill();
    const path = "/d/member/snap/db";
    const file = harness.disk.open(path, { mode: "read" });
    const before = new Uint8Array(file.sizeBytes());
    file.read(before, 0);
    assert.equal(await harness.run("hashkv", path), 0);
    assert.match(harness.out, /^\d+, 3, -1\n$/);
    assert.equal(await harness.run("hashkv", path, "--rev", "9"), 1);
    assert.equal(harness.err, "Error: mvcc: required revision is a future revision\n");
    const after = new Uint8Array(file.sizeBytes());
    file.read(after, 0);
    assert.deepEqual(after, before);
    file.close();
    assert.equal(await harness.run("hashkv"), 1);
    assert.match(harness.err, /^Error: accepts 1 arg\(s\), received 0\nUsage:/);
  });

  it("restores a backup and marks earlier revisions as compacted", async () => {
    const harness = new Harness();
    await harness.fill();
    const restore = ["snapshot", "restore", "/d/member/snap/db", "--skip-hash-check"];
    const more = ["--data-dir", "/r", "--bump-revision", "100", "--mark-compacted"];
    assert.equal(await harness.run(...restore, ...more), 0, harness.err);
    assert.match(harness.err, /\trestored snapshot\t{"path": "\/d\/member\/snap\/db", /);
    assert.doesNotMatch(harness.err, /miss changes/);
    assert.equal(await harness.run("hashkv", "/r/member/snap/db"), 0);
    assert.match(harness.out, /^\d+, 103, 103\n$/);
    assert.equal(await harness.run("hashkv", "/r/member/snap/db", "--rev", "3"), 1);
    assert.equal(harness.err, "Error: mvcc: required revision has been compacted\n");
    assert.equal(await harness.run(...restore, "--data-dir", "/r"), 1);
    assert.equal(harness.err, 'Error: data-dir "/r" not empty or could not be read\n');
    assert.equal(await harness.run(...restore, "--mark-compacted"), 128);
    assert.equal(await harness.run(...restore, "--name", "zz"), 1);
    assert.match(harness.err, /couldn't find local name "zz" in the initial cluster/);
  });

  it("suggests the bump that leads to the clock's revision, and rejects a huge one", async () => {
    const harness = new Harness();
    await harness.fill();
    const path = "/d/member/snap/db";
    const earliest = clockRevision(harness.clock.wallMs());
    assert.equal(await harness.run("snapshot", "suggest-bump", path), 0, harness.err);
    const bump = Number(harness.out);
    assert.ok(earliest <= 3 + bump && 3 + bump <= clockRevision(harness.clock.wallMs()));
    const restore = ["snapshot", "restore", path, "--skip-hash-check", "--mark-compacted"];
    assert.equal(await harness.run(...restore, "--data-dir=/r", `--bump-revision=${1e14 - 3}`), 1);
    assert.match(harness.err, /--bump-revision must not exceed 99999999999996,/);
    assert.equal(await harness.run(...restore, "--data-dir=/r", `--bump-revision=${bump}`), 0);
    assert.equal(await harness.run("hashkv", "/r/member/snap/db"), 0);
    assert.ok(harness.out.endsWith(`, ${3 + bump}, ${3 + bump}\n`), harness.out);
  });

  it("keeps an explicit bump exact, even if it leads ahead of the clock", async () => {
    const harness = new Harness();
    await harness.fill();
    const bump = clockRevision(harness.clock.wallMs() + 3_600_000);
    const flags = ["--skip-hash-check", "--mark-compacted", `--bump-revision=${bump}`];
    const words = ["snapshot", "restore", "/d/member/snap/db", "--data-dir=/r"];
    assert.equal(await harness.run(...words, ...flags), 0, harness.err);
    assert.equal(await harness.run("hashkv", "/r/member/snap/db"), 0);
    assert.ok(harness.out.endsWith(`, ${3 + bump}, ${3 + bump}\n`), harness.out);
  });

  it("restores the same revisions regardless of the file name", async () => {
    const harness = new Harness();
    await harness.fill();
    const names = ["snapshot.db", "cdf818194e3a8c32-8e9e05c52164694d-20261128T031500Z-r3.db"];
    for (const [at, name] of names.entries()) {
      harness.disk.link("/d/member/snap/db", `/d/${name}`);
      const restore = ["snapshot", "restore", `/d/${name}`, "--skip-hash-check", "--data-dir"];
      assert.equal(await harness.run(...restore, `/r${at}`), 0, harness.err);
      assert.match(harness.err, /\twarn\t.*silently miss changes.*--bump-revision/);
      assert.equal(await harness.run("hashkv", `/r${at}/member/snap/db`), 0);
      assert.match(harness.out, /^\d+, 3, -1\n$/);
      assert.equal(await harness.run(...restore, "/r", "--bump-revision", "5"), 128);
    }
  });

  it("defragments a database that is not in use", async () => {
    const harness = new Harness();
    await harness.fill();
    assert.equal(await harness.run("defrag", "--data-dir", "/d"), 0, harness.err);
    assert.equal(await harness.run("defrag"), 1);
    assert.match(harness.err, /^Error: required flag\(s\) "data-dir" not set\nUsage:/);
    assert.equal(await harness.run("defrag", "--data-dir", "/x"), 1);
    const reason = "stat /x/member/snap/db: no such file or directory";
    assert.equal(harness.err, `Error: Failed to defragment etcd data[/x] (${reason})\n`);
    const backend = harness.open();
    assert.equal(await harness.run("--timeout", "1ms", "defrag", "--data-dir", "/d"), 2);
    assert.match(harness.err, /failed to open database: timeout: cannot lock/);
    await new Promise<void>((resolve) => backend.close(resolve));
  });

  it("migrates the storage version, but not below the version that the WAL requires", async () => {
    const harness = new Harness();
    await harness.fill();
    const { clock, disk } = harness;
    const options = { clock, disk, log: silentLogger, directory: "/d/member/wal" };
    const wal = Wal.create({ ...options, segmentBytes: 4096 }, new Uint8Array(1));
    const migrate = (...more: string[]): Promise<number> =>
      harness.run("migrate", "--data-dir", "/d", ...more);
    for (const version of ["3.6", "3.5", "3.7"]) {
      assert.equal(await migrate("--target-version", version), 0, harness.err);
      const expected = version === "3.5" ? undefined : `${version}.0`;
      assert.equal(harness.storageVersion(), expected);
      assert.equal(await migrate("--target-version", version), 0);
      assert.match(harness.err, /storage version up-to-date/);
    }
    assert.equal(await migrate("--target-version", "3.9"), 1);
    assert.match(harness.err, /cannot create migration plan: version "3\.8\.0" is not supported/);
    assert.equal(await migrate("--target-version", "3.4"), 128);
    const rejections = [
      ["x", 'wrong target version format, expected "X.Y", got "x"'],
      ["3.6.0", 'wrong target version format, expected "X.Y", got "3.6.0"'],
      ["3.a", 'failed to parse target version: strconv.ParseInt: parsing "a": invalid syntax'],
      ["+3.6", "failed to parse target version:  is not in dotted-tri format"],
      ["3.-1", "failed to parse target version: 3. is not in dotted-tri format"],
    ] as const;
    for (const [version, message] of rejections) {
      assert.equal(await migrate("--target-version", version, "--force"), 128);
      assert.ok(harness.err.endsWith(`Error: ${message}\n`), harness.err);
    }
    assert.equal(await migrate(), 1);
    const state = { term: 1, vote: 1n, commit: 1 };
    const append = (index: number, data: Uint8Array): Promise<unknown> => {
      const entry = { type: 0 as const, term: 1, index, data };
      return new Promise((resolve) => wal.append([entry], state, /* mustSync */ true, resolve));
    };
    // etcd 3.5 logs the cluster version as a v2 request, not as an InternalRaftRequest.
    await append(1, Buffer.from("\x08\x07\x12\x03PUT\x1a\x0a/0/version\x22\x053.5.0"));
    assert.equal(await migrate("--target-version", "3.6"), 0, harness.err);
    assert.equal(await migrate("--target-version", "3.7"), 0, harness.err);
    await append(2, encodeInternalRaftRequest({ downgradeVersionTest: { ver: "3.7.0" } }));
    wal.close();
    assert.equal(await migrate("--target-version", "3.6"), 1);
    assert.match(harness.err, /cannot downgrade storage, WAL contains newer entries/);
    assert.equal(harness.storageVersion(), "3.7.0");
    for (const [version, written] of [
      ["3.6", "3.6.0"],
      ["4.0", "4.0.0"],
    ] as const) {
      assert.equal(await migrate("--target-version", version, "--force"), 0);
      assert.equal(harness.storageVersion(), written);
      assert.match(harness.err, /normal migrate failed, trying with force/);
      assert.match(harness.err, new RegExp(`forcefully set storage version.*"${version}"`));
    }
    assert.equal(await migrate("--target-version", "3.5", "--force"), 0);
    assert.equal(harness.storageVersion(), undefined);
    assert.match(harness.err, /forcefully cleared storage version/);
  });
});

describe("a compressed snapshot", () => {
  async function harnessWith(edit = (bytes: Uint8Array) => bytes): Promise<Harness> {
    const harness = new Harness();
    await harness.fill();
    harness.write("/s.db.gz", edit(gzipSync(harness.read("/d/member/snap/db"))));
    harness.disk.makeDirectory(tmpdir());
    return harness;
  }

  it("is read like an uncompressed one, and leaves no temporary file", async () => {
    const harness = await harnessWith();
    for (const command of [["snapshot", "status"], ["hashkv"]]) {
      await harness.run(...command, "/d/member/snap/db");
      const expected = harness.out;
      assert.deepEqual([await harness.run(...command, "/s.db.gz"), harness.out], [0, expected]);
    }
    assert.equal(await harness.run("doctor", "/s.db.gz"), 0, harness.out);
    const restore = ["snapshot", "restore", "/s.db.gz", "--data-dir=/r", "--skip-hash-check"];
    assert.equal(await harness.run(...restore), 0, harness.err);
    assert.deepEqual(harness.disk.list(tmpdir()), []);
  });

  it("is rejected if it is truncated", async () => {
    const harness = await harnessWith((bytes) => bytes.subarray(0, -20));
    assert.equal(await harness.run("snapshot", "status", "/s.db.gz"), 1);
    assert.match(harness.err, /the file is truncated or corrupted/);
  });

  it("is salvaged as far as it can be decompressed", async () => {
    for (const lostBytes of [0, 8]) {
      const harness = await harnessWith((bytes) => bytes.subarray(0, bytes.length - lostBytes));
      harness.disk.makeDirectory("/out");
      const code = await harness.run("recover", "--snapshot=/s.db.gz", "--output=/out/new.db");
      assert.deepEqual([code, harness.disk.list("/out")], [0, ["new.db"]], harness.err);
      assert.match(harness.out, /^Sources:\n.*\/s\.db\.gz/m);
      await harness.run("snapshot", "status", "/out/new.db", "-w", "json");
      assert.ok(JSON.parse(harness.out).revision > 3, harness.out);
      assert.ok(harness.read("/out/new.db").includes("v3"));
    }
  });
});

it("every command that takes a snapshot says how to decrypt an encrypted one", async () => {
  const harness = new Harness();
  for (const header of ["age-encryption.org/v1\n", "-----BEGIN AGE ENCRYPTED FILE-----\n"]) {
    harness.write("/s", Buffer.from(header.padEnd(20_000, "x")));
    for (const command of [
      "snapshot status /s",
      "snapshot suggest-bump /s",
      "snapshot restore /s",
      "hashkv /s",
      "doctor /s",
      "recover --snapshot=/s --output=/new.db",
      "recover --snapshot=/s --data-dir=/d",
    ]) {
      assert.equal(await harness.run(...command.split(" ")), 1, command);
      assert.match(harness.err, /^Error: \/s is encrypted; .*"age -d -i KEY_FILE -o FILE \/s"\n$/);
    }
  }
});

it("no command that rewrites a database gives a corrupted value a valid checksum", async () => {
  const harness = new Harness();
  await harness.fill();
  const path = "/d/member/snap/db";
  const bytes = harness.read(path);
  bytes.write("v9", bytes.indexOf("v3"));
  harness.write(path, bytes);
  for (const command of ["defrag", "migrate --target-version=3.6 --force"]) {
    await harness.run(...command.split(" "), "--data-dir=/d");
    assert.equal(await harness.run("doctor", path), 1, command);
    assert.match(harness.out, /checksum mismatch in keys and values/);
  }
  assert.equal(await harness.run("snapshot", "restore", path, "--skip-hash-check"), 1);
  assert.match(harness.err, /checksum mismatch in keys and values.*etcdutl recover --snapshot/);
});

it("doctor rejects a snapshot that does not match its SHA-256", async () => {
  const harness = new Harness();
  await harness.fill();
  const bytes = harness.read("/d/member/snap/db");
  const hash = createHash("sha256").update(bytes).digest();
  harness.write("/good.db", Buffer.concat([bytes, hash]));
  assert.equal(await harness.run("doctor", "/good.db"), 0, harness.out);
  harness.write("/bad.db", Buffer.concat([bytes, hash.reverse()]));
  assert.equal(await harness.run("doctor", "/bad.db"), 1);
  assert.match(harness.out, /does not match its SHA-256/);
});

it("backup list ends a range at a gap inside a summarized directory", async (t) => {
  const root = temporaryDirectory("backup-list", t);
  const timeline = "5f0c2a91be47";
  const unixMs = Date.UTC(2026, 0, 1);
  const span = (fromIndex: number, toIndex: number) => {
    const times = { fromMs: unixMs + 1000 * fromIndex, toMs: unixMs + 1000 * toIndex };
    return { timeline, chainStart: 0, term: 2, fromIndex, toIndex, revision: toIndex, ...times };
  };
  const base = { timeline, index: 10, checksum: 0 };
  writeFileSync(`${root}/${backupName("c-1-", { unixMs, revision: 10, keyCount: 1, base })}`, "x");
  for (const number of [1, 2, 3]) {
    const first = 10 * number;
    const previous = number > 1 ? span(first - 10, first) : undefined;
    const directory = `${root}/archive/c-1/${directoryName({ timeline, number, previous })}`;
    mkdirSync(directory, { recursive: true });
    for (let index = first; index < first + 10; index++) {
      if (index !== 25) writeFileSync(`${directory}/${segmentName(span(index, index + 1))}`, "");
    }
  }
  const harness = new Harness();
  await harness.run("backup", "list", root);
  assert.match(harness.out, / 10-25 /);
});
