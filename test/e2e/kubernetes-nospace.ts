// Checks the Kubernetes section of the database-space runbook against a real API server. Events
// fill the quota of one member, the commands that the runbook rules out fail, and its recipe ends
// the alarm. Requires Go and openssl.
//
//   npm run test:e2e -- kubernetes-nospace

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { ControlPlane, kubernetesBinaries } from "../../bench/harness/control-plane.ts";
import { guideCode } from "../support/guide.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../support/member-process.ts";
import { consecutivePorts } from "../support/ports.ts";
import { ProcessCluster } from "../support/process-cluster.ts";
import { programPath } from "../support/programs.ts";
import { eventually } from "../support/until.ts";

const QUOTA_BYTES = 20_000_000;
const EVENT_BYTES = 100_000;
const NO_SPACE = /database space exceeded/;
const PODS = "/api/v1/namespaces/shop/pods";

const folder = mkdtempSync(join(tmpdir(), "quorate-nospace-"));
const cluster = await ProcessCluster.create(folder, [OUR_ETCD]);
const endpoint = `http://${cluster.endpoints[0]}`;
const plane = new ControlPlane({
  binaries: kubernetesBinaries(),
  etcd: endpoint,
  port: await consecutivePorts(3),
  directory: join(folder, "kubernetes"),
});

/** Runs a shell script, and returns its standard output. */
async function run(script: string): Promise<string> {
  const env = {
    ...BARE_ENVIRONMENT,
    PATH: [dirname(programPath("etcdctl")), kubernetesBinaries(), process.env["PATH"]].join(":"),
    HOME: folder,
    KUBECONFIG: plane.kubeconfig,
    ETCDCTL_ENDPOINTS: endpoint,
  };
  return (await promisify(execFile)("bash", ["-c", script], { env, cwd: folder })).stdout;
}

async function createShop(): Promise<void> {
  await run(`kubectl create namespace shop &&
    kubectl create -n shop deployment web --image=registry.example/web &&
    kubectl create -n shop configmap plain`);
  await plane.call("POST", "/api/v1/namespaces/shop/configmaps", {
    metadata: { name: "finalized", finalizers: ["example.com/keep"] },
  });
  // A Pod that is bound to a node is deleted gracefully, as a running one is.
  await plane.call("POST", PODS, {
    metadata: { name: "running" },
    spec: { nodeName: "node", containers: [{ name: "web", image: "registry.example/web" }] },
  });
}

async function fillWithEvents(): Promise<void> {
  for (let count = 0; count < (2 * QUOTA_BYTES) / EVENT_BYTES; count++) {
    await plane.call("POST", "/api/v1/namespaces/shop/events", {
      metadata: { generateName: "noise-" },
      involvedObject: { kind: "Pod", namespace: "shop", name: "running" },
      message: "x".repeat(EVENT_BYTES),
    });
  }
}

try {
  console.log(`The logs are in ${folder}, which is kept if the test fails.`);
  cluster.members[0]!.start([`--quota-backend-bytes=${QUOTA_BYTES}`]);
  await cluster.untilHealthy();
  await plane.startApiServer();
  await createShop();
  await assert.rejects(fillWithEvents(), NO_SPACE);
  assert.match(await run("etcdctl alarm list"), /NOSPACE/);

  for (const command of [
    "delete namespace shop",
    "scale -n shop deployment web --replicas=0",
    "delete -n shop pod running",
    "delete -n shop configmap finalized",
  ]) {
    await assert.rejects(run(`kubectl ${command}`), NO_SPACE, command);
  }
  await run("kubectl delete -n shop configmap plain");
  console.log("✔ during the alarm, only deletes that need no update work");

  // The runbook's quota is for a backend quota of 2 GiB, and its reader confirms on a terminal.
  await run(guideCode("../runbooks/database-space", "On Kubernetes").replace("200M", "2M --yes"));
  await eventually(() => run("kubectl scale -n shop deployment web --replicas=0"));
  await assert.rejects(fillWithEvents(), /quota/);
  await run("kubectl create -n shop configmap later");
  assert.equal(await run("etcdctl alarm list"), "");
  console.log("✔ the recipe has ended the alarm, and events cannot cause another one");
} finally {
  await plane.stop();
  await cluster.close();
}
rmSync(folder, { recursive: true });
