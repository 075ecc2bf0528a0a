// Demonstrates how to find out what is using space. 10,000 Services are created, updated and
// deleted while a standby polls a lock. Then the commands that an operator would run are printed
// with their output.
//
//   npm run test:e2e -- space-usage [POLLS]

import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { bytes } from "../../src/client/rpc/bytes.ts";
import type { Client } from "../../src/client/rpc/client.ts";
import { encodePutRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";

const SERVICES = 10_000;
const UPDATES = 10;
const CONCURRENCY = 200;
const POLLS = Number(process.argv[3] ?? 4000);
const MANIFEST_BYTES = 900;

const bin = dirname(OUR_ETCD);

async function inParallel(count: number, work: (at: number) => Promise<unknown>): Promise<void> {
  let next = 0;
  const worker = async (): Promise<void> => {
    while (next < count) await work(next++);
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, worker));
}

/** Writes what Kubernetes stores: the object, and its EndpointSlice, which changes more often. */
async function churnServices({ kv }: Client): Promise<void> {
  const name = (at: number): string => `service-${at.toString().padStart(5, "0")}`;
  const put = (kind: string, at: number, sizeBytes: number): Promise<unknown> =>
    kv.put({
      key: bytes(`/registry/${kind}/default/${name(at)}`),
      value: new Uint8Array(sizeBytes),
    });
  await inParallel(SERVICES, (at) => put("services/specs", at, MANIFEST_BYTES));
  for (let update = 0; update < UPDATES; update++) {
    await inParallel(SERVICES, (at) => put("endpointslices", at, MANIFEST_BYTES / 2));
  }
  await inParallel(SERVICES, async (at) => {
    for (const kind of ["services/specs", "endpointslices"]) {
      await kv.deleteRange({ key: bytes(`/registry/${kind}/default/${name(at)}`) });
    }
  });
}

/** Does what TryLock of Go's concurrency.Mutex does while another client holds the lock. */
async function pollLock({ kv, lease }: Client): Promise<void> {
  const { id: holder } = await lease.leaseGrant({ ttl: 600 });
  const key = (id: bigint): Uint8Array => bytes(`jobs/lock/${id.toString(16)}`);
  await kv.put({ key: key(holder), lease: holder });
  const { id: standby } = await lease.leaseGrant({ ttl: 600 });
  for (let poll = 0; poll < POLLS; poll++) {
    const requestPut = encodePutRequest({ key: key(standby), lease: standby });
    await kv.txn({ success: [{ requestPut }] });
    await kv.deleteRange({ key: key(standby) });
  }
}

function show(program: string, ...args: string[]): void {
  console.log(`\n$ ${program} ${args.join(" ")}`);
  const { stdout, stderr } = spawnSync(join(bin, program), args, { encoding: "utf8" });
  process.stdout.write(stdout + stderr);
}

async function main(): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-space-usage-"));
  const dataDir = join(directory, "data");
  // Use observe mode, so that the space is not reclaimed before it is inspected.
  const flags = ["--auto-maintenance=observe", `--quota-backend-bytes=${256 * 1024 * 1024}`];
  const member = await MemberProcess.start(OUR_ETCD, dataDir, await freePorts(), flags);
  try {
    await churnServices(member.client);
    await pollLock(member.client);
    const endpoints = `--endpoints=${member.endpoint}`;
    for (const command of ["du", "auto-maintenance"]) show("etcdctl", command, endpoints);
    show("etcdctl", "top", endpoints, "--count=1");
    show("etcdctl", "reclaim", endpoints, "--force", "--dry-run");
  } finally {
    await member.stop();
  }
  show("etcdutl", "doctor", dataDir);
  rmSync(directory, { recursive: true });
}

await main();
