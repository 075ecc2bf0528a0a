import assert from "node:assert/strict";
import { test } from "node:test";
import { detectSupervisor } from "./supervisor.ts";

function context(cgroup: string, environment: Record<string, string>, parentPid = 1) {
  return { environment, pid: 700, parentPid, cgroups: `0::${cgroup}\n` };
}

test("a systemd service is reported with its own unit name", () => {
  const current = context("/system.slice/etcd.service", { SYSTEMD_EXEC_PID: "700" });
  assert.equal(detectSupervisor("", current), "systemd:etcd");
  const old = context("/system.slice/system-kv.slice/kv@a.service", { INVOCATION_ID: "1f" });
  assert.equal(detectSupervisor("/etc/kubernetes/pki/etcd/server.crt", old), "systemd:kv@a");
});

test("a descendant of an unrelated service is not attributed to that service", () => {
  const inherited = { INVOCATION_ID: "1f", SYSTEMD_EXEC_PID: "80" };
  assert.equal(detectSupervisor("", context("/system.slice/cron.service", inherited)), "");
});

test("a kubeadm static pod is recognized, and other containers are unknown", () => {
  const container = context("/", {}, 0);
  assert.equal(detectSupervisor("/etc/kubernetes/pki/etcd/server.crt", container), "kubeadm");
  assert.equal(detectSupervisor("/certs/server.crt", container), "");
});
