// Installs, upgrades and rolls back the Helm chart under a real API server and StatefulSet
// controller. There is no kubelet, so the tests set the pods' status. test/e2e/deploy.ts runs the
// pods.
//
// @nightly because it needs Helm and Kubernetes, which it installs with micromamba.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { promisify } from "node:util";
import { condaBinaries } from "../../../tools/conda.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { freePort } from "../../support/ports.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { eventually } from "../../support/until.ts";

const START_TIMEOUT_MS = 180_000;
const VALUES =
  "--set image.repository=registry.example/etcd,fullnameOverride=etcd,tls.enabled=false";
const INSTALL = `helm install etcd $CHART ${VALUES}`;
const UPGRADE = "helm upgrade etcd $CHART --reuse-values";

const directory = temporaryDirectory("chart-lifecycle");
const packages = ["kubernetes-client", "kubernetes-helm", "kubernetes-server"] as const;
const env = {
  PATH: [...packages.map(condaBinaries), process.env["PATH"]].join(":"),
  HOME: directory,
  KUBECONFIG: join(directory, "kubeconfig"),
  CHART: join(findRoot(), "deploy/chart"),
};
const cleanups: (() => Promise<unknown>)[] = [];

async function shell(commands: string): Promise<string> {
  const args = ["--norc", "-e", "-o", "pipefail", "-c", commands];
  return (await promisify(execFile)("bash", args, { cwd: directory, env })).stdout.trim();
}

function startComponent(name: string, flags: string): void {
  const child = spawn(name, flags.split(/\s+/), { cwd: directory, env, stdio: "ignore" });
  const exited = once(child, "exit");
  cleanups.unshift(() => {
    child.kill("SIGKILL");
    return exited;
  });
}

before(async () => {
  const store = await ProcessCluster.start(directory, [OUR_ETCD], { flags: ["--unsafe-no-fsync"] });
  cleanups.unshift(() => store.close());
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  writeFileSync(join(directory, "sa.key"), privateKey.export({ type: "sec1", format: "pem" }));
  writeFileSync(join(directory, "tokens"), "token,admin,1,system:masters\n");
  const port = await freePort();
  startComponent(
    "kube-apiserver",
    `--etcd-servers=${store.endpoints} --bind-address=127.0.0.1 --secure-port=${port}
    --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=certs
    --token-auth-file=tokens --service-account-key-file=sa.key --service-account-issuer=test
    --service-account-signing-key-file=sa.key --service-cluster-ip-range=10.0.0.0/24
    --disable-admission-plugins=ServiceAccount,StorageObjectInUseProtection`,
  );
  await shell(`kubectl config set-cluster test --server=https://127.0.0.1:${port} --insecure-skip-tls-verify
    kubectl config set-credentials admin --token=token
    kubectl config set-context test --cluster=test --user=admin
    kubectl config use-context test`);
  await eventually(() => shell("kubectl get namespace default"), START_TIMEOUT_MS);
  startComponent(
    "kube-controller-manager",
    `--kubeconfig=${env.KUBECONFIG} --leader-elect=false --secure-port=0 --controllers=statefulset`,
  );
});

after(async () => {
  for (const cleanup of cleanups) await cleanup();
});

async function installIn(namespace: string): Promise<void> {
  await shell(`kubectl config set-context --current --namespace=${namespace}
    ${INSTALL} --create-namespace
    for n in 0 1 2; do kubectl wait --for=create pod/etcd-$n --timeout=2m; done`);
}

async function setReady(status: "True" | "False", ...numbers: number[]): Promise<void> {
  const patch = { status: { phase: "Running", conditions: [{ type: "Ready", status }] } };
  const pods = numbers.map((number) => `etcd-${number}`).join(" ");
  await shell(
    `kubectl patch pod ${pods} --subresource=status --type=merge -p '${JSON.stringify(patch)}'`,
  );
}

function untilImage(number: number, tag: string): Promise<void> {
  const image = `kubectl get pod etcd-${number} -o jsonpath={.spec.containers[0].image}`;
  return eventually(async () => assert.equal(await shell(image), `registry.example/etcd:${tag}`));
}

/** Reports whether a pod of the init Job would send the request if it started now. */
async function wouldSendInit(): Promise<boolean> {
  if ((await shell("kubectl get job etcd-init --ignore-not-found")) === "") return false;
  return (await shell("kubectl get configmap etcd-init -o jsonpath={.data.option}")) !== "--help";
}

test("only an installation without volumes sends the init request", async () => {
  await installIn("init");
  assert.ok(await wouldSendInit());
  for (const step of [
    "kubectl delete job etcd-init; helm rollback etcd 1",
    UPGRADE,
    "helm rollback etcd 1",
    `helm uninstall etcd; ${INSTALL} | grep 'does not create a cluster'`,
    `helm uninstall etcd; kubectl delete pvc,pods --all
      helm template etcd $CHART ${VALUES} | kubectl apply --filename -`,
  ]) {
    await shell(step);
    assert.equal(await wouldSendInit(), false, step);
  }
  assert.equal(await shell("kubectl get configmaps -o name"), "");
  const preview = `${INSTALL} --namespace=other --dry-run=server`;
  assert.match(await shell(preview), /INIT_OPTION/);
  const restore = await shell(`${preview} --set restore.enabled=true,backup.url=s3://bucket`);
  assert.doesNotMatch(restore, /INIT_OPTION/);
});

test("while a pod is unready, an upgrade deletes no ready one, and its advice works", async () => {
  await installIn("unready");
  await setReady("True", 1, 2);
  const pods = "kubectl get pod etcd-1 etcd-2 -o jsonpath={..metadata.uid}";
  const before = await shell(pods);
  const upgrade = `${UPGRADE} --set image.tag=next`;
  await assert.rejects(shell(upgrade), /etcd-0 is not ready.*updateStrategy.type=OnDelete/s);

  await shell(`${upgrade},updateStrategy.type=OnDelete
    kubectl wait statefulset/etcd --for=jsonpath={.status.observedGeneration}=2
    kubectl delete pod etcd-0`);
  await untilImage(0, "next");
  assert.equal(await shell(pods), before);
  const resume = `${UPGRADE} --set updateStrategy.type=RollingUpdate`;
  await assert.rejects(shell(resume), /etcd-0 is not ready/);
  await setReady("True", 0);
  await shell(resume);
  await untilImage(2, "next");
});

test("an upgrade can correct one that has left the highest pod unready", async () => {
  await installIn("correction");
  await setReady("True", 0, 1, 2);
  const pods = "kubectl get pod etcd-0 etcd-1 -o jsonpath={..metadata.uid}";
  const before = await shell(pods);
  for (const tag of ["wrong", "right"]) {
    await shell(`${UPGRADE} --set image.tag=${tag}`);
    await untilImage(2, tag);
  }
  assert.equal(await shell(pods), before);
});
