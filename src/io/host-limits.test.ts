import assert from "node:assert/strict";
import { test } from "node:test";
import {
  cpuLimitCores,
  findLimitFiles,
  findSocketStatsFile,
  keepingLastContent,
  lowestLimit,
  mappableBytes,
  socketMemoryBytes,
} from "./host-limits.ts";

const V1_UNLIMITED = "9223372036854771712\n";
const v1Mount = (root: string): string =>
  `40 36 0:36 ${root} /cg/memory rw - cgroup cgroup rw,memory\n` +
  "46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw\n";
const V2_MOUNT = "30 23 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

function limitOf(cgroup: string, mountinfo: string, files: Record<string, string>): number {
  const all = { "/proc/self/cgroup": cgroup, "/proc/self/mountinfo": mountinfo, ...files };
  const read = (path: string): string => new Map(Object.entries(all)).get(path) ?? "";
  return lowestLimit(findLimitFiles("memory", read), read);
}

test("cgroup v1: the soft limit is ignored, and an ancestor's limit counts", () => {
  const limit = limitOf("4:memory:/a/b\n0::/\n", v1Mount("/"), {
    "/cg/memory/a/b/memory.soft_limit_in_bytes": "32\n",
    "/cg/memory/a/b/memory.limit_in_bytes": V1_UNLIMITED,
    "/cg/memory/a/memory.limit_in_bytes": "192\n",
  });
  assert.equal(limit, 192);
});

test("cgroup v1 in a container: the limit of an ancestor outside the mount counts", () => {
  const limit = limitOf("4:memory:/pod/a b\n", v1Mount("/pod/a\\040b"), {
    "/cg/memory/memory.limit_in_bytes": "512\n",
    "/cg/memory/memory.stat": "cache 1\nhierarchical_memory_limit 256\n",
  });
  assert.equal(limit, 256);
});

test("cgroup v2: memory.high is a limit, and so is an ancestor's", () => {
  const limitWith = (high: string): number =>
    limitOf("0::/etcd.slice/etcd.service\n", V2_MOUNT, {
      "/cg/etcd.slice/etcd.service/memory.high": high,
      "/cg/etcd.slice/etcd.service/memory.max": "max\n",
      "/cg/etcd.slice/memory.max": "192\n",
    });
  assert.deepEqual([limitWith("32\n"), limitWith("max\n")], [32, 192]);
});

test("socket buffers count only in the nearest cgroup that has a limit", () => {
  const files: Record<string, string> = {
    "/cg/a/b/memory.max": "max\n",
    "/cg/a/b/memory.stat": "anon 1\nsock 2\n",
    "/cg/a/memory.max": "100\n",
    "/cg/a/memory.stat": "anon 3\nsock 4\n",
  };
  const read = (path: string): string => files[path] ?? "";
  const statsFile = findSocketStatsFile(["/cg/a/b/memory.max", "/cg/a/memory.max"], read);
  assert.equal(statsFile, "/cg/a/memory.stat");
  assert.equal(socketMemoryBytes(statsFile, read), 4);
  assert.equal(findSocketStatsFile(["/cg/a/b/memory.max"], read), undefined);
});

test("cgroup v2 in a cgroup namespace", () => {
  assert.equal(limitOf("0::/\n", V2_MOUNT, { "/cg/memory.max": "64\n" }), 64);
  assert.equal(limitOf("0::/\n", V2_MOUNT, { "/cg/memory.max": "max\n" }), Infinity);
});

test("without cgroups there is no limit", () => {
  assert.equal(limitOf("", "", {}), Infinity);
});

test("the limit on tasks has the same file name in both cgroup versions", () => {
  const mounts = `${V2_MOUNT}41 36 0:37 / /pids rw - cgroup cgroup rw,cpu,pids\n`;
  const filesOf = (groups: string): string[] =>
    findLimitFiles("pids", (path) => (path === "/proc/self/cgroup" ? groups : mounts));
  assert.deepEqual(filesOf("0::/a\n"), ["/cg/a/pids.max", "/cg/pids.max"]);
  assert.deepEqual(filesOf("8:cpu,pids:/a\n0::/\n"), ["/pids/a/pids.max", "/pids/pids.max"]);
});

test("the CPU quota is the lowest of the cgroup and its ancestors, in both versions", () => {
  const mounts = `${V2_MOUNT}41 36 0:37 / /cpu rw - cgroup cgroup rw,cpu,cpuacct\n`;
  const files: Record<string, string> = {
    "/proc/self/mountinfo": mounts,
    "/cg/a/b/cpu.max": "max 100000\n",
    "/cg/a/cpu.max": "15000 100000\n",
    "/cpu/a/b/cpu.cfs_quota_us": "-1\n",
    "/cpu/a/b/cpu.cfs_period_us": "100000\n",
    "/cpu/a/cpu.cfs_quota_us": "25000\n",
    "/cpu/a/cpu.cfs_period_us": "50000\n",
  };
  const coresOf = (groups: string): number =>
    cpuLimitCores((path) => (path === "/proc/self/cgroup" ? groups : (files[path] ?? "")));
  assert.equal(coresOf("0::/a/b\n"), 0.15);
  assert.equal(coresOf("3:cpuset:/c\n4:cpu,cpuacct:/a/b\n0::/\n"), 0.5);
  assert.equal(coresOf("0::/other\n"), Infinity);
});

test("mappings are limited by RLIMIT_DATA, and by the commit limit only if it is enforced", () => {
  const mappableKib = (mode: string, dataLimit: string, committedKib = 700): number => {
    const files: Record<string, string> = {
      "/proc/meminfo": `CommitLimit:  1000 kB\nCommitted_AS:  ${committedKib} kB\n`,
      "/proc/self/limits": `Max data size   ${dataLimit}   unlimited   bytes\n`,
      "/proc/self/status": "VmSize:\t 1600 kB\nVmData:\t 600 kB\n",
      "/proc/sys/vm/admin_reserve_kbytes": "8\n",
      "/proc/sys/vm/overcommit_memory": mode,
      "/proc/sys/vm/user_reserve_kbytes": "128\n",
    };
    return mappableBytes((path) => files[path] ?? "") / 1024;
  };
  assert.equal(mappableKib("0\n", "unlimited"), Number.POSITIVE_INFINITY);
  assert.equal(mappableKib("", "1024000"), 400);
  assert.equal(mappableKib("2\n", "1024000"), 300 - 50 - 8);
  assert.equal(mappableKib("2\n", "unlimited", 2000), 0);
});

test("a limit stays in force while its file cannot be read", () => {
  const contents = ["256\n", "", "max\n", ""];
  const read = keepingLastContent(() => contents.shift()!);
  const limits = Array.from({ length: 4 }, () => lowestLimit(["/cg/memory.max"], read));
  assert.deepEqual(limits, [256, 256, Infinity, Infinity]);
});
