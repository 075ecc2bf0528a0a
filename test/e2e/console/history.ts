// The history, deleted keys and reverts are complete, or say that they are not.

import assert from "node:assert/strict";
import { join } from "node:path";
import type { Client } from "../../../src/client/rpc/client.ts";
import { Admin } from "../../../src/client/rpc/generated/admin.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { startPrefixProxy } from "../../support/prefix-proxy.ts";
import { eventually } from "../../support/until.ts";
import {
  type Browser,
  checkAccessibility,
  click,
  confirm,
  folder,
  holdRequests,
  keyRoute,
  limitLink,
  mainText,
  navigate,
  openPage,
  type Page,
  pollUntil,
  prefixRoute,
  put,
  type Scenario,
  screenshot,
  see,
} from "./browser.ts";
import { putMany, rangeOf, scenario, showPlan } from "./keys.ts";

const remove = ({ kv }: Client, key: string) => kv.deleteRange({ key: Buffer.from(key) });

async function searchSlowly(browser: Browser): Promise<void> {
  const member = await MemberProcess.start(OUR_ETCD, join(folder, "slow"), await freePorts());
  const isSearch = (url: string): boolean => /(watch|changes|deleted-keys)$/.test(url);
  const proxy = await startPrefixProxy("slow", member.endpoint, (url) =>
    isSearch(url) ? 4000 : 0,
  );
  try {
    for (const value of ["one", "two"]) await put(member.client, "/h/k", value);
    await remove(member.client, "/h/k");
    const page = await openPage(browser, proxy.endpoint);
    await navigate(page, keyRoute("/h/k"));
    await click(page, "Deleted");
    await see(page, /deleted keys? still in history/);
    await see(page, "There are no earlier changes.");
    const expected = /\b1 deleted key still.*Revision 4 deleted.*Revision 3 .*Revision 2 /s;
    assert.match(await mainText(page), expected);
    await page.close();
  } finally {
    proxy.close();
    await member.kill();
  }
}

async function searchWithoutResponse(page: Page, client: Client): Promise<void> {
  await put(client, "/h/k", "one");
  await remove(client, "/h/k");
  const release = await holdRequests(page, "**/v3/{watch,admin/changes,admin/deleted-keys}");
  await navigate(page, keyRoute("/h/k"));
  await click(page, "Deleted");
  await see(page, "The list is incomplete. This member is not responding.");
  await page.locator(".key-list", { hasText: "not responding" }).waitFor();
  assert.doesNotMatch(await mainText(page), /no earlier changes|deleted keys? still/);
  release();
  for (const pane of [".key-list", ".key-detail"]) {
    await page.locator(pane).getByRole("button", { name: "Try again" }).click();
  }
  await see(page, "1 deleted key still in history");
  await see(page, "Revision 3 deleted");
}

async function followHistory(page: Page, client: Client): Promise<void> {
  const revisions = () => page.locator(".versions > li", { hasText: /^Revision/ }).count();
  for (let n = 0; n < 25; n++) await put(client, "k", `value ${n}`);
  // The member can date a change only after it has taken a sample.
  await eventually(() => new Admin(client.engine).revisionAt({ revision: 2 }));
  await navigate(page, keyRoute("k"));
  await click(page, "History");
  await click(page, "Show older versions");
  await page.locator("summary", { hasText: /^Revision 10 / }).click();
  await see(page, "+ value 8");
  await page.locator("summary", { hasText: /^Revision 10 .*\d\d:\d\d:\d\d/ }).waitFor();
  await see(page, "search the audit log");

  await put(client, "k", "newer");
  await pollUntil(page, /Revision 27 5 B, current/);
  await remove(client, "k");
  await pollUntil(page, /Revision 28 deleted/);
  // The page never sees the key exist.
  await put(client, "other");
  const release = await holdRequests(page, "**/v3/kv/range");
  await put(client, "k", "briefly");
  await remove(client, "k");
  release();
  await pollUntil(page, /Revision 31 deleted.*Revision 30 7 B.*Revision 28 deleted/s);
  assert.equal(await revisions(), 24);
  assert.match(await mainText(page), /\+ value 8/);

  await page.route("**/v3/kv/range", (route) => route.abort());
  await click(page, "Show older versions");
  await see(page, "The list is incomplete.");
  assert.equal(await revisions(), 24);
  await screenshot(page, "history-failure");
  await checkAccessibility(page);
  await page.unroute("**/v3/kv/range");
  await page.locator(".versions").getByRole("button", { name: "Try again" }).click();
  await see(page, "There are no earlier changes.");
  assert.equal(await revisions(), 29);
}

async function reachOldDeletions(page: Page, client: Client): Promise<void> {
  await put(client, "/d/early");
  await remove(client, "/d/early");
  await putMany(client, "/d/bulk/", 1500);
  await client.kv.deleteRange(rangeOf("/d/bulk/"));
  await navigate(page, prefixRoute("/d/"));
  await click(page, "Deleted");
  for (const count of ["200", "400", "800"]) {
    await see(page, `1,501 deleted keys still in history. The latest ${count} are listed.`);
    await click(page, "Show more");
  }
  await page.getByRole("link", { name: /^early/ }).waitFor();
  assert.equal(await page.locator(".entries a").count(), 1501);
  await putMany(client, "/d/bulk/", 1500);
  await click(page, "Refresh");
  await see(page, /^1 deleted key still in history/);
}

async function revertOverSlowLink(page: Page, client: Client): Promise<void> {
  let revision = 0;
  for (let n = 0; n < 200; n++) revision = await put(client, `/big/${n}`, "v".repeat(100_000));
  await client.kv.deleteRange(rangeOf("/big/"));
  await put(client, "/huge", "h".repeat(1_200_000));
  await navigate(page, prefixRoute("/big/"));
  await limitLink(page, /* mbitPerSecond */ 16);
  await click(page, "Revert prefix");
  await showPlan(page, revision);
  await see(page, /MB read|not responding/);
  await see(page, /Restore 200 keys deleted since then|not responding/);
  assert.match(await mainText(page), /Restore 200 keys/);
  // This one response takes longer than the timeout.
  await limitLink(page, /* mbitPerSecond */ 1);
  await navigate(page, keyRoute("/huge"));
  await see(page, /Show all 1,200,000 characters|not responding/);
  assert.match(await mainText(page), /Show all/);
}

async function explainReverts(page: Page, client: Client): Promise<void> {
  const { id } = await client.lease.leaseGrant({ ttl: 3000 });
  await put(client, "/r/leased", "old", id);
  const revision = await put(client, "/r/from", "old");
  await client.lease.leaseRevoke({ id });
  const rename = await client.kv.txn({
    success: [
      { requestDeleteRange: { key: Buffer.from("/r/from") } },
      { requestPut: { key: Buffer.from("/r/to") } },
    ],
  });
  await navigate(page, "changes/%2Fr%2F");
  await see(page, new RegExp(`^etcdctl revert /r/ --to-revision ${rename.header!.revision - 1}$`));

  const revert = async (beforeConfirmation: () => Promise<unknown>): Promise<void> => {
    await navigate(page, prefixRoute("/r/"));
    await click(page, "Revert prefix");
    await showPlan(page, revision);
    await see(page, "would write");
    await beforeConfirmation();
    await confirm(page, "Revert");
  };
  await revert(async () => {});
  await see(page, "Reverted 2 keys");
  assert.match(await mainText(page), /Skip 1 key whose lease has expired.*\/r\/leased/s);
  await click(page, "Dismiss");

  const latest = await put(client, "/r/from", "new");
  await revert(() => client.kv.compact({ revision: latest }));
  await see(page, "only a continuous backup can complete the revert");
  assert.doesNotMatch(await mainText(page), /safe to repeat/);
}

async function blameLargestPrefix(page: Page, client: Client): Promise<void> {
  const value = "v".repeat(100_000);
  for (const [name, count] of Object.entries({ config: 20, certs: 10, flags: 5 })) {
    for (let n = 0; n < count; n++) await put(client, `/${name}/${n}`, value);
  }
  const flood = async (): Promise<void> => {
    for (let n = 0; ; n++) await put(client, `/jobs/job${n}/result`, value);
  };
  await assert.rejects(flood, { message: /database space exceeded/ });
  await pollUntil(page, /The largest prefixes are/);
  assert.match(await mainText(page), /prefixes are \/jobs\/ \(30 MB\), \/config\/ .*, \/certs\//);
  await navigate(page, "storage");
  await see(page, "Largest keys");
  const prefixes = await page.locator("table[aria-label=Prefixes] a").allTextContents();
  assert.deepEqual(prefixes.slice(0, 4), ["/jobs/", "/config/", "/certs/", "/flags/"]);

  await navigate(page, "storage/%2Fflags%2F");
  await pollUntil(page, /Largest keys\s+In the whole database/);
  await navigate(page, "clients");
  await click(page, "Totals");
  await see(page, /since each member started: m1 \w+ ago/);
  await navigate(page, "users");
  await see(page, /As of \d\d:\d\d/);
}

export const HISTORY_SCENARIOS: readonly Scenario[] = [
  { name: "a slow search finds a deleted key and its history", run: searchSlowly },
  scenario("a search without a response fails, and can be repeated", searchWithoutResponse),
  {
    ...scenario("the history keeps its rows through writes and errors", followHistory),
    expected: /ERR_FAILED/,
  },
  scenario("every deleted key can be reached", reachOldDeletions),
  scenario("large values are read over a slow link", revertOverSlowLink),
  {
    ...scenario("a revert reports what it has left undone", explainReverts),
    expected: /status of 400/,
  },
  scenario("figures name the largest prefix, and say what they cover", blameLargestPrefix, [
    `--quota-backend-bytes=${32 << 20}`,
  ]),
];
