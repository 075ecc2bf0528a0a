// A clean Debian system with systemd, in a container. Needs root, debootstrap and systemd-nspawn.

import { type ChildProcess, execFile, execFileSync, spawn, spawnSync } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { promisify } from "node:util";
import { cacheDirectory, moveIntoCache } from "../../tools/paths.ts";
import { atIntervals, until } from "../support/until.ts";

/** Runs a program on the host, and returns its output. */
export function run(program: string, ...args: readonly string[]): string {
  return execFileSync(program, args, { encoding: "utf8", stdio: ["ignore", "pipe", 2] });
}

/** Returns a directory with a clean Debian system, which is cached between runs. */
export function cachedDebianRoot(suite: string): string {
  const folder = join(cacheDirectory("debian"), suite);
  if (existsSync(folder)) return folder;
  const partial = `${folder}.${process.pid}`;
  console.log(`installing Debian ${suite} …`);
  run("debootstrap", "--variant=minbase", "--include=systemd,dbus,xz-utils", suite, partial);
  writeFileSync(join(partial, "etc/hosts"), "127.0.0.1 localhost\n");
  // The machines have no network.
  const packages = "cd /srv && apt-get update && apt-get download etcd-server etcd-client";
  run("chroot", partial, "sh", "-c", packages);
  moveIntoCache(partial, folder);
  return folder;
}

/** Containers that share a cgroup would take each other's services for their own. */
const IN_OWN_CGROUP = `for tree in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
    if [ -e $tree/cgroup.procs ]; then mkdir -p $tree/$0-$$; echo $$ >$tree/$0-$$/cgroup.procs; fi
  done; exec "$@"`;

/** A loopback network of the machine's own, the host's network, or another machine's. */
type Network = "private" | "host" | Machine;

export class Machine {
  readonly folder: string;
  readonly #container: ChildProcess;

  private constructor(base: string, system: string, network: Network) {
    const name = basename(base);
    this.folder = join(base, "root");
    for (const part of ["root", "upper", "work"]) mkdirSync(join(base, part), { recursive: true });
    const layers = `lowerdir=${system},upperdir=${base}/upper,workdir=${base}/work`;
    run("mount", "-t", "overlay", "overlay", "-o", layers, this.folder);
    writeFileSync(join(this.folder, "etc/hostname"), `${name}\n`);
    const flags = ["--register=no", "--keep-unit", `--machine=${name}`];
    if (network === "private") flags.push("--private-network");
    else if (network !== "host")
      flags.push(`--network-namespace-path=/proc/${network.#initPid()}/ns/net`);
    this.#container = spawn(
      "sh",
      [
        "-c",
        IN_OWN_CGROUP,
        `quorate-install-${name}`,
        "systemd-nspawn",
        ...flags,
        "-D",
        this.folder,
        "--boot",
      ],
      {
        stdio: "ignore",
      },
    );
  }

  /** Boots `system`, and keeps its changes in the directory `base`, which also names the host. */
  static async start(base: string, system: string, network: Network): Promise<Machine> {
    const machine = new Machine(base, system, network);
    running.add(machine);
    const isUp = (): boolean =>
      /running|degraded/.test(machine.#tryRun("systemctl is-system-running"));
    await until(isUp, { ...atIntervals, what: `${basename(base)} to boot` });
    return machine;
  }

  /** Runs commands as root, in /srv. @throws Error if one fails */
  run(commands: string): string {
    console.log(`\n[${this.folder.split("/").at(-2)}]\n${commands.trim()}`);
    const output = run("nsenter", ...this.#nsenterArgs(`set -e; ${commands}`));
    const lines = output.trim().split("\n");
    const last = lines.filter((line) => !line.startsWith("(Reading database")).slice(-8);
    console.log(last.join("\n"));
    return output;
  }

  /** Like `run`, but does not block or print. */
  async runConcurrently(commands: string): Promise<string> {
    return (await promisify(execFile)("nsenter", this.#nsenterArgs(`set -e; ${commands}`))).stdout;
  }

  #tryRun(commands: string): string {
    return spawnSync("nsenter", this.#nsenterArgs(commands), { encoding: "utf8" }).stdout;
  }

  #nsenterArgs(commands: string): string[] {
    const path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    const shell = ["env", "-i", path, "DEBIAN_FRONTEND=noninteractive", "bash", "-c"];
    return ["-t", this.#initPid(), "-a", ...shell, `cd /srv; ${commands}`];
  }

  /** Returns the PID of the container's init process. */
  #initPid(): string {
    const { pid } = this.#container;
    return readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8").trim() || "0";
  }

  /** Kills the container, like a power failure. */
  stop(): void {
    process.kill(Number(this.#initPid()), "SIGKILL");
    run("umount", "--lazy", this.folder);
    running.delete(this);
  }
}

const running = new Set<Machine>();
process.once("exit", () => {
  for (const machine of running) machine.stop();
});
