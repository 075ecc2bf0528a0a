// The backups page shows each file once, and only what can be restored.

import assert from "node:assert/strict";
import { mkdtempSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../../support/member-process.ts";
import { startMemoryBucket } from "../../support/memory-bucket.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { atIntervals, until } from "../../support/until.ts";
import {
  type Browser,
  checkAccessibility,
  folder,
  mainText,
  navigate,
  openPage,
  type Page,
  pollUntil,
  put,
  type Scenario,
  screenshot,
  see,
} from "./browser.ts";

/** Starts three members, and opens the console of the first. */
async function withCluster(
  browser: Browser,
  start: (member: ClusterMember) => void,
  run: (page: Page, members: readonly ClusterMember[]) => Promise<void>,
): Promise<void> {
  const programs = [OUR_ETCD, OUR_ETCD, OUR_ETCD];
  const cluster = await ProcessCluster.create(mkdtempSync(join(folder, "backups-")), programs);
  try {
    cluster.members.forEach(start);
    await cluster.untilHealthy();
    const page = await openPage(browser, cluster.members[0]!.endpoint);
    await run(page, cluster.members);
    await page.close();
  } finally {
    await cluster.close();
  }
}

async function shareBucket(browser: Browser): Promise<void> {
  const bucket = await startMemoryBucket();
  const { objects } = bucket;
  const fullBackups = (): string[] => [...objects.keys()].filter((key) => key.includes(".db"));
  const start = (member: ClusterMember): void => {
    member.env = { ...BARE_ENVIRONMENT, ...bucket.env, AWS_EC2_METADATA_DISABLED: "true" };
    member.start([`--backup-dir=${bucket.location}`, "--backup-continuous"]);
  };
  const run = async (page: Page, [m1]: readonly ClusterMember[]): Promise<void> => {
    const cells = (table: string) =>
      page.locator(`table[aria-label="${table} of m1, m2, m3"] td:first-child`).allTextContents();
    await until(() => fullBackups().length === 3, atIntervals);
    await navigate(page, "backups");
    await pollUntil(page, /m1, m2, m3.*Restorable from/s);
    assert.equal((await cells("Full backups")).length, 3);

    // The members replace these backups immediately, so those are truncated as they arrive.
    const set = objects.set.bind(objects);
    const truncate = (key: string, bytes: Buffer) =>
      set(key, key.includes(".db") ? bytes.subarray(0, 100) : bytes);
    objects.set = truncate;
    for (const [key, bytes] of objects) truncate(key, bytes);
    await pollUntil(page, /Corrupted/);
    const text = await mainText(page);
    assert.doesNotMatch(text, /Restorable from|Verified/);
    assert.equal(await page.locator("main h2").count(), 1);
    for (const name of text.match(/\S+\.db\S*/g)!) assert.equal(text.split(name).length, 2, name);
    await screenshot(page, "shared-bucket-corrupted");

    // The new backups cannot restore the time before this write.
    const clock = (): string => new Date().toTimeString().slice(0, 8);
    const corruptedAt = clock();
    await until(() => clock() !== corruptedAt, atIntervals);
    await put(m1!.client, "k");
    objects.set = set;
    await pollUntil(page, /Restorable from/);
    const periods = await cells("Restorable times");
    assert.ok(periods.length > 0 && periods.every((from) => from > corruptedAt), `${periods}`);

    const intact = fullBackups().find((key) => objects.get(key)!.length > 100)!;
    set(intact.replace(/\/\w+-/, "/abc123-").replace(/-t\w+/, "-tdef"), objects.get(intact)!);
    set(`${intact}.renamed`, objects.get(intact)!);
    await pollUntil(page, /\.renamed is not listed.*Backups of another cluster, abc123.*abc123-/s);
    await see(page, /As of \d\d:\d\d/);
    await page.setViewportSize({ width: 390, height: 900 });
    await screenshot(page, "shared-bucket-phone");
    await checkAccessibility(page);
    const { x, width } = await page.locator("td .code.note").first().boundingBox();
    assert.ok(x >= 0 && x + width <= 390, `a name spans ${width} px from ${x}`);
  };
  await withCluster(browser, start, run).finally(bucket.close);
}

async function breakOneMember(browser: Browser): Promise<void> {
  const root = mkdtempSync(join(folder, "directories-"));
  const directoryOf = ({ config }: ClusterMember): string => join(root, config.name);
  const start = (member: ClusterMember) => member.start([`--backup-dir=${directoryOf(member)}`]);
  await withCluster(browser, start, async (page, members) => {
    const [m1, m2, m3] = members as [ClusterMember, ClusterMember, ClusterMember];
    await navigate(page, "backups");
    await pollUntil(page, /(Verified when written.*){3}/s);
    const breakDirectory = (member: ClusterMember): void => {
      renameSync(directoryOf(member), `${directoryOf(member)}.moved`);
      writeFileSync(directoryOf(member), "");
    };
    breakDirectory(m1);
    await page.reload();
    await pollUntil(page, /No data from m1\. Failed to list.*(Verified when written.*){2}/s);
    await screenshot(page, "broken-directory");

    // The page must not wait for a member that hangs, which still counts as reachable.
    await navigate(page, "users");
    await page.route("**/v3/admin/backup/list", async (route) => {
      if (!route.request().postData()!.includes(String(m2.config.id))) await route.continue();
    });
    await navigate(page, "backups");
    await see(page, "Verified when written");
    assert.match(await mainText(page), /No data from m2\. Waiting/);
    await page.unroute("**/v3/admin/backup/list");

    for (const member of [m2, m3]) breakDirectory(member);
    await navigate(page, "backups");
    await pollUntil(page, /(No data from m\d\. Failed to .*){3}/s);
  });
}

export const BACKUP_SCENARIOS: readonly Scenario[] = [
  { name: "three members share one S3 prefix", run: shareBucket },
  {
    name: "one member's broken backup directory hides nothing about the others",
    run: breakOneMember,
    expected: /status of 503|ERR_FAILED|ERR_ABORTED/,
  },
];
