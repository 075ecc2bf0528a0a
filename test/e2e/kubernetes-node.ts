// A single-node Kubernetes cluster for end-to-end tests: kubeadm's configuration, the control
// plane, a kubelet with containerd, kube-proxy and CoreDNS. etcd runs as kubeadm's static pod, and
// the other components run as plain processes, so that no image has to be pulled.
//
// The node writes to /etc, /run and /var and changes the network, so the process must first enter
// private namespaces with `runIsolated`. When that process exits, the kernel kills all components
// and containers. Containers get no cgroups of their own, so resource limits are not enforced.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { mkdirSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parse, stringify } from "yaml";
import { until } from "../support/until.ts";

export const NODE_ADDRESS = "10.0.0.11";

const POD_NETWORK = "10.244.0.0/24";
const PAUSE_IMAGE = "registry.example/pause:1";
const KUBECONFIG = "/etc/kubernetes/super-admin.conf";
const COMMAND_TIMEOUT_MS = 400_000;
/** Enough for every claim of a test run, because released volumes are not reused. */
const VOLUME_COUNT = 40;

export class KubernetesNode {
  readonly #directory: string;
  readonly #env: NodeJS.ProcessEnv;

  /** Commands run in `directory`, which also holds all state and the components' logs. */
  constructor(directory: string) {
    this.#directory = directory;
    this.#env = { PATH: process.env["PATH"], HOME: directory, KUBECONFIG };
  }

  /** Runs Bash commands and returns their stdout. Rejects if a command fails. */
  run(commands: string, stdin = ""): Promise<string> {
    const options = {
      cwd: this.#directory,
      env: this.#env,
      timeout: COMMAND_TIMEOUT_MS,
      maxBuffer: 1 << 26,
    };
    return new Promise((resolve, reject) => {
      const args = ["--norc", "-e", "-o", "pipefail", "-c", commands];
      const child = execFile("bash", args, options, (error, stdout) => {
        if (error === null) resolve(stdout);
        else reject(new Error(`${error.message}${stdout}`));
      });
      // The commands may exit without reading their input.
      child.stdin!.on("error", () => {}).end(stdin);
    });
  }

  /** Repeats Bash commands until they succeed. */
  async until(commands: string): Promise<void> {
    const succeeds = (): Promise<boolean> =>
      this.run(commands).then(
        () => true,
        () => false,
      );
    await until(succeeds, { what: commands, next: () => sleep(1000) });
  }

  /** Returns the objects that `kubectl get` lists for these arguments. */
  async list<Item>(args: string): Promise<Item[]> {
    return JSON.parse(await this.run(`kubectl get ${args} --output json`)).items;
  }

  /** Creates or updates Kubernetes objects. */
  async apply(items: readonly object[]): Promise<void> {
    const list = JSON.stringify({ apiVersion: "v1", kind: "List", items });
    await this.run("kubectl apply --server-side --filename -", list);
  }

  /** Starts a background process that logs to NAME.log. The test fails if the process exits. */
  spawn(name: string, ...args: string[]): void {
    const log = openSync(join(this.#directory, `${name}.log`), "w");
    spawn(name, args, { cwd: this.#directory, env: this.#env, stdio: ["ignore", log, log] })
      .once("exit", () => assert.fail(`${name} exited; see its log in ${this.#directory}`))
      .unref();
  }

  /** Sets up the host and starts containerd. Images can be imported afterward. */
  async startRuntime(): Promise<void> {
    assert.equal(process.ppid, 1, "the node must run in the namespaces of runIsolated");
    await this.run(`
      mkdir etc-upper etc-work var-lib var-log
      mount -t overlay overlay -o lowerdir=/etc,upperdir=etc-upper,workdir=etc-work /etc
      mount --bind var-lib /var/lib
      mount --bind var-log /var/log
      mount -t tmpfs tmpfs /run
      # The kubelet changes kernel parameters for the whole host, so give it copies.
      for name in kernel/{panic,panic_on_oops} kernel/keys/root_max{keys,bytes} \\
        vm/{overcommit_memory,panic_on_oom}; do
        install -D /proc/sys/$name sysctl/$name
        mount --bind sysctl/$name /proc/sys/$name
      done
      hostname n1
      ip link set lo up
      ip link add eth0 type veth peer name eth1
      ip address add ${NODE_ADDRESS}/24 dev eth0
      ip link set eth0 up
      ip link set eth1 up
      ip route add default dev eth0
      echo 1 > /proc/sys/net/ipv4/ip_forward`);
    const ipam = { type: "host-local", subnet: POD_NETWORK, routes: [{ dst: "0.0.0.0/0" }] };
    const network = { cniVersion: "0.4.0", name: "pods", plugins: [{ type: "ptp", ipam }] };
    writeConfig("/etc/cni/test/pods.conflist", JSON.stringify(network));
    writeConfig(
      "/etc/containerd/config.toml",
      `version = 2
      disabled_plugins = ["io.containerd.internal.v1.opt"]
      [plugins."io.containerd.grpc.v1.cri"]
      sandbox_image = "${PAUSE_IMAGE}"
      disable_apparmor = true
      disable_cgroup = true
      restrict_oom_score_adj = true
      cni = { bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/test" }`,
    );
    this.spawn("containerd");
    await this.until("ctr version");
    await this.importBinary(PAUSE_IMAGE, "/usr/bin/catatonit", "-P");
  }

  /** Imports an image that contains one static binary, which is also its entry point. */
  async importBinary(image: string, path: string, ...args: string[]): Promise<void> {
    const [repository, tag] = image.split(":");
    const target = `/usr/local/bin/${path.split("/").at(-1)}`;
    const entrypoint = [target, ...args].map((word) => `--config.entrypoint=${word}`).join(" ");
    await this.run(`
      umoci init --layout layout
      umoci new --image layout:${tag}
      umoci insert --image layout:${tag} ${path} ${target}
      umoci config --image layout:${tag} --config.env PATH=/usr/local/bin ${entrypoint}
      tar -cf layout.tar -C layout .
      rm -r layout`);
    await this.importArchive(repository!, "layout.tar");
  }

  /** Imports an OCI archive into `repository`, with the tag that the archive specifies. */
  async importArchive(repository: string, file: string): Promise<void> {
    await this.run(`ctr --namespace k8s.io images import --base-name ${repository} ${file}`);
  }

  /** Writes etcd's static pod manifest. `etcd` is that section of kubeadm's configuration. */
  async configureEtcd(etcd: object): Promise<void> {
    const config = {
      apiVersion: "kubeadm.k8s.io/v1beta4",
      kind: "ClusterConfiguration",
      kubernetesVersion: "1.34.0",
      encryptionAlgorithm: "ECDSA-P256",
      etcd,
    };
    writeFileSync(join(this.#directory, "kubeadm.yaml"), stringify(config));
    await this.run("kubeadm init phase etcd local --config kubeadm.yaml");
  }

  /** Starts Kubernetes. etcd must have been configured, and its image imported. */
  async startKubernetes(): Promise<void> {
    for (const phase of ["certs", "kubeconfig", "control-plane"]) {
      await this.run(`kubeadm init phase ${phase} all --config kubeadm.yaml`);
    }
    const apiServer = takeStaticPod("kube-apiserver");
    const controllers = ["kube-controller-manager", "kube-scheduler"].map(takeStaticPod);
    this.#startKubelet();
    await this.until("curl --fail http://127.0.0.1:2381/readyz");
    this.spawn(...apiServer);
    await this.until("kubectl get --raw /readyz");
    // Without leader election, the controllers keep running while etcd restarts.
    for (const command of controllers) this.spawn(...command, "--leader-elect=false");
    this.spawn(
      "kube-proxy",
      `--kubeconfig=${KUBECONFIG}`,
      // These flags keep kube-proxy from changing settings of the whole host.
      "--conntrack-max-per-core=0",
      "--oom-score-adj=0",
    );
    writeConfig(
      "/etc/Corefile",
      `. {
        bind ${NODE_ADDRESS}
        kubernetes cluster.local in-addr.arpa {
          kubeconfig ${KUBECONFIG} kubernetes-super-admin@kubernetes
        }
      }`,
    );
    this.spawn("coredns", "-conf", "/etc/Corefile");
    await this.#createVolumes();
    await this.until("kubectl wait node/n1 --for condition=Ready");
  }

  #startKubelet(): void {
    const config = {
      apiVersion: "kubelet.config.k8s.io/v1beta1",
      kind: "KubeletConfiguration",
      authentication: { x509: { clientCAFile: "/etc/kubernetes/pki/ca.crt" } },
      authorization: { mode: "AlwaysAllow" },
      clusterDNS: [NODE_ADDRESS],
      clusterDomain: "cluster.local",
      resolvConf: "",
      staticPodPath: "/etc/kubernetes/manifests",
      volumePluginDir: "/var/lib/kubelet/volume-plugins",
      // The remaining settings keep the kubelet from managing the host.
      cgroupsPerQOS: false,
      enforceNodeAllocatable: [],
      evictionHard: { "memory.available": "0%" },
      failSwapOn: false,
      featureGates: { KubeletInUserNamespace: true },
      imageGCHighThresholdPercent: 100,
      localStorageCapacityIsolation: false,
      oomScoreAdj: 0,
    };
    writeConfig("/etc/kubelet.yaml", stringify(config));
    this.spawn(
      "kubelet",
      "--config=/etc/kubelet.yaml",
      "--kubeconfig=/etc/kubernetes/kubelet.conf",
    );
  }

  /** Creates a default storage class and its volumes, which are empty directories owned by root. */
  async #createVolumes(): Promise<void> {
    const storageClass = {
      apiVersion: "storage.k8s.io/v1",
      kind: "StorageClass",
      metadata: {
        name: "local",
        annotations: { "storageclass.kubernetes.io/is-default-class": "true" },
      },
      provisioner: "kubernetes.io/no-provisioner",
    };
    const anyNode = { matchExpressions: [{ key: "kubernetes.io/hostname", operator: "Exists" }] };
    const volumes = Array.from({ length: VOLUME_COUNT }, (_, index) => {
      const path = `/var/lib/volumes/${index}`;
      mkdirSync(path, { recursive: true });
      const spec = {
        storageClassName: "local",
        accessModes: ["ReadWriteOnce", "ReadWriteMany"],
        capacity: { storage: "100Gi" },
        local: { path },
        nodeAffinity: { required: { nodeSelectorTerms: [anyNode] } },
      };
      return { apiVersion: "v1", kind: "PersistentVolume", metadata: { name: `v${index}` }, spec };
    });
    await this.apply([storageClass, ...volumes]);
  }
}

function writeConfig(path: string, text: string): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
}

/** Deletes a static pod manifest that kubeadm wrote, and returns the pod's command. */
function takeStaticPod(name: string): [string, ...string[]] {
  const path = `/etc/kubernetes/manifests/${name}.yaml`;
  const { spec } = parse(readFileSync(path, "utf8"));
  rmSync(path);
  return spec.containers[0].command;
}
