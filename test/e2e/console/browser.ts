// Starts Chromium, and has the helpers that the console's scenarios share.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Client } from "../../../src/client/rpc/client.ts";
import { encodeUrlKey } from "../../../src/console/value-text.ts";
import { atIntervals, until } from "../../support/until.ts";

const PLAYWRIGHT = "playwright-core@1.66.1";
const AXE = "axe-core@4.14.1";
/** Generous, because CI machines can be overloaded. */
export const TIMEOUT_MS = 300_000;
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
export interface Browser {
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
  isDisabled(): Promise<boolean>;
  boundingBox(): Promise<{ x: number; width: number }>;
  inputValue(): Promise<string>;
  setInputFiles(file: object): Promise<void>;
  allTextContents(): Promise<string[]>;
  textContent(): Promise<string | null>;
}

export interface Page {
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
  route(url: string, handler: (route: Route) => unknown, options?: object): Promise<unknown>;
  unroute(url: string): Promise<void>;
  waitForEvent(event: "download"): Promise<{ path(): Promise<string> }>;
  readonly keyboard: { type(text: string): Promise<void> };
  context(): {
    grantPermissions(names: string[]): Promise<void>;
    newCDPSession(page: Page): Promise<{ send(method: string, body: object): Promise<unknown> }>;
  };
  close(): Promise<void>;
}

interface Route {
  request(): { postData(): string | null };
  continue(): Promise<void>;
  fetch(): Promise<unknown>;
  abort(): Promise<void>;
}

interface BrowserEvent {
  type?(): string;
  text?(): string;
  url?(): string;
  postData?(): string | null;
  readonly message?: string;
}

export const folder: string = mkdtempSync(join(tmpdir(), "quorate-console-"));
export const isMillion: boolean = process.argv[3] === "--million";
export const screenshotDir: string | undefined = isMillion ? undefined : process.argv[3];

export async function openBrowser(): Promise<Browser> {
  writeFileSync(join(folder, "package.json"), "{}");
  execFileSync("npm", ["install", "--silent", "--no-save", PLAYWRIGHT, AXE], { cwd: folder });
  const { chromium } = createRequire(join(folder, "package.json"))("playwright-core");
  const executablePath = execFileSync("which", ["chromium"]).toString().trim();
  return chromium.launch({ executablePath, args: BROWSER_FLAGS });
}

/** Page errors, CSP violations, failed requests, and requests to any other origin. */
const browserErrors: string[] = [];

export async function openPage(browser: Browser, endpoint: string, width = 1280): Promise<Page> {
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
export const PAGES: readonly (readonly [name: string, route: string, text: string])[] = [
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
];
export async function checkAccessibility(page: Page): Promise<void> {
  if (await page.evaluate("typeof axe === 'undefined'")) {
    await page.evaluate(readFileSync(join(folder, "node_modules/axe-core/axe.min.js"), "utf8"));
  }
  const violations = await page.evaluate(`axe.run({ preload: false }).then((result) =>
    result.violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => id + ": " + html)))`);
  assert.deepEqual(violations, [], await page.evaluate<string>("location.hash"));
}

export const keyRoute = (key: string): string => `keys/at/${encodeUrlKey(key)}`;
export const prefixRoute = (prefix: string): string => `keys/${encodeUrlKey(prefix)}`;

/** Navigates without reloading the page. */
export async function navigate(page: Page, address: string): Promise<void> {
  await page.evaluate(`location.hash = ${JSON.stringify(`#/${address}`)}`);
}

/** How a request fails if its member stops or starts. Chromium's code depends on the timing. */
export const MEMBER_DOWN_ERROR: RegExp =
  /ERR_(CONNECTION|EMPTY_RESPONSE|SOCKET_NOT_CONNECTED)|status of 503/;

/**
 * Runs a scenario, and fails on any browser error that does not match `expected`. The browser logs
 * every failed request, and a page polls until it is closed, so errors are checked only at the end.
 */
export async function step(
  what: string,
  run: () => Promise<void>,
  expected?: RegExp,
): Promise<void> {
  await run();
  // A member responds with a 404 if it has no size for a directory.
  const errors = browserErrors
    .splice(0)
    .filter((text) => !expected?.test(text) && !text.includes("status of 404"));
  assert.deepEqual(errors, [], `${what}: unexpected browser errors:\n${errors.join("\n")}`);
  console.log(`✔ ${what}`);
}

export async function confirm(page: Page, name: string): Promise<void> {
  const button = { name, exact: true };
  await page.getByRole("button", button).first().click();
  await page.getByRole("alertdialog").getByRole("button", button).click();
}

export async function readValue({ kv }: Client, key: string): Promise<string | undefined> {
  const [found] = (await kv.range({ key: Buffer.from(key) })).kvs;
  return found && Buffer.from(found.value).toString();
}

export async function logIn(page: Page, name: string, password: string): Promise<void> {
  await page.getByLabel("User").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

export async function screenshot(page: Page, name: string): Promise<void> {
  if (screenshotDir === undefined) return;
  mkdirSync(screenshotDir, { recursive: true });
  await page.screenshot({ path: join(screenshotDir, `${name}.png`), fullPage: true });
}

export function click(page: Page, name: string): Promise<void> {
  return page.getByRole("button", { name, exact: true }).click();
}

export function see(page: Page, text: string | RegExp): Promise<void> {
  return page.getByText(text).first().waitFor();
}

export function mainText(page: Page): Promise<string> {
  return page.evaluate("document.querySelector('main').innerText");
}

/** Makes every query poll, as it does when the tab becomes visible. This only saves time. */
export async function pollNow(page: Page): Promise<void> {
  await page.evaluate(`document.dispatchEvent(new Event("visibilitychange"))`);
}

export async function pollUntil(page: Page, pattern: RegExp): Promise<void> {
  const isShown = () => pollNow(page).then(async () => pattern.test(await mainText(page)));
  await until(isShown, { ...atIntervals, what: String(pattern) });
}

/** Holds the requests to `url` until the returned function is called. */
export async function holdRequests(page: Page, url: string): Promise<() => void> {
  let release = (): void => {};
  const released = new Promise<void>((resolve) => (release = resolve));
  // The page may have canceled the request meanwhile.
  await page.route(url, (route) => released.then(() => route.continue()).catch(() => {}));
  return release;
}

/** Slows down the page's link in both directions. */
export async function limitLink(page: Page, mbitPerSecond: number): Promise<void> {
  const bytesPerSecond = mbitPerSecond * 125_000;
  const session = await page.context().newCDPSession(page);
  await session.send("Network.enable", {});
  await session.send("Network.emulateNetworkConditions", {
    offline: false,
    latency: 0,
    downloadThroughput: bytesPerSecond,
    uploadThroughput: bytesPerSecond,
  });
}

/** Returns the revision of the write. */
export async function put({ kv }: Client, key: string, value = "", lease = 0n): Promise<number> {
  const { header } = await kv.put({ key: Buffer.from(key), value: Buffer.from(value), lease });
  return header!.revision;
}

/** A test with its own members. `expected` matches the browser errors that it provokes. */
export interface Scenario {
  readonly name: string;
  readonly run: (browser: Browser) => Promise<void>;
  readonly expected?: RegExp;
}
