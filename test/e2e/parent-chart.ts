// The scenarios of deploy.ts in which a chart named "shop" has Quorate's chart as a dependency.
// Each runs in the current namespace, which must be empty.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { parse, stringify } from "yaml";
import { Client } from "../../src/client/rpc/client.ts";
import type { ClientOptions } from "../../src/client/rpc/dial.ts";
import { guideCode } from "../support/guide.ts";
import { until } from "../support/until.ts";
import type { KubernetesNode } from "./kubernetes-node.ts";

const PODS = ["shop-etcd-0", "shop-etcd-1", "shop-etcd-2"];
/**
 * The default timeout of 2 s includes the login, which needs longer for bcrypt on a loaded host.
 */
const etcdctlIn = (pod: string): string => `kubectl exec ${pod} -- etcdctl --dial-timeout 20s`;
const ETCDCTL = etcdctlIn("shop-etcd-0");
const VALUES = {
  enabled: true,
  image: { repository: "registry.example/etcd" },
  resources: { requests: { cpu: "10m" } },
  networkPolicy: { enabled: true },
  // A setting of the parent's own.
  prefix: "/shop",
};
/**
 * The longest time without an acknowledged write. It allows for a loaded host, but not for a client
 * that has to wait until the rollout or the replacement is over.
 */
const MAX_OUTAGE_MS = 15_000;
const WRITE_TIMEOUT_MS = 3000;

/**
 * Writes new keys one after another, as an application would, and records the acknowledged ones.
 */
class Writer {
  readonly acknowledged: string[] = [];
  #longestOutageMs = 0;
  #failedCount = 0;
  #isStopped = false;
  readonly #finished: Promise<void>;

  constructor(options: ClientOptions) {
    this.#finished = this.#run(new Client(options));
  }

  async #run(client: Client): Promise<void> {
    let lastSuccessMs = performance.now();
    for (let count = 0; !this.#isStopped; count++) {
      const key = `/shop/${count}`;
      const put = client.kv.put({ key: Buffer.from(key) }, { timeoutMs: WRITE_TIMEOUT_MS });
      const response = await put.catch(() => undefined);
      this.#longestOutageMs = Math.max(this.#longestOutageMs, performance.now() - lastSuccessMs);
      if (response === undefined) this.#failedCount++;
      else {
        this.acknowledged.push(key);
        lastSuccessMs = performance.now();
      }
      await sleep(50);
    }
    client.close();
  }

  async untilProgress(): Promise<void> {
    const count = this.acknowledged.length;
    await until(() => this.acknowledged.length > count + 10, { next: () => sleep(100) });
  }

  /** Stops writing, and asserts that there was no long outage. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#finished;
    const outage = `the longest outage took ${this.#longestOutageMs.toFixed(0)} ms`;
    console.log(`${this.acknowledged.length} writes, ${this.#failedCount} failures; ${outage}`);
    assert.ok(this.#longestOutageMs < MAX_OUTAGE_MS, outage);
  }
}

/** Writes the parent chart. With `values`, it has the dependency that the guide shows. */
async function writeParent(node: KubernetesNode, templates: object[], values?: object) {
  const dependency = parse(guideCode("kubernetes", "Use the chart as a dependency", "yaml"));
  const chart = { apiVersion: "v2", name: "shop", version: "1.0.0", ...(values && dependency) };
  // Most charts have a Service with the name of the release.
  const all = [service("shop", { ports: [{ port: 80 }] }), ...templates];
  await node.run("rm -rf shop; mkdir -p shop/templates; cat > shop/Chart.yaml", stringify(chart));
  await node.run("cat > shop/values.yaml", stringify({ etcd: values ?? {} }));
  await node.run("cat > shop/templates/all.yaml", all.map((one) => stringify(one)).join("---\n"));
}

function service(name: string, spec: object): object {
  return { apiVersion: "v1", kind: "Service", metadata: { name }, spec };
}

/** Returns the address of the client Service, through which kube-proxy forwards connections. */
async function serviceAddress(node: KubernetesNode): Promise<string> {
  const ip = await node.run("kubectl get service shop-etcd --output jsonpath={.spec.clusterIP}");
  return `${ip}:2379`;
}

async function readSecret(node: KubernetesNode, name: string, key: string): Promise<string> {
  const { data } = JSON.parse(await node.run(`kubectl get secret ${name} --output json`));
  return Buffer.from(data[key], "base64").toString();
}

async function assertKeysExist(node: KubernetesNode, expected: readonly string[]): Promise<void> {
  for (const pod of PODS) {
    const text = await node.run(`${etcdctlIn(pod)} get /shop/ --prefix --keys-only`);
    const keys = new Set(text.split("\n"));
    assert.deepEqual(
      expected.filter((key) => !keys.has(key)),
      [],
      pod,
    );
  }
}

/** Deletes the leader's volume, and waits until a new member has replaced the leader. */
async function loseVolume(node: KubernetesNode): Promise<void> {
  const status = await node.run(`${ETCDCTL} endpoint status --cluster`);
  const leader = status.split("\n").find((line) => line.includes(", true, "))!;
  const [, pod, id] = /(shop-etcd-\d)\S*, (\w+),/.exec(leader)!;
  await node.run(`kubectl delete pvc data-${pod} --wait=false; kubectl delete pod ${pod}`);
  await node.until(
    `${ETCDCTL} member list | grep -v ${id} | grep -c 'started.*false$' | grep -x 3`,
  );
  await node.run("kubectl rollout status statefulset shop-etcd");
}

/** Runs an upgrade that restarts every pod, and must change no Secret. */
async function upgrade(node: KubernetesNode): Promise<void> {
  const selector = "--selector app.kubernetes.io/name=etcd";
  const secrets = `kubectl get secrets ${selector} --output jsonpath='{.items[*].data}'`;
  const before = await node.run(secrets);
  assert.notEqual(before, "");
  await node.run("helm upgrade shop ./shop --set etcd.podLabels.upgraded=yes --wait");
  assert.equal((await node.list("pods --selector upgraded=yes")).length, PODS.length);
  assert.ok((await node.run(secrets)) === before, "the upgrade changed a Secret");
}

async function survivesVolumeLossAndUpgrade(node: KubernetesNode, options: ClientOptions) {
  const writer = new Writer(options);
  for (const disrupt of [loseVolume, upgrade]) {
    await writer.untilProgress();
    await disrupt(node);
  }
  await writer.untilProgress();
  await writer.stop();
  await assertKeysExist(node, writer.acknowledged);
  await node.run(`${ETCDCTL} endpoint health --cluster --command-timeout 20s`);
}

async function install(node: KubernetesNode, values: object): Promise<void> {
  await writeParent(node, [], { ...VALUES, ...values });
  await node.run("helm dependency update ./shop; helm install shop ./shop --wait");
}

export async function dependencyWithoutTls(node: KubernetesNode): Promise<void> {
  await install(node, { tls: { enabled: false } });
  await survivesVolumeLossAndUpgrade(node, { endpoints: [await serviceAddress(node)] });
  const enableTls = node.run("helm upgrade shop ./shop --set etcd.tls.enabled=true");
  await assert.rejects(enableTls, /tls.enabled cannot be changed/);
}

export async function dependencyWithPassword(node: KubernetesNode): Promise<void> {
  await node.run(guideCode("kubernetes", "Use a root password"));
  await install(node, {
    tls: { clientCertAuth: false },
    auth: { rootPasswordSecret: "etcd-root" },
  });
  const connection = {
    endpoints: [`https://${await serviceAddress(node)}`],
    tls: { ca: await readSecret(node, "shop-etcd-root-tls", "ca.crt"), servername: "shop-etcd" },
  };
  const password = await readSecret(node, "etcd-root", "password");
  await survivesVolumeLossAndUpgrade(node, { ...connection, username: "root", password });
  const anonymous = new Client(connection);
  const read = anonymous.kv.range({ key: Buffer.from("/shop/0") });
  await assert.rejects(read, { message: /user name is empty/ });
  anonymous.close();
  const podIp = await node.run("kubectl get pod shop-etcd-0 --output jsonpath={.status.podIP}");
  assert.match(await node.run(`curl --fail ${podIp}:2381/metrics`), /^etcd_server_has_leader 1$/m);
}

/** Returns a cluster of stock etcd with the names, data directory and user of Bitnami's chart. */
function bitnamiLookalike(namespace: string): object[] {
  const labels = { "app.kubernetes.io/name": "etcd", "app.kubernetes.io/component": "etcd" };
  const url = (pod: string, port: number): string =>
    `http://${pod}.shop-etcd-headless.${namespace}.svc.cluster.local:${port}`;
  const container = {
    name: "etcd",
    image: "registry.k8s.io/etcd:3.5.37-0",
    env: [{ name: "POD", valueFrom: { fieldRef: { fieldPath: "metadata.name" } } }],
    args: [
      "--name=$(POD)",
      "--data-dir=/bitnami/etcd/data",
      "--listen-client-urls=http://0.0.0.0:2379",
      "--listen-peer-urls=http://0.0.0.0:2380",
      `--advertise-client-urls=${url("$(POD)", 2379)}`,
      `--initial-advertise-peer-urls=${url("$(POD)", 2380)}`,
      `--initial-cluster=${PODS.map((pod) => `${pod}=${url(pod, 2380)}`)}`,
    ],
    readinessProbe: { httpGet: { path: "/readyz", port: 2379 }, periodSeconds: 2 },
    volumeMounts: [{ name: "data", mountPath: "/bitnami/etcd" }],
  };
  const securityContext = { runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001 };
  const claim = { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "8Gi" } } };
  const spec = {
    replicas: PODS.length,
    serviceName: "shop-etcd-headless",
    podManagementPolicy: "Parallel",
    selector: { matchLabels: labels },
    template: { metadata: { labels }, spec: { securityContext, containers: [container] } },
    volumeClaimTemplates: [{ metadata: { name: "data" }, spec: claim }],
  };
  const clients = { selector: labels, ports: [{ name: "client", port: 2379 }] };
  return [
    { apiVersion: "apps/v1", kind: "StatefulSet", metadata: { name: "shop-etcd" }, spec },
    service("shop-etcd", clients),
    service("shop-etcd-headless", {
      ...clients,
      clusterIP: "None",
      publishNotReadyAddresses: true,
    }),
  ];
}

export async function moveFromBitnami(node: KubernetesNode): Promise<void> {
  const namespace = await node.run("kubectl config view --minify --output jsonpath={..namespace}");
  await writeParent(node, bitnamiLookalike(namespace));
  await node.run("helm install shop ./shop --wait");
  const etcdctl = `etcdctl --endpoints ${await serviceAddress(node)}`;
  await node.until(`${etcdctl} put /shop/old value`);
  const members = await node.run(`${etcdctl} member list`);
  const { etcd } = parse(guideCode("kubernetes", "Reuse the volumes", "yaml"));
  await writeParent(node, [], { ...VALUES, ...etcd });
  assert.ok((await node.run(guideCode("kubernetes", "Reuse the volumes"))).endsWith(members));
  await assertKeysExist(node, ["/shop/old"]);
}
