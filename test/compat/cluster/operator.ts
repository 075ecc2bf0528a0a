// Runs Quorate's command-line tools against a test cluster.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { dirname } from "node:path";
import { BARE_ENVIRONMENT, identityFlags } from "../../support/member-process.ts";
import type { ClusterMember } from "../../support/process-cluster.ts";
import { type ProgramName, programPath } from "../../support/programs.ts";

/** Each method returns the exit code, a space, the standard output and the standard error. */
interface Operator {
  ctl(line: string): Promise<string>;
  validate(...flags: string[]): Promise<string>;
}

/** Returns the tools on a member's host, whose only endpoint is that member. */
export function operatorOf({ config, endpoint }: ClusterMember, variables: object = {}): Operator {
  const env = { ...BARE_ENVIRONMENT, ETCDCTL_ENDPOINTS: endpoint, ...variables };
  const run = (name: ProgramName, args: readonly string[]): Promise<string> =>
    new Promise((resolve) => {
      const options = { env, cwd: dirname(config.dataDir), timeout: 60_000 };
      execFile(programPath(name), args, options, (error, stdout, stderr) =>
        resolve(`${error === null ? 0 : error.code} ${stdout}${stderr}`),
      );
    });
  const identity = identityFlags({ ...config, clientUrl: `http://127.0.0.1:${config.clientPort}` });
  return {
    ctl: (line) => run("etcdctl", line.split(" ")),
    validate: (...flags) => run("etcd", ["validate", ...identity, ...flags]),
  };
}

/**
 * Runs `validate --migration` on a member with authentication, and returns the variable that it
 * asks for. Asserts that the check passes with that variable.
 */
export async function legacyAccessAdvice(member: ClusterMember, login: object): Promise<object> {
  const report = await operatorOf(member, login).validate("--migration");
  const [, name, value] = /^1 .*^error: [^\n]*(ETCD_AUTH_LEGACY_ACCESS)=(\w+)/ms.exec(report) ?? [];
  assert.ok(name !== undefined, report);
  const setting = { [name]: value };
  assert.match(
    await operatorOf(member, { ...login, ...setting }).validate("--migration"),
    /^0 READY/,
  );
  return setting;
}
