// Runs a test in private namespaces, in which it may change mounts and the network. When the test
// exits, the kernel kills all of its processes and undoes those changes. Needs root.

import { spawn } from "node:child_process";
import { once } from "node:events";

/** Runs this program again in new namespaces, with additional variables. Returns its exit code. */
export async function runIsolated(variables: Readonly<Record<string, string>>): Promise<number> {
  const namespaces = ["--mount", "--net", "--pid", "--uts", "--ipc", "--mount-proc"];
  // The shell stays process 1, and reaps orphaned processes.
  const init = ["bash", "-c", '"$@"; exit', "init"];
  const command = [process.execPath, ...process.execArgv, ...process.argv.slice(1)];
  const env = { ...process.env, ...variables };
  const args = [...namespaces, "--kill-child", ...init, ...command];
  const [code] = await once(spawn("unshare", args, { env, stdio: "inherit" }), "exit");
  return code ?? 1;
}
