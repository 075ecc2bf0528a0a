// The key browser acts on the chosen prefix, keeps bytes exact, and loses no work.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Client } from "../../../src/client/rpc/client.ts";
import { prefixEnd } from "../../../src/console/key-tree.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { atIntervals, until } from "../../support/until.ts";
import {
  checkAccessibility,
  click,
  confirm,
  folder,
  holdRequests,
  keyRoute,
  mainText,
  navigate,
  openPage,
  type Page,
  prefixRoute,
  put,
  readValue,
  type Scenario,
  screenshot,
  see,
} from "./browser.ts";

export function scenario(
  name: string,
  run: (page: Page, client: Client) => Promise<void>,
  extraFlags: readonly string[] = [],
): Scenario {
  return {
    name,
    async run(browser) {
      const dataDir = join(mkdtempSync(join(folder, "keys-")), "m1");
      const flags = ["--console=write", ...extraFlags];
      const member = await MemberProcess.start(OUR_ETCD, dataDir, await freePorts(), flags);
      const page = await openPage(browser, member.endpoint);
      try {
        await run(page, member.client);
      } finally {
        await page.close();
        await member.kill();
      }
    },
  };
}

export function rangeOf(prefix: string): { key: Buffer; rangeEnd: Buffer } {
  return { key: Buffer.from(prefix), rangeEnd: Buffer.from(prefixEnd(prefix)) };
}

/** Returns the revision of the last write. */
export async function putMany({ kv }: Client, prefix: string, count: number): Promise<number> {
  let revision = 0;
  for (let from = 0; from < count; from += 100) {
    const success = Array.from({ length: 100 }, (_, i) => ({
      requestPut: { key: Buffer.from(prefix + String(from + i).padStart(5, "0")) },
    }));
    revision = (await kv.txn({ success })).header!.revision;
  }
  return revision;
}

export async function showPlan(page: Page, revision: number): Promise<void> {
  await click(page, "Revision");
  await page.getByLabel("Revert to revision").fill(String(revision));
  await click(page, "Show plan");
}

async function actOnTypedPrefix(page: Page, client: Client): Promise<void> {
  const lost = ["config/db", "config/cache", "users/anna", "users/ben"].map((k) => `/store/${k}`);
  for (const key of lost) await put(client, key, "old");
  const revision = await put(client, "/store/status/heartbeat", "alive");
  await client.kv.deleteRange(rangeOf("/store/"));
  await put(client, "/store/status/heartbeat", "alive");
  await navigate(page, "keys");
  // The click comes before the search box's delay has passed.
  await page.getByLabel("Search keys").fill("/store/");
  await click(page, "Revert prefix");
  await page.getByRole("link", { name: /^status\// }).waitFor();
  await click(page, "Deleted");
  await see(page, "4 deleted keys still in history");
  await page.getByRole("heading", { name: "Revert /store/*" }).waitFor();
  await showPlan(page, revision);
  await see(page, "Restore 4 keys deleted since then");
  await screenshot(page, "typed-prefix");
  await confirm(page, "Revert");
  await see(page, "Reverted 4 keys: 4 restored, 0 overwritten, 0 deleted.");
  for (const key of lost) assert.equal(await readValue(client, key), "old");
}

async function keepBytes(page: Page, client: Client): Promise<void> {
  const field = page.getByLabel("New value");
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await navigate(page, "keys");
  await click(page, "New key");
  await page.getByLabel("Key name").fill("crlf");
  await page.evaluate(String.raw`navigator.clipboard.writeText("line1\r\nline2\r\n")`);
  await field.press("ControlOrMeta+v");
  await see(page, "14 bytes");
  await screenshot(page, "pasted-crlf");
  await checkAccessibility(page);
  await click(page, "Create");
  await page.locator("pre", { hasText: String.raw`line1\r` }).waitFor();
  assert.equal(await readValue(client, "crlf"), "line1\r\nline2\r\n");

  const edit = async (change: () => Promise<void>, shown: string): Promise<Buffer> => {
    await click(page, "Edit");
    await change();
    await click(page, "Save");
    await page.locator("pre", { hasText: shown }).waitFor();
    return Buffer.from((await client.kv.range({ key: Buffer.from("crlf") })).kvs[0]!.value);
  };
  const retype = async () => field.fill((await field.inputValue()).replace("line2", "two"));
  assert.equal(String(await edit(retype, "two")), "line1\r\ntwo\r\n");
  const buffer = Buffer.of(0, 13, 10, 255);
  const file = { name: "blob", mimeType: "application/octet-stream", buffer };
  const upload = async (): Promise<void> => {
    await page.getByLabel("Or load a file").setInputFiles(file);
    await see(page, /^4 bytes/);
  };
  assert.deepEqual(await edit(upload, "00 0d 0a ff"), buffer);
  assert.deepEqual(await edit(() => field.fill("fe".repeat(40)), "fe fe"), Buffer.alloc(40, 0xfe));

  await page.setViewportSize({ width: 390, height: 900 });
  await screenshot(page, "hex-phone");
  const wraps = `getComputedStyle(document.querySelector("pre")).whiteSpace !== "pre"`;
  assert.equal(await page.evaluate(wraps), false);
}

async function revertInBackground(page: Page, client: Client): Promise<void> {
  const revision = await putMany(client, "/svc/region/", 500);
  await client.kv.deleteRange(rangeOf("/svc/"));
  await put(client, "/other");
  // Holds every write after the first, until the test lets them pass.
  let release = (): void => {};
  const released = new Promise<void>((resolve) => (release = resolve));
  let writeCount = 0;
  await page.route("**/v3/kv/txn", async (route) => {
    if (writeCount++ > 0) await released;
    await route.continue().catch(() => {});
  });
  const start = async (): Promise<void> => {
    await navigate(page, prefixRoute("/svc/"));
    await click(page, "Revert prefix");
    await showPlan(page, revision);
    await confirm(page, "Revert");
  };
  await start();
  await see(page, "Wrote 127 of 500 keys");
  await confirm(page, "Stop");
  await see(page, "The revert is incomplete. You stopped it.");
  await click(page, "Dismiss");

  writeCount = 0;
  await start();
  await see(page, /Wrote 127 of \d+ keys/);
  await page.getByRole("link", { name: /^region\// }).click();
  await page.getByRole("link", { name: "Events" }).click();
  await see(page, "Member started");
  await screenshot(page, "running-revert");
  await checkAccessibility(page);
  const leave = `dispatchEvent(new Event("beforeunload", { cancelable: true }))`;
  assert.equal(await page.evaluate(leave), false);
  release();
  await see(page, /Reverted \d+ keys/);
  assert.equal((await client.kv.range({ ...rangeOf("/svc/"), countOnly: true })).count, 500);
  assert.equal(await page.evaluate(leave), true);
}

async function showExactHistory(page: Page, client: Client): Promise<void> {
  await put(client, "h", "compacted");
  const values = ['{"a":1,}', '{"a":1}', '{"a":1}\n', '{\t"a":1}\n', "s\n", "s\r\n"];
  const revisions: number[] = [];
  for (const value of values) revisions.push(await put(client, "h", value));
  await client.kv.compact({ revision: revisions[0]! });
  await put(client, "empty");
  await navigate(page, keyRoute("h"));
  await click(page, "History");
  const open = async (index: number) => {
    const hasText = new RegExp(`^Revision ${revisions[index]} `);
    await page.locator("summary", { hasText }).click();
    const version = page.locator("details", { hasText });
    await version.getByRole("group").first().waitFor();
    return version;
  };
  const expected = [
    /previous version has been compacted.*\{"a":1,\}$/s,
    /- \{"a":1,\}\n\+ \{"a":1\}\n/,
    /Only whitespace changed.- \{"a":1\}\n\+ \{"a":1\}\\n\n/,
    /Only whitespace changed.*\+ \{\\t"a":1\}/s,
    /\+ s\n/,
    /- s\n\+ s\\r\n/,
  ];
  for (const [index, pattern] of expected.entries()) {
    const text = await (await open(index)).textContent();
    assert.match(text!.replace(/Restore$/, ""), pattern);
  }
  await screenshot(page, "history");
  await checkAccessibility(page);
  await page.getByRole("button", { name: "Full value" }).first().click();
  await see(page, "3 B, ends with a newline");

  await navigate(page, keyRoute("empty"));
  await see(page, "The value is empty.");
  await click(page, "History");
  await page.locator("summary").click();
  await see(page, "This revision created the key.");

  await click(page, "Revert prefix");
  await showPlan(page, 1);
  await see(page, `The oldest usable revision is ${revisions[0]}.`);
  await showPlan(page, 999);
  await see(page, "Revision 999 does not exist yet.");

  await put(client, "numbers", "[0.10000000000000000001, 1e400]");
  await click(page, "Close");
  await navigate(page, keyRoute("numbers"));
  await click(page, "YAML");
  await see(page, /- 0\.10000000000000000001\n- 1e400/);
}

async function keepRevertResult(page: Page, client: Client): Promise<void> {
  let revision = 0;
  for (const name of "abc") revision = await put(client, `/two/sub/${name}`, "old");
  await client.kv.deleteRange(rangeOf("/two/"));
  await navigate(page, prefixRoute("/two/"));
  await click(page, "Revert prefix");
  await showPlan(page, revision);
  await see(page, "Restore 3 keys");
  await put(client, "/two/sub/b", "theirs");
  await confirm(page, "Revert");
  await page.getByRole("link", { name: /^sub\// }).click();
  await page.getByRole("link", { name: "b", exact: true }).click();
  await page.locator("pre", { hasText: "theirs" }).waitFor();
  assert.match(await mainText(page), /Reverted 2 keys.*Skipped 1 key that another.*\/two\/sub\/b/s);
  await screenshot(page, "revert-result");
}

async function restoreLease(page: Page, client: Client): Promise<void> {
  for (const [key, question] of [
    ["alive", /reattached to lease \w+, which has \d+ s left/],
    ["revoked", /will never expire/],
  ] as const) {
    const { id } = await client.lease.leaseGrant({ ttl: 3000 });
    await put(client, key, "leased", id);
    if (key === "alive") await client.kv.deleteRange({ key: Buffer.from(key) });
    else await client.lease.leaseRevoke({ id });
    await navigate(page, keyRoute(key));
    await page.locator("summary", { hasText: `lease ${id.toString(16)}` }).click();
    await click(page, "Restore");
    await see(page, question);
    await screenshot(page, `restore-lease-${key}`);
    await click(page, "Restore");
    await see(page, "Create revision");
    const [restored] = (await client.kv.range({ key: Buffer.from(key) })).kvs;
    assert.equal(restored!.lease, key === "alive" ? id : 0n);
  }
}

async function keepDraft(page: Page, client: Client): Promise<void> {
  for (const key of ["a", "b"]) await put(client, key, "first");
  await navigate(page, keyRoute("a"));
  await click(page, "Edit");
  await page.getByLabel("New value").fill("mine");
  await page.getByRole("link", { name: "b", exact: true }).click();
  await see(page, "Unsaved draft of a");
  await screenshot(page, "draft");
  const revision = await put(client, "a", "theirs");
  await page.getByRole("link", { name: "Continue editing" }).click();
  await click(page, "Save");
  await see(page, "+ theirs");
  assert.equal(await readValue(client, "a"), "theirs");
  await screenshot(page, "conflict");

  // The member stores the write, but its response is lost.
  await page.route("**/v3/kv/txn", (route) => route.fetch().then(() => route.abort()), {
    times: 1,
  });
  await click(page, `Overwrite revision ${revision}`);
  await see(page, "The write may have been stored.");
  await click(page, "Save");
  await page.locator("pre", { hasText: "mine" }).waitFor();
  assert.equal((await client.kv.range({ key: Buffer.from("a") })).kvs[0]!.version, 3);
  assert.doesNotMatch(await mainText(page), /Unsaved draft|rejected/);
}

async function refreshLists(page: Page, client: Client): Promise<void> {
  await navigate(page, "keys");
  await see(page, "No keys.");
  await putMany(client, "/items/item-", 300);
  await page.getByRole("link", { name: /^\// }).waitFor();

  const isRowVisible = `(() => {
    const row = document.querySelector(".entries [aria-current]").getBoundingClientRect();
    const list = document.querySelector(".entries").getBoundingClientRect();
    return row.top >= list.top && row.bottom <= list.bottom + 1;
  })()`;
  await page.getByLabel("Search keys").fill("m-0015");
  await page.getByRole("link", { name: "/items/item-00159" }).click();
  await see(page, "Create revision");
  await see(page, "10 matches in all 300 keys");
  await screenshot(page, "search-result");
  for (const key of ["/items/item-00150", "/items/item-00290"]) {
    await navigate(page, keyRoute(key));
    await page.locator(".entries [aria-current]", { hasText: key.slice(-10) }).waitFor();
    await until(() => page.evaluate<boolean>(isRowVisible), atIntervals);
  }
}

async function editCrlf(page: Page, client: Client): Promise<void> {
  const field = page.getByLabel("New value");
  const append = async (text: string): Promise<void> => {
    await field.press("ControlOrMeta+End");
    await page.keyboard.type(text);
  };
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await put(client, "ini", "a\r\nb\r\n");
  await navigate(page, keyRoute("ini"));
  await click(page, "Edit");
  await click(page, "Escaped");
  await append("C:\\dir");
  await click(page, "Text");
  await see(page, "Correct the value first");
  assert.equal(await page.getByRole("button", { name: "Save" }).isDisabled(), true);
  await click(page, "Cancel");

  await click(page, "Edit");
  await append("C:\\dir\nd\n");
  await page.evaluate(String.raw`navigator.clipboard.writeText("x\r\ny")`);
  await field.press("ControlOrMeta+Home");
  await field.press("ControlOrMeta+v");
  await see(page, /^21 bytes/);
  await page.keyboard.type("!");
  await screenshot(page, "crlf-editor");
  const release = await holdRequests(page, "**/v3/kv/txn");
  await click(page, "Save");
  await see(page, "Saving…");
  assert.equal(await page.getByRole("button", { name: "Cancel" }).isDisabled(), true);
  release();
  await page.locator("pre", { hasText: "y!a" }).waitFor();
  const expected = "x\r\ny!a\r\nb\r\nC:\\dir\r\nd\r\n";
  assert.equal(await readValue(client, "ini"), expected);

  await click(page, "Hex");
  await page.getByRole("button", { name: "Copy", exact: true }).last().click();
  await see(page, "Copied");
  assert.equal(await page.evaluate("navigator.clipboard.readText()"), expected);
  const [download] = await Promise.all([page.waitForEvent("download"), click(page, "Download")]);
  assert.equal(readFileSync(await download.path(), "utf8"), expected);
}

async function recreateLeasedKey(page: Page, client: Client): Promise<void> {
  for (const [key, note] of [
    ["alive", /reattached to lease/],
    ["revoked", /will never expire/],
  ] as const) {
    const { id } = await client.lease.leaseGrant({ ttl: 3000 });
    await put(client, key, `old ${key}`, id);
    await navigate(page, keyRoute(key));
    await see(page, `old ${key}`);
    await click(page, "Edit");
    await page.getByLabel("New value").fill("edited");
    if (key === "alive") await client.kv.deleteRange({ key: Buffer.from(key) });
    else await client.lease.leaseRevoke({ id });
    await click(page, "Save");
    await see(page, note);
    await click(page, "Recreate the key");
    await page.locator("pre", { hasText: "edited" }).waitFor();
    const [recreated] = (await client.kv.range({ key: Buffer.from(key) })).kvs;
    assert.equal(recreated!.lease, key === "alive" ? id : 0n);
  }
}

async function tellNamesApart(page: Page, client: Client): Promise<void> {
  for (const name of ["a b", "a  b", "a b ", " a b", "a\u00a0b", "鍵"]) {
    await put(client, `/n/${name}`, `value of ${name}`);
  }
  await page.evaluate(`location.hash = "#/keys/at//n/鍵"`);
  await see(page, "value of 鍵");
  await page.getByRole("link", { name: "鍵" }).waitFor();
  const names = `[...document.querySelectorAll(".entries a")].map((link) => link.innerText)`;
  assert.deepEqual(await page.evaluate(names), [
    "\\x20a b",
    "a\\x20\\x20b",
    "a b",
    "a b\\x20",
    "a\\u{a0}b",
    "鍵",
  ]);
  await page.getByRole("link", { name: "a b\\x20" }).click();
  await page.getByRole("heading", { name: "/n/a b\\x20" }).waitFor();
  await screenshot(page, "similar-names");
  await confirm(page, "Delete");
  await see(page, "This key does not exist.");
  assert.equal(await readValue(client, "/n/a b "), undefined);
  assert.equal(await readValue(client, "/n/a b"), "value of a b");
}

export const KEY_SCENARIOS: readonly Scenario[] = [
  scenario("Revert and Deleted act on the prefix that was typed", actOnTypedPrefix),
  scenario("any bytes can be entered and edited", keepBytes),
  scenario("a revert continues on other pages, until it is stopped", revertInBackground),
  { ...scenario("the history shows every change", showExactHistory), expected: /status of 400/ },
  scenario("the result of a revert stays until it is dismissed", keepRevertResult),
  scenario("a restored key gets its lease back, or a warning", restoreLease),
  {
    ...scenario("a draft survives clicks, conflicts and errors", keepDraft),
    expected: /ERR_FAILED/,
  },
  scenario("the list refreshes, and keeps search results", refreshLists),
  scenario("a value with CRLF is edited, copied and downloaded exactly", editCrlf),
  scenario("a key that is deleted during an edit is recreated with its lease", recreateLeasedKey),
  scenario("similar names look different, and any name can be typed in a link", tellNamesApart),
];
