// Backups to two independent S3 servers, SeaweedFS and MinIO, over TLS with a private CA.
//
// For each server, the first part checks the features that servers implement differently. The
// second runs the commands of docs/guides/backup.md on three hosts: it sets up encrypted backups,
// destroys the cluster, and restores it to a chosen time.
//
//   npm run test:e2e -- object-stores [SeaweedFS|MinIO]
//
// It needs micromamba, openssl and age-keygen. Set QUORATE_PROGRAMS to test release binaries.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import {
  CreateBucketCommand,
  HeadObjectCommand,
  PutObjectLockConfigurationCommand,
} from "@aws-sdk/client-s3";
import type { FileStore } from "../../src/daemon/backup/file-store.ts";
import { parseS3Location } from "../../src/daemon/backup/location.ts";
import { s3Files } from "../../src/daemon/backup/s3-files.ts";
import { HOST_NAMES, Hosts } from "../integration/operate/hosts.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { ForwardProxy } from "../support/net/forward-proxy.ts";
import { S3_DOMAIN, type S3Server, startS3Server } from "../support/s3-server.ts";
import { until } from "../support/until.ts";

/** A file that takes one request, and a file that takes a multipart upload. */
const FILES = { small: randomBytes(100), large: randomBytes(20 << 20) };
/** One more than fits in a page of a listing. */
const LISTED_COUNT = 1001;

const root = mkdtempSync(join(tmpdir(), "quorate-object-stores-"));
const ca = new CertificateAuthority(root, "s3-ca");
const CONFIG_FILE = join(root, "aws-config");

/** Opens a location with the given variables and no others, and with these profile settings. */
function open(s3: S3Server, location: string, variables = {}, settings = ""): FileStore {
  const files = { AWS_CONFIG_FILE: CONFIG_FILE, AWS_CA_BUNDLE: ca.certFile };
  process.env = { ...s3.env, ...files, AWS_ENDPOINT_URL: s3.endpoint, ...variables };
  writeFileSync(CONFIG_FILE, `[default]\n${settings}`);
  return s3Files(parseS3Location(location));
}

async function writeAndReadBack(files: FileStore): Promise<void> {
  for (const [name, content] of Object.entries(FILES)) {
    await files.write(name, Readable.from([content]));
    assert.ok(content.equals(await buffer(files.read(name))), name);
  }
  assert.deepEqual(await files.list(""), ["large", "small"]);
}

async function checkListing(s3: S3Server): Promise<void> {
  const files = open(s3, "s3://backups/listing");
  const names = Array.from({ length: LISTED_COUNT }, (_, at) => `${at}`.padStart(4, "0"));
  const unwritten = names.values();
  const writer = async (): Promise<void> => {
    for (const name of unwritten) await files.write(`a/${name}`, Readable.from([FILES.small]));
  };
  await Promise.all(Array.from({ length: 8 }, writer));
  assert.deepEqual(await files.list(""), ["a"]);
  assert.deepEqual(await files.list("a"), names);
  assert.deepEqual(await files.list("a", { after: "0499x", limit: 2 }), ["0500", "0501"]);
  assert.deepEqual(await files.list("absent"), []);
}

async function checkObjectLock(s3: S3Server): Promise<void> {
  const Bucket = "locked";
  await s3.client.send(new CreateBucketCommand({ Bucket, ObjectLockEnabledForBucket: true }));
  const Rule = { DefaultRetention: { Mode: "COMPLIANCE", Days: 1 } } as const;
  const ObjectLockConfiguration = { ObjectLockEnabled: "Enabled", Rule } as const;
  await s3.client.send(new PutObjectLockConfigurationCommand({ Bucket, ObjectLockConfiguration }));
  const files = open(s3, "s3://locked/p");
  await writeAndReadBack(files);
  const { ObjectLockMode } = await s3.client.send(
    new HeadObjectCommand({ Bucket, Key: "p/small" }),
  );
  assert.equal(ObjectLockMode, "COMPLIANCE");
  await files.remove("small");
  assert.deepEqual(await files.list(""), ["large"]);
}

async function checkServerSideEncryption(s3: S3Server): Promise<void> {
  await writeAndReadBack(open(s3, "s3://backups/sse?sse=AES256"));
  for (const name of Object.keys(FILES)) {
    const head = new HeadObjectCommand({ Bucket: "backups", Key: `sse/${name}` });
    assert.equal((await s3.client.send(head)).ServerSideEncryption, "AES256");
  }
}

/** Only the proxy can resolve the bucket's host name. It then starts to drop connections. */
async function checkProxyAndVirtualHost(s3: S3Server): Promise<void> {
  const proxy = await ForwardProxy.start();
  const location = `s3://backups/virtual?endpoint=${s3.endpoint.replace("127.0.0.1", S3_DOMAIN)}`;
  const settings = "s3 =\n  addressing_style = virtual\n";
  const files = open(s3, location, { HTTPS_PROXY: proxy.url }, settings);
  await writeAndReadBack(files);
  assert.match(proxy.requests[0]!, /^CONNECT backups\.s3\.test:/);
  proxy.requests.length = 0;
  proxy.maxTunnelBytes = 2 << 20;
  assert.ok(FILES.large.equals(await buffer(files.read("large"))));
  assert.ok(proxy.requests.length >= 5, "the download was not interrupted");
  proxy.close();
}

async function checkErrors(s3: S3Server): Promise<void> {
  const missing = /GetObject s3:\/\/backups\/absent failed: HTTP 404 Not Found: NoSuchKey/;
  await assert.rejects(buffer(open(s3, "s3://backups").read("absent")), missing);
  await assert.rejects(open(s3, "s3://absent").list(""), /HTTP 404 Not Found: NoSuchBucket/);
  const wrongKey = open(s3, "s3://backups", { AWS_SECRET_ACCESS_KEY: "wrong" });
  await assert.rejects(wrongKey.list(""), /HTTP 403 Forbidden: SignatureDoesNotMatch/);
}

async function followGuide(s3: S3Server, hosts: Hosts): Promise<void> {
  // Installing the package starts a single-member cluster on each host.
  await Promise.all(HOST_NAMES.map((host) => hosts.startAlone(host)));
  await hosts.runGuide("cluster");
  for (const host of HOST_NAMES) hosts.write(host, "etc/etcd/s3-ca.crt", ca.cert);
  const output = await hosts.runGuideSection("backup", "Set up S3", {
    "https://s3.example.com": s3.endpoint,
    ACCESS_KEY_FROM_PROVIDER: s3.env["AWS_ACCESS_KEY_ID"]!,
    SECRET_KEY_FROM_PROVIDER: s3.env["AWS_SECRET_ACCESS_KEY"]!,
  });
  assert.equal(output.match(/found no backups at this location/g)?.length, 3, output);
  assert.match(await hosts.runGuideSection("backup", "Verify from another host", {}), /: OK$/m);
  await hosts.run("n1", "etcdctl put state good");
  // The times in the archive are those at which each member applied a change.
  await sleep(1000);
  const chosenTime = new Date().toISOString();
  const { header } = JSON.parse(await hosts.run("n1", "etcdctl put state bad -w json"));
  const list = "AWS_CONFIG_FILE=/etc/etcd/aws-config etcdutl backup list s3://backups/prod";
  const isArchived = async () => (await hosts.run("n1", list)).includes(`-${header.revision} `);
  await until(isArchived, { next: () => sleep(1000) });
  for (const host of HOST_NAMES)
    await hosts.run(host, "systemctl kill etcd; rm -r /var/lib/etcd/*");

  console.log(
    await hosts.runGuideSection("backup", "Restore from S3", {
      "2026-01-31T12:51:00Z": chosenTime,
    }),
  );
  await hosts.runRunbook("restore");
  assert.equal(await hosts.run("n1", "etcdctl get state --print-value-only"), "good\n");
}

const CHECKS = [
  checkListing,
  checkObjectLock,
  checkServerSideEncryption,
  checkProxyAndVirtualHost,
  checkErrors,
];

console.log(`Logs are in ${root} until the test passes.`);
const { env } = process;
for (const product of ["SeaweedFS", "MinIO"] as const) {
  if (product !== (process.argv[3] ?? product)) continue;
  const s3 = await startS3Server(join(root, product), { product, ca });
  for (const check of CHECKS) {
    await check(s3);
    console.log(`${product}: ${check.name} passed`);
  }
  process.env = env;
  const hosts = new Hosts({ tls: true });
  await followGuide(s3, hosts).finally(() => hosts.close());
  console.log(`${product}: the guide passed`);
  await s3.stop();
}
rmSync(root, { recursive: true });
