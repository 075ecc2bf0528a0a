// Tests --force-new-cluster, corruption checks and v3 discovery with real processes.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes, text } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { AlarmAction, AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { changeDatabase } from "../../support/startup-failures.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const HEALTHY_WITHIN_MS = 60_000;
const POLL_MS = 50;
const MAX_ALARM_POLLS = 600;
const BINARIES = [OUR_ETCD, OUR_ETCD, OUR_ETCD];

const root = temporaryDirectory("recovery");

async function withCluster(
  name: string,
  flags: readonly string[],
  run: (cluster: ProcessCluster) => Promise<void>,
): Promise<void> {
  const directory = mkdtempSync(join(root, `${name}-`));
  const cluster = await ProcessCluster.create(directory, BINARIES);
  try {
    for (const member of cluster.members) member.start(flags);
    await cluster.untilHealthy(HEALTHY_WITHIN_MS);
    await run(cluster);
  } finally {
    await cluster.close();
  }
}

async function withClient<Result>(
  member: ClusterMember,
  run: (client: Client) => Promise<Result>,
): Promise<Result> {
  const client = new Client({ endpoints: [member.endpoint] });
  try {
    return await run(client);
  } finally {
    client.close();
  }
}

const pause = (): Promise<void> => sleep(POLL_MS);

function namesOf(member: ClusterMember): Promise<string[]> {
  return withClient(member, async ({ cluster }) => {
    const { members } = await cluster.memberList({ linearizable: true });
    return members.map(({ name }) => name).sort();
  });
}

async function valueAt(member: ClusterMember, key: string): Promise<string | undefined> {
  const { kvs } = await withClient(member, ({ kv }) => kv.range({ key: bytes(key) }));
  return kvs[0] === undefined ? undefined : text(kvs[0].value);
}

test("--force-new-cluster: the remaining member continues alone", async () => {
  await withCluster("force", [], async ({ members }) => {
    const [m1, m2, m3] = members as [ClusterMember, ClusterMember, ClusterMember];
    await withClient(m1, ({ kv }) => kv.put({ key: bytes("k"), value: bytes("v") }));
    // The survivor must have the write.
    assert.equal(await valueAt(m2, "k"), "v");
    await Promise.all([m1.stop(), m2.stop(), m3.stop()]);
    m2.start(["--force-new-cluster"]);
    await m2.untilHealthy(HEALTHY_WITHIN_MS);
    assert.deepEqual(await namesOf(m2), ["m2"]);
    assert.equal(await valueAt(m2, "k"), "v");
    await withClient(m2, ({ kv }) => kv.put({ key: bytes("k"), value: bytes("alone") }));
    await m2.stop("SIGTERM");
    m2.start();
    await m2.untilHealthy(HEALTHY_WITHIN_MS);
    assert.deepEqual(await namesOf(m2), ["m2"]);
    assert.equal(await valueAt(m2, "k"), "alone");
    assert.ok(!m1.isRunning && !m3.isRunning);
  });
});

/** Corrupts a stopped member by deleting one revision from its history. */
function corrupt({ config }: ClusterMember, revision: number): Promise<void> {
  const path = join(config.dataDir, "member", "snap", "db");
  return changeDatabase(path, (backend) =>
    backend.deleteRecord(revision, /* sub */ 0, /* tombstone */ false),
  );
}

test("a corrupted member fails the initial check, and the periodic check raises CORRUPT", async () => {
  const flags = ["--corrupt-check-time=1s"];
  await withCluster("corrupt", flags, async ({ members }) => {
    const [m1, m2, m3] = members as [ClusterMember, ClusterMember, ClusterMember];
    for (const value of ["a", "b", "c"]) {
      await withClient(m1, ({ kv }) => kv.put({ key: bytes("k"), value: bytes(value) }));
    }
    assert.equal(await valueAt(m3, "k"), "c");
    await m3.stop("SIGTERM");
    await corrupt(m3, 3);

    m3.start([...flags, "--feature-gates=InitialCorruptCheck=true"]);
    await m3.untilExited();
    const log = readFileSync(`${m3.config.dataDir}.log`, "utf8");
    assert.match(log, /"msg":"found different hash values from remote peer"/);
    assert.match(log, /"error":"[0-9a-f]+ found data inconsistency with peers"/);

    m3.start(flags);
    const alarmed = await withClient(m2, async ({ maintenance }) => {
      for (let check = 0; check < MAX_ALARM_POLLS; check++) {
        const { alarms } = await maintenance.alarm({ action: AlarmAction.GET });
        if (alarms.length > 0) return alarms;
        await pause();
      }
      return [];
    });
    assert.deepEqual(
      alarmed.map(({ memberID, alarm }) => [memberID, alarm]),
      [[m3.config.id, AlarmType.CORRUPT]],
    );
  });
});

test("v3 discovery: members find each other through keys in another etcd", async () => {
  const directory = mkdtempSync(join(root, "discovery-"));
  const service = await MemberProcess.start(OUR_ETCD, join(directory, "s"), await freePorts());
  const started: MemberProcess[] = [];
  try {
    const size = { key: bytes("/_etcd/registry/tok/_config/size"), value: bytes("2") };
    await service.client.kv.put(size);
    const flags = ["--discovery-token=tok", `--discovery-endpoints=${service.endpoint}`];
    const members = await Promise.all(
      ["m1", "m2"].map(async (name) => {
        const dataDir = join(directory, name);
        const ports = await freePorts();
        const args = [...flags, "--name", name];
        return MemberProcess.start(OUR_ETCD, dataDir, ports, args, /* usesDiscovery */ true);
      }),
    );
    started.push(...members);
    const { members: listed } = await members[0]!.client.cluster.memberList({ linearizable: true });
    assert.deepEqual(listed.map(({ name }) => name).sort(), ["m1", "m2"]);
  } finally {
    await Promise.all([...started, service].map((member) => member.kill()));
  }
});
