// Runs the portable archive where the ordinary binaries cannot run: in a root with the C library of
// CentOS 7, in one with only BusyBox, and there with the system calls of Linux 3.10. Each time,
// three members serve with TLS, passwords, host names and systemd's notifications, and an operator
// diagnoses, reclaims and recovers.
//
//   apt-get install busybox-static gcc
//   npm run test:e2e -- portable        (as root on x86-64, with micromamba)

import assert from "node:assert/strict";
import { type ChildProcess, execFile, execFileSync, spawn, spawnSync } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { condaBinaries } from "../../tools/conda.ts";
import { NotifySocket } from "../integration/process/notify-socket.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { consecutivePorts } from "../support/ports.ts";
import { releaseDirectory } from "../support/programs.ts";

const NAMES = ["m1", "m2", "m3"];
const NAME_SERVER = "127.0.53.53";
const hostOf = (name: string): string => `${name}.example`;

/**
 * Runs a command without the system calls after finit_module(2), the last one of Linux 3.10. The
 * kernel also reports an old release, because OpenSSL falls back to /dev/urandom only before 4.8.
 */
const OLD_KERNEL_SOURCE = `
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>
int main(int argc, char **argv) {
  struct sock_filter filter[] = {
    BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
    BPF_JUMP(BPF_JMP | BPF_JGT | BPF_K, SYS_finit_module, 0, 1),
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  };
  struct sock_fprog program = {4, filter};
  if (personality(UNAME26) == -1) return 125;
  if (prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) != 0) return 125;
  if (syscall(SYS_getrandom, 0, 0, 0) == 0 || errno != ENOSYS) return 125;
  execvp(argv[1], argv + 1);
  return 127;
}`;

const scratch = mkdtempSync(join(tmpdir(), "quorate-portable-"));
const release = releaseDirectory();
const archive = readdirSync(release).find((name) => name.endsWith("portable-amd64.tar.gz"))!;

/** A root file system with the archive installed as the guide describes. */
class Root {
  readonly path: string;
  /** Starts a command inside the root. */
  readonly #prefix: readonly string[];

  constructor(name: string, wrapper: readonly string[] = []) {
    const path = join(scratch, name);
    this.path = path;
    for (const folder of ["bin", "dev", "etc", "proc", "srv", "tmp", "usr/local/bin"]) {
      mkdirSync(join(path, folder), { recursive: true });
    }
    cpSync("/usr/bin/busybox", join(path, "bin/busybox"));
    cpSync(join(release, archive), join(path, "srv", archive));
    const { status, stderr } = spawnSync("chroot", [
      path,
      "/bin/busybox",
      "--install",
      "-s",
      "/bin",
    ]);
    assert.equal(status, 0, `BusyBox must be static; install busybox-static: ${stderr}`);
    const enter = `mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" && exec chroot "$0" "$@"`;
    this.#prefix = ["--mount", "sh", "-c", enter, path, ...wrapper, "/bin/sh", "-c"];
  }

  write(file: string, text: string): void {
    writeFileSync(join(this.path, file), text);
  }

  async run(commands: string, env: NodeJS.ProcessEnv = {}): Promise<string> {
    const args = [...this.#prefix, `cd /srv && ${commands}`];
    const options = { env: environment(env), timeout: 120_000 };
    return (await promisify(execFile)("unshare", args, options)).stdout;
  }

  /** The process keeps its ID, which systemd requires of the sender of a notification. */
  start(command: string, env: NodeJS.ProcessEnv): ChildProcess {
    const args = [...this.#prefix, `cd /srv && exec ${command}`];
    return spawn("unshare", args, { env: environment(env), stdio: "inherit" });
  }
}

function environment(env: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  return { PATH: "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", ...env };
}

async function runScenario(root: Root): Promise<void> {
  await root.run(`mkdir -p /opt/quorate &&
    tar xzf quorate-*-portable-amd64.tar.gz -C /opt/quorate --strip-components 1 &&
    ln -sf /opt/quorate/etcd /opt/quorate/etcdctl /opt/quorate/etcdutl /usr/local/bin/`);
  // The executable alone must not work here, or the test would prove nothing.
  await assert.rejects(root.run("/opt/quorate/libexec/quorate --version"));
  await assert.rejects(root.run("cp /opt/quorate/etcdctl . && ./etcdctl version"), /link to its/);

  const ca = new CertificateAuthority(join(root.path, "srv"));
  const inRoot = (file: string): string => file.slice(root.path.length);
  const identity = ca.issue("member", { hosts: NAMES.map(hostOf) });
  const firstPort = await consecutivePorts(2 * NAMES.length);
  const urlOf = (name: string, offset: number): string =>
    `https://${hostOf(name)}:${firstPort + 2 * NAMES.indexOf(name) + offset}`;
  const listenOf = (name: string, offset: number) =>
    urlOf(name, offset).replace(hostOf(name), "127.0.0.1");
  const members = new Map<string, ChildProcess>();
  const start = async (name: string): Promise<void> => {
    const socketName = `@quorate-portable-${process.pid}-${name}`;
    const notifications = new NotifySocket(socketName);
    const member = root.start("etcd --log-level error", {
      NOTIFY_SOCKET: socketName,
      ETCD_NAME: name,
      ETCD_DATA_DIR: name,
      ETCD_LISTEN_CLIENT_URLS: listenOf(name, 0),
      ETCD_ADVERTISE_CLIENT_URLS: urlOf(name, 0),
      ETCD_LISTEN_PEER_URLS: listenOf(name, 1),
      ETCD_INITIAL_ADVERTISE_PEER_URLS: urlOf(name, 1),
      ETCD_INITIAL_CLUSTER: NAMES.map((other) => `${other}=${urlOf(other, 1)}`).join(),
      ETCD_CERT_FILE: inRoot(identity.certFile),
      ETCD_KEY_FILE: inRoot(identity.keyFile),
      ETCD_PEER_CERT_FILE: inRoot(identity.certFile),
      ETCD_PEER_KEY_FILE: inRoot(identity.keyFile),
      ETCD_PEER_TRUSTED_CA_FILE: inRoot(ca.certFile),
    });
    members.set(name, member);
    try {
      assert.equal((await notifications.until(/^READY=1$/)).pid, member.pid);
    } finally {
      notifications.close();
    }
  };
  const stopAll = async (): Promise<void> => {
    const running = [...members.values()].filter(({ exitCode }) => exitCode === null);
    members.clear();
    await Promise.all(running.map((member) => member.kill("SIGKILL") && once(member, "exit")));
  };
  const ctl = (args: string, names = NAMES): Promise<string> =>
    root.run(`etcdctl --command-timeout 30s --dial-timeout 30s ${args}`, {
      ETCDCTL_ENDPOINTS: names.map((name) => urlOf(name, 0)).join(),
      ETCDCTL_CACERT: inRoot(ca.certFile),
    });

  try {
    await Promise.all(NAMES.map(start));
    assert.equal(await root.run(`cat /proc/${members.get("m1")!.pid}/comm`), "etcd\n");
    for (const args of ["user add root:secret", "user grant-role root root", "auth enable"])
      await ctl(args);
    const login = "--user root:secret";
    await ctl(`${login} put /app/greeting hello`);
    assert.match(await ctl(`${login} status`), /^HEALTHY/);
    assert.match(await ctl(`${login} du`), /\/app\//);
    assert.match(await ctl(`${login} reclaim --force --yes`), /The cluster accepts writes/);
    await stopAll();
    await root.run("etcdutl recover --data-dir m1 --yes");
    await start("m1");
    assert.equal(await ctl(`${login} get /app/greeting --print-value-only`, ["m1"]), "hello\n");
  } finally {
    await stopAll();
  }
}

/** Responds to every query for an IPv4 address with 127.0.0.1, and to the others with no record. */
async function startNameServer(): Promise<{ close(): void }> {
  const socket = createSocket("udp4");
  socket.on("message", (query, { port, address }) => {
    // See RFC 1035, section 4.1. The question's name starts at offset 12, and ends with a zero
    // byte.
    const response = Buffer.from(query.subarray(0, query.indexOf(0, 12) + 5));
    const isA = response.readUInt16BE(response.length - 4) === 1;
    response.set([0x85, 0x80, 0, 1, 0, isA ? 1 : 0, 0, 0, 0, 0], 2);
    const record = Buffer.from([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1]);
    socket.send(isA ? [response, record] : response, port, address);
  });
  await once(socket.bind(53, NAME_SERVER), "listening");
  return socket;
}

function centOsRoot(): Root {
  const root = new Root("glibc-2.17");
  const sysroot = join(condaBinaries("sysroot_linux-64"), "../x86_64-conda-linux-gnu/sysroot");
  execFileSync("cp", ["-aH", join(sysroot, "lib64"), root.path]);
  root.write("etc/nsswitch.conf", "passwd: files sss\nhosts: files dns myhostname\n");
  root.write("etc/hosts", `127.0.0.1 localhost ${NAMES.map(hostOf).join(" ")}\n`);
  return root;
}

function busyBoxRoot(name: string, wrapper: readonly string[] = []): Root {
  const root = new Root(name, wrapper);
  root.write("etc/resolv.conf", `nameserver ${NAME_SERVER}\n`);
  return root;
}

function oldKernelRoot(): Root {
  const root = busyBoxRoot("linux-3.10", ["/bin/old-kernel"]);
  const args = ["-static", "-xc", "-", "-o", join(root.path, "bin/old-kernel")];
  execFileSync("gcc", args, { input: OLD_KERNEL_SOURCE });
  return root;
}

const nameServer = await startNameServer();
try {
  for (const newRoot of [centOsRoot, () => busyBoxRoot("busybox"), oldKernelRoot]) {
    const root = newRoot();
    await runScenario(root);
    console.log(`✔ ${root.path.slice(scratch.length + 1)}`);
  }
} finally {
  nameServer.close();
  rmSync(scratch, { recursive: true });
}
