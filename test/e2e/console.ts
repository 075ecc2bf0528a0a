// Opens /console in a real browser, on an empty store and on one like that of Kubernetes, and uses
// it as an operator would: reads keys of every kind, restores an old version, logs in, and goes on
// while the member is away. Needs `chromium` in PATH, npm and its registry.
//
//   npm run test:e2e -- console [FOLDER]      FOLDER: where to save pictures of all pages
//   npm run test:e2e -- console --million     measures with a million keys; needs an idle machine

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { startEtcd } from "../../src/embed/start-etcd.ts";
import {
  type KubernetesObject,
  kubernetesValue,
  type Message,
} from "../support/kubernetes-value.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { atIntervals, until } from "../support/until.ts";

const PLAYWRIGHT = "playwright-core@1.66.1";
const BUSY_MACHINE_MS = 300_000;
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
  waitForLoadState(state: string): Promise<void>;
  setDefaultTimeout(ms: number): void;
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
  postData?(): string | null;
  readonly message?: string;
}

const folder = mkdtempSync(join(tmpdir(), "quorate-console-"));
const isMillion = process.argv[3] === "--million";
const pictures = isMillion ? undefined : process.argv[3];

async function openBrowser(): Promise<Browser> {
  writeFileSync(join(folder, "package.json"), "{}");
  execFileSync("npm", ["install", "--silent", "--no-save", PLAYWRIGHT], { cwd: folder });
  const { chromium } = createRequire(join(folder, "package.json"))("playwright-core");
  const executablePath = execFileSync("which", ["chromium"]).toString().trim();
  return chromium.launch({ executablePath, args: BROWSER_FLAGS });
}

async function isResponding(endpoint: string): Promise<boolean> {
  return fetch(`${endpoint}/version`).then(
    () => true,
    () => false,
  );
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
  page.setDefaultTimeout(BUSY_MACHINE_MS);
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
  ["search", `keys/${encodeURIComponent("/registry/xxxx0")}`],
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
  await page.getByLabel("Search keys").fill("NIGHT");
  await page.getByText("/registry/example.com/backups/nightly").waitFor();
  await page.getByLabel("Search keys").fill("/registry/se");
  await page.getByRole("button", { name: "Search inside names, too" }).click();
  await page.getByText("configmaps/shop/settings").waitFor();
  await show(page, at("/registry/secrets/shop/token"));
  for (const tab of ["Value", "History"]) {
    await page.getByRole("tab", { name: tab }).click();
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

async function throttleClient(page: Page): Promise<void> {
  const confirm = async (name: string): Promise<void> => {
    const button = { name, exact: true };
    await page.getByRole("button", button).first().click();
    await page.getByRole("alertdialog").getByRole("button", button).click();
  };
  await show(page, "clients");
  await confirm("Throttle");
  await page.getByText(/10 writes per second, expires in/).waitFor();
  await confirm("Remove");
  await page.getByText(/10 writes per second, expires in/).waitFor({ state: "detached" });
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
  await until(() => isResponding(last!.endpoint), atIntervals);
  const alone = await openPage(browser, last!.endpoint.slice("http://".length));
  await alone.getByText("no quorum").waitFor();
  await takePicture(alone, "started-alone");
  await alone.close();
  // The browser reports each refused request.
  assert.ok(complaints.splice(0).every((text) => text.includes("status of 503")));
  await Promise.all([started, others[0]!.start()]);
  await cluster.stop();
}

/** Nobody can log in without a quorum, so the page shows the status without a login. */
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
  await page.getByText("The rest needs a login").waitFor();
  await takePicture(page, "locked-out");
  await other!.start();
  await page.getByLabel("Password").waitFor();
  assert.ok(complaints.splice(0).every((text) => text.includes("status of 400")));
  await page.close();
  await cluster.stop();
}

/** The page waits for its member, and goes on by itself. */
async function memberAway(browser: Browser): Promise<void> {
  const place = [OUR_ETCD, join(folder, "away"), await freePorts()] as const;
  const member = await MemberProcess.start(...place);
  const page = await openPage(browser, member.endpoint);
  await page.getByText(/^Connected to m1/).waitFor();
  await member.stop();
  await page.getByText(/^No response from this member/).waitFor();
  const again = await MemberProcess.start(...place);
  await page.getByText(/^Connected to m1/).waitFor();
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
    .getByText(/etcdctl reclaim/)
    .first()
    .waitFor();
  await page.getByText(/^CRITICAL: the backend quota is exhausted/).waitFor();
  await takePicture(page, "no-space");
  await show(page, at("/logs/0"));
  await page.getByText("Show all").waitFor();
  await page.close();
  await member.stop();
}

const ROUNDS = 18;
const ROUND_MS = 5000;
/** All views have asked again after this time. */
const CYCLE_MS = 30_000;
const PAGE_AFTER_MS = 1450;
const PUT_EVERY_MS = 5;

/** Puts at a steady rate without waiting, so that a stall counts for each put that it delays. */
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
  /** In HTTP/1.1. */
  readonly request: string;
}

/** Returns the requests that an open page sends in one cycle. */
async function record(browser: Browser, endpoint: string, view: string): Promise<Recorded[]> {
  const page = await openPage(browser, endpoint);
  await show(page, view);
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
 * Prints what twenty pages cost other clients. Rounds with and without them alternate. Browsers
 * here would take the processors from the member, so plain sockets repeat their requests.
 */
async function twentyPages(browser: Browser, member: MemberProcess): Promise<void> {
  const views = await Promise.all(VIEWS.map((view) => record(browser, member.endpoint, view)));
  const { hostname, port } = new URL(`http://${member.endpoint}`);
  let [sent, answered] = [0, 0];
  const pages = Array.from({ length: 20 }, () =>
    connect(Number(port), hostname).on("data", (bytes) => {
      answered += bytes.toString("latin1").split("HTTP/1.1 200").length - 1;
    }),
  );
  const [idleMs, openMs]: [number[], number[]] = [[], []];
  for (let round = 0; round < ROUNDS; round++) {
    await timePuts(member.client, idleMs);
    for (const [n, page] of pages.entries()) {
      for (const { atMs, request } of views[n % views.length]!) {
        // Pages of different people ask at different moments.
        const dueMs = (atMs + n * PAGE_AFTER_MS + round * ROUND_MS) % CYCLE_MS;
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
  const of = (timesMs: number[], share: number): number =>
    timesMs.sort((a, b) => a - b)[Math.floor(timesMs.length * share)]!;
  for (const share of [0.5, 0.99]) {
    const [idle, open] = [of(idleMs, share), of(openMs, share)];
    const times = `${idle.toFixed(2)} ms idle, ${open.toFixed(2)} ms with 20 pages`;
    console.log(
      `  p${100 * share} of ${openMs.length} puts: ${times}, ${(open / idle).toFixed(2)}×`,
    );
  }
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
  await page.getByLabel("Search keys").fill("/many/key-98765");
  await page.getByText("key-987654").waitFor();
  const searchBegan = performance.now();
  await page.getByLabel("Search keys").fill("-99999");
  await page.getByText(/^11 found in all/).waitFor();
  console.log(`  all names searched in ${Math.round(performance.now() - searchBegan)} ms`);
  await takePicture(page, "million");
  await page.close();
  await twentyPages(browser, member);
  await member.stop();
}

async function useEverything(browser: Browser): Promise<void> {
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
    await step("a throttle is added and removed", () => throttleClient(page));
    await page.close();
    await step("a session that ends can be renewed", () => logInTwice(browser));
    await step("a member without a quorum shows what it knows", () => withoutQuorum(browser));
    await step("without a quorum, the status needs no login", () => lockedOut(browser));
    await step("the page goes on when its member is back", () => memberAway(browser));
    await step("a member that is out of space says what to do", () => outOfSpace(browser));
  } finally {
    await empty.stop();
    await full.stop();
  }
}

const browser = await openBrowser();
try {
  if (isMillion) await step("a key is found among a million", () => millionKeys(browser));
  else await useEverything(browser);
} finally {
  await browser.close();
  rmSync(folder, { recursive: true });
}
