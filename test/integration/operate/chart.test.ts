// Renders the Helm chart with `helm template`. chart-lifecycle.test.ts and test/e2e/deploy.ts
// install it on Kubernetes.
//
// @nightly because it needs Helm, which it installs with micromamba, and promtool.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { cpSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { parseAllDocuments, stringify } from "yaml";
import { condaBinaries } from "../../../tools/conda.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const HELM = join(condaBinaries("kubernetes-helm"), "helm");
const CHART = join(findRoot(), "deploy/chart");
const IMAGE = { repository: "registry.example/etcd" };
/** Saves the time that generating certificates takes. */
const PLAINTEXT = { tls: { enabled: false } };
const RESTORE = { backup: { url: "s3://bucket" }, restore: { enabled: true } };
const SELECTOR = {
  matchLabels: {
    "app.kubernetes.io/name": "quorate",
    "app.kubernetes.io/instance": "shop",
    "app.kubernetes.io/component": "member",
  },
};
const INIT = { matchLabels: { ...SELECTOR.matchLabels, "app.kubernetes.io/component": "init" } };
const PEERS = [{ podSelector: SELECTOR }, { podSelector: INIT }];

const parent = temporaryDirectory("chart");
mkdirSync(join(parent, "charts"));
cpSync(CHART, join(parent, "charts/quorate"), { recursive: true });
const dependencies = [{ name: "quorate", version: "*", alias: "etcd", condition: "etcd.enabled" }];
writeFileSync(
  join(parent, "Chart.yaml"),
  stringify({ apiVersion: "v2", name: "parent", version: "1.0.0", dependencies }),
);

/** Returns the manifests of the release "shop". @throws Error with Helm's message */
function template(chart: string, values: object) {
  const args = ["template", "shop", chart, "--namespace=ns", "--values=-"];
  const text = execFileSync(HELM, args, { input: stringify(values), stdio: "pipe" }).toString();
  return parseAllDocuments(text)
    .map((document) => document.toJS())
    .filter((manifest) => manifest !== null);
}

type Manifests = ReturnType<typeof template>;

const render = (values: object) => template(CHART, { image: IMAGE, ...values });
const ofKind = (manifests: Manifests, kind: string) => manifests.filter((one) => one.kind === kind);
const namesOf = (manifests: Manifests) => manifests.map(({ metadata }) => metadata.name).sort();
const podOf = (manifests: Manifests, kind = "StatefulSet") =>
  ofKind(manifests, kind)[0].spec.template;
const commandOf = (manifests: Manifests, kind?: string): string =>
  podOf(manifests, kind).spec.containers[0].command.join(" ");

test("as a dependency, the chart accepts the parent's keys and prefixes every name", () => {
  const etcd = {
    ...PLAINTEXT,
    ...RESTORE,
    image: { ...IMAGE, registry: "docker.io" },
    monitoring: { enabled: true },
    networkPolicy: { enabled: true },
    enabled: true,
    prefix: "/shop",
    replicaCount: 3,
    persistence: { enabled: true, size: "10Gi", storageClass: null },
    disasterRecovery: { enabled: true },
    auth: { rbac: { create: false }, tls: { enabled: false } },
  };
  const cases = {
    "shop-etcd": {},
    "shop-store": { nameOverride: "store" },
    store: { fullnameOverride: "store" },
    shop: { nameOverride: "shop" },
    ["x".repeat(52)]: { fullnameOverride: "x".repeat(70) },
  };
  for (const [name, overrides] of Object.entries(cases)) {
    const manifests = template(parent, { global: { team: "a" }, etcd: { ...etcd, ...overrides } });
    const suffixed = ["headless", "join", "restore"].map((suffix) => `${name}-${suffix}`);
    assert.deepEqual(new Set(namesOf(manifests)), new Set([name, `data-${name}-0`, ...suffixed]));
    assert.ok(commandOf(manifests).includes(`${name}-2=http://${name}-2.${name}-headless.ns.svc`));
    assert.notEqual(ofKind(manifests, "PrometheusRule")[0].spec.groups.length, 0);
  }
  assert.deepEqual(template(parent, { etcd: { enabled: false } }), []);
});

test("the rules alert for their own release only, even after its targets disappear", (t) => {
  const manifests = render({ ...PLAINTEXT, monitoring: { enabled: true } });
  const job = ofKind(manifests, "ServiceMonitor")[0].spec.endpoints[0].relabelings[0].replacement;
  const series = [job, "etcd/other/etcd"].flatMap((name) => [
    { series: `up{job="${name}", namespace="ns", pod="p0"}`, values: "1x5 stale" },
    { series: `quorate_caught_up{job="${name}", namespace="ns", pod="p0"}`, values: "0x5 stale" },
  ]);
  const check = (time: string, alert: string) => ({
    expr: 'count without (severity, alertstate) (ALERTS{alertstate="firing"})',
    eval_time: time,
    exp_samples: [{ labels: `{alertname="${alert}", job="${job}", namespace="ns"}`, value: 1 }],
  });
  const checks = [check("3m", "EtcdUnavailable"), check("15m", "EtcdTargetsMissing")];
  const tests = [{ interval: "1m", input_series: series, promql_expr_test: checks }];
  const cwd = temporaryDirectory("rules", t);
  writeFileSync(join(cwd, "rules.yml"), stringify(ofKind(manifests, "PrometheusRule")[0].spec));
  writeFileSync(join(cwd, "test.yml"), stringify({ rule_files: ["rules.yml"], tests }));
  execFileSync("promtool", ["test", "rules", "test.yml"], { cwd, stdio: "pipe" });
});

test("with only an image, the chart generates immutable certificates for mutual TLS", () => {
  const manifests = render({});
  assert.match(commandOf(manifests), /--listen-client-urls=https:.* --client-cert-auth/);
  const secrets = ofKind(manifests, "Secret");
  assert.ok(secrets.every(({ immutable }) => immutable));
  const certificateOf = (suffix: string): X509Certificate => {
    const { data } = secrets.find(({ metadata }) => metadata.name === `shop-quorate-${suffix}`);
    return new X509Certificate(Buffer.from(data["tls.crt"], "base64"));
  };
  const [member, root] = [certificateOf("member-tls"), certificateOf("root-tls")];
  for (const certificate of [member, root]) {
    assert.ok(certificate.verify(certificateOf("ca").publicKey));
  }
  const peerName = "shop-quorate-0.shop-quorate-headless.ns.svc.cluster.local";
  assert.ok(member.checkHost(peerName) && member.checkHost("shop-quorate.ns.svc"));
  assert.equal(root.subject, "CN=root");
  assert.equal(root.checkHost(peerName), undefined);
  assert.ok(commandOf(manifests).split(" ").includes(`--peer-cert-allowed-hostname=${peerName}`));
});

test("the chart generates no Secret if the values provide them", () => {
  for (const values of [
    { tls: { issuerRef: { name: "ca" } } },
    { tls: { memberSecret: "member", rootSecret: "root" } },
    { ...PLAINTEXT, auth: { joinSecret: "join" } },
  ]) {
    assert.deepEqual(ofKind(render(values), "Secret"), []);
  }
});

test("plaintext mode uses no certificate, even if an issuer is set", () => {
  const manifests = render({ ...RESTORE, tls: { enabled: false, issuerRef: { name: "ca" } } });
  assert.doesNotMatch(JSON.stringify(manifests), /https:|tls|Certificate/);
  assert.match(commandOf(manifests), /--auto-join-secret-file=/);
});

test("the root password reaches the server, and etcdctl if it has no certificate", () => {
  const auth = { rootPasswordSecret: "credentials", rootPasswordKey: "root" };
  for (const clientCertAuth of [true, false]) {
    const manifests = render({ auth, tls: { issuerRef: { name: "ca" }, clientCertAuth } });
    const { containers, volumes } = podOf(manifests).spec;
    assert.match(commandOf(manifests), /--root-password-file=/);
    assert.match(JSON.stringify(volumes), /"secretName":"credentials","items":\[\{"key":"root"/);
    assert.equal(commandOf(manifests).includes("--trusted-ca-file"), clientCertAuth);
    assert.equal(JSON.stringify(containers[0].env).includes("ETCDCTL_PASSWORD"), !clientCertAuth);
  }
});

test("labels, node affinity and extra volumes apply to the members and the restore Job", () => {
  const nodeAffinity = {
    requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: [] },
  };
  const [volume, mount] = [
    { name: "extra", emptyDir: {} },
    { name: "extra", mountPath: "/extra" },
  ];
  const manifests = render({
    ...PLAINTEXT,
    ...RESTORE,
    podLabels: { team: "a", "app.kubernetes.io/name": "breaks the selector" },
    affinity: { nodeAffinity },
    extraVolumes: [volume],
    extraVolumeMounts: [mount],
  });
  for (const { metadata, spec } of [podOf(manifests), podOf(manifests, "Job")]) {
    assert.equal(metadata.labels.team, "a");
    assert.equal(metadata.labels["app.kubernetes.io/name"], "quorate");
    assert.deepEqual(spec.affinity.nodeAffinity, nodeAffinity);
    assert.deepEqual(spec.volumes.at(-1), volume);
    assert.deepEqual(spec.containers[0].volumeMounts.at(-1), mount);
  }
  assert.ok(podOf(manifests).spec.affinity.podAntiAffinity);
});

test("custom anti-affinity replaces the default, and spread constraints select the members", () => {
  const affinity = { podAntiAffinity: { requiredDuringSchedulingIgnoredDuringExecution: [] } };
  const own = { maxSkew: 2, labelSelector: { matchLabels: { team: "a" } } };
  const topologySpreadConstraints = [{ maxSkew: 1 }, own];
  const { spec } = podOf(render({ ...PLAINTEXT, affinity, topologySpreadConstraints }));
  assert.deepEqual(spec.affinity, affinity);
  assert.deepEqual(spec.topologySpreadConstraints, [{ maxSkew: 1, labelSelector: SELECTOR }, own]);
});

test("the NetworkPolicy opens the peer port only to members and the init Job, and no port to every source", () => {
  const networkPolicy = { enabled: true, metricsFrom: [] };
  const [policy] = ofKind(render({ ...PLAINTEXT, networkPolicy }), "NetworkPolicy");
  const members = { podSelector: SELECTOR };
  assert.deepEqual(policy.spec.ingress, [
    { ports: [{ port: 2379 }], from: [members, { podSelector: {} }] },
    { ports: [{ port: 2380 }], from: PEERS },
    { ports: [{ port: 2381 }], from: [members] },
  ]);
});

test("without TLS, the peer port is restricted even if the NetworkPolicy is disabled", () => {
  const [policy] = ofKind(render(PLAINTEXT), "NetworkPolicy");
  const others = [{ port: 1, endPort: 2378 }, { port: 2379 }, { port: 2381 }];
  assert.deepEqual(policy.spec.ingress, [
    { ports: [{ port: 2380 }], from: PEERS },
    { ports: [...others, { port: 2382, endPort: 65535 }] },
  ]);
  assert.deepEqual(ofKind(render({ tls: { issuerRef: { name: "ca" } } }), "NetworkPolicy"), []);
});

test("a render that cannot see the volumes, as Argo CD's, never sends the init request", () => {
  assert.deepEqual(ofKind(render(PLAINTEXT), "Job"), []);
});

test("a pod waits for ok-to-stop within its grace period, if the cluster can spare a member", () => {
  const specOf = (values: object) => podOf(render({ ...PLAINTEXT, ...values })).spec;
  // Null stands for `helm upgrade --reuse-values` from a chart that lacked the values.
  for (const [stopWaitSeconds, seconds] of [
    [null, 600],
    [0, 0],
    [3600, 3600],
  ] as const) {
    const spec = specOf({ stopWaitSeconds, updateStrategy: null });
    const hook = spec.containers[0].lifecycle.preStop.exec.command.join(" ");
    assert.ok(hook.startsWith(`etcdctl member ok-to-stop --self --wait=${seconds}s `), hook);
    assert.ok(spec.terminationGracePeriodSeconds > seconds);
    for (const probe of ["startupProbe", "livenessProbe"])
      assert.equal(spec.containers[0][probe].terminationGracePeriodSeconds, 30, probe);
  }
  for (const replicas of [1, 2])
    assert.equal(specOf({ replicas }).containers[0].lifecycle, undefined);
  assert.equal(ofKind(render(PLAINTEXT), "StatefulSet")[0].spec.minReadySeconds, undefined);
});

test("the chart rejects values that it must not ignore", () => {
  const mistakes: [object, RegExp][] = [
    [{ tls: { enable: false } }, /'enable' not allowed/],
    [{ tls: { memberSecret: "member" } }, /set both tls.memberSecret and tls.rootSecret/],
    [{ auth: { rootPassword: "secret" } }, /rootPassword/],
    [{ auth: { rbac: { create: true } } }, /set auth.rootPasswordSecret/],
    [{ replicaCount: 5 }, /set replicas to the same number/],
    [{ auth: { peer: { secureTransport: true } } }, /auth.peer.secureTransport .*set tls.enabled/],
    [
      { tls: {}, auth: { client: { secureTransport: true, existingSecret: "s" } } },
      /set tls.memberSecret/,
    ],
    [
      {
        tls: { clientCertAuth: false },
        auth: { client: { secureTransport: true, enableAuthentication: true } },
      },
      /set tls.clientCertAuth/,
    ],
    [{ persistence: { size: "50Gi" } }, /give it and storage.size the same/],
    [{ persistence: { storageClass: "ssd" } }, /give it and storage.className the same/],
    [{ networkPolicy: { allowExternal: false } }, /'allowExternal' not allowed/],
    [{ disasterRecovery: { enabled: true } }, /set backup.url/],
    [{ startFromSnapshot: { enabled: true } }, /set restore.enabled/],
    [{ backup: { url: "/backups" } }, /does not match pattern/],
    [{ backup: { url: "s3://bucket", existingClaim: "backups" } }, /set only one of/],
  ];
  for (const [values, error] of mistakes)
    assert.throws(() => render({ ...PLAINTEXT, ...values }), error);
});
