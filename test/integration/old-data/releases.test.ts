// Checks that this version reads everything that each release has stored. See record-release.ts.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { cpSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { promisify } from "node:util";
import { ETCD_VERSION, PRODUCT_VERSION } from "../../../src/base/etcd-version.ts";
import { latin1 } from "../../../src/base/latin1.ts";
import { silentLogger } from "../../../src/base/log.ts";
import { bytes, text } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { Admin } from "../../../src/client/rpc/generated/admin.ts";
import { StartedMember } from "../../../src/embed/start-etcd.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { readRestoredChecksum } from "../../../src/server/bootstrap/restored.ts";
import { Members } from "../../../src/state/members.ts";
import { Backend } from "../../../src/storage/backend.ts";
import { openDatabase } from "../../../src/storage/backup/backup.ts";
import { clockRevision } from "../../../src/storage/backup/revision-bump.ts";
import { storedChecksums } from "../../../src/storage/checksum.ts";
import { localRecordsOf } from "../../../src/storage/data-dir.ts";
import { ALL_RECORDS, type LocalRecord, Records } from "../../../src/storage/local-record-table.ts";
import type { LocalRecords } from "../../../src/storage/local-records.ts";
import {
  ALL_BUCKETS,
  Bucket,
  isTombstoneJournalKey,
  isTombstoneSummaryKey,
  MetaKey,
} from "../../../src/storage/schema.ts";
import { identityFlags } from "../../support/member-process.ts";
import { unpackFolder } from "../../support/packed-folder.ts";
import { freePorts } from "../../support/ports.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { eventually, within } from "../../support/until.ts";
import {
  type Facts,
  FIXTURE_FOLDER,
  fixtureName,
  LARGE_VALUE,
  LEASE_ID,
  LEASE_SECONDS,
  readEvents,
  SAMPLE_LOG,
  SAMPLE_RECORDS,
} from "./release-fixture.ts";

/** The files in `member/` that are not local records. Backups now have their size in their name. */
const OTHER_FILES = /^quorate-(events$|index-|backup-sizes$)/;

const fixtureNames = readdirSync(FIXTURE_FOLDER).filter((name) => name.startsWith("quorate-"));

/** An unpacked fixture. Paths are relative to its folder. */
class Fixture {
  readonly facts: Facts;
  readonly #folder: string;

  constructor(name: string, t: TestContext) {
    this.#folder = temporaryDirectory("release", t);
    unpackFolder(join(FIXTURE_FOLDER, name), this.#folder);
    this.facts = JSON.parse(readFileSync(this.pathOf("facts.json"), "utf8"));
  }

  pathOf(path: string): string {
    return join(this.#folder, path);
  }

  recordsOf(dataDir: string): LocalRecords {
    return localRecordsOf(new NodeDisk(), { dataDir: this.pathOf(dataDir), walDir: undefined });
  }

  /** Returns the output. @throws Error unless the exit status is 0 */
  async etcdutl(command: string): Promise<string> {
    const options = { cwd: this.#folder };
    return (await promisify(execFile)(programPath("etcdutl"), command.split(" "), options)).stdout;
  }

  /** Runs a member for the duration of `use`. */
  async withMember(
    dataDir: string,
    flags: readonly string[],
    use: (root: Client, endpoint: string) => Promise<void>,
  ): Promise<void> {
    const ports = await freePorts();
    const endpoint = `http://127.0.0.1:${ports.client}`;
    const identity = identityFlags({
      name: "m1",
      dataDir: this.pathOf(dataDir),
      clientUrl: endpoint,
      peerUrl: `http://127.0.0.1:${ports.peer}`,
      advertisedPeerUrl: this.facts.peerUrl,
    });
    const member = new StartedMember({
      name: "m1",
      endpoint,
      flags: [...identity, ...flags],
      disk: new NodeDisk({ isTemporary: true }),
      log: undefined,
    });
    await member.start();
    const root = clientOf(endpoint, "root", "secret");
    try {
      // The client would retry forever if the member stopped, for example because of corruption.
      await within(use(root, endpoint), `the member on ${dataDir} to respond`);
    } finally {
      root.close();
      await member.stop();
    }
  }
}

function clientOf(endpoint: string, username: string, password: string): Client {
  // This member runs from source, so its first login can exceed the default 2 s on a busy host.
  // `withMember` limits the total time instead.
  return new Client({ endpoints: [endpoint], username, password, dialTimeoutMs: 0 });
}

async function read(client: Client, key: string, revision = 0): Promise<string | undefined> {
  const { kvs } = await client.kv.range({ key: bytes(key), revision });
  return kvs[0] && text(kvs[0].value);
}

/** Asserts that the member has the keys, lease, users, quota and throttle of `recordKilled`. */
async function assertContents(root: Client, endpoint: string): Promise<void> {
  const { kvs } = await root.kv.range({ key: bytes("/app/"), rangeEnd: bytes("/app0") });
  assert.deepEqual(
    kvs.map(({ key, value, version, lease }) => [text(key), text(value), version, lease]),
    [
      ["/app/last", "yes", 1, 0n],
      ["/app/leased", "yes", 1, LEASE_ID],
      ["/app/often", "4", 4, 0n],
    ],
  );
  assert.ok((await read(root, "/large/2")) === LARGE_VALUE);
  const compacted = kvs[2]!.modRevision;
  assert.equal(await read(root, "/app/deleted", compacted), "soon");
  await assert.rejects(read(root, "/app/often", compacted - 1), { message: /has been compacted/ });
  const lease = await root.lease.leaseTimeToLive({ id: LEASE_ID, keys: true });
  assert.deepEqual([lease.grantedTTL, lease.keys.map(text)], [LEASE_SECONDS, ["/app/leased"]]);

  const { quotas } = await new Admin(root.engine).quotas({});
  assert.deepEqual(
    quotas.map(({ prefix, maxBytes, maxKeys, keys }) => [text(prefix), maxBytes, maxKeys, keys]),
    [["/limited/", 1 << 20, 1, 1]],
  );
  const app = clientOf(endpoint, "app", "password");
  try {
    assert.equal(await read(app, "/app/last"), "yes");
    await assert.rejects(read(app, "/limited/1"), { message: /permission denied/ });
  } finally {
    app.close();
  }
  const { throttles } = await new Admin(root.engine).throttleList({});
  assert.deepEqual(
    throttles.map(({ selector, writesPerSecond }) => [selector!.user, writesPerSecond]),
    [["app", 0]],
  );
}

/** Asserts that each `quorate-*` file is a valid record. Returns the records. */
function assertRecordsAreValid(fixture: Fixture, dataDir: string): LocalRecord<unknown>[] {
  return readdirSync(fixture.pathOf(`${dataDir}/member`))
    .filter((name) => name.startsWith("quorate-") && !OTHER_FILES.test(name))
    .map((name) => {
      const record = ALL_RECORDS.find(({ fileName }) => fileName === name);
      assert.ok(record !== undefined, `${name} is ignored`);
      assert.equal(fixture.recordsOf(dataDir).inspect(record).kind, "valid", name);
      return record;
    });
}

function assertRecordsAreKept(
  fixture: Fixture,
  dataDir: string,
  records: readonly LocalRecord<unknown>[],
): void {
  for (const record of records) {
    assert.equal(fixture.recordsOf(dataDir).inspect(record).kind, "valid", record.fileName);
  }
}

test("the current version has a fixture", () => {
  assert.ok(fixtureNames.includes(fixtureName(PRODUCT_VERSION)), "run record-release.ts");
});

for (const name of fixtureNames) {
  test(`${name}: every local record has the value that was written`, (t) => {
    const fixture = new Fixture(name, t);
    const records = fixture.recordsOf("samples");
    const stored = assertRecordsAreValid(fixture, "samples");
    assert.ok(!stored.some((record) => records.isForeign(record, SAMPLE_LOG)), "misread stamp");
    for (const [recordName, value] of Object.entries(SAMPLE_RECORDS)) {
      const record: LocalRecord<unknown> = Records[recordName as keyof typeof Records];
      if (!stored.includes(record)) continue;
      // An older release has other fields here instead of the claims.
      if (record === Records.timelineClaim && !records.read(Records.timelineClaim)!.claims) {
        assert.equal(records.read(Records.timelineClaim)!.timeline, SAMPLE_RECORDS.timeline);
      } else assert.deepEqual(records.read(record), value);
    }
  });

  test(`${name}: the event log is complete`, (t) => {
    const fixture = new Fixture(name, t);
    assert.deepEqual(readEvents(fixture.pathOf("killed")), fixture.facts.events);
  });

  test(`${name}: nothing that Quorate adds to the database is ignored`, async (t) => {
    const fixture = new Fixture(name, t);
    const disk = new NodeDisk();
    const path = fixture.pathOf("killed/member/snap/db");
    const store = openDatabase(disk.open(path, { mode: "read" }));
    assert.deepEqual(
      store.db.view.bucketNames().filter((one) => !ALL_BUCKETS.some((known) => known === one)),
      [],
    );
    assert.notEqual(storedChecksums(store.db.view), undefined);
    store.file.close();

    const backend = Backend.open({
      disk,
      clock: new NodeClock(),
      log: silentLogger,
      path,
      batchIntervalMs: 1000,
      batchLimit: 1000,
      onFatal: assert.ifError,
    });
    try {
      const known = Object.values(MetaKey).map((key) => latin1(key));
      backend.forEach(Bucket.meta, (keyBytes) => {
        const key = latin1(keyBytes);
        assert.ok(
          known.includes(key) || isTombstoneJournalKey(key) || isTombstoneSummaryKey(key),
          `${key} is ignored`,
        );
      });
      const members = new Members(backend, { maxLearners: 1, serverVersion: ETCD_VERSION });
      members.restore();
      assert.ok(members.isEvicted(BigInt(fixture.facts.evictedId)));
    } finally {
      await new Promise<void>((resolve) => backend.close(resolve));
    }
  });

  test(`${name}: a killed member recovers, and continues its backups`, async (t) => {
    const fixture = new Fixture(name, t);
    const stored = assertRecordsAreValid(fixture, "killed");
    await fixture.etcdutl("doctor killed");
    const timeline = fixture.recordsOf("killed").read(Records.timeline);
    const flags = [
      "--auto-join",
      `--initial-cluster=m1=${fixture.facts.peerUrl}`,
      `--auto-join-secret-file=${fixture.pathOf("secret")}`,
      `--backup-dir=${fixture.pathOf("killed-backups")}`,
      "--backup-continuous",
    ];
    await fixture.withMember("killed", flags, async (root, endpoint) => {
      await assertContents(root, endpoint);
      const { header } = await root.kv.put({ key: bytes("/upgraded"), value: bytes("yes") });
      // One range of the old timeline spans the upgrade.
      const range = new RegExp(`^${timeline} +\\S+ +1-${header!.revision} `, "m");
      await eventually(async () =>
        assert.match(await fixture.etcdutl("backup list killed-backups"), range),
      );
    });
    assertRecordsAreKept(fixture, "killed", stored);
    await fixture.etcdutl("backup verify killed-backups");
  });

  test(`${name}: a restored member keeps the records of its restore`, async (t) => {
    const fixture = new Fixture(name, t);
    const stored = assertRecordsAreValid(fixture, "restored");
    await fixture.withMember("restored", [], assertContents);
    assertRecordsAreKept(fixture, "restored", stored);
    assert.notEqual(readRestoredChecksum(fixture.recordsOf("restored")), undefined);
  });

  for (const [source, restored] of [
    ["snapshot restore snapshot.db", undefined],
    ["backup restore killed-backups", undefined],
    ["backup restore restored-backups --age-identity=backup.key", "yes"],
    ...(name === fixtureName("0.1.0") ? [] : [["backup restore full-backups", "yes"]]),
  ]) {
    test(`${name}: etcdutl ${source}`, async (t) => {
      const fixture = new Fixture(name, t);
      await fixture.etcdutl(`${source} --data-dir=new --bump-revision=0`);
      await fixture.withMember("new", [], async (root, endpoint) => {
        await assertContents(root, endpoint);
        assert.equal(await read(root, "/restored"), restored);
      });
    });
  }

  test(`${name}: etcdutl backup restore of a full backup without a timeline`, async (t) => {
    const fixture = new Fixture(name, t);
    const status = await fixture.etcdutl("snapshot status snapshot.db -w json");
    const { revision, totalKey } = JSON.parse(status);
    const backup = `1-2-20261231T000000Z-r${revision}-k${totalKey}.db`;
    cpSync(fixture.pathOf("snapshot.db"), fixture.pathOf(`plain/${backup}`));
    const output = await fixture.etcdutl("backup restore plain --output=new.db");
    assert.match(output, new RegExp(`^Restored revision ${revision} `));
  });

  test(`${name}: etcdutl backup restore starts at the clock's revision`, async (t) => {
    const fixture = new Fixture(name, t);
    const restore = "backup restore killed-backups --data-dir=new";
    const members = "--initial-cluster=default=http://localhost:2380,b=http://127.0.0.2:2380";
    await assert.rejects(fixture.etcdutl(`${restore} ${members}`), /need the same new revision/);
    const earliest = clockRevision(Date.now());
    await fixture.etcdutl(restore);
    await fixture.withMember("new", [], async (root) => {
      const { header } = await root.kv.range({ key: bytes("/app/last") });
      assert.ok(earliest < header!.revision && header!.revision < clockRevision(Date.now()));
      await assert.rejects(read(root, "/app/last", earliest), { message: /has been compacted/ });
      assert.equal(await read(root, "/app/last"), "yes");
    });
  });
}
