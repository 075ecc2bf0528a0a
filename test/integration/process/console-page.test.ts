import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { gunzipSync } from "node:zlib";
import { consoleHandler } from "../../../src/daemon/console-page.ts";
import type { HttpRequest, HttpResponse } from "../../../src/wire/rpc.ts";

interface PageRequest {
  readonly mode?: "read" | "write";
  readonly method?: string;
  readonly path?: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly from?: string;
}

async function getPage(options: PageRequest = {}): Promise<HttpResponse | undefined> {
  const { mode = "read", method = "GET", path = "/console", from = "127.0.0.1:1" } = options;
  const header = (name: string): string | undefined => options.headers?.[name];
  const request: HttpRequest = {
    method,
    path,
    query: new URLSearchParams(),
    header,
    remoteAddress: from,
  };
  return consoleHandler(mode)!(request);
}

const headersOf = (response: HttpResponse | undefined) => new Map(response!.headers);

test("the page runs only its own script, and no other page may frame it", async () => {
  const response = await getPage();
  const headers = headersOf(response);
  const text = String(response!.body);
  const [, script] = /<script>([\s\S]*)<\/script>/.exec(text)!;
  const hash = createHash("sha256").update(script!).digest("base64");
  const policy = headers.get("Content-Security-Policy")!;
  assert.ok(script!.length > 10_000);
  assert.ok(policy.includes(`script-src 'sha256-${hash}';`), policy);
  assert.match(policy, /^default-src 'none';.* connect-src 'self';.* frame-ancestors 'none'/);
  assert.doesNotMatch(policy, /unsafe/);
  assert.equal(headers.get("X-Content-Type-Options"), "nosniff");
  assert.equal(headers.get("X-Frame-Options"), "DENY");
  assert.equal(headers.get("Set-Cookie"), undefined);
  assert.doesNotMatch(text, /<(?:script|link|img)[^>]*(?:src|href)="(?!data:)/);
});

test("the page is under 150 kB compressed, and supports conditional requests", async () => {
  const plain = String((await getPage())!.body);
  const response = await getPage({ headers: { "accept-encoding": "deflate, gzip" } });
  const headers = headersOf(response);
  assert.equal(headers.get("Content-Encoding"), "gzip");
  assert.ok(response!.body.length < 150_000, `${response!.body.length} bytes`);
  assert.equal(gunzipSync(response!.body as Uint8Array).toString(), plain);
  const tag = headers.get("ETag")!;
  const known = { "accept-encoding": "gzip", "if-none-match": `"other", ${tag}` };
  const again = await getPage({ headers: known });
  assert.equal(again!.status, 304);
  assert.equal(again!.body.length, 0);
  assert.equal((await getPage({ headers: { "if-none-match": tag } }))!.status, 200);
});

test("without authentication, editing requires a local client and --console=write", async () => {
  const allowsEditing = async (options: PageRequest): Promise<boolean> =>
    String((await getPage(options))!.body).includes('data-changes="here"');
  assert.equal(await allowsEditing({}), false);
  const mode = "write";
  assert.equal(await allowsEditing({ mode }), true);
  assert.equal(await allowsEditing({ mode, from: "[::1]:1" }), true);
  // "@" is the address of a client on a Unix socket.
  assert.equal(await allowsEditing({ mode, from: "@" }), true);
  assert.equal(await allowsEditing({ mode, from: "192.0.2.1:1" }), false);
  assert.equal(await allowsEditing({ mode, from: "[2001:db8::127.0.0.1]:1" }), false);
});

test("the handler ignores other paths", async () => {
  assert.equal(consoleHandler("off"), undefined);
  assert.equal(await getPage({ path: "/consoles" }), undefined);
  assert.equal((await getPage({ path: "/console/" }))!.status, 307);
  assert.equal((await getPage({ method: "POST" }))!.status, 405);
});
