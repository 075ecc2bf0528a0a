// Runs the kubeadm variants of the runbooks: `npm run test:e2e -- kubeadm-runbooks`.
//
// This checks the commands, the manifest edits and their order. It does not run Kubernetes:
// test/integration/operate/bin/kubelet starts the command in each host's static pod manifest.

import assert from "node:assert/strict";
import { addressOf, HOST_NAMES, Hosts, type MemberHost } from "../integration/operate/hosts.ts";

function manifest(host: MemberHost): string {
  const [client, peer] = [2379, 2380].map((port) => `https://${addressOf(host)}:${port}`);
  const cluster = HOST_NAMES.map((name) => `${name}=https://${addressOf(name)}:2380`);
  return `kind: Pod
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=${client}
    - --data-dir=/var/lib/etcd
    - --initial-advertise-peer-urls=${peer}
    - --initial-cluster=${cluster.join(",")}
    - --listen-client-urls=${client}
    - --listen-peer-urls=${peer}
    - --name=${host}
    name: etcd
`;
}

const hosts = new Hosts({ deployment: "kubeadm" });

async function check(step: string, value: string): Promise<void> {
  await hosts.untilHealthy();
  const members = await hosts.run("n1", "etcdctl member list");
  assert.equal(members.match(/, started, .*, false\n/g)?.length, 3, members);
  assert.equal(await hosts.run("n1", "etcdctl get /shop/a --print-value-only"), `${value}\n`);
  console.log(`ok ${step}`);
}

try {
  for (const host of HOST_NAMES) {
    await hosts.run(host, "install -D /dev/null /etc/kubernetes/manifests/kube-apiserver.yaml");
    hosts.write(host, "etc/kubernetes/manifests/etcd.yaml", manifest(host));
    await hosts.run(host, "kubelet &> /dev/null & echo $! > kubelet.pid");
  }
  await hosts.untilHealthy();
  const save = "ETCDCTL_ENDPOINTS=10.0.0.11:2379 etcdctl snapshot save /var/backups/etcd/saved.db";
  await hosts.run("n1", `etcdctl put /shop/a saved; ${save}; etcdctl put /shop/a later`);

  for (const name of ["member-down", "no-leader", "corrupted-member", "runaway-client"]) {
    await hosts.diagnose(name);
  }
  await hosts.runRunbook("member-down", "Replace the member");
  await check("member-down", "later");
  await hosts.runRunbook("quorum-loss");
  await check("quorum-loss", "later");
  await hosts.runRunbook("restore");
  await check("restore", "saved");
  await hosts.run("n1", "etcdctl del --prefix /shop/");
  await hosts.runRunbook(
    "accidental-delete",
    "Export the keys from a backup",
    "Write the keys back",
  );
  await check("accidental-delete", "saved");
} finally {
  hosts.close();
}
