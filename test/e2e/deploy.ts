// Runs the kubeadm, Kubernetes and Bitnami guides on a single-node Kubernetes cluster with the
// release image, and then the containers of deploy/compose.yaml. Needs root, Go, micromamba and the
// Debian packages that tools/nightly.ts lists for this job.
//
//   npm run test:e2e -- deploy [SCENARIO...]
//
// The scenarios are the keys of `SCENARIOS`. By default, all of them run. After a failure, the
// logs of all components and containers remain in the directory that the test prints.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { pipeline } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import { parse, parseAllDocuments, stringify } from "yaml";
import { PRODUCT_VERSION } from "../../src/base/etcd-version.ts";
import { clockRevision } from "../../src/storage/backup/revision-bump.ts";
import { condaBinaries } from "../../tools/conda.ts";
import { run } from "../../tools/run.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { guideCode } from "../support/guide.ts";
import { runIsolated } from "../support/isolation.ts";
import { programPath, releaseDirectory } from "../support/programs.ts";
import { findRoot } from "../support/repository.ts";
import { startS3Server } from "../support/s3-server.ts";
import { KubernetesNode, NODE_ADDRESS } from "./kubernetes-node.ts";
import { dependencyWithoutTls, dependencyWithPassword, moveFromBitnami } from "./parent-chart.ts";

/** The Go modules that contain the CRDs, each with the files that the chart needs. */
const CRDS = {
  "github.com/cert-manager/cert-manager@v1.18.2": [
    "deploy/crds/crd-certificates.yaml",
    "deploy/crds/crd-issuers.yaml",
  ],
  "github.com/prometheus-operator/prometheus-operator@v0.85.0": [
    "example/prometheus-operator-crd/monitoring.coreos.com_prometheusrules.yaml",
    "example/prometheus-operator-crd/monitoring.coreos.com_servicemonitors.yaml",
  ],
};
/** Lets five members fit on one node with two cores. */
const SMALL_NODE = { antiAffinity: "preferred", resources: { requests: { cpu: "10m" } } };
const ETCDCTL = "kubectl exec etcd-0 -- etcdctl";
const INSTALL_SMALL = "helm install etcd deploy/chart --values values.yaml --wait";
const S3_PORT = 9000;

/** Independent sequences of steps. Each starts in an empty namespace with the scenario's name. */
const SCENARIOS: Record<string, readonly ((node: KubernetesNode) => Promise<void>)[]> = {
  kubeadm: [migrateControlPlane],
  "quick-start": [quickStart, restartFrozenMember, renewGeneratedCertificates, applyWithoutLookup],
  "pod-down": [installSmall, restartWhileOneIsDown, upgradeWhileOneIsDown],
  lifecycle: [installSmall, reinstallOverVolumes, loseAllVolumes],
  "dependency-plaintext": [dependencyWithoutTls],
  "dependency-password": [dependencyWithPassword],
  bitnami: [moveFromBitnami],
  production: [
    startS3,
    prepareInstallation,
    validateChart,
    install,
    connectApplication,
    monitor,
    renewCertificates,
    checkDisruptionBudget,
    replaceMember,
    scaleUp,
    scaleDown,
    recoverFromQuorumLoss,
    restore,
    backUpToVolume,
  ],
  compose: [compose],
};

const selected = process.argv.length > 3 ? process.argv.slice(3) : Object.keys(SCENARIOS);
for (const name of selected) {
  assert.ok(name in SCENARIOS, `unknown scenario ${name}; choose from ${Object.keys(SCENARIOS)}`);
}

const directory = process.env["QUORATE_NODE_DIRECTORY"] ?? (await prepareAndRunIsolated());
const node = new KubernetesNode(directory);
/** The keys that the cluster has acknowledged so far. */
const writtenKeys: string[] = [];

/** Downloads and builds everything, and then runs the test in namespaces without a network. */
async function prepareAndRunIsolated(): Promise<never> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-deploy-"));
  console.log(`working in ${directory}`);
  const artifacts = releaseDirectory();
  const release = join(artifacts, `quorate-v${PRODUCT_VERSION}`);
  cpSync(`${release}-oci.tar`, join(directory, "image.tar"));
  const portable = readdirSync(artifacts).find((file) => file.includes("-portable-"))!;
  cpSync(join(artifacts, portable), join(directory, portable));
  cpSync(join(findRoot(), "deploy/compose.yaml"), join(directory, "deploy/compose.yaml"));
  run("tar", ["xf", `${release}-chart.tgz`, "--transform=s|^quorate|deploy/chart|"], {
    cwd: directory,
  });
  cpSync(stockBinaries("3.5")["etcd"]!, join(directory, "etcd"));
  const crds = Object.entries(CRDS).flatMap(([module, files]) => {
    const args = ["mod", "download", "-json", module];
    const { Dir } = JSON.parse(execFileSync("go", args, { cwd: directory, encoding: "utf8" }));
    return files.map((file) => parse(readFileSync(join(Dir, file), "utf8")));
  });
  // cert-manager's labels are Helm templates.
  for (const crd of crds) crd.metadata = { name: crd.metadata.name };
  writeFileSync(join(directory, "crds.json"), JSON.stringify(crds));
  const packages = [
    "coredns",
    "docker-compose",
    "kubernetes-client",
    "kubernetes-helm",
    "kubernetes-server",
    "seaweedfs",
  ] as const;
  const path = [
    dirname(programPath("etcdctl")),
    ...packages.map(condaBinaries),
    process.env["PATH"],
  ];
  const code = await runIsolated({ QUORATE_NODE_DIRECTORY: directory, PATH: path.join(":") });
  if (code === 0) rmSync(directory, { recursive: true });
  process.exit(code);
}

function runGuide(heading: string): Promise<string> {
  return node.run(guideCode("kubernetes", heading));
}

function writeFile(name: string, text: string): void {
  writeFileSync(join(directory, name), text);
}

/** Returns the ID of each member by name. Asserts that all members are started voters. */
async function memberIds(): Promise<Record<string, string>> {
  const lines = (await node.run(`${ETCDCTL} member list`)).trim().split("\n");
  for (const line of lines) assert.match(line, /, started, .*, false$/);
  return Object.fromEntries(lines.map((line) => line.split(", ")).map((row) => [row[2], row[0]]));
}

/** Writes a key, and asserts that the cluster has `size` members that have every key so far. */
async function checkCluster(size: number): Promise<void> {
  const names = Array.from({ length: size }, (_, index) => `etcd-${index}`);
  assert.deepEqual(Object.keys(await memberIds()).sort(), names);
  const key = `/shop/${writtenKeys.length}`;
  await node.run(`${ETCDCTL} put ${key} value`);
  writtenKeys.push(key);
  for (const name of names) {
    const keys = await node.run(`kubectl exec ${name} -- etcdctl get /shop/ --prefix --keys-only`);
    assert.deepEqual(keys.trim().split(/\s+/), writtenKeys.toSorted(), name);
  }
}

async function startOnEtcd(): Promise<void> {
  await node.startRuntime();
  await node.importBinary("registry.k8s.io/etcd:3.5.37-0", "etcd");
  await node.importArchive("registry.example/etcd", "image.tar");
  await node.configureEtcd({ local: { imageTag: "3.5.37-0" } });
  await node.startKubernetes();
}

async function migrateControlPlane(): Promise<void> {
  await node.run("kubectl create configmap before-migration");
  const manifest = (): string => readFileSync("/etc/kubernetes/manifests/etcd.yaml", "utf8");
  const original = manifest();
  // The node has no registry to pull from, so its images have been imported.
  const crictl = 'crictl() { ctr --namespace k8s.io images list --quiet | grep -Fx "$2"; }\n';
  const paste = (heading: string): Promise<string> =>
    node.run(
      crictl + guideCode("migration", "Set up for kubeadm") + guideCode("migration", heading),
    );
  await node.run(`mount -t tmpfs tmpfs /opt\n${guideCode("migration", "1. Get the tools")}`);
  assert.match(await paste("Run the check"), /^READY to migrate/m);
  await paste("Switch kubeadm");
  await paste("Back on kubeadm");
  assert.equal(manifest(), original);
  await paste("Switch kubeadm");
  await node.until("kubectl create configmap after-migration --dry-run=server");
  await node.until("kubectl get configmap before-migration");
  await addBackupVolume(manifest());
  // kubeadm renames the experimental flags for a newer image, so only the image can be compared.
  const image = (): string => /image: .*/.exec(manifest())![0];
  const migrated = image();
  const pid = (await node.run("pgrep -x etcd")).trim();
  await node.configureEtcd(parse(guideCode("kubeadm", "Create a cluster", "yaml")).etcd);
  assert.equal(image(), migrated);
  // The new flags make the kubelet replace the pod.
  await node.until(`! kill -0 ${pid}`);
  await node.until("kubectl get configmaps,statefulsets,namespaces");
}

async function addBackupVolume(manifest: string): Promise<void> {
  const pod = parse(manifest);
  const { spec } = parse(guideCode("kubeadm", "Add a backup volume", "yaml"));
  pod.spec.containers[0].command.push(...spec.containers[0].command);
  pod.spec.containers[0].volumeMounts.push(...spec.containers[0].volumeMounts);
  pod.spec.volumes.push(...spec.volumes);
  writeFileSync("/etc/kubernetes/etcd-next.yaml", stringify(pod));
  const setUp = guideCode("migration", "Set up for kubeadm");
  await node.run(`mount -t tmpfs tmpfs /var/backups
    ${setUp}${guideCode("kubeadm", "Add a backup volume")}`);
  await node.until("etcdutl backup verify /var/backups/etcd");
  console.log(await node.run(`${setUp} etcdctl status --cluster`));
}

async function quickStart(): Promise<void> {
  assert.match(await runGuide("Quick start"), /^HEALTHY/m);
}

async function restartFrozenMember(): Promise<void> {
  await node.run(`for pid in $(pgrep -x etcd); do
      if grep -qzx HOSTNAME=demo-quorate-0 /proc/$pid/environ; then kill -STOP $pid; fi
    done
    kubectl wait pod/demo-quorate-0 --timeout 4m \\
      --for 'jsonpath={.status.containerStatuses[0].restartCount}=1'`);
  await node.until("kubectl exec demo-quorate-0 -- etcdctl endpoint health --cluster");
}

/** Returns the member's certificate and the CA's. */
async function generatedCertificates(): Promise<{ member: string; ca: string }> {
  const { data } = JSON.parse(await node.run("kubectl get secret demo-quorate-member-tls -o json"));
  return { member: data["tls.crt"], ca: data["ca.crt"] };
}

/** Applies the chart as Argo CD does, which must not replace the generated certificates. */
async function applyWithoutLookup(): Promise<void> {
  const before = await generatedCertificates();
  const apply = node.run(`helm template demo deploy/chart --namespace quick-start \\
    --set image.repository=registry.example/etcd | kubectl apply --filename -`);
  await assert.rejects(apply, /field is immutable/);
  assert.deepEqual(await generatedCertificates(), before);
}

async function renewGeneratedCertificates(): Promise<void> {
  const addName = "helm upgrade demo deploy/chart --reuse-values --set tls.extraDnsNames={a.test}";
  await assert.rejects(node.run(addName), /issued for other DNS names/);
  const before = await generatedCertificates();
  await runGuide("Renew the generated certificates");
  const after = await generatedCertificates();
  assert.equal(after.ca, before.ca);
  assert.notEqual(after.member, before.member);
  await node.run("kubectl exec demo-quorate-0 -- etcdctl endpoint health --cluster");
}

async function installSmall(): Promise<void> {
  const image = { repository: "registry.example/etcd" };
  writeFile("values.yaml", stringify({ ...SMALL_NODE, fullnameOverride: "etcd", image }));
  await node.run(INSTALL_SMALL);
  await checkCluster(3);
}

async function breakFirstPod(): Promise<void> {
  await node.run(`kubectl set image pod/etcd-0 etcd=registry.example/missing
    kubectl wait pod/etcd-0 --for condition=Ready=false --timeout 2m`);
}

/** `kubectl rollout restart` bypasses Helm, so only the preStop hook protects the quorum. */
async function restartWhileOneIsDown(): Promise<void> {
  await breakFirstPod();
  await node.run("kubectl rollout restart statefulset etcd");
  await node.until("kubectl get pod etcd-2 | grep -c Terminating");
  // Only time can show that the hook outlasts its isolation timeout.
  await sleep(15_000);
  await node.run(`kubectl get pod etcd-2 | grep -c Terminating
    kubectl exec etcd-1 -- etcdctl put quorum kept
    kubectl delete pod etcd-0
    kubectl rollout status statefulset etcd --timeout 3m`);
  await checkCluster(3);
}

async function upgradeWhileOneIsDown(): Promise<void> {
  await breakFirstPod();
  await node.run("echo 'podLabels: { repaired: pod }' >> values.yaml");
  const upgrade = node.run("helm upgrade etcd deploy/chart --values values.yaml");
  await assert.rejects(upgrade, /etcd-0 is not ready/);
  await runGuide("If a pod is not ready");
  assert.equal((await node.list("pods --selector repaired=pod")).length, 3);
  await checkCluster(3);
}

async function reinstallOverVolumes(): Promise<void> {
  // The hooks must give up long before stopWaitSeconds.
  await node.run(`helm uninstall etcd
    kubectl wait pod --all --for delete --timeout 2m
    ${INSTALL_SMALL}`);
  assert.deepEqual(await node.list("jobs"), []);
  await checkCluster(3);
}

/** A rollback to the first revision creates the init Job again, which must send nothing. */
async function loseAllVolumes(): Promise<void> {
  await node.run(`helm uninstall etcd; kubectl delete pvc --all
    ${INSTALL_SMALL}
    helm upgrade etcd deploy/chart --reuse-values
    kubectl delete pvc --all --wait=false; kubectl delete pod --all --now`);
  for (const pod of ["etcd-0", "etcd-1", "etcd-2"]) {
    await node.until(`kubectl logs ${pod} | grep -c 'etcd init'`);
  }
  await node.run(`helm rollback etcd 1
    kubectl wait job/etcd-init --for condition=Complete --timeout 2m`);
  // This fails if a cluster exists.
  await runGuide("Create the cluster by hand");
  writtenKeys.length = 0;
  await checkCluster(3);
}

/** Starts the S3 server, makes it reachable from pods, and writes the guide's s3.env. */
async function startS3(): Promise<void> {
  const { location, env } = await startS3Server(directory);
  const { port } = new URL(new URL(location).searchParams.get("endpoint")!);
  const relay = createServer((socket) => {
    pipeline(socket, connect(Number(port), "127.0.0.1"), socket, () => {});
  });
  await once(relay.listen(S3_PORT, NODE_ADDRESS), "listening");
  const endpoint = `http://${NODE_ADDRESS}:${S3_PORT}`;
  const variables = { ...env, AWS_REGION: "us-east-1", AWS_ENDPOINT_URL: endpoint };
  const lines = Object.entries(variables).map(([name, value]) => `${name}=${value}\n`);
  writeFile("s3.env", lines.join(""));
}

async function prepareInstallation(): Promise<void> {
  await node.apply(JSON.parse(readFileSync(join(directory, "crds.json"), "utf8")));
  await node.run("kubectl wait crd --all --for condition=Established");
  await runGuide("Create a namespace and a CA");
  await runGuide("Prepare the backups");
  await runGuide("Write the values");
}

async function validateChart(): Promise<void> {
  const features = ["monitoring", "networkPolicy", "restore"].map((name) => `${name}.enabled=true`);
  const values = `--values values.yaml --set ${features}`;
  await node.run(`helm lint --strict deploy/chart ${values}`);
  // For a StatefulSet or a Job, Pod Security only warns.
  await node.run(`kubectl label namespace etcd pod-security.kubernetes.io/warn=restricted
    helm template etcd deploy/chart ${values} |
      kubectl apply --dry-run=server --validate=strict --warnings-as-errors --filename -`);
}

interface CertificateSpec {
  readonly secretName: string;
  readonly commonName: string;
  readonly dnsNames?: readonly string[];
  readonly usages: readonly string[];
}

/** Does cert-manager's job: signs a certificate with ca.key and stores it in a Secret. */
async function issueCertificate(spec: CertificateSpec): Promise<void> {
  const { secretName: name, commonName, dnsNames, usages } = spec;
  const purposes = ["server", "client"].filter((side) => usages.includes(`${side} auth`));
  const extensions = [`extendedKeyUsage=${purposes.map((side) => `${side}Auth`)}`];
  if (dnsNames !== undefined) extensions.push(`subjectAltName=DNS:${dnsNames.join(",DNS:")}`);
  writeFile(`${name}.ext`, extensions.join("\n"));
  await node.run(`key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    [ -e ca.crt ] || openssl req -x509 $key -days 3650 -subj /CN=ca -keyout ca.key -out ca.crt
    openssl req $key -subj /CN=${commonName} -keyout ${name}.key |
      openssl x509 -req -CA ca.crt -CAkey ca.key -days 90 -extfile ${name}.ext -out ${name}.crt
    kubectl create secret generic ${name} --dry-run=client --output yaml \\
      --from-file tls.crt=${name}.crt,tls.key=${name}.key,ca.crt | kubectl apply --filename -`);
}

/** Issues or renews the certificates that the chart requests. */
async function issueChartCertificates(): Promise<void> {
  const template = "helm template etcd deploy/chart --namespace etcd --values values.yaml";
  const text = await node.run(`${template} --show-only templates/certificates.yaml`);
  for (const document of parseAllDocuments(text)) await issueCertificate(document.toJS().spec);
}

async function install(): Promise<void> {
  const values = parse(readFileSync(join(directory, "values.yaml"), "utf8"));
  writeFile("values.yaml", stringify({ ...values, ...SMALL_NODE }));
  await issueChartCertificates();
  assert.match(await runGuide("Install the chart"), /^HEALTHY/m);
  await checkCluster(3);
}

async function connectApplication(): Promise<void> {
  await runGuide("Connect an application");
  await issueCertificate({ secretName: "shop", commonName: "shop", usages: ["client auth"] });
  // Resolve names as a pod does, so that the requests go through CoreDNS and kube-proxy.
  await node.run(`rm -f /etc/resolv.conf
    printf 'nameserver ${NODE_ADDRESS}\\nsearch cluster.local\\n' > /etc/resolv.conf`);
  const asShop = "--cacert ca.crt --cert shop.crt --key shop.key";
  const get = `etcdctl --endpoints https://etcd.etcd.svc:2379 ${asShop} get`;
  assert.equal(await node.run(`${get} /shop/0`), "/shop/0\nvalue\n");
  await assert.rejects(node.run(`${get} /other`), /permission denied/);
  const peer = "https://etcd-0.etcd-headless.etcd.svc.cluster.local:2380";
  await assert.rejects(node.run(`curl ${asShop} ${peer}/members`));
  await node.until("kubectl logs etcd-0 | grep -c 'client certificate authentication failed'");
}

async function monitor(): Promise<void> {
  await runGuide("Monitor");
  const [rules] = await node.list<{ spec: object }>("prometheusrules");
  writeFile("rules.json", JSON.stringify(rules!.spec));
  const monitorField = (path: string): Promise<string> =>
    node.run(`kubectl get servicemonitor etcd --output jsonpath='{.spec.endpoints[0].${path}}'`);
  const job = await monitorField("relabelings[0].replacement");
  // Two clusters cannot commit, but this Helm release's rules must alert only for its own job.
  const series = [job, "etcd/other/etcd"].flatMap((name) => [
    { series: `up{job="${name}"}`, values: "1x5" },
    { series: `quorate_caught_up{job="${name}"}`, values: "0x5" },
  ]);
  const firing = { labels: `{job="${job}"}`, value: 1 };
  const expr = 'count by (job) (ALERTS{alertname="EtcdUnavailable", alertstate="firing"})';
  const check = { expr, eval_time: "3m", exp_samples: [firing] };
  const tests = [{ interval: "1m", input_series: series, promql_expr_test: [check] }];
  writeFile("rules.test.json", JSON.stringify({ rule_files: ["rules.json"], tests }));
  await node.run("promtool test rules rules.test.json");
  const target = "http://etcd-headless.etcd.svc:2381/metrics";
  assert.match(await node.run(`curl --fail ${target}`), /^etcd_server_has_leader 1$/m);
}

async function renewCertificates(): Promise<void> {
  await issueChartCertificates();
  // Any change to a pod makes the kubelet refresh its Secret volumes, instead of a minute later.
  await node.run("kubectl annotate pod --all renewed=true");
  const serial = await node.run("openssl x509 -noout -serial -in etcd-member-tls.crt");
  const client = "-cert shop.crt -key shop.key -CAfile ca.crt";
  const handshake = `openssl s_client -connect etcd-0.etcd-headless.etcd.svc:2379 ${client}`;
  await node.until(`openssl x509 -noout -serial < <(${handshake}) | grep ${serial}`);
  await checkCluster(3);
}

async function checkDisruptionBudget(): Promise<void> {
  await node.run("kubectl wait pdb/etcd --for jsonpath={.status.disruptionsAllowed}=1");
}

async function replaceMember(): Promise<void> {
  const before = await memberIds();
  await runGuide("Replace a member");
  const after = await memberIds();
  assert.notEqual(after["etcd-2"], before["etcd-2"]);
  assert.deepEqual({ ...after, "etcd-2": "" }, { ...before, "etcd-2": "" });
  await checkCluster(3);
}

async function scaleUp(): Promise<void> {
  await runGuide("Scale up");
  await checkCluster(5);
}

async function scaleDown(): Promise<void> {
  await runGuide("Scale down");
  await checkCluster(3);
}

async function recoverFromQuorumLoss(): Promise<void> {
  await node.run(`kubectl delete pvc data-etcd-1 data-etcd-2 --wait=false
    kubectl delete pod etcd-1 etcd-2 --now`);
  for (const pod of ["etcd-1", "etcd-2"]) {
    await node.until(`kubectl logs ${pod} | grep -c 'the cluster has no quorum'`);
  }
  await runGuide("Recover from quorum loss");
  assert.doesNotMatch(await node.run("kubectl get pods"), /etcd-recover/);
  await checkCluster(3);
}

async function restore(): Promise<void> {
  const revision = async (): Promise<number> =>
    JSON.parse(await node.run(`${ETCDCTL} get /shop/0 --write-out json`)).header.revision;
  const list = guideCode("kubernetes", "Choose a timeline").trim();
  await node.until(`${list} | grep -c -e '-${await revision()} '`);
  // The recovery from quorum loss has started a second timeline.
  const timelines = (await node.run(list)).match(/^[0-9a-f]{12}\b/gm)!;
  assert.equal(new Set(timelines).size, 2);
  const commands = guideCode("kubernetes", "Install from the backup");
  const startMs = Date.now();
  await node.run(`${list}\ntimeline=${timelines.at(-1)}\n${commands}`);
  assert.ok((await revision()) > clockRevision(startMs), "the restore did not bump the revision");
  await checkCluster(3);
  // The users are part of the backup.
  assert.match(await node.run(`${ETCDCTL} auth status`), /Status: true/);
  await node.run("helm uninstall etcd --wait");
  const again = "helm install etcd deploy/chart --values values.yaml --set restore.enabled=true";
  await assert.rejects(node.run(again), /the volume claim data-etcd-0 exists/);
}

/** Covers the chart values that the guide omits: user-supplied certificates and a backup volume. */
async function backUpToVolume(): Promise<void> {
  const usages = ["server auth", "client auth"];
  const dnsNames = ["*.single-headless.etcd.svc.cluster.local"];
  await issueCertificate({ secretName: "single", commonName: "single", dnsNames, usages });
  const spec = { accessModes: ["ReadWriteMany"], resources: { requests: { storage: "1Gi" } } };
  const metadata = { name: "backups" };
  await node.apply([{ apiVersion: "v1", kind: "PersistentVolumeClaim", metadata, spec }]);
  const values = {
    ...SMALL_NODE,
    fullnameOverride: "single",
    replicas: 1,
    image: { repository: "registry.example/etcd" },
    tls: { memberSecret: "single", rootSecret: "etcd-root-tls" },
    backup: { existingClaim: "backups" },
  };
  writeFile("single.yaml", stringify(values));
  const install = "helm install single deploy/chart --values single.yaml --wait";
  const exec = "kubectl exec single-0 --";
  await node.run(install);
  await node.until(`${exec} etcdutl backup list /var/backups/etcd`);
  await node.run(`${exec} etcdctl put key first; ${exec} etcdctl put key second`);
  await node.until(`${exec} etcdutl backup list /var/backups/etcd -w json | grep 'toRevision":3,'`);
  await node.run(`helm uninstall single --wait; kubectl delete pvc data-single-0
    ${install} --set restore.enabled=true --set-string restore.toRevision=2`);
  assert.equal(await node.run(`${exec} etcdctl get key`), "key\nfirst\n");
  await node.run("helm uninstall single");
}

interface ComposeService {
  readonly image: string;
  readonly environment: Readonly<Record<string, string>>;
  readonly healthcheck: { readonly test: readonly string[] };
  readonly read_only: boolean;
  readonly cap_drop: readonly string[];
  readonly secrets: readonly { readonly source: string; readonly target: string }[];
  readonly volumes: readonly { readonly source: string; readonly target: string }[];
}

/** Returns a pod that runs a Compose service, and a Service that gives it the same host name. */
function translateService(name: string, service: ComposeService): object[] {
  const { image, environment, healthcheck, secrets, volumes } = service;
  const container = {
    name,
    image,
    env: Object.entries(environment).map(([name, value]) => ({ name, value })),
    readinessProbe: {
      exec: { command: healthcheck.test.slice(1) },
      periodSeconds: 2,
      timeoutSeconds: 10,
    },
    securityContext: {
      readOnlyRootFilesystem: service.read_only,
      capabilities: { drop: service.cap_drop },
    },
    volumeMounts: [...secrets, ...volumes].map(({ source, target }) => ({
      name: source,
      mountPath: target,
    })),
  };
  const pod = {
    automountServiceAccountToken: false,
    enableServiceLinks: false,
    containers: [container],
    volumes: [
      ...secrets.map(({ source: name }) => ({
        name,
        hostPath: { path: join(directory, "deploy", name) },
      })),
      ...volumes.map(({ source: name }) => ({ name, emptyDir: {} })),
    ],
  };
  const metadata = { name, labels: { name } };
  const dns = { clusterIP: "None", publishNotReadyAddresses: true, selector: { name } };
  return [
    { apiVersion: "v1", kind: "Pod", metadata, spec: pod },
    { apiVersion: "v1", kind: "Service", metadata, spec: dns },
  ];
}

async function compose(): Promise<void> {
  // Run the guide's preparation, but print the configuration instead of starting Docker.
  const [preparation] = guideCode("install", "Docker Compose").split("docker compose");
  const config = await node.run(`${preparation} docker-compose config --format json`);
  const services = Object.entries<ComposeService>(JSON.parse(config).services);
  await node.apply(services.flatMap(([name, service]) => translateService(name, service)));
  await node.until("kubectl exec etcd1 -- etcd --version");
  await node.run(`kubectl exec etcd1 -- etcd init
    kubectl wait pod --all --for condition=Ready --timeout 3m`);
  await node.until("kubectl exec etcd1 -- etcdctl status --cluster");
  assert.equal(await node.run("kubectl exec etcd1 -- etcdctl member list | wc -l"), "3\n");
}

async function runStep(step: (node: KubernetesNode) => Promise<void>): Promise<void> {
  const startMs = performance.now();
  await step(node);
  console.log(`ok ${step.name} (${((performance.now() - startMs) / 1000).toFixed(0)} s)`);
}

await runStep(startOnEtcd);
for (const name of selected) {
  await node.run(`kubectl create namespace ${name}
    kubectl config set-context --current --namespace ${name}`);
  await node.until("kubectl get serviceaccount default");
  for (const step of SCENARIOS[name]!) await runStep(step);
  // Free the node's CPU for the next scenario. Without their DNS names, the members do not wait for
  // each other.
  await node.run(`kubectl delete statefulsets,services --all --namespace ${name}`);
  writtenKeys.length = 0;
}
process.exit(0);
