// Runs `etcdctl revert` in-process against an embedded member with low request limits.

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../../src/client/rpc/client.ts";
import { Admin } from "../../../src/client/rpc/generated/admin.ts";
import { prefixEnd } from "../../../src/client/rpc/key-range.ts";
import type { EmbeddedCluster } from "../../../src/embed/embedded.ts";
import { startEtcd } from "../../../src/embed/start-etcd.ts";
import { QUOTA_KEY_PREFIX } from "../../../src/server/admission/quota-keys.ts";
import { PermissionType } from "../../../src/wire/generated/enums/auth.ts";
import { encodeRevisionAtResponse } from "../../../src/wire/generated/messages/quorate.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { runLive } from "../../support/live-etcdctl.ts";
import { until } from "../../support/until.ts";

const MAX_REQUEST_BYTES = 20_000;
let cluster: EmbeddedCluster;
let client: Client;

before(async () => {
  const flags = ["--max-txn-ops=16", `--max-request-bytes=${MAX_REQUEST_BYTES}`, "--bcrypt-cost=4"];
  cluster = await startEtcd({ memory: true, flags });
  client = new Client({ endpoints: cluster.endpoints });
});

after(async () => {
  client.close();
  await cluster.stop();
});

const bytes = (text: string): Buffer => Buffer.from(text, "latin1");
const rangeOf = (prefix: string) => ({ key: bytes(prefix), rangeEnd: prefixEnd(bytes(prefix)) });

/** Returns the new revision. */
async function put(key: string, value: string, lease = 0n): Promise<number> {
  return (await client.kv.put({ key: bytes(key), value: bytes(value), lease })).header!.revision;
}

const remove = (prefix: string) => client.kv.deleteRange(rangeOf(prefix));
const grant = async () => (await client.lease.leaseGrant({ ttl: 600 })).id;

/** Returns "name=value" for each key, followed by "@lease" if the key has one. */
async function list(prefix: string): Promise<string[]> {
  const text = (data: Uint8Array): string => Buffer.from(data).toString("latin1");
  return (await client.kv.range(rangeOf(prefix))).kvs.map(
    ({ key, value, lease }) =>
      `${text(key).slice(prefix.length)}=${text(value)}${lease === 0n ? "" : `@${lease}`}`,
  );
}

interface Server {
  readonly endpoints: readonly string[];
  /** Replaces the member's revision samples, the first of which it takes only after 10 s. */
  readonly samples?: { readonly revision: number; readonly nextRevision: number };
}

/** `atPrompt` runs while the command waits for confirmation. The test then answers yes. */
async function revert(
  args: string,
  atPrompt?: () => Promise<unknown>,
  { endpoints, samples }: Server = cluster,
) {
  return runLive(["revert", `--endpoints=${endpoints}`, ...args.split(" ")], {
    atPrompt,
    onOpen(engine) {
      const unary = engine.unary.bind(engine);
      engine.unary = async (method, request, callOptions) =>
        samples !== undefined && method.path === Paths.Admin.RevisionAt
          ? method.decode(encodeRevisionAtResponse({ ...samples, nowUnixMs: Date.now() }))
          : unary(method, request, callOptions);
    },
  });
}

test("revert shows its plan, needs confirmation, and is idempotent", async () => {
  await put("/a/\xff\n\x1b[2J", "\x00\xfe");
  await put("/a/changed", "old");
  await put("/a/empty", "");
  const revision = await put("/a/same", "1");
  const expected = await list("/a/");
  await remove("/a/\xff");
  await remove("/a/empty");
  await put("/a/changed", "new");
  await put("/a/same", "1");
  await put("/a/created", "1");
  const base = await put("/a0", "outside");
  const changed = await list("/a/");
  const args = `/a/ --to-revision=${revision}`;
  assert.equal(
    (await revert(`${args} --dry-run --yes`)).out,
    String.raw`Reverting the keys under "/a/" from revision ${base} to revision ${revision}, read from the cluster.

Restore 2 keys deleted since then:
  "/a/empty"
  "/a/\xff\n\x1b[2J"

Overwrite 1 key changed since then:
  "/a/changed"

DELETE 1 key created since then:
  "/a/created"

To keep the new keys, pass --only=restore,overwrite.
Dry run: nothing was changed.
`,
  );
  assert.match((await revert(args)).err, /confirmation required/);
  assert.deepEqual(await list("/a/"), changed);

  const { result, plan, applied } = JSON.parse(
    (await revert(`${args} --yes --only=restore --limit=1 -w json`)).out,
  );
  assert.equal(result, "reverted");
  assert.deepEqual(applied.restore, { count: 2, keys: [btoa("/a/empty")] });
  assert.deepEqual([plan.excluded.count, applied.delete.count], [2, 0]);
  assert.match((await revert(`${args} --yes`)).out, /0 restored, 1 overwritten, 1 deleted/);
  assert.deepEqual(await list("/a/"), expected);
  assert.deepEqual(await list("/a0"), ["=outside"]);
  assert.match((await revert(args)).out, /There is nothing to revert\.\n$/);
});

test("keys that change after the plan was made keep their new state", async () => {
  for (const name of ["changed", "deleted", "quiet", "unplanned"]) await put(`/b/${name}`, "old");
  const revision = await put("/b/vanishes", "old");
  await remove("/b/deleted");
  for (const name of ["changed", "created", "quiet"]) await put(`/b/${name}`, "new");
  const { code, out, err } = await revert(`/b/ --to-revision=${revision}`, async () => {
    for (const name of ["changed", "created", "deleted", "unplanned"]) await put(`/b/${name}`, "!");
    await remove("/b/vanishes");
  });
  assert.equal(code, 1);
  assert.match(out, /Skipped 3 keys that .*\n {2}"\/b\/changed"\n.*created"\n.*deleted"\n/);
  assert.match(err, /3 keys could not be reverted/);
  const expected = ["changed=!", "created=!", "deleted=!", "quiet=old", "unplanned=!"];
  assert.deepEqual(await list("/b/"), expected);
});

test("a key gets its lease back, and is skipped or detached if the lease is gone", async () => {
  const [live, gone, late] = [await grant(), await grant(), await grant()];
  await put("/c/live", "old", live);
  await put("/c/gone", "old", gone);
  await put("/c/lock", "old", gone);
  const args = `/c/ --to-revision=${await put("/c/late", "old", late)}`;
  await remove("/c/");
  await client.lease.leaseRevoke({ id: gone });
  await put("/c/lock", "new", live);
  const { code, out } = await revert(args, () => client.lease.leaseRevoke({ id: late }));
  assert.equal(code, 0);
  assert.match(out, /Skip 1 key whose lease .*Skip 2 keys whose lease /s);
  const attached = [`live=old@${live}`, `lock=new@${live}`];
  assert.deepEqual(await list("/c/"), attached);
  await revert(`${args} --yes --detach-expired-leases`);
  assert.deepEqual(await list("/c/"), ["gone=old", "late=old", ...attached]);
});

test("a revert neither takes a lock from its holder nor returns it to a former one", async () => {
  const [former, expired, holder] = [await grant(), await grant(), await grant()];
  const queueKey = (lease: bigint): string => `/i/lock/${lease.toString(16)}`;
  for (const lease of [former, expired]) await put(queueKey(lease), "", lease);
  await put("/i/free", "nobody");
  await put("/i/leader", "a", former);
  await put("/i/shared", "a", holder);
  const args = `/i/ --to-revision=${await put("/i/config", "good")} --yes --detach-expired-leases`;
  await remove("/i/lock/");
  await client.lease.leaseRevoke({ id: expired });
  for (const key of ["/i/free", "/i/leader", "/i/shared", queueKey(holder)]) {
    await put(key, "b", holder);
  }
  const expected = await list("/i/");
  await put("/i/config", "bad");
  const { code, out } = await revert(args);
  assert.equal(code, 0);
  assert.match(out, /Keep 4 keys with a live lease.*\n {2}"\/i\/free"\n/);
  assert.match(out, /Skip 2 keys of a former lock holder/);
  assert.deepEqual(await list("/i/"), expected);
});

test("batches adapt to the member's limits, and a key that cannot fit is reported", async () => {
  const keys = Array.from({ length: 300 }, (_, i) => `/d/${i}`);
  await Promise.all(keys.map((key, i) => put(key, key.padEnd(i % 10 === 0 ? 9000 : 0))));
  const expected = await list("/d/");
  const revision = await put("/d/5-large", "x".repeat(MAX_REQUEST_BYTES - 45));
  await remove("/d/");
  const { code, out } = await revert(`/d/ --to-revision=${revision} --yes`);
  assert.equal(code, 1);
  assert.match(out, /Skipped 1 key too large for a transaction:\n {2}"\/d\/5-large"/);
  assert.deepEqual(await list("/d/"), expected);
});

test("an incomplete revert can be repeated", async () => {
  await Promise.all(Array.from({ length: 40 }, (_, i) => put(`/e/${i}`, "old")));
  const args = `/e/ --to-revision=${await put("/e/last", "old")} --yes`;
  const expected = await list("/e/");
  await remove("/e/");
  // A quota of 20 keys rejects the other keys.
  await put(`${QUOTA_KEY_PREFIX}/e/`, ":20");
  const { code, err } = await revert(args);
  assert.equal(code, 1);
  assert.match(err, /could not be reverted\. .* run the command again with --to-revision=/);
  const { length } = await list("/e/");
  assert.ok(length > 0 && length < expected.length, `${length} keys were restored`);
  await remove(QUOTA_KEY_PREFIX);
  assert.match((await revert(args)).out, new RegExp(`Reverted ${expected.length - length} keys`));
  assert.deepEqual(await list("/e/"), expected);
});

test("a full quota on events does not keep the rest of a namespace from being reverted", async () => {
  const kept = ["namespaces/web", "services/specs/web/front"];
  let revision = 0;
  for (const key of ["events/web/a", ...kept]) revision = await put(`/k8s/${key}`, "");
  await remove("/k8s/");
  await put(`${QUOTA_KEY_PREFIX}/k8s/events/`, ":1");
  await put("/k8s/events/other/a", "");
  const args = `/k8s/ --kubernetes-namespace=web --to-revision=${revision} --yes`;
  const { code, out } = await revert(args);
  await remove(QUOTA_KEY_PREFIX);
  assert.equal(code, 1);
  assert.match(
    out,
    /Skipped 1 key that a full prefix quota rejected:\n {2}"\/k8s\/events\/web\/a"/,
  );
  assert.match(out, /NodePorts of reverted Services/);
  assert.deepEqual(await list("/k8s/"), ["events/other/a=", ...kept.map((key) => `${key}=`)]);
  assert.match((await revert(args)).out, /Reverted 1 key: .*\n$/);
});

test("--kubernetes-namespace selects a namespace's keys under every resource", async () => {
  const selected = [
    "example.com/widgets/shop/a",
    "namespaces/shop",
    "pods/shop/a",
    "services/specs/shop/a",
  ];
  const others = ["example.com/shop/a", "namespaces/shop2", "pods/other/shop", "shop/a"];
  let revision = 0;
  await put("/registry-staging/pods/shop/a", "");
  for (const key of [...selected, ...others]) revision = await put(`/registry/${key}`, "");
  for (const prefix of ["/registry", "/registry/"]) {
    await remove("/registry");
    await revert(`${prefix} --kubernetes-namespace=shop --to-revision=${revision} --yes`);
    assert.deepEqual(
      await list("/registry/"),
      selected.map((key) => `${key}=`),
    );
    assert.deepEqual(await list("/registry-"), [], "another API server's keys were reverted");
  }
});

test("revert rejects a target that is invalid, unknown or no longer available", async () => {
  const revision = await put("/f/a", "1");
  await client.kv.compact({ revision });
  for (const [args, error] of [
    ["", /give either --to-time or --to-revision/],
    [" --to-revision=0", /must be positive/],
    [" --to-revision=2 --only=deleted", /--only must list/],
    [" --to-revision=2 --kubernetes-namespace=", /not a valid namespace name/],
    [" --to-time=2026-02-31T13:05:00", /invalid time/],
    [" --to-time=2999-01-01", /in the future/],
    [" --to-time=1h", /the revision at that time is unknown/],
    [" --to-time=2999-01-01T00:00:00Z", /in the future/],
    [` --to-revision=${revision + 1}`, /future revision/],
    [` --to-revision=${revision - 1}`, /has been compacted.*no member runs with --backup-cont/],
  ] as const) {
    const { code, err } = await revert(`/f/ --yes${args}`);
    assert.notEqual(code, 0, args);
    assert.match(err, error);
  }
});

test("revert reads exact times and compacted history from the backups that the member reports", async (t) => {
  const location = mkdtempSync(join(tmpdir(), "quorate-revert-"));
  const archiving = await startEtcd({ flags: [`--backup-dir=${location}`, "--backup-continuous"] });
  const { kv, engine } = new Client({ endpoints: archiving.endpoints });
  t.after(async () => {
    engine.close();
    await archiving.stop();
    rmSync(location, { recursive: true });
  });
  const waitForArchive = (revision: number): Promise<void> => {
    const isArchived = async (): Promise<boolean> => {
      const archive = (await new Admin(engine).status()).members[0]?.report?.backup?.archive;
      return archive !== undefined && archive.revision >= revision;
    };
    return until(isArchived, { next: () => sleep(200) });
  };
  // The archive must begin before the target, because its first full backup bounds what it covers.
  await waitForArchive(1);
  const key = bytes("/h/a");
  const target = (await kv.put({ key, value: bytes("old") })).header!.revision;
  await sleep(20);
  const time = new Date();
  await sleep(20);
  const { revision } = (await kv.deleteRange({ key })).header!;
  await waitForArchive(revision);
  const isTimeArchived = async (): Promise<boolean> =>
    (await new Admin(engine).backupList({})).periods.some(({ toUnixMs }) => toUnixMs >= +time);
  await until(isTimeArchived, { next: () => sleep(200) });

  // Samples on both sides of the two writes cannot separate them, but the backups can.
  const samples = { revision: target - 1, nextRevision: revision };
  const byTime = await revert(`/h/ --dry-run --to-time=${time.toISOString()}`, undefined, {
    endpoints: archiving.endpoints,
    samples,
  });
  assert.match(byTime.out, new RegExp(`to revision ${target}, read from the cluster`), byTime.err);

  await kv.compact({ revision });
  const run = (args: string) => revert(`/h/ --yes ${args}`, async () => {}, archiving);
  // The location comes from the member, so --yes is not enough.
  const unattended = await revert(`/h/ --yes --to-revision=${target}`, undefined, archiving);
  assert.ok(
    unattended.err.includes(`backups in "${location}"; to read them, pass`),
    unattended.err,
  );
  assert.match((await run("--to-time=1h")).err, /unknown.*does not cover that time/);
  const { out } = await run(`--to-revision=${target}`);
  assert.ok(out.includes(`read from the backups in ${location}.`), out);
  assert.equal(Buffer.from((await kv.range({ key })).kvs[0]!.value).toString(), "old");
  // --backup-dir reads the backups, although the cluster still has this revision.
  const forced = await run(`--to-revision=${revision} --backup-dir=${location}`);
  assert.match(forced.out, /read from the backups.*1 deleted/s);

  assert.doesNotMatch(forced.err, /Warning/);
  for (const name of readdirSync(location).filter((file) => /\.db(\.gz)?$/.test(file))) {
    renameSync(join(location, name), join(location, name.replace(".db", "-uncompared.db")));
  }
  const unconfirmed = await run(`--to-revision=${target} --backup-dir=${location} --dry-run`);
  assert.match(unconfirmed.err, /Warning: .* could not compare its data with its peers'/);
});

// The remaining tests need authentication, which this one enables.
test("revert needs permission to read and write the prefix, and no more", async () => {
  const { auth } = client;
  const revision = await put("/g/a", "old", await grant());
  await remove("/g/");
  for (const name of ["root", "reader", "writer"]) {
    await auth.userAdd({ name, password: "secret" });
    await auth.roleAdd({ name });
    await auth.userGrantRole({ user: name, role: name });
  }
  for (const [name, permType] of [
    ["reader", PermissionType.READ],
    ["writer", PermissionType.READWRITE],
  ] as const) {
    await auth.roleGrantPermission({ name, perm: { ...rangeOf("/g/"), permType } });
  }
  await auth.authEnable();
  const args = `--to-revision=${revision} --yes --password=secret`;
  assert.match((await revert(`/ ${args} --user=writer`)).err, /permission denied/);
  assert.match((await revert(`/g/ ${args} --user=reader`)).err, /permission denied/);
  assert.match((await revert(`/g/ ${args} --user=writer`)).out, /Reverted 1 key/);
});

test("revert keeps control keys, unless the prefix selects nothing else", async () => {
  const root = new Client({ endpoints: cluster.endpoints, username: "root", password: "secret" });
  const perm = { key: bytes("\0"), rangeEnd: bytes("\0"), permType: PermissionType.READWRITE };
  await root.auth.roleGrantPermission({ name: "writer", perm });
  const { revision } = (await root.kv.range({ key: bytes("q") })).header!;
  for (const key of ["q", `${QUOTA_KEY_PREFIX}/h/`, "qz"]) {
    await root.kv.put({ key: bytes(key), value: bytes(":5") });
  }
  root.close();
  const args = `--to-revision=${revision} --yes --password=secret`;
  const { code, out, err } = await revert(`q ${args} --user=writer`);
  assert.equal(code, 0, err);
  assert.match(out, /Keep 1 key [^\n]*\n {2}"quorate\.io\/quotas\/\/h\/"\n.*Reverted 2 keys/s);
  assert.match((await revert(`q ${args} --user=root`)).out, /nothing to revert/);
  assert.match((await revert(`quorate.io/ ${args} --user=writer`)).err, /permission denied/);
  assert.match((await revert(`quorate.io/ ${args} --user=root`)).out, /Reverted 1 key/);
});
