// Old, unknown and corrupted things look that way.

import assert from "node:assert/strict";
import { mkdtempSync, truncateSync } from "node:fs";
import { join } from "node:path";
import { listBackups } from "../../support/backup-directory.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { startPrefixProxy } from "../../support/prefix-proxy.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { atIntervals, until } from "../../support/until.ts";
import {
  type Browser,
  checkAccessibility,
  folder,
  keyRoute,
  MEMBER_DOWN_ERROR,
  mainText,
  navigate,
  openPage,
  pollUntil,
  put,
  type Scenario,
  screenshot,
  see,
} from "./browser.ts";

async function stopMembers(browser: Browser): Promise<void> {
  const directory = mkdtempSync(join(folder, "outage-"));
  const backupDir = join(directory, "backups");
  const programs = [OUR_ETCD, OUR_ETCD, OUR_ETCD];
  const cluster = await ProcessCluster.create(directory, programs, { hasDefaultTimeouts: true });
  try {
    const [m1, m2, m3] = cluster.members as [ClusterMember, ClusterMember, ClusterMember];
    for (const member of cluster.members) {
      member.start(member === m1 ? [`--backup-dir=${backupDir}`] : []);
    }
    await cluster.untilHealthy();
    const page = await openPage(browser, m2.endpoint);
    await pollUntil(page, /^HEALTHY.*Revision \d+ on m1\n/s);

    await navigate(page, "backups");
    await see(page, "Verified when written");
    truncateSync(join(backupDir, listBackups(backupDir)[0]!.name), 100);
    await pollUntil(page, /Corrupted\s+Written with [\d,]+ bytes\s+100 B/);
    await screenshot(page, "corrupted-backup");
    await checkAccessibility(page);

    await navigate(page, "");
    // The listing has made m1 withdraw that backup, so wait until m2 knows of its replacement.
    await until(() => listBackups(backupDir).length === 2, atIntervals);
    await pollUntil(page, /^HEALTHY.*Revision \d+ on m1\n/s);
    // The overview needs no listing to stop counting a backup.
    const [, second] = listBackups(backupDir).sort((a, b) => a.unixMs - b.unixMs);
    await put(m2.client, "k");
    truncateSync(join(backupDir, second!.name), 100);
    await pollUntil(page, /^HEALTHY.*Revision 2 on m1\n/s);
    await m1.stop("SIGTERM");
    await pollUntil(page, /Last backup\s+\d+s ago\s+Revision \d+ on m1, which is unreachable/);
    await screenshot(page, "backup-member-down");

    await m2.stop();
    await pollUntil(page, /^UNKNOWN: m2 is not responding\./);
    assert.doesNotMatch(await mainText(page), /healthy|voters working|\tleader/i);
    const link = `[...document.querySelectorAll(".health a")].find((a) => a.text === "m3").href`;
    assert.equal(await page.evaluate(link), `http://${m3.endpoint}/console`);
    await see(page, /^No response from m2/);
    await screenshot(page, "member-down");
    await checkAccessibility(page);
    await page.close();
  } finally {
    await cluster.close();
  }
}

async function useProxy(browser: Browser): Promise<void> {
  const member = await MemberProcess.start(OUR_ETCD, join(folder, "proxied"), await freePorts());
  const proxy = await startPrefixProxy("clusters/main", member.endpoint);
  try {
    await put(member.client, "k", "behind a proxy");
    // `openPage` reports any request outside the prefix.
    const page = await openPage(browser, proxy.endpoint);
    await navigate(page, keyRoute("k"));
    await see(page, "behind a proxy");
    // The list loads separately, and can be outdated only if it has loaded.
    await page.getByRole("link", { name: "k", exact: true }).first().waitFor();
    await member.kill();
    await pollUntil(page, /^UNKNOWN: m1 is not responding\..*(Outdated: last updated at.*){2}/s);
    assert.doesNotMatch(await mainText(page), /Bad Gateway/);
    await screenshot(page, "outdated-key");
    await checkAccessibility(page);
    await page.close();
  } finally {
    proxy.close();
    await member.kill();
  }
}

export const OUTAGE_SCENARIOS: readonly Scenario[] = [
  {
    name: "stopped members and corrupted backups are shown as such",
    run: stopMembers,
    expected: MEMBER_DOWN_ERROR,
  },
  {
    name: "the page works under a path prefix, and sees an outage behind the proxy",
    run: useProxy,
    expected: /status of 502/,
  },
];
