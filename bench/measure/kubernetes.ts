// Measures the server's CPU time and memory under a real Kubernetes control plane that registers
// nodes and creates and deletes pods. With `--proxy`, the API server connects through the matching
// `etcd grpc-proxy`. `--small` reduces the run time to two minutes.

import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { stockBinaries } from "../../tools/stock.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { ControlPlane, kubernetesBinaries, kwokStages } from "../harness/control-plane.ts";
import { cpuSeconds, type ServerKind, startServer } from "../harness/servers.ts";

const PORT: Record<ServerKind, number> = { stock: 25390, quorate: 25490 };
const PODS_PATH = "/api/v1/pods";
const DEPLOYMENTS_PATH = "/apis/apps/v1/namespaces/default/deployments";
const DEPLOYMENTS = 10;
/** Padding per pod, in addition to the fields that Kubernetes sets. */
const ANNOTATION_BYTES = 8000;
const STEP_TIMEOUT_MS = 600_000;

/** The size of the cluster, and the minimum duration of the measurement. */
interface Size {
  readonly nodes: number;
  readonly pods: number;
  readonly seconds: number;
}
const FULL: Size = { nodes: 200, pods: 2000, seconds: 120 };
const SMALL: Size = { nodes: 50, pods: 200, seconds: 40 };

interface Measurements {
  readonly cpuSeconds: number;
  readonly anonymousMegabytes: number;
  readonly residentMegabytes: number;
  readonly peakMegabytes: number;
  readonly proxySeconds: number;
}

export async function measureKubernetes(bench: Bench, args: readonly string[]): Promise<Row[]> {
  const size = args.includes("--small") ? SMALL : FULL;
  const hasProxy = args.includes("--proxy");
  const measurements = {} as Record<ServerKind, Measurements>;
  for (const kind of ["stock", "quorate"] as const) {
    process.stderr.write(`a Kubernetes control plane, ${kind} …\n`);
    measurements[kind] = await measure(bench, kind, size, hasProxy).catch((error: Error) => {
      // With etcd's proxy, the API server's watch caches may never sync.
      if (kind === "quorate" || !hasProxy) throw error;
      process.stderr.write(`  ${error.message}\n`);
      const memory = { anonymousMegabytes: NaN, residentMegabytes: NaN, peakMegabytes: NaN };
      return { cpuSeconds: NaN, ...memory, proxySeconds: NaN };
    });
  }
  const through = hasProxy ? ", via grpc-proxy" : "";
  const row = rowsFor(`Kubernetes, ${size.nodes} nodes and ${size.pods} pods${through}`);
  const rows = [
    row("CPU time", "s", (kind) => measurements[kind].cpuSeconds),
    row("anonymous memory", "MB", (kind) => measurements[kind].anonymousMegabytes),
    row("RSS", "MB", (kind) => measurements[kind].residentMegabytes),
    row("peak RSS", "MB", (kind) => measurements[kind].peakMegabytes),
  ];
  if (!hasProxy) return rows;
  return [...rows, row("proxy CPU time", "s", (kind) => measurements[kind].proxySeconds)];
}

async function measure(
  bench: Bench,
  kind: ServerKind,
  size: Size,
  hasProxy: boolean,
): Promise<Measurements> {
  const { binaries } = bench;
  const port = PORT[kind];
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-kubernetes-"));
  // Discard the first run after a build, which uses an extra 20 MB to write the V8 code cache.
  await (await startServer({ kind, binaries, port })).stop();
  const server = await startServer({ kind, binaries, port });
  const proxy = hasProxy ? startProxy(bench, kind, server.endpoint) : undefined;
  const kwok = stockBinaries("kwok")["kwok"]!;
  const plane = new ControlPlane({
    etcd: `http://127.0.0.1:${hasProxy ? port + 2 : port}`,
    binaries: kubernetesBinaries(),
    port: port + 3,
    directory,
  });
  try {
    await plane.startApiServer();
    plane.startControllerManager();
    plane.startNodes(kwok, kwokStages());
    const endMs = performance.now() + size.seconds * 1000;
    const before = server.cpuSeconds();
    await churnPods(plane, size);
    await pause(Math.max(0, endMs - performance.now()));
    return {
      cpuSeconds: server.cpuSeconds() - before,
      anonymousMegabytes: server.memoryBytes().anonymous / 1e6,
      residentMegabytes: server.memoryBytes().resident / 1e6,
      peakMegabytes: server.peakBytes() / 1e6,
      proxySeconds: proxy === undefined ? 0 : cpuSeconds(proxy.pid!),
    };
  } finally {
    await plane.stop();
    proxy?.kill();
    await server.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

function startProxy({ binaries }: Bench, kind: ServerKind, endpoint: string): ChildProcess {
  const binary = kind === "stock" ? binaries.stockEtcd : binaries.quorateEtcd;
  const address = `127.0.0.1:${PORT[kind] + 2}`;
  const flags = [`--endpoints=${endpoint}`, `--listen-addr=${address}`];
  return spawn(binary, ["grpc-proxy", "start", ...flags, `--advertise-client-url=${address}`], {
    stdio: "ignore",
  });
}

/** Creates the nodes and pods, waits until all pods are running, and then deletes the pods. */
async function churnPods(plane: ControlPlane, { nodes, pods }: Size): Promise<void> {
  const running = new Set<string>();
  void plane.watch(PODS_PATH, (line) => {
    const [, type, name] = /^\{"type":"(\w+)".*?"name":"([^"]+)"/.exec(line) ?? [];
    if (type === undefined) throw new Error(`unexpected watch event: ${line}`);
    if (type === "DELETED") running.delete(name!);
    else if (line.includes('"phase":"Running"')) running.add(name!);
  });
  const until = async (what: string, count: number): Promise<void> => {
    const endMs = performance.now() + STEP_TIMEOUT_MS;
    while (running.size !== count) {
      if (performance.now() > endMs)
        throw new Error(`timed out waiting until ${what}; ${running.size} are running`);
      await pause(500);
    }
    process.stderr.write(`  ${what}\n`);
  };
  await inParallel(nodes, (index) => plane.call("POST", "/api/v1/nodes", node(index)));
  const perDeployment = pods / DEPLOYMENTS;
  await inParallel(DEPLOYMENTS, (index) =>
    plane.call("POST", DEPLOYMENTS_PATH, deployment(index, perDeployment)),
  );
  await until(`${pods} pods are running`, pods);
  await inParallel(DEPLOYMENTS, (index) =>
    plane.call("PATCH", `${DEPLOYMENTS_PATH}/bench-${index}`, { spec: { replicas: 0 } }),
  );
  await until("all pods are deleted", 0);
}

function node(index: number): object {
  const amounts = { cpu: "32", memory: "256Gi", pods: "110" };
  return {
    apiVersion: "v1",
    kind: "Node",
    metadata: { name: `node-${index}`, labels: { "kubernetes.io/hostname": `node-${index}` } },
    status: { allocatable: amounts, capacity: amounts },
  };
}

function deployment(index: number, replicas: number): object {
  const name = `bench-${index}`;
  const labels = { app: name };
  const annotations = { filler: "x".repeat(ANNOTATION_BYTES) };
  const containers = [{ name: "one", image: "none", resources: { requests: { cpu: "10m" } } }];
  return {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name },
    spec: {
      replicas,
      selector: { matchLabels: labels },
      template: { metadata: { labels, annotations }, spec: { containers } },
    },
  };
}

async function inParallel(count: number, act: (index: number) => Promise<unknown>): Promise<void> {
  let next = 0;
  const work = async (): Promise<void> => {
    while (next < count) await act(next++);
  };
  await Promise.all([work(), work(), work(), work()]);
}
