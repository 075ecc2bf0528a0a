// Starts the server as a service manager or a shell does, with its environment and signals.

import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";

/** Writes a shell script that runs `before` and then execs `etcd`. Returns `path`. */
export function writeWrapperScript(
  path: string,
  before: string,
  etcd: string = `'${OUR_ETCD}'`,
): string {
  writeFileSync(path, `#!/bin/sh\n${before}\nexec ${etcd} "$@"\n`);
  chmodSync(path, 0o755);
  return path;
}

/** Starts a member and returns it with a function that reads its log. */
export async function startLogged(
  program: string,
): Promise<{ member: MemberProcess; log(): string }> {
  const root = mkdtempSync(join(tmpdir(), "quorate-logged-"));
  after(() => rmSync(root, { recursive: true, force: true }));
  const member = await MemberProcess.start(program, join(root, "m"), await freePorts());
  return { member, log: () => readFileSync(join(root, "m.log"), "utf8") };
}
