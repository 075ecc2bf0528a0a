// Point-in-time recovery under a real Kubernetes control plane, with continuous backup to S3:
//
// 1. Deletes a namespace, waits until the API server has compacted the history, and brings the
//    namespace back with `etcdctl revert`, as the accidental-delete runbook describes.
// 2. Destroys all three members, and restores them from S3 to within 10 seconds of the last write.
//
// There are no nodes, so pods stay pending. Requires Go, micromamba and openssl.
//
//   npm run test:e2e -- kubernetes-recovery

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { sumMetric } from "../../bench/harness/cluster-servers.ts";
import { ControlPlane, kubernetesBinaries } from "../../bench/harness/control-plane.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { Errors } from "../../src/wire/errors.ts";
import { isError } from "../../src/wire/status.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../support/member-process.ts";
import { consecutivePorts } from "../support/ports.ts";
import { ProcessCluster } from "../support/process-cluster.ts";
import { programPath } from "../support/programs.ts";
import { startS3Server } from "../support/s3-server.ts";
import { until } from "../support/until.ts";

/** The recovery point objective of continuous backup. */
const MAX_LOSS_MS = 10_000;
const START_TIMEOUT_MS = 120_000;
const POLLING = { next: () => sleep(500) };
const KINDS = "deployments,replicasets,pods,services,configmaps,secrets,roles,widgets";

const WIDGET_DEFINITION = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: { name: widgets.example.com }
spec:
  group: example.com
  scope: Namespaced
  names: { kind: Widget, plural: widgets }
  versions:
    - { name: v1, served: true, storage: true, schema: { openAPIV3Schema: { type: object } } }`;
const WIDGET = `
apiVersion: example.com/v1
kind: Widget
metadata: { name: gear }`;

const folder = mkdtempSync(join(tmpdir(), "quorate-recovery-"));
const kubectlPath = join(kubernetesBinaries(), "kubectl");
const s3 = await startS3Server(folder);
const cluster = await ProcessCluster.create(folder, [OUR_ETCD, OUR_ETCD, OUR_ETCD]);
const endpoints = cluster.endpoints.map((endpoint) => `http://${endpoint}`);
let plane: ControlPlane | undefined;

async function startMembers(): Promise<void> {
  for (const member of cluster.members) {
    member.env = { ...BARE_ENVIRONMENT, ...s3.env };
    member.start([`--backup-dir=${s3.location}`, "--backup-continuous"]);
  }
  await cluster.untilHealthy(START_TIMEOUT_MS);
}

async function startApiServer(): Promise<ControlPlane> {
  plane = new ControlPlane({
    binaries: kubernetesBinaries(),
    etcd: endpoints.join(),
    port: await consecutivePorts(3),
    directory: join(folder, "kubernetes"),
  });
  await plane.startApiServer(["--etcd-compaction-interval=3s"]);
  await checkRangeStream();
  return plane;
}

/** The API server fills its caches with RangeStream, but silently falls back to paged lists. */
async function checkRangeStream(): Promise<void> {
  const pages = endpoints.map(async (url) => (await fetch(`${url}/metrics`)).text());
  const metrics = (await Promise.all(pages)).join("\n");
  const count = sumMetric(metrics, "grpc_server_handled_total", '"RangeStream"', '"OK"');
  assert.ok(count > 0, "the API server has not listed anything with RangeStream");
  console.log(`✔ the API server has listed with RangeStream ${count} times`);
}

/** Runs a command line without quoting, and returns its standard output. */
async function run(binary: string, args: string): Promise<string> {
  const env = {
    ...BARE_ENVIRONMENT,
    ...s3.env,
    HOME: folder,
    KUBECONFIG: plane?.kubeconfig,
    ETCDCTL_ENDPOINTS: endpoints.join(),
  };
  return (await promisify(execFile)(binary, args.split(" "), { env, cwd: folder })).stdout;
}

const kubectl = (args: string) => run(kubectlPath, args);
const etcdctl = (args: string) => run(programPath("etcdctl"), args);
const etcdutl = (args: string) => run(programPath("etcdutl"), args);

function apply(manifest: string): Promise<string> {
  writeFileSync(join(folder, "manifest.yaml"), manifest);
  return kubectl("apply -n shop -f manifest.yaml");
}

interface KubernetesObject {
  readonly kind: string;
  readonly metadata: { readonly name: string; readonly uid: string };
  readonly spec?: object;
  readonly data?: Record<string, string>;
}

/** Returns the identity and the content of the objects in the namespace `shop`. */
async function shopObjects(kinds = KINDS) {
  const items: KubernetesObject[] = JSON.parse(await kubectl(`get ${kinds} -n shop -o json`)).items;
  return items.map(({ kind, metadata: { name, uid }, spec, data }) => {
    return { kind, name, uid, spec, data };
  });
}

function waitForPods(count: number): Promise<void> {
  return until(async () => (await shopObjects("pods")).length === count, POLLING);
}

async function createShop(): Promise<void> {
  await kubectl("create namespace shop");
  await apply(WIDGET_DEFINITION);
  await kubectl("create -n shop deployment web --image=registry.example/web --replicas=2");
  await kubectl("expose -n shop deployment web --port=80");
  await kubectl("create -n shop configmap settings --from-literal=color=blue");
  await kubectl("create -n shop secret generic token --from-literal=token=secret");
  await kubectl("create -n shop role reader --verb=get --resource=pods");
  await kubectl("wait --for=condition=Established crd/widgets.example.com");
  await apply(WIDGET);
  await waitForPods(2);
}

/** Waits until the API server has compacted the revision that is current now. */
async function waitForCompaction(): Promise<void> {
  const client = new Client({ endpoints });
  const { kv } = client;
  const key = Buffer.from("any");
  const { revision } = (await kv.range({ key })).header!;
  const isCompacted = (): Promise<boolean> =>
    kv.range({ key, revision }).then(
      () => false,
      (error) => isError(error, Errors.Compacted),
    );
  await until(isCompacted, POLLING).finally(() => client.close());
}

async function revertNamespace(): Promise<void> {
  const controlPlane = await startApiServer();
  const stopControllers = controlPlane.startControllerManager();
  await createShop();
  const expected = await shopObjects();
  const timeBeforeDelete = new Date().toISOString();
  await kubectl("delete namespace shop");
  assert.deepEqual(await shopObjects(), []);
  await kubectl("create -n default configmap later");
  await waitForCompaction();

  await stopControllers();
  const output = await etcdctl(
    `revert /registry/ --kubernetes-namespace shop --to-time ${timeBeforeDelete} --backup-dir=${s3.location} --yes`,
  );
  console.log(output);
  assert.match(output, /read from the backups in s3:/);
  assert.equal(await kubectl("get namespace shop -o jsonpath={.status.phase}"), "Active");
  assert.deepEqual(await shopObjects(), expected);
  await kubectl("get -n default configmap later");

  // The controllers must adopt the restored objects instead of replacing them.
  controlPlane.startControllerManager();
  await kubectl("scale -n shop deployment web --replicas=3");
  await waitForPods(3);
  const uids = (await shopObjects()).map(({ uid }) => uid);
  assert.deepEqual(
    expected.filter(({ uid }) => !uids.includes(uid)),
    [],
  );
  console.log(`✔ the namespace and its ${expected.length} objects are back`);
}

async function restoreCluster(): Promise<void> {
  const expected = await shopObjects();
  await kubectl("create -n default configmap clock");
  // Write for longer than the objective, so that an archive that has stopped fails the test.
  let lastWriteMs = Date.now();
  for (const endMs = lastWriteMs + 1.3 * MAX_LOSS_MS; lastWriteMs < endMs; ) {
    await sleep(100);
    lastWriteMs = Date.now();
    const patch = { data: { unixMs: String(lastWriteMs) } };
    await plane!.call("PATCH", "/api/v1/namespaces/default/configmaps/clock", patch);
  }
  await Promise.all(cluster.members.map((member) => member.stop("SIGKILL")));
  await plane!.stop();
  const configs = cluster.members.map(({ config }) => {
    return { ...config, peerUrl: `http://127.0.0.1:${config.proxyPort}` };
  });
  for (const { dataDir } of configs) rmSync(dataDir, { recursive: true });

  console.log(await etcdutl(`backup restore ${s3.location} --output restored.db`));
  const peers = configs.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join();
  for (const { name, dataDir, peerUrl } of configs) {
    await etcdutl(
      `snapshot restore restored.db --data-dir ${dataDir} --name ${name} --initial-cluster ${peers} ` +
        `--initial-advertise-peer-urls ${peerUrl} --initial-cluster-token restored ` +
        "--bump-revision 1000000000 --mark-compacted",
    );
  }
  await startMembers();
  await startApiServer();
  assert.deepEqual(await shopObjects(), expected);
  const restoredMs = await kubectl("get -n default configmap clock -o jsonpath={.data.unixMs}");
  const lossMs = lastWriteMs - Number(restoredMs);
  assert.ok(lossMs <= MAX_LOSS_MS, `the last ${lossMs} ms of writes were lost`);
  await kubectl("create namespace after-restore");
  console.log(`✔ the cluster is restored to ${lossMs} ms before its last write`);
}

try {
  console.log(`The logs are in ${folder}, which is kept if the test fails.`);
  await startMembers();
  await revertNamespace();
  await restoreCluster();
} finally {
  await plane?.stop();
  await cluster.close();
  await s3.stop();
}
rmSync(folder, { recursive: true });
