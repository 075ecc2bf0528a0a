// Tests the kubelet's probes on --listen-metrics-urls while a member waits for a quorum. After a
// full outage, a failing liveness probe must not kill the first member that starts.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { freePort } from "../../support/ports.ts";
import { InProcessMember } from "../security/in-process-member.ts";

test("a member responds to probes while it waits for a quorum", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-probes-"));
  const [peer, client, metrics] = [await freePort(), await freePort(), await freePort()];
  const [m2Port, m3Port] = [await freePort(), await freePort()];
  const url = (port: number): string => `http://127.0.0.1:${port}`;
  const stop = await InProcessMember.startWithoutQuorum([
    `--data-dir=${join(folder, "m1")}`,
    "--name=m1",
    `--listen-peer-urls=${url(peer)}`,
    `--initial-advertise-peer-urls=${url(peer)}`,
    `--initial-cluster=m1=${url(peer)},m2=${url(m2Port)},m3=${url(m3Port)}`,
    `--listen-client-urls=${url(client)}`,
    `--advertise-client-urls=${url(client)}`,
    `--listen-metrics-urls=${url(metrics)}`,
    // A short heartbeat also shortens how long a read waits for a leader.
    "--heartbeat-interval=10",
    "--election-timeout=100",
  ]);
  t.after(async () => {
    await stop();
    rmSync(folder, { recursive: true });
  });
  const probe = async (path: string): Promise<string> => {
    const response = await fetch(`${url(metrics)}${path}`);
    return `${response.status} ${await response.text()}`;
  };
  assert.equal(await probe("/livez"), "200 ok\n");
  assert.equal(await probe("/livez/"), "404 404 page not found\n");
  // Cross-origin pages must not be able to read this port.
  const { headers } = await fetch(`${url(metrics)}/metrics`);
  assert.equal(headers.get("access-control-allow-origin"), null);
  assert.equal(await probe("/health?serializable=true"), '200 {"health":"true","reason":""}');
  assert.equal(await probe("/health"), '503 {"health":"false","reason":"RAFT NO LEADER"}\n');
  assert.match(await probe("/metrics"), /\netcd_server_has_leader 0\n/);
  assert.match(await probe("/readyz"), /^503 .*\[-\]linearizable_read failed: etcdserver: /s);
});
