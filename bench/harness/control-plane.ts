// Runs a Kubernetes control plane (API server, controller manager and scheduler) on an etcd
// endpoint, with nodes simulated by kwok. The binaries are built from the Go modules in
// test/compat.

import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { mkdirSync, openSync, writeFileSync } from "node:fs";
import { Agent, request } from "node:https";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { findRoot } from "../../test/support/repository.ts";
import { stockBinaries } from "../../tools/stock.ts";

const TOKEN = "bench";
const START_TIMEOUT_MS = 120_000;
/** Raises the controllers' default rate limit of 20 QPS, which would dominate the run time. */
const REQUESTS_PER_SECOND = 2000;

interface ControlPlaneOptions {
  /** The directory of kube-apiserver and the other binaries. See `kubernetesBinaries`. */
  readonly binaries: string;
  /** The URLs of etcd, separated by commas. */
  readonly etcd: string;
  /** The first of three consecutive ports. */
  readonly port: number;
  /** The directory for configuration files and logs. */
  readonly directory: string;
}

/**
 * Returns the directory of the Kubernetes binaries: $KUBERNETES_BIN if set, otherwise a directory
 * into which they are built on first use, which takes many minutes.
 */
export function kubernetesBinaries(): string {
  return (
    process.env["KUBERNETES_BIN"] ?? dirname(stockBinaries("control-plane")["kube-apiserver"]!)
  );
}

/** Returns kwok's built-in "fast" stages, in which every state transition is immediate. */
export function kwokStages(): string[] {
  const cwd = join(findRoot(), "test/compat/kwok");
  const args = ["list", "-m", "-f", "{{.Dir}}", "sigs.k8s.io/kwok"];
  const folder = join(execFileSync("go", args, { cwd }).toString().trim(), "kustomize/stage");
  const names = ["node/fast/node-initialize", "pod/fast/pod-ready", "pod/fast/pod-delete"];
  return names.map((name) => join(folder, `${name}.yaml`));
}

export class ControlPlane {
  readonly #options: ControlPlaneOptions;
  readonly #agent = new Agent({ keepAlive: true, maxSockets: 8, rejectUnauthorized: false });
  readonly #children: ChildProcess[] = [];
  #isStopped = false;

  constructor(options: ControlPlaneOptions) {
    this.#options = options;
  }

  /** The administrator's kubeconfig file, which `startApiServer` writes. */
  get kubeconfig(): string {
    return join(this.#options.directory, "kubeconfig");
  }

  get #accountsKey(): string {
    return join(this.#options.directory, "accounts.key");
  }

  #writeFile(name: string, text: string): string {
    const path = join(this.#options.directory, name);
    writeFileSync(path, text);
    return path;
  }

  /** Call this first. Rejects if the API server does not become ready. */
  async startApiServer(extraFlags: readonly string[] = []): Promise<void> {
    const { directory, etcd, port, binaries } = this.#options;
    mkdirSync(directory, { recursive: true });
    this.#writeFile("kubeconfig", kubeconfig(port));
    const key = this.#accountsKey;
    execFileSync("openssl", ["genrsa", "-out", key, "2048"], { stdio: "ignore" });
    this.#spawn(join(binaries, "kube-apiserver"), [
      `--etcd-servers=${etcd}`,
      `--secure-port=${port}`,
      "--bind-address=127.0.0.1",
      "--advertise-address=127.0.0.1",
      "--endpoint-reconciler-type=none",
      `--cert-dir=${join(directory, "certs")}`,
      "--service-cluster-ip-range=10.0.0.0/16",
      `--token-auth-file=${this.#writeFile("tokens.csv", `${TOKEN},admin,admin,"system:masters"\n`)}`,
      "--authorization-mode=RBAC",
      "--disable-admission-plugins=ServiceAccount",
      "--service-account-issuer=https://kubernetes.default.svc",
      `--service-account-key-file=${key}`,
      `--service-account-signing-key-file=${key}`,
      ...extraFlags,
    ]);
    await this.#until("the API server is ready", async () => {
      return (await this.call("GET", "/readyz").catch(() => "")) === "ok";
    });
  }

  /** Returns a function that stops the controller manager. */
  startControllerManager(): () => Promise<void> {
    const { port, binaries } = this.#options;
    const child = this.#spawn(join(binaries, "kube-controller-manager"), [
      `--kubeconfig=${this.kubeconfig}`,
      "--leader-elect=false",
      `--secure-port=${port + 1}`,
      `--service-account-private-key-file=${this.#accountsKey}`,
      "--concurrent-replicaset-syncs=20",
      `--kube-api-qps=${REQUESTS_PER_SECOND}`,
      `--kube-api-burst=${REQUESTS_PER_SECOND}`,
    ]);
    return () => kill(child);
  }

  /**
   * Starts the scheduler and the `kwok` binary. The `stages` files define node and pod lifecycles.
   * See `kwokStages`.
   */
  startNodes(kwok: string, stages: readonly string[]): void {
    const { port, binaries } = this.#options;
    this.#spawn(join(binaries, "kube-scheduler"), [
      `--config=${this.#writeFile("scheduler.yaml", schedulerConfig(this.kubeconfig))}`,
      `--secure-port=${port + 2}`,
    ]);
    this.#spawn(kwok, [
      `--kubeconfig=${this.kubeconfig}`,
      "--manage-all-nodes=true",
      "--node-lease-duration-seconds=40",
      ...stages.map((path) => `--config=${path}`),
    ]);
  }

  /** Sends a request to the API server and returns the body. Rejects on a non-2xx status. */
  async call(method: string, path: string, body?: object): Promise<string> {
    let text = "";
    await this.#request(method, path, body, (chunk) => {
      text += chunk;
    });
    return text;
  }

  /**
   * Calls `onData` for each line of a watch. The API server closes watches of slow readers, so this
   * resumes from the last resource version, as Kubernetes clients do.
   */
  async watch(path: string, onData: (line: string) => void): Promise<void> {
    let revision = "0";
    while (!this.#isStopped) {
      let rest = "";
      const query = `?watch=1&resourceVersion=${revision}`;
      await this.#request("GET", path + query, undefined, (chunk) => {
        const lines = (rest + chunk).split("\n");
        rest = lines.pop()!;
        for (const line of lines) {
          revision = /"resourceVersion":"(\d+)"/.exec(line)?.[1] ?? revision;
          onData(line);
        }
      }).catch(() => {});
    }
  }

  #request(
    method: string,
    path: string,
    body: object | undefined,
    onData: (chunk: string) => void,
  ): Promise<void> {
    return new Promise((resolve, reject) => {
      const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
      const headers = { authorization: `Bearer ${TOKEN}`, "content-type": type };
      const { port } = this.#options;
      const options = { host: "127.0.0.1", port, method, path, headers, agent: this.#agent };
      const sent = request(options, (response) => {
        const isOk = response.statusCode! < 300;
        let failure = "";
        response.setEncoding("utf8");
        response.on("data", (chunk: string) => {
          if (isOk) onData(chunk);
          else failure += chunk;
        });
        response.on("error", reject);
        response.on("end", () => {
          if (isOk) resolve();
          else reject(new Error(`${method} ${path}: ${response.statusCode} ${failure}`));
        });
      });
      sent.on("error", reject);
      sent.end(body === undefined ? undefined : JSON.stringify(body));
    });
  }

  async #until(what: string, condition: () => Promise<boolean>): Promise<void> {
    const endMs = performance.now() + START_TIMEOUT_MS;
    while (!(await condition())) {
      const hasExited = this.#children.some(({ exitCode }) => exitCode !== null);
      if (hasExited || performance.now() > endMs) {
        throw new Error(
          `timed out waiting until ${what}; see the logs in ${this.#options.directory}`,
        );
      }
      await sleep(200);
    }
  }

  #spawn(binary: string, args: readonly string[]): ChildProcess {
    const log = openSync(join(this.#options.directory, `${binary.split("/").at(-1)}.log`), "w");
    const child = spawn(binary, args, { stdio: ["ignore", log, log] });
    this.#children.push(child);
    return child;
  }

  /** Kills the components in reverse start order. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#agent.destroy();
    for (const child of this.#children.reverse()) await kill(child);
  }
}

async function kill(child: ChildProcess): Promise<void> {
  if (child.exitCode !== null || child.signalCode !== null) return;
  const exited = new Promise((resolve) => child.once("exit", resolve));
  child.kill("SIGKILL");
  await exited;
}

function kubeconfig(port: number): string {
  const cluster = { server: `https://127.0.0.1:${port}`, "insecure-skip-tls-verify": true };
  return JSON.stringify({
    apiVersion: "v1",
    kind: "Config",
    "current-context": "bench",
    clusters: [{ name: "bench", cluster }],
    users: [{ name: "bench", user: { token: TOKEN } }],
    contexts: [{ name: "bench", context: { cluster: "bench", user: "bench" } }],
  });
}

function schedulerConfig(config: string): string {
  const limits = { qps: REQUESTS_PER_SECOND, burst: REQUESTS_PER_SECOND };
  return JSON.stringify({
    apiVersion: "kubescheduler.config.k8s.io/v1",
    kind: "KubeSchedulerConfiguration",
    leaderElection: { leaderElect: false },
    clientConnection: { kubeconfig: config, ...limits },
  });
}
