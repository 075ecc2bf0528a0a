// `etcd validate`: separates the flag that selects a check from the member's own flags.

import { processConfigDeps } from "../../daemon/load-config.ts";
import { type Plan, validate } from "../../daemon/validate.ts";

/** `args` are the words after "validate". Returns the exit code. */
export async function runValidate(args: readonly string[]): Promise<number> {
  const flags = [...args];
  const plan = await takePlan(flags);
  return validate(processConfigDeps(flags), plan);
}

/** Removes `--migration`, `--rollback=VERSION` or `--rollback VERSION` from `flags`. */
async function takePlan(flags: string[]): Promise<Plan> {
  const at = flags.findIndex((flag) => /^--(migration$|rollback(=|$))/.test(flag));
  if (at === -1) return { kind: "restart" };
  const [name, value] = flags.splice(at, 1)[0]!.split("=");
  if (name === "--rollback") {
    return { kind: "rollback", version: value ?? flags.splice(at, 1)[0] ?? "" };
  }
  const { checkMigration } = await import("./migration-check.ts");
  return { kind: "migration", checkCluster: checkMigration };
}
