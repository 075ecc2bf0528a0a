// Tests /console in Chromium against a three-member cluster with Kubernetes-like data, and against
// clusters with authentication, without a quorum and out of space. Runs axe-core on every page.
// Requires `chromium` in PATH and access to the npm registry.
//
//   npm run test:e2e -- console [DIR]       also saves screenshots of all pages in DIR
//   npm run test:e2e -- console --million   benchmarks a million keys; needs an idle machine

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { type AddressInfo, connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { startEtcd } from "../../src/embed/start-etcd.ts";
import { ClusterCertificates } from "../support/cluster-certificates.ts";
import {
  type KubernetesObject,
  kubernetesValue,
  type Message,
} from "../support/kubernetes-value.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { freePorts } from "../support/ports.ts";
import { CLIENT_NAME, ProcessCluster } from "../support/process-cluster.ts";
import { atIntervals, until } from "../support/until.ts";

const PLAYWRIGHT = "playwright-core@1.66.1";
const AXE = "axe-core@4.14.1";
/** Generous, because CI machines can be overloaded. */
const TIMEOUT_MS = 300_000;
const BROWSER_FLAGS = [
  "--no-sandbox",
  "--headless",
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

/** The subset of Playwright's API that this test uses. */
interface Browser {
  newPage(options: object): Promise<Page>;
  close(): Promise<void>;
}

interface Locator {
  click(): Promise<void>;
  fill(text: string): Promise<void>;
  press(key: string): Promise<void>;
  count(): Promise<number>;
  first(): Locator;
  last(): Locator;
  getByRole(role: string, options?: object): Locator;
  waitFor(options?: object): Promise<void>;
  textContent(): Promise<string | null>;
}

interface Page {
  goto(url: string): Promise<unknown>;
  reload(): Promise<unknown>;
  waitForLoadState(state: string): Promise<void>;
  setDefaultTimeout(ms: number): void;
  on(event: "console" | "pageerror" | "request", listener: (event: BrowserEvent) => void): void;
  locator(selector: string, options?: object): Locator;
  getByText(text: string | RegExp, options?: object): Locator;
  getByRole(role: string, options?: object): Locator;
  getByLabel(text: string): Locator;
  screenshot(options: object): Promise<unknown>;
  waitForTimeout(ms: number): Promise<void>;
  emulateMedia(options: object): Promise<void>;
  setViewportSize(size: object): Promise<void>;
  evaluate<T>(script: string): Promise<T>;
  close(): Promise<void>;
}

interface BrowserEvent {
  type?(): string;
  text?(): string;
  url?(): string;
  postData?(): string | null;
  readonly message?: string;
}

const folder = mkdtempSync(join(tmpdir(), "quorate-console-"));
const isMillion = process.argv[3] === "--million";
const screenshotDir = isMillion ? undefined : process.argv[3];

async function openBrowser(): Promise<Browser> {
  writeFileSync(join(folder, "package.json"), "{}");
  execFileSync("npm", ["install", "--silent", "--no-save", PLAYWRIGHT, AXE], { cwd: folder });
  const { chromium } = createRequire(join(folder, "package.json"))("playwright-core");
  const executablePath = execFileSync("which", ["chromium"]).toString().trim();
  return chromium.launch({ executablePath, args: BROWSER_FLAGS });
}

/** Requests the console, because a member that starts without a quorum serves little else. */
async function isResponding(endpoint: string): Promise<boolean> {
  return fetch(`${endpoint}/console`).then(
    () => true,
    () => false,
  );
}

// Test data: the objects of a small Kubernetes cluster, and some unusual keys.
// In `fields`, the numeric keys are protobuf field numbers.

function objects(): [key: string, object: KubernetesObject][] {
  const list: [string, KubernetesObject][] = [];
  const add = (path: string, object: KubernetesObject): void => {
    const { namespace, name } = object;
    const place = namespace === undefined ? name : `${namespace}/${name}`;
    list.push([`/registry/${path}/${place}`, object]);
  };
  for (const namespace of ["default", "kube-system", "shop", "warehouse"]) {
    const v1 = { apiVersion: "v1", namespace };
    add("namespaces", { apiVersion: "v1", kind: "Namespace", name: namespace, fields: {} });
    for (let at = 0; at < 60; at++) {
      const name = `web-${(at * 7919).toString(36).padStart(5, "x")}`;
      const fields = podFields(name, at);
      add("pods", { ...v1, kind: "Pod", name, labels: { app: "web", tier: "front" }, fields });
    }
    const data = [{ 1: "settings.yaml", 2: "log: info\nretries: 3\n" }];
    add("configmaps", { ...v1, kind: "ConfigMap", name: "settings", fields: { 2: data } });
    add("secrets", { ...v1, kind: "Secret", name: "token", fields: { 2: data, 3: "Opaque" } });
    for (const name of ["api", "web", "queue"]) {
      add("services/specs", { ...v1, kind: "Service", name, fields: { 2: { 3: "10.0.0.1" } } });
      const deployment = { apiVersion: "apps/v1", kind: "Deployment", name, namespace };
      add("deployments", { ...deployment, fields: { 2: { 1: 3 }, 3: { 1: 2, 2: 3 } } });
    }
  }
  return list;
}

function podFields(name: string, at: number): Message {
  const container = { 1: "main", 2: "registry.example/web:1.27", 3: ["serve", `--port=${at}`] };
  return { 2: { 2: [container], 3: "Always", 10: `node-${at % 5}` }, 3: { 1: "Running", 6: name } };
}

async function loadTestData({ kv, lease }: Client): Promise<void> {
  const bytes = (text: string): Buffer => Buffer.from(text);
  await Promise.all(
    objects().map(([key, object]) => kv.put({ key: bytes(key), value: kubernetesValue(object) })),
  );
  const crd = { apiVersion: "example.com/v1", kind: "Backup", metadata: { name: "nightly" } };
  for (const [revision, keep] of [3, 5, 7].entries()) {
    const value = JSON.stringify({ ...crd, spec: { keep, hours: [2, 14], revision } });
    await kv.put({ key: bytes("/registry/example.com/backups/nightly"), value: bytes(value) });
  }
  for (const [key, value] of [
    ["/odd/<img src=x onerror=alert(1)>", '<script>document.title="broken"</script>'],
    ["/odd/empty", ""],
    ["/odd/large", JSON.stringify({ text: "0123456789 ".repeat(136_000) })],
  ] as const) {
    await kv.put({ key: bytes(key), value: bytes(value) });
  }
  await kv.put({
    key: Buffer.from("/odd/\xff\xfe\x01", "latin1"),
    value: Uint8Array.of(1, 2, 255),
  });
  for (const holder of ["scheduler-1", "scheduler-2", "scheduler-3"]) {
    const { id } = await lease.leaseGrant({ ttl: 600 });
    const key = bytes(`/elections/scheduler/${id.toString(16)}`);
    await kv.put({ key, value: bytes(holder), lease: id });
  }
}

// Browser helpers and scenarios.

/** Page errors, CSP violations, failed requests, and requests to any other origin. */
const browserErrors: string[] = [];

async function openPage(browser: Browser, endpoint: string, width = 1280): Promise<Page> {
  const page = await browser.newPage({ viewport: { width, height: 900 } });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("pageerror", ({ message = "" }) => browserErrors.push(message));
  page.on("console", (message) => {
    if (message.type!() === "error") browserErrors.push(message.text!());
  });
  page.on("request", (request) => {
    const url = request.url!();
    if (!url.startsWith(`http://${endpoint}/`) && !url.startsWith("data:")) browserErrors.push(url);
  });
  await page.goto(`http://${endpoint}/console`);
  return page;
}

/** The name of each page, its route, and a text that appears once it has loaded. */
const PAGES = [
  ["overview", "", "Saved a backup|Compacted to|became the leader"],
  ["metrics", "metrics", "Client connections"],
  ["events", "events", "became the leader"],
  ["clients", "clients", "Readers, writers and watchers"],
  ["leases", "leases", "Locks and elections"],
  ["changes", "changes/%2Fshop%2F", "Revisions, newest first"],
  ["backups", "backups", "takes no backups"],
  ["users", "users", "Authentication is"],
  ["requests", "requests", "Max keys"],
  ["storage", "storage/%2Fregistry%2F", "Largest keys"],
  ["keys", `keys/at/${encodeURIComponent("/registry/pods/shop/web-xxxx0")}`, "kind: Pod"],
] as const;
/** The routes for the data set with a million keys, which has no Kubernetes prefixes. */
const VIEWS = PAGES.map(([name, route]) => {
  if (name === "keys") return `keys/at/${encodeURIComponent("/many/key-0")}`;
  return name === "storage" ? "storage" : route;
});

async function checkAccessibility(page: Page): Promise<void> {
  if (await page.evaluate("typeof axe === 'undefined'")) {
    await page.evaluate(readFileSync(join(folder, "node_modules/axe-core/axe.min.js"), "utf8"));
  }
  const violations = await page.evaluate(`axe.run({ preload: false }).then((result) =>
    result.violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => id + ": " + html)))`);
  assert.deepEqual(violations, [], await page.evaluate<string>("location.hash"));
}

/** Calls `visit` on each page after it has loaded. */
async function visitPages(page: Page, visit: (name: string) => Promise<void>): Promise<void> {
  for (const [name, route, text] of PAGES) {
    await navigate(page, route);
    await page.locator(`header a[aria-current][href="#/${route.split("/")[0]}"]`).waitFor();
    await page.getByText(new RegExp(text)).first().waitFor();
    await page.getByText("Loading…").first().waitFor({ state: "detached" });
    await visit(name);
  }
}

/** Covers both themes and both layouts in two passes. */
async function checkAllPages(page: Page): Promise<void> {
  for (const [width, colorScheme] of [
    [390, "dark"],
    [1280, "light"],
  ] as const) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    await visitPages(page, async (name) => {
      await checkAccessibility(page);
      const overflowPx = await page.evaluate("document.documentElement.scrollWidth - innerWidth");
      assert.equal(overflowPx, 0, `${name} scrolls horizontally at ${width} px`);
    });
  }
}

/** Saves each page at desktop and phone width, in both themes. */
async function screenshotAllPages(browser: Browser, endpoint: string): Promise<void> {
  for (const width of [1280, 390]) {
    const page = await openPage(browser, endpoint, width);
    await visitPages(page, async (name) => {
      for (const colorScheme of ["light", "dark"]) {
        await page.emulateMedia({ colorScheme });
        await page.evaluate("new Promise(requestAnimationFrame)");
        await screenshot(page, `${name}-${width}-${colorScheme}`);
      }
    });
    await page.close();
  }
}

const keyRoute = (key: string): string => `keys/at/${encodeURIComponent(key)}`;

/** Navigates without reloading the page. */
async function navigate(page: Page, address: string): Promise<void> {
  await page.evaluate(`location.hash = ${JSON.stringify(`#/${address}`)}`);
}

/**
 * Runs a scenario, and fails on any browser error that does not match `expected`. The browser logs
 * every failed request, and a page polls until it is closed, so errors are checked only at the end.
 */
async function step(what: string, run: () => Promise<void>, expected?: RegExp): Promise<void> {
  await run();
  const errors = browserErrors.splice(0).filter((text) => !expected?.test(text));
  assert.deepEqual(errors, [], `${what}: unexpected browser errors:\n${errors.join("\n")}`);
  console.log(`✔ ${what}`);
}

async function readKeys(page: Page): Promise<void> {
  // A malformed link opens the top of its page.
  await navigate(page, "storage/%E2%82%AC");
  await page.getByText("Usage by prefix").waitFor();
  await navigate(page, "keys/at/%");
  await page.getByText("registry/").waitFor();
  await page.getByRole("link", { name: "Keys", exact: true }).click();
  await page.getByText("registry/").click();
  await page.getByText("pods/").click();
  await page.getByText("shop/").click();
  await page.getByText("web-xxxx0").click();
  await page.getByText(/kind: Pod\nmetadata:\n {2}name: web-xxxx0/).waitFor();
  await page.getByLabel("Search keys").fill("NIGHT");
  await page.getByText("/registry/example.com/backups/nightly").waitFor();
  await page.getByLabel("Search keys").fill("/registry/se");
  await page.getByRole("button", { name: "Search anywhere in key names" }).click();
  await page.getByText("configmaps/shop/settings").waitFor();
  await navigate(page, keyRoute("/registry/secrets/shop/token"));
  for (const tab of ["Value", "History"]) {
    await page.getByRole("button", { name: tab, exact: true }).click();
    if (tab === "History") await page.locator("summary", { hasText: "Revision" }).click();
    await page.getByText("This Kubernetes Secret is hidden.").waitFor();
    assert.doesNotMatch(await page.evaluate("document.body.innerHTML"), /retries/);
    await page.getByRole("button", { name: "Reveal" }).click();
    await page.locator("pre", { hasText: "retries: 3" }).waitFor();
  }
  await page.getByLabel("Search keys").fill("/odd/<");
  await page.getByText("<img src=x onerror=alert(1)>").click();
  await page.getByText('<script>document.title="broken"</script>').waitFor();
  assert.equal(await page.evaluate("document.title"), "Keys – Quorate");
  await navigate(page, keyRoute("/odd/\xff\xfe\x01"));
  await page.getByText("000000  01 02 ff").waitFor();
  await navigate(page, keyRoute("/odd/large"));
  await page.getByText("Show all").click();
}

async function confirm(page: Page, name: string): Promise<void> {
  const button = { name, exact: true };
  await page.getByRole("button", button).first().click();
  await page.getByRole("alertdialog").getByRole("button", button).click();
}

async function readValue({ kv }: Client, key: string): Promise<string | undefined> {
  const [found] = (await kv.range({ key: Buffer.from(key) })).kvs;
  return found && Buffer.from(found.value).toString();
}

async function restoreVersions(page: Page, client: Client): Promise<void> {
  const prefix = "/registry/example.com/backups/";
  const key = `${prefix}nightly`;
  const restoreOldest = async (): Promise<void> => {
    await page.locator("summary").last().click();
    await confirm(page, "Restore");
    await until(async () => /"keep":3/.test((await readValue(client, key)) ?? ""), atIntervals);
  };
  await navigate(page, keyRoute(key));
  await page.getByText("Create revision").waitFor();
  await page.getByText('"keep": 7').waitFor();
  await page.getByRole("button", { name: "History" }).click();
  await restoreOldest();
  await client.kv.deleteRange({ key: Buffer.from(key) });
  const recreated = Buffer.from(`${prefix}recreated`);
  await client.kv.put({ key: recreated });
  await client.kv.deleteRange({ key: recreated });
  await client.kv.put({ key: recreated });
  await navigate(page, `keys/${encodeURIComponent(prefix)}`);
  await page.getByRole("button", { name: "Deleted", exact: true }).click();
  await page.getByText("1 deleted key still in history").waitFor();
  await page.getByRole("link", { name: "nightly" }).click();
  await page.locator("summary").first().waitFor();
  await screenshot(page, "deleted-key");
  await checkAccessibility(page);
  await restoreOldest();
  await page.getByRole("button", { name: "Live" }).click();
}

async function revertPrefix(page: Page, client: Client): Promise<void> {
  const put = (name: string, text: string, lease = 0n) =>
    client.kv.put({ key: Buffer.from(`/shop/${name}`), value: Buffer.from(text), lease });
  const click = (name: string) => page.getByRole("button", { name, exact: true }).click();
  const { id } = await client.lease.leaseGrant({ ttl: 600 });
  await put("lock", "held", id);
  // More keys than the console reads in one request.
  await Promise.all(Array.from({ length: 250 }, (_, i) => put(`stock/${i}`, "same")));
  for (const name of ["cart", "price", "contended"]) await put(name, "old");
  const { header } = await put("stock/last", "old");
  await client.lease.leaseRevoke({ id });
  await client.kv.deleteRange({ key: Buffer.from("/shop/cart") });
  for (const name of ["price", "contended", "stock/last", "<b>new</b>"]) await put(name, "new");
  await navigate(page, `keys/${encodeURIComponent("/shop/")}`);
  await page.getByRole("link", { name: "price" }).waitFor();
  await click("Revert prefix");
  await page.getByLabel("Revert to local time").fill("2020-01-01T00:00");
  await click("Show plan");
  await page.getByText("The revision at that time is unknown").waitFor();
  await click("Revision");
  await page.getByLabel("Revert to revision").fill(String(header!.revision));
  await click("Show plan");
  await page.getByText("DELETE 1 key created since then").waitFor();
  await page.getByText("Skip 1 key whose lease has expired").waitFor();
  await screenshot(page, "revert");
  await checkAccessibility(page);
  await put("contended", "newest");
  await confirm(page, "Revert");
  await page.getByText("Reverted 4 keys: 1 restored, 2 overwritten, 1 deleted.").waitFor();
  await page.getByText("Skipped 1 key that another client changed").waitFor();
  const names = ["cart", "price", "stock/last", "contended", "<b>new</b>", "lock"];
  const values = await Promise.all(names.map((name) => readValue(client, `/shop/${name}`)));
  assert.deepEqual(values, ["old", "old", "old", "newest", undefined, undefined]);
  await click("Close");
}

async function editKey(page: Page, client: Client): Promise<void> {
  const key = "/config/greeting";
  const click = (name: string) => page.getByRole("button", { name, exact: true }).click();
  const putElsewhere = (text: string) =>
    client.kv.put({ key: Buffer.from(key), value: Buffer.from(text) });
  await click("New key");
  await page.getByLabel("Key name").fill("/odd/empty");
  await click("Create");
  await page.getByText("the key already exists").waitFor();
  await page.getByLabel("Key name").fill(key);
  await page.getByLabel("New value").fill("grüß dich");
  await click("Create");
  await page.locator("pre", { hasText: "grüß dich" }).waitFor();
  assert.equal(await readValue(client, key), "grüß dich");

  await click("Edit");
  await putElsewhere("concurrent");
  await page.getByLabel("New value").fill("stale");
  await click("Save");
  await page.getByText("the key has changed since revision").waitFor();
  assert.equal(await readValue(client, key), "concurrent");
  await screenshot(page, "edit-conflict");
  await checkAccessibility(page);

  await page.reload();
  await click("Edit");
  await page.getByLabel("New value").fill("edited");
  await click("Save");
  await page.locator("pre", { hasText: "edited" }).waitFor();

  await click("Delete");
  await putElsewhere("changed again");
  await click("Delete");
  await page.getByText("the key has changed since revision").waitFor();
  await page.reload();
  await page.locator("pre", { hasText: "changed again" }).waitFor();
  await confirm(page, "Delete");
  await page.getByText("This key does not exist.").waitFor();
  assert.equal(await readValue(client, key), undefined);
}

async function throttleClient(page: Page): Promise<void> {
  const limit = page.getByRole("cell", { name: "10 writes per second", exact: true });
  await navigate(page, "clients");
  await confirm(page, "Throttle");
  await limit.waitFor();
  await confirm(page, "Remove");
  await limit.waitFor({ state: "detached" });
}

const EXPENSIVE_RANGE_ROW = { name: /Range \/odd\/\* .* m2 1 / };

/** The page is connected to m1, and the requests go to m2. */
async function inspectOtherMember(page: Page, { kv }: Client): Promise<void> {
  await kv.range({ key: Buffer.from("/odd/"), rangeEnd: Buffer.from("/odd0") });
  await navigate(page, "requests");
  await page.getByRole("row", EXPENSIVE_RANGE_ROW).waitFor();
  await navigate(page, "events");
  await page.getByRole("row", { name: /m3 Member started/ }).waitFor();
  await page
    .getByText(/^Saved a backup of revision/)
    .first()
    .waitFor();
  await navigate(page, "");
  const chart = page.locator("figure", { hasText: "Database size" });
  await chart.getByRole("listitem").last().waitFor();
  assert.match((await chart.textContent())!, /m1 \d.*m2 \d.*m3 \d/);
}

/** The page is connected to m1, and the requests go to m2. */
async function showFacts(page: Page, { client, endpoint }: MemberProcess): Promise<void> {
  const row = (table: string, name: RegExp): Promise<void> =>
    page
      .getByRole("table", { name: table, exact: true })
      .getByRole("row", { name })
      .first()
      .waitFor();
  const asPatroni = (method: string, body: object): Promise<Response> =>
    fetch(`http://${endpoint}/v3/${method}`, {
      method: "POST",
      body: JSON.stringify(body),
      headers: { "user-agent": "Patroni/4.0" },
    });
  const { id } = await client.lease.leaseGrant({ ttl: 3 });
  await client.kv.put({ key: Buffer.from("/service/main/leader"), lease: id });
  await (await asPatroni("lease/keepalive", { ID: String(id) })).text();

  const watch = await asPatroni("watch", { create_request: { key: btoa("/service/main/leader") } });
  await navigate(page, "clients");
  await row("Clients", /Patroni\/4.0 (– ){5}[12] 1 –/);
  await watch.body!.cancel();

  await navigate(page, "changes");
  await page.getByLabel("Key prefix").fill("/shop/");
  await page.getByLabel("Key prefix").press("Enter");
  await page.getByRole("button", { name: "Deletions" }).click();
  await row("Changes", /– 1 \/shop\/cart etcdctl revert \/shop\/ --to-revision \d+ --only restore/);

  await client.auth.roleAdd({ name: "shop" });
  await client.auth.roleGrantPermission({
    name: "shop",
    perm: { permType: 2, key: Buffer.from("/shop/"), rangeEnd: Buffer.from("/shop0") },
  });
  await client.auth.userAdd({ name: "checkout", options: { noPassword: true } });
  await client.auth.userGrantRole({ user: "checkout", role: "shop" });
  await navigate(page, "users");
  await row("Users", /checkout shop/);
  await row("Roles", /shop \/shop\/\* read and write/);

  await navigate(page, "backups");
  await row("Restorable times of m1", /\d\d:\d\d .*\d\d:\d\d/);
  await row("Full backups of m1", /\.db/);

  await navigate(page, "leases");
  await row("Locks", /\/elections\/scheduler\/ holder 127.0.0.1/);
  await row("Locks", /waiter\s2/);
  await row("Expired leases", /\/service\/main\/leader 127.0.0.1 Patroni\/4.0 .* revision \d+/);
}

/** Runs last, because it enables authentication on the shared cluster. */
async function keepLogin(browser: Browser, { client, endpoint }: MemberProcess): Promise<void> {
  for (const name of ["root", "guest"]) await client.auth.userAdd({ name, password: "words" });
  await client.auth.userGrantRole({ user: "root", role: "root" });
  await client.auth.authEnable();
  const page = await openPage(browser, endpoint);
  await navigate(page, "requests");
  await logIn(page, "root", "words");
  await page.getByText("Log out root").waitFor();
  await page.reload();
  // This row comes from m2, which has checked the forwarded token.
  await page.getByRole("row", EXPENSIVE_RANGE_ROW).waitFor();
  assert.equal(await page.evaluate("localStorage.length + document.cookie.length"), 0);
  await page.getByText("Log out root").click();
  await page.reload();
  await logIn(page, "guest", "words");
  await page.getByText("Permission denied for user guest.").waitFor();
  await page.close();
}

async function logIn(page: Page, name: string, password: string): Promise<void> {
  await page.getByLabel("User").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

/** The token's TTL is shorter than the polling interval, so the session expires. */
async function renewSession(browser: Browser): Promise<void> {
  const flags = ["--auth-token-ttl=2"];
  const member = await MemberProcess.start(
    OUR_ETCD,
    join(folder, "guarded"),
    await freePorts(),
    flags,
  );
  const { auth, kv } = member.client;
  const secret = Buffer.from("secret");
  await kv.put({ key: secret, value: secret });
  await auth.userAdd({ name: "root", password: "words" });
  await auth.userGrantRole({ user: "root", role: "root" });
  await auth.authEnable();
  const page = await openPage(browser, member.endpoint);
  await navigate(page, keyRoute("secret"));
  await logIn(page, "root", "wrong");
  await page.getByText("Authentication failed").waitFor();
  await checkAccessibility(page);
  await logIn(page, "root", "words");
  await page.getByText("Log out root").waitFor();
  await page.locator("pre", { hasText: "secret" }).waitFor();
  await page.getByText("Your session has expired").waitFor();
  await logIn(page, "root", "words");
  await page.getByText("Log out root").waitFor();
  await page.close();
  await member.stop();
}

/** Requests that a page can make without the server's consent, and some that need a preflight. */
const ATTACKS = `async (base) => {
  const body = JSON.stringify({ key: btoa("stolen") });
  const post = (path, init) =>
    fetch(base + path, { method: "POST", body, credentials: "include", ...init }).catch(() => {});
  await post("/v3/kv/put", { mode: "no-cors" });
  await post("/v3/kv/put", { headers: { "Quorate-Console": "1" } });
  await post("/v3/kv/put", { mode: "no-cors", headers: { "Quorate-Console": "1" } });
  const frame = new Uint8Array([0, 0, 0, 0, 3, 10, 1, 120]);
  const grpc = { body: frame, headers: { "Content-Type": "application/grpc" } };
  await post("/etcdserverpb.KV/Put", grpc);
  await post("/etcdserverpb.KV/Put", { ...grpc, mode: "no-cors" });
  const socket = new WebSocket(base.replace("https:", "wss:") + "/v3/kv/put");
  socket.onopen = () => socket.send(body);
  await new Promise((resolve) => (socket.onclose = socket.onmessage = resolve));
}`;

/** The setup of docs/guides/cluster.md, in which no user has a password. */
async function certificateLogin(browser: Browser): Promise<void> {
  const directory = mkdtempSync(join(folder, "tls-"));
  const issuer = new CertificateAuthority(directory);
  const tls = new ClusterCertificates(directory, issuer);
  const cluster = await ProcessCluster.start(directory, [OUR_ETCD], { tls, flags: ["--cors=*"] });
  const attacker = createServer((_, response) => response.end("attacker")).listen(0, "127.0.0.1");
  try {
    const { client, endpoint } = cluster.members[0]!;
    for (const name of ["root", CLIENT_NAME]) {
      await client.auth.userAdd({ name, options: { noPassword: true } });
      await client.auth.userGrantRole({ user: name, role: "root" });
    }
    await client.auth.userAdd({ name: "guest", password: "words" });
    await client.auth.authEnable();
    const { certFile: certPath, keyFile: keyPath } = issuer.issue("root", { hosts: [] });
    const clientCertificates = [{ origin: endpoint, certPath, keyPath }];
    const page = await browser.newPage({ clientCertificates, ignoreHTTPSErrors: true });
    page.setDefaultTimeout(TIMEOUT_MS);
    await page.goto(`${endpoint}/console#/events`);
    await page.getByText("Member started").waitFor();
    await page.getByText("Switch user (root)").click();
    await logIn(page, "guest", "words");
    await page.getByText("Permission denied for user guest.").waitFor();
    await page.getByText("Log out guest").click();
    await page.getByText("Use the certificate of root").click();
    await page.getByText("Member started").waitFor();

    const revision = async () =>
      (await client.kv.range({ key: Buffer.from("x") })).header!.revision;
    const before = await revision();
    const { port } = attacker.address() as AddressInfo;
    // The first origin is same-site, and the second is cross-site.
    for (const host of ["127.0.0.1", "localhost"]) {
      await page.goto(`http://${host}:${port}/`);
      await page.evaluate(`(${ATTACKS})(${JSON.stringify(endpoint)})`);
      assert.equal(await revision(), before, host);
    }
    // The same requests do write if the console's origin sends them.
    await page.goto(`${endpoint}/console`);
    await page.evaluate(`(${ATTACKS})(${JSON.stringify(endpoint)})`);
    assert.ok((await revision()) > before);
    await page.close();
  } finally {
    attacker.close();
    await cluster.close();
  }
}

/** The only surviving member of three still serves its health report and its keys. */
async function withoutQuorum(browser: Browser): Promise<void> {
  const cluster = await startEtcd({ members: 3, memory: true });
  const [last, ...others] = cluster.members;
  const client = new Client({ endpoints: [last!.endpoint] });
  await client.kv.put({ key: Buffer.from("known"), value: Buffer.from("by all") });
  client.close();
  const page = await openPage(browser, last!.endpoint.slice("http://".length));
  await Promise.all(others.map((member) => member.stop()));
  await page.getByText(/^Connected to .*; no quorum$/).waitFor();
  await screenshot(page, "no-quorum");
  await checkAccessibility(page);
  await navigate(page, keyRoute("known"));
  await page.getByText("by all").waitFor();
  await page.close();
  await last!.stop();
  const started = last!.start();
  await until(() => isResponding(last!.endpoint), atIntervals);
  const alone = await openPage(browser, last!.endpoint.slice("http://".length));
  await alone.getByText(/^Connected to .*; no quorum$/).waitFor();
  await screenshot(alone, "started-alone");
  await alone.close();
  await Promise.all([started, others[0]!.start()]);
  await cluster.stop();
}

/** Logging in requires a quorum, so the health report is shown without a login. */
async function lockedOut(browser: Browser): Promise<void> {
  const cluster = await startEtcd({ members: 2, memory: true });
  const [last, other] = cluster.members;
  const client = new Client({ endpoints: [last!.endpoint] });
  await client.auth.userAdd({ name: "root", password: "words" });
  await client.auth.userGrantRole({ user: "root", role: "root" });
  await client.auth.authEnable();
  client.close();
  await other!.stop();
  const page = await openPage(browser, last!.endpoint.slice("http://".length));
  await page.getByText("Other pages require a login").waitFor();
  await screenshot(page, "locked-out");
  await other!.start();
  await page.getByLabel("Password").waitFor();
  await page.close();
  await cluster.stop();
}

/** The page reconnects after its member restarts. */
async function reconnect(browser: Browser): Promise<void> {
  const startArgs = [OUR_ETCD, join(folder, "away"), await freePorts()] as const;
  const member = await MemberProcess.start(...startArgs);
  const page = await openPage(browser, member.endpoint);
  await page.getByText(/^Connected to m1/).waitFor();
  await member.stop();
  await page.getByText(/^No response from this member/).waitFor();
  const again = await MemberProcess.start(...startArgs);
  await page.getByText(/^Connected to m1/).waitFor();
  await page.close();
  await again.stop();
}

async function screenshot(page: Page, name: string): Promise<void> {
  if (screenshotDir === undefined) return;
  mkdirSync(screenshotDir, { recursive: true });
  await page.screenshot({ path: join(screenshotDir, `${name}.png`), fullPage: true });
}

/** Under a NOSPACE alarm, the page shows the fix and can still read keys. */
async function outOfSpace(browser: Browser): Promise<void> {
  const flags = ["--quota-backend-bytes=6000000"];
  const member = await MemberProcess.start(
    OUR_ETCD,
    join(folder, "tight"),
    await freePorts(),
    flags,
  );
  const value = Buffer.alloc(700_000, "line\n");
  const flood = async (): Promise<void> => {
    for (let n = 0; ; n++) await member.client.kv.put({ key: Buffer.from(`/logs/${n}`), value });
  };
  await assert.rejects(flood, { message: /database space exceeded/ });
  const page = await openPage(browser, member.endpoint);
  await page.getByText(/The largest prefixes are \/logs\//).waitFor();
  const runbookUrl = await page.evaluate<string>("document.querySelector('.problem a').href");
  assert.match(await (await fetch(runbookUrl)).text(), /^# Database space/);
  await page.getByText(/^CRITICAL: the backend quota is exhausted/).waitFor();
  await page.locator(".tile.critical .meter.critical").waitFor();
  await screenshot(page, "no-space");
  await checkAccessibility(page);
  await navigate(page, keyRoute("/logs/0"));
  await page.getByText("Show all").waitFor();
  await page.close();
  await member.stop();
}

const ROUNDS = 18;
const ROUND_MS = 5000;
/** The longest polling interval of any page. */
const CYCLE_MS = 30_000;
const PAGE_STAGGER_MS = 1450;
const PUT_EVERY_MS = 5;

/** Sends puts in an open loop, to avoid coordinated omission. */
async function timePuts({ kv }: Client, timesMs: number[]): Promise<void> {
  const puts: Promise<unknown>[] = [];
  for (const end = performance.now() + ROUND_MS; performance.now() < end; ) {
    const began = performance.now();
    const put = kv.put({ key: Buffer.from("probe") });
    puts.push(put.then(() => timesMs.push(performance.now() - began)));
    await sleep(PUT_EVERY_MS);
  }
  await Promise.all(puts);
}

interface Recorded {
  readonly atMs: number;
  /** The raw HTTP/1.1 request. */
  readonly request: string;
}

/** Returns the requests that an open page sends in one polling cycle. */
async function recordRequests(
  browser: Browser,
  endpoint: string,
  view: string,
): Promise<Recorded[]> {
  const page = await openPage(browser, endpoint);
  await navigate(page, view);
  await sleep(ROUND_MS / 2);
  const recorded: Recorded[] = [];
  const began = performance.now();
  page.on("request", (sent) => {
    const body = sent.postData!() ?? "";
    const head = `POST ${new URL(sent.url!()).pathname} HTTP/1.1\r\nHost: ${endpoint}`;
    const request = `${head}\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
    recorded.push({ atMs: performance.now() - began, request });
  });
  await sleep(CYCLE_MS);
  await page.close();
  return recorded;
}

/**
 * Prints the effect of 20 open pages on put latency, alternating rounds with and without them.
 * Browsers would compete with the member for CPU, so plain sockets replay their requests.
 */
async function measureOpenPages(browser: Browser, member: MemberProcess): Promise<void> {
  const views = await Promise.all(
    VIEWS.map((view) => recordRequests(browser, member.endpoint, view)),
  );
  const { hostname, port } = new URL(`http://${member.endpoint}`);
  let [sent, answered] = [0, 0];
  const pages = Array.from({ length: 20 }, () =>
    connect(Number(port), hostname).on("data", (bytes) => {
      const text = bytes.toString("latin1");
      assert.doesNotMatch(text, /HTTP\/1\.1 (?!200)\d{3}/);
      answered += text.split("HTTP/1.1 200").length - 1;
    }),
  );
  const [idleMs, openMs]: [number[], number[]] = [[], []];
  for (let round = 0; round < ROUNDS; round++) {
    await timePuts(member.client, idleMs);
    for (const [n, page] of pages.entries()) {
      for (const { atMs, request } of views[n % views.length]!) {
        // Stagger the pages, as independent browsers would be.
        const dueMs = (atMs + n * PAGE_STAGGER_MS + round * ROUND_MS) % CYCLE_MS;
        if (dueMs >= ROUND_MS) continue;
        sent++;
        setTimeout(() => page.write(request), dueMs);
      }
    }
    await timePuts(member.client, openMs);
    await until(() => answered === sent, atIntervals);
  }
  for (const page of pages) page.destroy();
  console.log(`  the pages have sent ${sent} requests`);
  const quantile = (timesMs: number[], share: number): number =>
    timesMs.sort((a, b) => a - b)[Math.floor(timesMs.length * share)]!;
  for (const share of [0.5, 0.99]) {
    const [idle, open] = [quantile(idleMs, share), quantile(openMs, share)];
    const times = `${idle.toFixed(2)} ms idle, ${open.toFixed(2)} ms with 20 pages`;
    console.log(
      `  p${100 * share} of ${openMs.length} puts: ${times}, ${(open / idle).toFixed(2)}×`,
    );
  }
}

/** Prints the time to list and search a million keys, and the cost of 20 open pages. */
async function millionKeys(browser: Browser): Promise<void> {
  const flags = ["--max-txn-ops=1000"];
  const member = await MemberProcess.start(
    OUR_ETCD,
    join(folder, "many"),
    await freePorts(),
    flags,
  );
  for (let from = 0; from < 1_000_000; from += 1000) {
    const success = Array.from({ length: 1000 }, (_, n) => ({
      requestPut: { key: Buffer.from(`/many/key-${from + n}`) },
    }));
    await member.client.kv.txn({ success });
  }
  const page = await openPage(browser, member.endpoint);
  const began = performance.now();
  await navigate(page, `keys/${encodeURIComponent("/many/")}`);
  await page.getByText("key-0").waitFor();
  console.log(`  the first keys of a million after ${Math.round(performance.now() - began)} ms`);
  await page.getByLabel("Search keys").fill("/many/key-98765");
  await page.getByText("key-987654").waitFor();
  const searchBegan = performance.now();
  await page.getByLabel("Search keys").fill("-99999");
  await page.getByText(/^11 matches in all/).waitFor();
  console.log(`  all names searched in ${Math.round(performance.now() - searchBegan)} ms`);
  await screenshot(page, "million");
  await page.close();
  await measureOpenPages(browser, member);
  await member.stop();
}

async function startCluster(): Promise<MemberProcess[]> {
  const ports = [await freePorts(), await freePorts(), await freePorts()];
  const peers = ports.map(({ peer }, i) => `m${i + 1}=http://127.0.0.1:${peer}`);
  return Promise.all(
    ports.map((memberPorts, i) => {
      const name = `m${i + 1}`;
      const flags = [`--name=${name}`, `--initial-cluster=${peers.join()}`, "--console=write"];
      if (i === 0)
        flags.push(
          `--backup-dir=${join(folder, "backups")}`,
          "--backup-interval=1m",
          "--backup-continuous",
        );
      return MemberProcess.start(
        OUR_ETCD,
        join(folder, name),
        memberPorts,
        flags,
        /* discovers */ true,
      );
    }),
  );
}

/** Sends lease renewals and reads to all members until `signal` fires, to fill the charts. */
async function runWorkload(members: readonly MemberProcess[], signal: AbortSignal): Promise<void> {
  const pods = { key: Buffer.from("/registry/pods/"), rangeEnd: Buffer.from("/registry/pods0") };
  for (let round = 0; !signal.aborted; round++) {
    const name = `node-${round % 5}`;
    const key = Buffer.from(`/registry/leases/kube-node-lease/${name}`);
    const lease = { apiVersion: "coordination.k8s.io/v1", kind: "Lease", name, fields: {} };
    for (const [i, { client }] of members.entries()) {
      await client.kv.put({ key, value: kubernetesValue(lease) });
      for (let n = i; n < 3; n++) await client.kv.range({ key });
      if (round % 5 === i) await client.kv.range(pods);
    }
    await sleep(1000);
  }
}

async function runScenarios(browser: Browser): Promise<void> {
  const members = await startCluster();
  const [m1, m2] = members as [MemberProcess, MemberProcess];
  const stopWorkload = new AbortController();
  let workload: Promise<void> | undefined;
  try {
    await loadTestData(m1.client);
    if (screenshotDir !== undefined) workload = runWorkload(members, stopWorkload.signal);
    const page = await openPage(browser, m1.endpoint);
    await step("keys and values of every kind are shown as text", () => readKeys(page));
    await step("old and deleted versions are restored", () => restoreVersions(page, m1.client));
    await step("create, edit and delete are guarded by revision", () => editKey(page, m1.client));
    await step("a prefix is reverted", () => revertPrefix(page, m1.client), /status of 404/);
    await step("another member's data is shown", () => inspectOtherMember(page, m2.client));
    await step("locks, watches, changes, users and backups are shown", () => showFacts(page, m2));
    await step("axe-core finds no violations on any page", () => checkAllPages(page));
    await step(
      "an expired session can be renewed",
      () => renewSession(browser),
      /status of 40[01]/,
    );
    await step("a certificate logs in, but not for other sites", () => certificateLogin(browser));
    await step(
      "a member without a quorum shows its own view",
      () => withoutQuorum(browser),
      /status of 503/,
    );
    // A request that arrives before the member notices the quorum loss can time out with a 503.
    await step(
      "without a quorum, the status needs no login",
      () => lockedOut(browser),
      /status of (400|503)/,
    );
    // During a slow startup, the member responds with a 503 until it has joined the cluster.
    await step(
      "the page reconnects after a restart",
      () => reconnect(browser),
      /ERR_CONNECTION|status of 503/,
    );
    await step("a member that is out of space shows the fix", () => outOfSpace(browser));
    if (screenshotDir !== undefined) await screenshotAllPages(browser, m1.endpoint);
    stopWorkload.abort();
    await workload;
    await step("a throttle is added and removed", () => throttleClient(page));
    await page.close();
    await step(
      "a reload keeps the login, and a logout ends it",
      () => keepLogin(browser, m1),
      /status of 40[03]/,
    );
  } finally {
    stopWorkload.abort();
    await workload;
    await Promise.all(members.map((member) => member.stop("SIGKILL")));
  }
}

const browser = await openBrowser();
try {
  if (isMillion) await step("a key is found among a million", () => millionKeys(browser));
  else await runScenarios(browser);
} finally {
  await browser.close();
  rmSync(folder, { recursive: true });
}
