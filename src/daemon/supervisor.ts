// Detects the process supervisor, so that `etcdctl status` suggests commands that work on this
// host.

import { readOrEmpty } from "../io/read-or-empty.ts";

interface ProcessContext {
  readonly environment: Readonly<Record<string, string | undefined>>;
  readonly pid: number;
  readonly parentPid: number;
  /** The content of /proc/self/cgroup. */
  readonly cgroups: string;
}

function currentProcess(): ProcessContext {
  const cgroups = readOrEmpty("/proc/self/cgroup");
  return { environment: process.env, pid: process.pid, parentPid: process.ppid, cgroups };
}

/**
 * Returns "systemd:<unit>", "kubeadm", or "" if unknown. `certFile` is the value of --cert-file.
 */
export function detectSupervisor(
  certFile: string,
  { environment, pid, parentPid, cgroups }: ProcessContext = currentProcess(),
): string {
  const unit = /\/system\.slice\/(?:.*\/)?([^/\n]+)\.service$/m.exec(cgroups)?.[1];
  // Every descendant of a service inherits its cgroup and environment, so a member started by cron
  // appears to be in cron's unit. The unit belongs to this member only if systemd started this
  // process or its parent (a launcher). SYSTEMD_EXEC_PID exists since systemd 248.
  const { INVOCATION_ID, SYSTEMD_EXEC_PID } = environment;
  const isMainProcess =
    SYSTEMD_EXEC_PID === undefined
      ? INVOCATION_ID !== undefined && parentPid === 1
      : [pid, parentPid].includes(Number(SYSTEMD_EXEC_PID));
  if (unit !== undefined && isMainProcess) return `systemd:${unit}`;
  // The environment variables do not reliably identify a Kubernetes static pod, but kubeadm keeps
  // etcd's certificates in this directory.
  return certFile.startsWith("/etc/kubernetes/pki/etcd/") ? "kubeadm" : "";
}
