// A restriction that etcd tolerates must not kill a member. The risk is in what a member first
// needs long after startup, so one scenario uses every worker thread, on-demand bundle and addon.
// It runs as a systemd service under each restriction, first with stock etcd and then with the
// release binary, which must either complete it or exit before it serves a client. It leaves out
// --memory-mlock, which locks the database during startup.
//
//   apt-get install debootstrap systemd-container
//   QUORATE_PROGRAMS=DIRECTORY npm run test:e2e -- restrictions [NAME...]    (as root, with Go)

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { cpSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http2";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { generateIdentity, identityToRecipient } from "age-encryption";
import packet from "dns-packet";
import { WebSocket } from "ws";
import { stringify } from "yaml";
import { ON_DEMAND_BUNDLES } from "../../tools/bundle.ts";
import { addonFiles, hostArchitecture } from "../../tools/release/binaries.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { serveDns } from "../support/net/name-server.ts";
import { consecutivePorts } from "../support/ports.ts";
import { IS_RELEASE, programPath } from "../support/programs.ts";
import { startS3Server } from "../support/s3-server.ts";
import { until } from "../support/until.ts";
import { cachedDebianRoot, Machine } from "./machine.ts";

interface Restriction {
  /** Lines of the unit's [Service] section. */
  readonly settings: readonly string[];
  /** Whether lib/quorate is installed. By default, the binary is copied without it. */
  readonly hasAddon?: boolean;
  /** Backups need more memory. By default, they are enabled. */
  readonly hasBackups?: boolean;
  /** What the member must print when it exits at startup. By default, it must work. */
  readonly refusal?: RegExp;
}

/** What `systemd-analyze security` suggests for a network service, except for "no-jit" below. */
const HARDENING = [
  ...`LockPersonality NoNewPrivileges PrivateDevices PrivateMounts PrivateTmp PrivateUsers
    ProtectClock ProtectControlGroups ProtectHome ProtectHostname ProtectKernelLogs
    ProtectKernelModules ProtectKernelTunables RemoveIPC RestrictNamespaces RestrictRealtime
    RestrictSUIDSGID`
    .split(/\s+/)
    .map((name) => `${name}=yes`),
  "CapabilityBoundingSet=",
  "ProcSubset=pid",
  "ProtectProc=invisible",
  "ProtectSystem=strict",
  "RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX",
  "SystemCallArchitectures=native",
  "SystemCallFilter=@system-service",
  "SystemCallFilter=~@privileged @resources",
  "UMask=0077",
];
const NOEXEC_EVERYWHERE = "NoExecPaths=/tmp /dev/shm /var/lib/etcd";

const RESTRICTIONS: Readonly<Record<string, Restriction>> = {
  hardening: { settings: HARDENING },
  "read-only": { settings: ["ProtectSystem=strict", "ReadOnlyPaths=/tmp /dev/shm"] },
  "noexec-tmp": { settings: ["NoExecPaths=/tmp /dev/shm"] },
  noexec: { settings: [NOEXEC_EVERYWHERE], hasAddon: true },
  "noexec-without-addon": { settings: [NOEXEC_EVERYWHERE], refusal: /install lib\/quorate/ },
  // vm.overcommit_memory=2 would affect the whole host. LimitDATA counts the same mappings, and a
  // host with 2 GiB of memory and no swap allows 1 GiB of them.
  "memory-accounting": { settings: ["LimitDATA=1G"] },
  // From about this limit on, a member also uses threads to read its database.
  "memory-for-workers": { settings: ["LimitDATA=1300M"] },
  "least-memory": { settings: ["LimitDATA=870M"], hasBackups: false },
  "too-little-memory": { settings: ["LimitDATA=700M"], refusal: /LimitDATA/ },
  // etcd maps 10 GiB for its database.
  "address-space": { settings: ["LimitAS=13G"] },
  files: { settings: ["LimitNOFILE=160"] },
  tasks: { settings: ["TasksMax=24", "LimitNPROC=24"] },
  "too-few-tasks": { settings: ["TasksMax=15"], refusal: /TasksMax/ },
  "too-few-processes": { settings: ["LimitNPROC=14"], refusal: /LimitNPROC/ },
  "no-proc": { settings: ["InaccessiblePaths=/proc"], refusal: /\/proc is not/ },
  // V8 aborts before it runs any of our code, so the install guide quotes its message.
  "no-jit": { settings: ["MemoryDenyWriteExecute=yes"], refusal: /Check failed: 12 == / },
};

assert.ok(IS_RELEASE, "set QUORATE_PROGRAMS to the output of npm run release -- --programs");
assert.equal(
  ON_DEMAND_BUNDLES.join(" ").replaceAll(".cjs", ""),
  "backup-destination self-cert tracing dns-message websocket-server yaml backup-worker bulk-worker passwords",
  "the scenario must use every bundle",
);

const root = mkdtempSync(join(tmpdir(), "quorate-restrictions-"));
const s3 = await startS3Server(root, { product: "MinIO" });
const recipient = await identityToRecipient(await generateIdentity());
const port = await consecutivePorts(4);
const [url, tlsUrl] = [`http://127.0.0.1:${port}`, `https://127.0.0.1:${port + 1}`];
let traceCount = 0;
const collector = createServer().listen(port + 3, "127.0.0.1");
collector.on("stream", (stream) => {
  traceCount++;
  stream.on("error", () => {}).resume();
  stream.respond({ "content-type": "application/grpc", "grpc-status": 0 }, { endStream: true });
});
const nameServer = await serveDns({}, ({ id, name, type }) => {
  const answers = type === "A" ? [{ name, type, data: "127.0.0.1" }] : [];
  const [flags, questions] = [packet.RECURSION_AVAILABLE, [{ name, type }]];
  return { messages: [packet.encode({ type: "response", id, flags, questions, answers })] };
});
const machine = await Machine.start(join(root, "restricted"), cachedDebianRoot("bookworm"), "host");
const shell = (commands: string): Promise<string> => machine.runConcurrently(commands);
const inMachine = (path: string): string => join(machine.folder, path);
const ctl = (args: string): Promise<string> =>
  shell(`/opt/stock/bin/etcdctl --endpoints=${tlsUrl} --insecure-skip-tls-verify \
    --dial-timeout=60s --command-timeout=60s ${args}`);

async function request(path: string, body?: object): Promise<void> {
  const post = body && { method: "POST", body: JSON.stringify(body) };
  const response = await fetch(url + path, { ...post, headers: { connection: "close" } });
  const text = await response.text();
  // A stream reports a late error in its body.
  assert.ok(response.ok && !text.includes('{"error":'), `${path}: ${text}`);
}

class Service {
  readonly #unit: string;
  readonly #isQuorate: boolean;
  readonly #hasBackups: boolean;

  constructor(name: string, restriction: Restriction, server: "stock" | "quorate") {
    this.#unit = `${server}-${name}`;
    this.#isQuorate = server === "quorate";
    const { settings, hasAddon, hasBackups = true } = restriction;
    this.#hasBackups = this.#isQuorate && hasBackups;
    const config = {
      "data-dir": "/var/lib/etcd/default",
      "listen-client-urls": `${url},${tlsUrl}`,
      "advertise-client-urls": url,
      "listen-peer-urls": `http://127.0.0.1:${port + 2}`,
      "client-transport-security": { "auto-tls": true },
      "log-outputs": ["systemd/journal"],
      "enable-grpc-gateway": true,
      "enable-pprof": true,
      "enable-distributed-tracing": true,
      // The member must query our name server.
      "distributed-tracing-address": `dns://127.0.0.1:${nameServer.port}/otel.test.:${port + 3}`,
      "distributed-tracing-sampling-rate": 1e6,
      ...(this.#isQuorate && { "scrub-interval": 2e9 }),
      ...(this.#hasBackups && {
        "backup-dir": s3.location.replace("?", `/${name}?`),
        "backup-age-recipients": [recipient],
        "backup-continuous": true,
      }),
    };
    writeFileSync(inMachine("etc/etcd.yaml"), stringify(config));
    const lines = [
      "[Service]",
      "Type=notify",
      "User=etcd",
      "StateDirectory=etcd",
      `ExecStart=/opt/${hasAddon && this.#isQuorate ? "complete" : server}/bin/etcd --config-file /etc/etcd.yaml`,
      // The number of etcd's threads must not depend on the host.
      "Environment=GOMAXPROCS=2",
      ...Object.entries(s3.env).map(([key, value]) => `Environment=${key}=${value}`),
      "LimitCORE=0",
      ...settings,
    ];
    writeFileSync(inMachine(`etc/systemd/system/${this.#unit}.service`), lines.join("\n"));
    rmSync(inMachine("var/lib/etcd"), { recursive: true, force: true });
  }

  systemctl(command: string): Promise<string> {
    return shell(`systemctl ${command} ${this.#unit}`);
  }

  log(): Promise<string> {
    return shell(`journalctl --sync; journalctl --output cat --unit ${this.#unit}`);
  }

  async expectRefusal(reason: RegExp): Promise<void> {
    await assert.rejects(this.systemctl("start"));
    assert.match(await this.log(), reason);
    assert.doesNotMatch(await this.log(), /ready to serve client requests/);
  }

  async runScenario(): Promise<void> {
    traceCount = 0;
    await this.systemctl("start");
    await ctl("user add root:secret");
    if (this.#isQuorate) {
      // The native addon has hashed that password. A hash with a higher cost needs the worker.
      const hashedPassword = btoa(`$2a$15$${"e".repeat(53)}`);
      await request("/v3/auth/user/add", { name: "slow", hashedPassword });
      await ctl("auth enable");
      await assert.rejects(ctl("--user slow:wrong get key"), /invalid user ID or password/);
      await ctl("--user root:secret auth disable");
    }
    // Only a database of more than 32 MiB is read by worker threads.
    const value = randomBytes(30_000).toString("base64");
    for (let batch = 0; batch < 40; batch++) {
      const keys = Array.from({ length: 32 }, (_, at) => btoa(`key/${batch}/${at}`));
      await request("/v3/kv/txn", { success: keys.map((key) => ({ requestPut: { key, value } })) });
    }
    await ctl("defrag");
    await shell("dd if=/var/lib/etcd/default/member/snap/db iflag=nocache count=0");
    // Concurrent requests need the most threads and memory.
    await Promise.all([
      ctl("get --prefix key/ --write-out protobuf >/dev/null"),
      ctl("endpoint hashkv"),
      ctl("snapshot save /srv/snapshot.db"),
      request("/debug/pprof/profile?seconds=2"),
      this.#hasBackups && request("/v3/admin/backup", {}),
    ]);
    for (const path of ["/metrics", "/debug/vars", "/debug/pprof/heap"]) await request(path);
    const socket = new WebSocket(`${url}/v3/watch`);
    await once(socket, "open");
    socket.terminate();
    await this.#until(() => traceCount > 0);
    if (this.#isQuorate) {
      await this.#until(async () =>
        /defragment.*scrub found no corruption/s.test(await this.log()),
      );
      await request("/v3/admin/status", {});
    }
    await ctl("auth enable");
    await this.#stop();
    await this.systemctl("start");
    assert.equal(await ctl("--user root:secret del --prefix key/"), "1280\n");
    await this.#stop();
    if (this.#isQuorate)
      assert.doesNotMatch(await this.log(), /"level":"error"|worker thread failed/);
  }

  /** Leaves no descriptor free for a while, as when the host reaches fs.file-max. */
  async exhaustDescriptors(): Promise<void> {
    await this.systemctl("start");
    const pid = Number(await this.systemctl("show --value --property MainPID"));
    const prlimit = `runuser --user etcd -- prlimit --pid ${pid}`;
    // A member measures its memory at least every 10 s.
    await shell(`${prlimit} --nofile=3:; sleep 12; ${prlimit} --nofile=160:`);
    await ctl("--user root:secret put key value");
    await this.#stop();
  }

  /** Waits for a condition, but fails as soon as the service has exited. */
  #until(isTrue: () => boolean | Promise<boolean>): Promise<void> {
    return until(isTrue, { next: () => this.systemctl("is-active").then(() => sleep(500)) });
  }

  async #stop(): Promise<void> {
    await this.systemctl("is-active");
    await this.systemctl("stop");
    assert.equal(await this.systemctl("show --value --property Result"), "success\n");
  }
}

for (const name of ["etcd", "etcdctl"]) {
  cpSync(stockBinaries("3.7")[name]!, inMachine(`opt/stock/bin/${name}`));
}
cpSync(programPath("etcd"), inMachine("opt/quorate/bin/etcd"));
for (const [name, path] of Object.entries(addonFiles(hostArchitecture()))) {
  cpSync(path, inMachine(`srv/${name}`));
}
// LimitNPROC counts the threads of a user ID on the whole host, so choose an unusual one.
await shell(`useradd --uid 52379 etcd; cp -rl /opt/quorate /opt/complete
  install -D -t /opt/complete/lib/quorate *.node`);
// With cgroup v1, systemd-nspawn mounts the controllers read-only, which disables TasksMax.
await shell(
  "if mountpoint /sys/fs/cgroup/pids; then mount -o remount,bind,rw /sys/fs/cgroup/pids; systemctl daemon-reexec; fi",
);

const names = process.argv.length > 3 ? process.argv.slice(3) : Object.keys(RESTRICTIONS);
for (const name of names) {
  const restriction = RESTRICTIONS[name] ?? assert.fail(`unknown restriction ${name}`);
  for (const server of ["stock", "quorate"] as const) {
    const service = new Service(name, restriction, server);
    const refusal = server === "quorate" ? restriction.refusal : undefined;
    try {
      await (refusal ? service.expectRefusal(refusal) : service.runScenario());
      if (name === "files") await service.exhaustDescriptors();
      console.log(`✔ ${name}: ${server} ${refusal ? "exits at startup" : "works"}`);
    } catch (error) {
      process.exitCode = 1;
      console.log(`✖ ${name}: ${server}: ${error}\n${await service.log()}`);
      await service.systemctl("stop");
    }
  }
}
machine.stop();
collector.close();
nameServer.close();
await s3.stop();
rmSync(root, { recursive: true });
