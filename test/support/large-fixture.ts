// The data directory of a single member that has served a large cluster for a long time. Many code
// paths begin only at a size that other tests never reach.
//
// At scale 1, it has a 1 GB database with a million keys, uncompacted history, scattered
// free pages, several WAL segments, 50,000 leases and authentication. A real member writes it, once
// for each version of this file and each scale.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { bytes } from "../../src/client/rpc/bytes.ts";
import type { Client } from "../../src/client/rpc/client.ts";
import { prefixEnd } from "../../src/client/rpc/key-range.ts";
import { PermissionType } from "../../src/wire/generated/enums/auth.ts";
import { cacheDirectory, moveIntoCache } from "../../tools/paths.ts";
import { MemberProcess, OUR_ETCD } from "./member-process.ts";
import { freePorts } from "./ports.ts";

/** The user `shop` has no password, and can access only /shop/. */
export const ROOT_LOGIN = { username: "root", password: "secret" } as const;

/** The counts at scale 1. */
const KEYS = 1_000_000;
const LEASES = 50_000;
const HOT_KEY_VERSIONS = 20_000;
const TENANTS = 200;

/** Every tenth key is under /shop/, and every tenth under /logs/. */
const PREFIXES = [
  "/shop/",
  "/logs/",
  ...["pods", "pods", "pods", "pods", "secrets", "configmaps", "services", "jobs"].map(
    (resource) => `/registry/${resource}/`,
  ),
];
const KEYS_PER_TRANSACTION = 100;
const CONCURRENT_REQUESTS = 128;
/** The leases must outlive any test. */
const LEASE_TTL_SECONDS = 30 * 86_400;
const BUILD_FLAGS = ["--unsafe-no-fsync", "--auto-maintenance=off", "--bcrypt-cost=4"];

interface Contents {
  /** The live keys under /registry/, /shop/ and /logs/. The only other key is /hot. */
  readonly keyCount: number;
  /** The leases have the IDs 1 to `leaseCount`, and one key each, under /registry/pods/. */
  readonly leaseCount: number;
  readonly revision: number;
  readonly compactRevision: number;
  /** HashKV at `revision`. */
  readonly hash: number;
  readonly sizeBytes: number;
  readonly freeBytes: number;
}

export interface LargeFixture extends Contents {
  /** Shared between tests, so copy it before a member or a command changes it. */
  readonly dataDir: string;
  /** The database in `dataDir`, which `snapshot restore --skip-hash-check` accepts. */
  readonly databasePath: string;
}

/**
 * Returns the fixture, after building it if it is not cached.
 * @param scale multiplies all counts. A multiple of 0.01, which is useful for debugging a test.
 */
export async function largeFixture(scale = 1): Promise<LargeFixture> {
  assert.match(`${scale}`, /^(?!0$)\d+(\.\d\d?)?$/, "the scale must be a multiple of 0.01");
  const version = createHash("sha256")
    .update(readFileSync(new URL(import.meta.url)))
    .digest("hex");
  const directory = join(cacheDirectory("large"), `${version.slice(0, 12)}-${scale}`);
  if (!existsSync(directory)) {
    const partial = mkdtempSync(`${directory}.partial-`);
    try {
      const contents = await build(join(partial, "data"), scale);
      writeFileSync(join(partial, "contents.json"), JSON.stringify(contents));
      moveIntoCache(partial, directory);
    } finally {
      rmSync(partial, { recursive: true, force: true });
    }
  }
  const contents: Contents = JSON.parse(readFileSync(join(directory, "contents.json"), "utf8"));
  const dataDir = join(directory, "data");
  return { ...contents, dataDir, databasePath: join(dataDir, "member", "snap", "db") };
}

async function build(dataDir: string, scale: number): Promise<Contents> {
  const member = await MemberProcess.start(OUR_ETCD, dataDir, await freePorts(), BUILD_FLAGS);
  try {
    const contents = await writeKeys(member.client, scale);
    await enableAuth(member.client, Math.round(TENANTS * scale));
    const { sizeBytes, freeBytes } = contents;
    const segments = readdirSync(join(dataDir, "member", "wal")).filter((name) =>
      name.endsWith(".wal"),
    );
    assert.ok(
      scale < 1 || (sizeBytes > 0.9e9 && freeBytes > 0.1e9 && segments.length >= 3),
      `the fixture is too small: ${sizeBytes} bytes, ${freeBytes} free, WAL ${segments}`,
    );
    return contents;
  } finally {
    await member.stop();
  }
}

async function writeKeys({ kv, lease, maintenance }: Client, scale: number): Promise<Contents> {
  const [keyCount, leaseCount] = [Math.round(KEYS * scale), Math.round(LEASES * scale)];
  // Hexadecimal digits compress to about half, as real values do.
  const text = bytes(createHash("shake256", { outputLength: 1 << 20 }).digest("hex"));
  const valueFor = (seed: number, sizeBytes: number): Uint8Array =>
    text.subarray((seed * 7919) % (1 << 20)).subarray(0, sizeBytes);
  const put = (index: number, version: number) => ({
    requestPut: {
      key: bytes(`${PREFIXES[index % PREFIXES.length]}ns-${index % 499}/object-${index}`),
      value: valueFor(index + version, valueBytesOf(index)),
      lease: index % 20 === 2 ? BigInt((index + 18) / 20) : 0n,
    },
  });
  const putBatch = (batch: number, operation: (index: number) => ReturnType<typeof put>) =>
    kv.txn({
      success: Array.from({ length: KEYS_PER_TRANSACTION }, (_, at) =>
        operation(batch * KEYS_PER_TRANSACTION + at),
      ),
    });
  const putEvents = (batch: number, sizeBytes: number) =>
    putBatch(batch, (index) => ({
      requestPut: { key: bytes(`/events/${index}`), value: valueFor(index, sizeBytes), lease: 0n },
    }));
  const deleteEvents = () => kv.deleteRange(prefixRange("/events/"));
  const batchCount = keyCount / KEYS_PER_TRANSACTION;

  await repeat(leaseCount, (at) =>
    lease.leaseGrant({ id: BigInt(at + 1), ttl: LEASE_TTL_SECONDS }),
  );
  // These events become the free pages between the live ones.
  await repeat(batchCount, async (batch) => {
    await putBatch(batch, (index) => put(index, 1));
    if (batch % 10 === 0) await putEvents(batch, 1500);
  });
  const compactRevision = (await deleteEvents()).header!.revision;

  await repeat(Math.floor(batchCount / 7), async (batch) => {
    await putBatch(batch, (index) => put(index * 7, 2));
    if (batch % 4 === 0) await putEvents(batch, 100);
  });
  await deleteEvents();
  await repeat(Math.round(HOT_KEY_VERSIONS * scale), (at) =>
    kv.put({ key: bytes("/hot"), value: valueFor(at, 100) }),
  );
  // The compaction comes last, because later writes would reuse the pages that it frees.
  await kv.compact({ revision: compactRevision, physical: true });

  const { hash, hashRevision: revision } = await maintenance.hashKV();
  const { dbSize: sizeBytes, dbSizeInUse } = await maintenance.status();
  const freeBytes = sizeBytes - dbSizeInUse;
  return { keyCount, leaseCount, revision, compactRevision, hash, sizeBytes, freeBytes };
}

/** Most values share a page, some span several, and a few are close to the request limit. */
function valueBytesOf(index: number): number {
  if (index % 50_021 === 1000) return 1_000_000;
  return index % 101 === 0 ? 10_000 : 100 + (index % 601);
}

async function enableAuth({ auth }: Client, tenantCount: number): Promise<void> {
  const tenants = Array.from({ length: tenantCount }, (_, at) => `tenant-${at}`);
  for (const [at, name] of ["shop", ...tenants].entries()) {
    const range = prefixRange(name === "shop" ? "/shop/" : `/registry/pods/ns-${at}/`);
    await auth.roleAdd({ name });
    await auth.roleGrantPermission({
      name,
      perm: { permType: PermissionType.READWRITE, ...range },
    });
    await auth.userAdd({ name, options: { noPassword: true } });
    await auth.userGrantRole({ user: name, role: name });
  }
  await auth.userAdd({ name: ROOT_LOGIN.username, password: ROOT_LOGIN.password });
  await auth.userGrantRole({ user: ROOT_LOGIN.username, role: "root" });
  await auth.authEnable();
}

/** Returns the fields of a request that select all keys under a prefix. */
export function prefixRange(prefix: string): { key: Uint8Array; rangeEnd: Uint8Array } {
  return { key: bytes(prefix), rangeEnd: prefixEnd(bytes(prefix)) };
}

async function repeat(count: number, request: (at: number) => Promise<unknown>): Promise<void> {
  let next = 0;
  const worker = async (): Promise<void> => {
    while (next < count) await request(next++);
  };
  await Promise.all(Array.from({ length: CONCURRENT_REQUESTS }, worker));
}
