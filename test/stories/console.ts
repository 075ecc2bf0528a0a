// Opens /console in a real browser, on an empty store and on one like that of Kubernetes, and uses
// it as an operator would: reads keys of every kind, restores an old version, logs in, and goes on
// while the member is away. Needs `chromium` in PATH, npm and its registry.
//
//   npm run story -- console [FOLDER]      FOLDER: where to save pictures of all pages

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/client.ts";
import { startEtcd } from "../../src/cmd/embed/start-etcd.ts";
import { MemberProcess, OUR_ETCD } from "../compat/member-process.ts";
import { type KubernetesObject, kubernetesValue, type Message } from "../kubernetes-value.ts";
import { freePorts } from "../ports.ts";
import { atIntervals, until } from "../until.ts";

const PLAYWRIGHT = "playwright-core@1.66.1";
const BROWSER_FLAGS = [
  ...["--no-sandbox", "--headless", "--disable-gpu", "--disable-quic", "--no-first-run"],
  ...["--disable-background-networking", "--disable-component-update", "--disable-sync"],
];

/** What the story uses of playwright. */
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
  on(event: "console" | "pageerror" | "request", listener: (about: Said) => void): void;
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

interface Said {
  type?(): string;
  text?(): string;
  url?(): string;
  readonly message?: string;
}

const folder = mkdtempSync(join(tmpdir(), "quorate-console-"));
const pictures = process.argv[3];

async function openBrowser(): Promise<Browser> {
  writeFileSync(join(folder, "package.json"), "{}");
  execFileSync("npm", ["install", "--silent", "--no-save", PLAYWRIGHT], { cwd: folder });
  const { chromium } = createRequire(join(folder, "package.json"))("playwright-core");
  const executablePath = execFileSync("which", ["chromium"]).toString().trim();
  return chromium.launch({ executablePath, args: BROWSER_FLAGS });
}

// A store like that of a small Kubernetes cluster.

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

async function fill({ kv, lease }: Client): Promise<void> {
  const bytes = (text: string): Buffer => Buffer.from(text);
  for (const [key, object] of objects()) {
    await kv.put({ key: bytes(key), value: kubernetesValue(object) });
  }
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

// What an operator does.

/** Collects what the browser complains about: errors of the page, and refusals of its policy. */
const complaints: string[] = [];

async function openPage(browser: Browser, endpoint: string, width = 1280): Promise<Page> {
  const page = await browser.newPage({ viewport: { width, height: 900 } });
  page.on("pageerror", ({ message = "" }) => complaints.push(message));
  page.on("console", (said) => {
    if (said.type!() === "error") complaints.push(said.text!());
  });
  page.on("request", (request) => {
    const url = request.url!();
    if (!url.startsWith(`http://${endpoint}/`) && !url.startsWith("data:")) complaints.push(url);
  });
  await page.goto(`http://${endpoint}/console`);
  return page;
}

const VIEWS = ["", "space", "clients", "keys"];

/** Saves pictures of each view in two widths, light and dark. */
async function takePictures(browser: Browser, store: string, endpoint: string): Promise<void> {
  if (pictures === undefined) return;
  mkdirSync(pictures, { recursive: true });
  const keys = store === "empty" ? [] : SHOWN_KEYS;
  for (const width of [1280, 390]) {
    const page = await openPage(browser, endpoint, width);
    for (const [name, address] of [...VIEWS.map((view) => [view || "overview", view]), ...keys]) {
      await page.evaluate(`location.hash = ${JSON.stringify(`#/${address}`)}`);
      await page.waitForTimeout(800);
      for (const colorScheme of ["light", "dark"]) {
        await page.emulateMedia({ colorScheme });
        const path = join(pictures, `${store}-${name}-${width}-${colorScheme}.png`);
        await page.screenshot({ path, fullPage: true });
      }
    }
    await page.close();
  }
}

const at = (key: string): string => `keys/at/${encodeURIComponent(key)}`;
const SHOWN_KEYS = [
  ["pods", `keys/${encodeURIComponent("/registry/pods/shop/")}`],
  ["pod", at("/registry/pods/shop/web-xxxx0")],
  ["object", at("/registry/example.com/backups/nightly")],
  ["large", at("/odd/large")],
  ["election", `keys/${encodeURIComponent("/elections/scheduler/")}`],
];

/** Shows a view without loading the page again. */
async function show(page: Page, address: string): Promise<void> {
  await page.evaluate(`location.hash = ${JSON.stringify(`#/${address}`)}`);
}

async function step(what: string, run: () => Promise<void>): Promise<void> {
  await run();
  assert.deepEqual(complaints.splice(0), [], what);
  console.log(`✔ ${what}`);
}

async function readKeys(page: Page): Promise<void> {
  await page.getByRole("link", { name: "Keys" }).click();
  await page.getByText("registry/").click();
  await page.getByText("pods/").click();
  await page.getByText("shop/").click();
  await page.getByText("web-xxxx0").click();
  await page.getByText(/kind: Pod\nmetadata:\n {2}name: web-xxxx0/).waitFor();
  await page.getByLabel("Show the keys that begin with").fill("/odd/<");
  await page.getByText("<img src=x onerror=alert(1)>").click();
  await page.getByText('<script>document.title="broken"</script>').waitFor();
  assert.equal(await page.evaluate("document.title"), "Keys – Quorate");
  await show(page, at("/odd/\xff\xfe\x01"));
  await page.getByText("000000  01 02 ff").waitFor();
  await show(page, at("/odd/large"));
  await page.getByText("Show all").click();
}

async function restoreVersions(page: Page, { kv }: Client): Promise<void> {
  const name = "/registry/example.com/backups/nightly";
  const key = Buffer.from(name);
  const keep = async (): Promise<number> =>
    JSON.parse(Buffer.from((await kv.range({ key })).kvs[0]!.value).toString()).spec.keep;
  const restore = async (): Promise<void> => {
    await page.locator("summary").last().click();
    await page.getByRole("button", { name: "Restore this one" }).click();
    await page.getByRole("button", { name: "Restore this one" }).click();
  };
  await show(page, at(name));
  await page.getByRole("tab", { name: "History" }).click();
  await restore();
  await until(async () => (await keep()) === 3, atIntervals);
  await kv.deleteRange({ key });
  await page.reload();
  await page.getByRole("tab", { name: "History" }).click();
  await page.getByRole("button", { name: "Look for deleted versions" }).click();
  await restore();
  await until(async () => (await kv.range({ key })).kvs.length === 1, atIntervals);
}

async function restrainClient(page: Page): Promise<void> {
  const confirm = async (name: string): Promise<void> => {
    const button = { name, exact: true };
    await page.getByRole("button", button).first().click();
    await page.getByRole("alertdialog").getByRole("button", button).click();
  };
  await show(page, "clients");
  await confirm("Limit");
  await page.getByText("10 writes a second, 0 refused").waitFor();
  await confirm("End limit");
  await page.getByText("10 writes a second, 0 refused").waitFor({ state: "detached" });
}

/** A member with a user whose token ends before the page asks again. */
async function logInTwice(browser: Browser): Promise<void> {
  const flags = ["--auth-token-ttl=2"];
  const member = await MemberProcess.start(
    ...([OUR_ETCD, join(folder, "guarded"), await freePorts(), flags] as const),
  );
  const { auth, kv } = member.client;
  const secret = Buffer.from("secret");
  await kv.put({ key: secret, value: secret });
  await auth.userAdd({ name: "root", password: "words" });
  await auth.userGrantRole({ user: "root", role: "root" });
  await auth.authEnable();
  const page = await openPage(browser, member.endpoint);
  await show(page, at("secret"));
  const logIn = async (password: string): Promise<void> => {
    await page.getByLabel("User").fill("root");
    await page.getByLabel("Password").fill(password);
    await page.getByRole("button", { name: "Log in" }).click();
  };
  await logIn("wrong");
  await page.getByText("Authentication failed").waitFor();
  await logIn("words");
  await page.getByText("Log out root").waitFor();
  await page.locator("pre", { hasText: "secret" }).waitFor();
  await page.getByText("Your session has ended").waitFor();
  await logIn("words");
  await page.getByText("Log out root").waitFor();
  // The browser reports each refused request.
  assert.ok(complaints.splice(0).every((text) => /status of 40[01]/.test(text)));
  await page.close();
  await member.stop();
}

/** What the last of three members knows is still shown. */
async function withoutQuorum(browser: Browser): Promise<void> {
  const cluster = await startEtcd({ members: 3, memory: true });
  const [last, ...others] = cluster.members;
  const client = new Client({ endpoints: [last!.endpoint] });
  await client.kv.put({ key: Buffer.from("known"), value: Buffer.from("by all") });
  client.close();
  const page = await openPage(browser, last!.endpoint.slice("http://".length));
  await Promise.all(others.map((member) => member.stop()));
  await page.getByText("no quorum").waitFor();
  await takePicture(page, "no-quorum");
  await show(page, at("known"));
  await page.getByText("by all").waitFor();
  await page.close();
  await last!.stop();
  const started = last!.start();
  await sleep(1000);
  const alone = await openPage(browser, last!.endpoint.slice("http://".length));
  await alone.getByText("no quorum").waitFor();
  await takePicture(alone, "started-alone");
  await alone.close();
  await Promise.all([started, others[0]!.start()]);
  await cluster.stop();
}

/** The page waits for its member, and goes on by itself. */
async function memberAway(browser: Browser): Promise<void> {
  const place = [OUR_ETCD, join(folder, "away"), await freePorts()] as const;
  const member = await MemberProcess.start(...place);
  const page = await openPage(browser, member.endpoint);
  await page.getByText(/^From m1/).waitFor();
  await member.stop();
  await page.getByText(/^No response from this member/).waitFor();
  const again = await MemberProcess.start(...place);
  await page.getByText(/^From m1/).waitFor();
  assert.ok(complaints.splice(0).every((text) => text.includes("ERR_CONNECTION")));
  await page.close();
  await again.stop();
}

async function takePicture(page: Page, name: string): Promise<void> {
  if (pictures === undefined) return;
  await page.screenshot({ path: join(pictures, `${name}.png`), fullPage: true });
}

/** A member whose quota is full only reads. The page says what to do, and still shows keys. */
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
  await page
    .getByText(/etcdctl.* recover/)
    .first()
    .waitFor();
  await page.getByText("Quota of the store").waitFor();
  await takePicture(page, "no-space");
  await show(page, at("/logs/0"));
  await page.getByText("Show all").waitFor();
  await page.close();
  await member.stop();
}

/** Returns the 99th percentile of the puts that one client makes in ten seconds. */
async function slowPutMs({ kv }: Client): Promise<string> {
  const times: number[] = [];
  for (const end = performance.now() + 10_000; performance.now() < end; ) {
    const began = performance.now();
    await kv.put({ key: Buffer.from("probe") });
    times.push(performance.now() - began);
  }
  return times.sort((a, b) => a - b)[Math.floor(times.length * 0.99)]!.toFixed(1);
}

/** Prints how long the page takes on a million keys, and what twenty pages cost other clients. */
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
  await show(page, `keys/${encodeURIComponent("/many/")}`);
  await page.getByText("key-0").waitFor();
  console.log(`  the first keys of a million after ${Math.round(performance.now() - began)} ms`);
  await page.getByLabel("Show the keys that begin with").fill("/many/key-98765");
  await page.getByText("key-987654").waitFor();
  await takePicture(page, "million");
  await page.close();
  const idleMs = await slowPutMs(member.client);
  const pages: Page[] = [];
  for (let n = 0; n < 20; n++) {
    pages.push(await openPage(browser, member.endpoint));
    await show(pages[n]!, VIEWS[n % VIEWS.length]!);
  }
  console.log(`  put p99: ${idleMs} ms alone, ${await slowPutMs(member.client)} ms with 20 pages`);
  for (const one of pages) await one.close();
  await member.stop();
}

async function main(): Promise<void> {
  const browser = await openBrowser();
  const empty = await MemberProcess.start(OUR_ETCD, join(folder, "empty"), await freePorts());
  const flags = ["--console=write"];
  const full = await MemberProcess.start(OUR_ETCD, join(folder, "full"), await freePorts(), flags);
  try {
    await fill(full.client);
    await takePictures(browser, "empty", empty.endpoint);
    await takePictures(browser, "kubernetes", full.endpoint);
    const page = await openPage(browser, full.endpoint);
    await step("keys and values of every kind are shown as text", () => readKeys(page));
    await step("old and deleted versions come back", () => restoreVersions(page, full.client));
    await step("a client is limited, and the limit ends", () => restrainClient(page));
    await step("a session that ends can be renewed", () => logInTwice(browser));
    await step("a member without a quorum shows what it knows", () => withoutQuorum(browser));
    await step("the page goes on when its member is back", () => memberAway(browser));
    await step("a member that is out of space says what to do", () => outOfSpace(browser));
    await step("a key is found among a million", () => millionKeys(browser));
  } finally {
    await browser.close();
    await empty.stop();
    await full.stop();
    rmSync(folder, { recursive: true });
  }
}

await main();
