// A tmpfs that a test can fill, resize or make read-only. It lives in its own mount namespace, so
// it needs no root privileges and disappears however the test ends.
//
//   holder: unshare ─► mount ─► keeps the namespace alive until its stdin closes
//   member: nsenter ─► exec etcd, with the same process id

import assert from "node:assert/strict";
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { chmodSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

export class SmallDisk {
  /** The mount point as the member sees it. */
  readonly path: string;
  /** The same directory as this process sees it. */
  readonly outside: string;
  readonly #holder: ChildProcess;

  /**
   * Mounts a new file system.
   * @throws Error if the kernel does not allow mount namespaces
   */
  static async mount(path: string, sizeBytes: number): Promise<SmallDisk> {
    mkdirSync(path, { recursive: true });
    const isRoot = process.getuid?.() === 0;
    const script = 'mount -t tmpfs -o size="$1" none "$0" && echo mounted && exec cat';
    const holder = spawn(
      "unshare",
      [...(isRoot ? ["-m"] : ["-Urm"]), "sh", "-c", script, path, String(sizeBytes)],
      { stdio: ["pipe", "pipe", "pipe"] },
    );
    const output = await new Promise<string>((resolve, reject) => {
      holder.once("error", reject);
      holder.stdout!.once("data", (data) => resolve(String(data)));
      holder.stderr!.once("data", (data) => reject(new Error(`mount: ${data}`)));
    });
    assert.equal(output, "mounted\n");
    return new SmallDisk(path, holder);
  }

  private constructor(path: string, holder: ChildProcess) {
    this.path = path;
    this.outside = `/proc/${holder.pid}/root${path}`;
    this.#holder = holder;
  }

  /** Writes a script that runs `program` on this file system, and returns its path. */
  wrap(program: string, script: string): string {
    const words = [...this.#nsenterCommand(), program].map((word) => `'${word}'`);
    writeFileSync(script, `#!/bin/sh\nexec ${words.join(" ")} "$@"\n`);
    chmodSync(script, 0o755);
    return script;
  }

  resize(sizeBytes: number): void {
    this.#remount(`size=${sizeBytes}`);
  }

  setReadOnly(isReadOnly: boolean): void {
    this.#remount(isReadOnly ? "ro" : "rw");
  }

  /** Uses up all free space. */
  fill(): void {
    const filler = join(this.outside, "filler");
    const dd = spawnSync("dd", ["if=/dev/zero", `of=${filler}`, "bs=64k"], { encoding: "utf8" });
    assert.match(dd.stderr, /No space left on device/);
  }

  unmount(): void {
    this.#holder.stdin!.end();
  }

  #remount(option: string): void {
    // Name a source ("none"). Otherwise mount(8) also passes the existing mount options, and the
    // kernel can reject those in a namespace.
    const mount = ["mount", "-o", `remount,${option}`, "none", this.path];
    const [program, ...args] = [...this.#nsenterCommand(), ...mount];
    const result = spawnSync(program!, args, { encoding: "utf8" });
    assert.equal(result.status, 0, result.stderr);
  }

  #nsenterCommand(): string[] {
    const isRoot = process.getuid?.() === 0;
    const how = isRoot ? ["-m"] : ["-U", "-m", "--preserve-credentials"];
    return ["nsenter", "-t", String(this.#holder.pid), ...how, "--"];
  }
}
