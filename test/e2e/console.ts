// Tests /console in Chromium against a three-member cluster with Kubernetes-like data, and against
// clusters with authentication, without a quorum and out of space. Runs axe-core on every page.
// Requires `chromium` in PATH and access to the npm registry.
//
//   npm run test:e2e -- console [DIR]       also saves screenshots of all pages in DIR
//   npm run test:e2e -- console --million   benchmarks a million keys; needs an idle machine
//
// With SCENARIOS=REGEXP, only the matching scenarios of console/ run.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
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
import { atIntervals, eventually, until } from "../support/until.ts";
import { BACKUP_SCENARIOS } from "./console/backups.ts";
import {
  type Browser,
  checkAccessibility,
  click,
  confirm,
  folder,
  isMillion,
  keyRoute,
  logIn,
  MEMBER_DOWN_ERROR,
  navigate,
  openBrowser,
  openPage,
  PAGES,
  type Page,
  readValue,
  screenshot,
  screenshotDir,
  step,
  TIMEOUT_MS,
} from "./console/browser.ts";
import { HISTORY_SCENARIOS } from "./console/history.ts";
import { KEY_SCENARIOS } from "./console/keys.ts";
import { millionKeys } from "./console/million.ts";
import { OUTAGE_SCENARIOS } from "./console/outages.ts";
import { SESSION_SCENARIOS } from "./console/sessions.ts";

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

async function readKeys(page: Page): Promise<void> {
  // A broken escape stands for itself.
  await navigate(page, "keys/at/%");
  await page.getByText("This key does not exist.").waitFor();
  await page.locator(".entries").getByRole("link", { name: /^\// }).click();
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
  await click(page, "Revert prefix");
  await page.getByLabel("Revert to local time").fill("2020-01-01T00:00");
  await click(page, "Show plan");
  await page.getByText("The revision at that time is unknown").waitFor();
  await click(page, "Revision");
  await page.getByLabel("Revert to revision").fill(String(header!.revision));
  await click(page, "Show plan");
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
  await click(page, "Dismiss");
}

async function editKey(page: Page, client: Client): Promise<void> {
  const key = "/config/greeting";
  const putElsewhere = (text: string) =>
    client.kv.put({ key: Buffer.from(key), value: Buffer.from(text) });
  await click(page, "New key");
  await page.getByLabel("Key name").fill("/odd/empty");
  await page.getByLabel("New value").fill("other");
  await click(page, "Create");
  await page.getByText("the key already exists").waitFor();
  await page.getByLabel("Key name").fill(key);
  await page.getByLabel("New value").fill("grüß dich");
  await click(page, "Create");
  await page.locator("pre", { hasText: "grüß dich" }).waitFor();
  assert.equal(await readValue(client, key), "grüß dich");

  await click(page, "Edit");
  await putElsewhere("concurrent");
  await page.getByLabel("New value").fill("stale");
  await click(page, "Save");
  await page.getByText("the key has changed since revision").waitFor();
  assert.equal(await readValue(client, key), "concurrent");
  await screenshot(page, "edit-conflict");
  await checkAccessibility(page);

  await click(page, "Cancel");
  await page.locator("pre", { hasText: "concurrent" }).waitFor();
  await click(page, "Edit");
  await page.getByLabel("New value").fill("edited");
  await click(page, "Save");
  await page.locator("pre", { hasText: "edited" }).waitFor();

  await click(page, "Delete");
  await putElsewhere("changed again");
  await click(page, "Delete");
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
    const member = cluster.members[0]!;
    const { client, endpoint } = member;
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
    await page.goto(`${endpoint}/console`);
    await page.getByText("--console-cert-login").waitFor();
    await checkAccessibility(page);
    await page.goto("about:blank");
    await member.stop("SIGTERM");
    member.start(["--console-cert-login"]);
    await eventually(() => member.client.kv.range({ key: Buffer.from("x") }));
    await page.goto(`${endpoint}/console#/events`);
    await page.getByText("Member started").first().waitFor();
    await page.getByText("Switch user (root)").click();
    await logIn(page, "guest", "words");
    await page.getByText("Permission denied for user guest.").waitFor();
    await page.getByText("Log out guest").click();
    await page.getByText("Use the certificate of root").click();
    await page.getByText("Member started").first().waitFor();
    await navigate(page, "keys");
    await click(page, "New key");
    await page.getByLabel("Key name").fill("by-certificate");
    await click(page, "Create");
    await page.getByText("The value is empty.").waitFor();

    const revision = async () =>
      (await member.client.kv.range({ key: Buffer.from("x") })).header!.revision;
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
  await client.kv.put({ key: Buffer.from("gone") });
  await client.kv.deleteRange({ key: Buffer.from("gone") });
  client.close();
  const page = await openPage(browser, last!.endpoint.slice("http://".length));
  await Promise.all(others.map((member) => member.stop()));
  await page.getByText(/^Connected to .*; no quorum$/).waitFor();
  await screenshot(page, "no-quorum");
  await checkAccessibility(page);
  await navigate(page, keyRoute("known"));
  await page.getByText("by all").waitFor();
  await click(page, "Deleted");
  await page.getByRole("link", { name: /^gone/ }).click();
  await page.getByText("Revision 4 deleted").waitFor();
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
  await page.getByText(/^No response from m1/).waitFor();
  const again = await MemberProcess.start(...startArgs);
  await page.getByText(/^Connected to m1/).waitFor();
  await page.close();
  await again.stop();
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
    await step("a prefix is reverted", () => revertPrefix(page, m1.client));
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
    await step("the page reconnects after a restart", () => reconnect(browser), MEMBER_DOWN_ERROR);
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
  else {
    const filter = process.env["SCENARIOS"];
    if (filter === undefined) await runScenarios(browser);
    const scenarios = [
      KEY_SCENARIOS,
      HISTORY_SCENARIOS,
      BACKUP_SCENARIOS,
      OUTAGE_SCENARIOS,
      SESSION_SCENARIOS,
    ];
    for (const scenario of scenarios.flat().filter(({ name }) => name.match(filter ?? ""))) {
      await step(scenario.name, () => scenario.run(browser), scenario.expected);
    }
  }
} finally {
  await browser.close();
  rmSync(folder, { recursive: true });
}
