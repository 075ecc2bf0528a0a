// A user is offered only what they may do, and sees nothing once their session has ended.

import assert from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { eventually } from "../../support/until.ts";
import {
  checkAccessibility,
  click,
  folder,
  keyRoute,
  logIn,
  navigate,
  openPage,
  type Page,
  pollNow,
  pollUntil,
  put,
  type Scenario,
  screenshot,
  see,
} from "./browser.ts";

/** Calls the gateway and returns the response's text. By default, the caller is root. */
type Api = (method: string, body?: object, token?: string) => Promise<string>;

/** bob may read /t/a and /items/*, and write /own/*. */
function scenario(name: string, run: (page: Page, api: Api) => Promise<void>): Scenario {
  return {
    name,
    expected: /status of 40[013]/,
    async run(browser) {
      const dataDir = join(mkdtempSync(join(folder, "session-")), "m1");
      const flags = ["--bcrypt-cost=4", "--quota-backend-bytes=2000000"];
      const member = await MemberProcess.start(OUR_ETCD, dataDir, await freePorts(), flags);
      const { client, endpoint } = member;
      for (const key of ["/t/a", "/t/b", "/items/item-1", "/items/item-2", "/own/x", "/z"]) {
        await put(client, key, `value of ${key}`);
      }
      await client.kv.deleteRange({ key: Buffer.from("/items/item-1") });
      await client.kv.deleteRange({ key: Buffer.from("/z") });
      await client.auth.roleAdd({ name: "bob" });
      for (const [permType, key, end] of [
        [0, "/t/a", ""],
        [0, "/items/", "/items0"],
        [2, "/own/", "/own0"],
      ] as const) {
        const perm = { permType, key: Buffer.from(key), rangeEnd: Buffer.from(end) };
        await client.auth.roleGrantPermission({ name: "bob", perm });
      }
      for (const user of ["root", "bob"]) {
        await client.auth.userAdd({ name: user, password: "words" });
        await client.auth.userGrantRole({ user, role: user });
      }
      await client.auth.authEnable();
      const root = await client.auth.authenticate({ name: "root", password: "words" });
      const api: Api = async (method, body = {}, authorization = root.token) => {
        const request = { method: "POST", body: JSON.stringify(body), headers: { authorization } };
        return (await fetch(`http://${endpoint}/v3/${method}`, request)).text();
      };
      const page = await openPage(browser, endpoint);
      try {
        await run(page, api);
      } finally {
        await page.close();
        await member.kill();
      }
    },
  };
}

async function offeredWrites(page: Page): Promise<string[]> {
  const name = /^(Edit|Delete|New key|Revert prefix)$/;
  return page.getByRole("button", { name }).allTextContents();
}

async function browseAsRestrictedUser(page: Page, api: Api): Promise<void> {
  await navigate(page, "keys");
  await logIn(page, "bob", "words");
  for (const name of ["/", "t/", "a"]) {
    await page.locator(".entries").getByRole("link", { name, exact: true }).click();
  }
  await see(page, "value of /t/a");
  assert.deepEqual(await page.locator(".entries a").allTextContents(), ["a"]);
  assert.deepEqual(await offeredWrites(page), []);
  const pages = await page.locator("header nav a").allTextContents();
  assert.deepEqual(pages, ["Overview", "Metrics", "Keys", "Changes"]);
  await screenshot(page, "restricted-user");
  await checkAccessibility(page);

  await api("auth/role/revoke", { role: "bob", key: btoa("/t/a") });
  await pollNow(page);
  await see(page, "Permission denied for user bob.");
  // The list and the value are separate requests, and either may be rejected first.
  await page.getByText("value of").waitFor({ state: "detached" });

  await page.getByLabel("Search keys").fill("item-2");
  await page.getByRole("link", { name: "/items/item-2" }).waitFor();
  await navigate(page, "keys");
  await click(page, "Deleted");
  await see(page, "1 deleted key still in history");
  await navigate(page, "changes");
  await page.getByRole("link", { name: "/items/", exact: true }).click();
  await see(page, "etcdctl revert /items/");
  await navigate(page, keyRoute("/own/x"));
  await see(page, "value of /own/x");
  assert.deepEqual(await offeredWrites(page), ["Revert prefix", "New key", "Delete", "Edit"]);
}

async function endSessions(page: Page, api: Api): Promise<void> {
  await navigate(page, keyRoute("/own/x"));
  await logIn(page, "bob", "words");
  await click(page, "Edit");
  await page.getByLabel("New value").fill("my draft");
  await api("auth/user/changepw", { name: "bob", password: "others" });
  await pollNow(page);
  await see(page, "Your session has expired");
  assert.doesNotMatch(
    await page.evaluate(`document.querySelector("main").innerHTML`),
    /own\/x|textarea/,
  );
  await screenshot(page, "session-expired");
  await logIn(page, "bob", "others");
  assert.equal(await page.getByLabel("New value").inputValue(), "my draft");
  await click(page, "Save");
  await page.locator("pre", { hasText: "my draft" }).waitFor();

  const token = await page.evaluate<string>("JSON.parse(Object.values(sessionStorage)[0]).token");
  const read = () => api("kv/range", { key: btoa("/own/x") }, token);
  assert.match(await read(), /"kvs"/);
  await click(page, "Log out bob");
  await eventually(async () => assert.match(await read(), /invalid auth token/));

  await logIn(page, "root", "words");
  await navigate(page, keyRoute("/own/x"));
  await page.getByRole("button", { name: "Edit" }).waitFor();
  await api("auth/disable");
  await pollNow(page);
  await see(page, "Read-only");
  await see(page, "my draft");
  assert.deepEqual(await offeredWrites(page), []);
  assert.equal(await page.getByText("Log out").count(), 0);
  assert.equal(await page.evaluate("sessionStorage.length"), 0);
}

async function switchUsers(page: Page, api: Api): Promise<void> {
  const value = btoa("v".repeat(20_000));
  for (let n = 0, response = ""; !response.includes("space exceeded"); n++) {
    response = await api("kv/put", { key: btoa(`/payroll/${n}`), value });
  }
  await logIn(page, "root", "words");
  await pollUntil(page, /The largest prefixes are \/payroll\//);
  await navigate(page, keyRoute("/payroll/0"));
  await see(page, "Create revision");
  await page.route("**/v3/admin/status", (route) => route.abort());
  await click(page, "Log out root");
  await page.getByLabel("Password").waitFor();
  await page.evaluate(`new MutationObserver(() => {
    window.hasLeaked ||= document.body.innerHTML.includes("payroll");
  }).observe(document.body, { subtree: true, childList: true, characterData: true })`);
  await logIn(page, "bob", "words");
  await see(page, "Log out bob");
  assert.doesNotMatch(await page.evaluate("location.href"), /payroll/);
  await navigate(page, "");
  await see(page, "not responding");
  await page.unroute("**/v3/admin/status");
  await pollUntil(page, /^CRITICAL: the backend quota is exhausted/);
  assert.equal(await page.evaluate("window.hasLeaked"), false);
}

export const SESSION_SCENARIOS: readonly Scenario[] = [
  scenario("a restricted user is offered only what they may do", browseAsRestrictedUser),
  scenario("a session ends completely, but a draft survives its expiry", endSessions),
  {
    ...scenario("nothing that root has fetched is shown to the next user", switchUsers),
    expected: /status of 40[013]|ERR_FAILED/,
  },
];
