// Drops an application's packets to the client port, with and without TLS, and checks that
// `etcdctl status` on the member's host reports it. An application that stops cleanly must leave
// the status HEALTHY. Takes about two minutes, because it waits for the kernel's TCP keepalive.
//
// Needs root, nft and ip.

import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { runIsolated } from "../support/isolation.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { freePort, freePorts } from "../support/ports.ts";
import { programPath } from "../support/programs.ts";
import { until } from "../support/until.ts";

const APPLICATION_HOST = "127.0.0.21";
const PERIOD_MS = 2000;
/** Longer than the minute after which a member regards an application as established. */
const WARM_UP_MS = 66_000;
const DETECTION_TIMEOUT_MS = 60_000;

if (process.env["FIREWALL_ISOLATED"] === undefined) {
  process.exit(await runIsolated({ FIREWALL_ISOLATED: "1" }));
}
execFileSync("ip", ["link", "set", "lo", "up"]);
const root = mkdtempSync(join(tmpdir(), "quorate-firewall-"));
const ca = new CertificateAuthority(root, "ca");

/** Starts a member, and a client that keeps writing or renewing a lease through the gateway. */
async function start(name: string, scheme: "http" | "https", method = "kv/put") {
  const [ports, port] = [await freePorts(), await freePort()];
  const endpoint = `http://127.0.0.1:${ports.client}`;
  const { certFile, keyFile } = ca.issue(name, { days: 365 });
  const member = await MemberProcess.start(OUR_ETCD, join(root, name), ports, [
    `--listen-client-urls=${endpoint},${scheme}://127.0.0.1:${port}`,
    `--cert-file=${certFile}`,
    `--key-file=${keyFile}`,
  ]);
  await fetch(`${endpoint}/v3/lease/grant`, { method: "POST", body: '{"ID":1,"TTL":30}' });
  const { Agent, request } = scheme === "https" ? https : http;
  const agent = new Agent({ keepAlive: true, localAddress: APPLICATION_HOST, ca: ca.cert });
  const url = `${scheme}://127.0.0.1:${port}/v3/${method}`;
  const timer = setInterval(() => {
    const call = request(url, { method: "POST", agent, timeout: PERIOD_MS });
    call.on("response", (response) => response.resume());
    call.on("timeout", () => call.destroy()).on("error", () => {});
    call.end('{"ID":1,"key":"aw=="}');
  }, PERIOD_MS);
  return {
    member,
    stopApplication(): void {
      clearInterval(timer);
      agent.destroy();
    },
    status: (): Promise<string> =>
      new Promise((resolve) => {
        const args = [`--endpoints=${endpoint}`, "status"];
        execFile(programPath("etcdctl"), args, (_, out, err) => resolve(out + err));
      }),
  };
}

const blocked = [
  await start("plain", "http"),
  await start("tls", "https"),
  await start("lease", "http", "lease/keepalive"),
];
const finished = await start("finished", "http");
try {
  await sleep(WARM_UP_MS);
  for (const { status } of blocked) assert.match(await status(), /^HEALTHY/);
  finished.stopApplication();
  await sleep(PERIOD_MS);
  const rule = `ip saddr ${APPLICATION_HOST} drop`;
  execFileSync("nft", [`table ip f { chain i { type filter hook input priority 0; ${rule}; }; }`]);
  const blockedAtMs = performance.now();
  const next = () => sleep(PERIOD_MS);
  for (const { status } of blocked) {
    const isDegraded = async () => (await status()).startsWith("DEGRADED");
    await until(isDegraded, { next, waitMs: DETECTION_TIMEOUT_MS });
    const report = await status();
    console.log(`after ${Math.round((performance.now() - blockedAtMs) / 1000)} s:\n${report}`);
    assert.ok(report.includes(`from ${APPLICATION_HOST}`));
  }
  assert.match(await finished.status(), /^HEALTHY/);
  execFileSync("nft", ["delete table ip f"]);
  for (const { status } of blocked) {
    await until(async () => (await status()).startsWith("HEALTHY"), { next });
  }
  console.log("passed");
} finally {
  for (const { member, stopApplication } of [...blocked, finished]) {
    stopApplication();
    await member.stop();
  }
  rmSync(root, { recursive: true });
}
