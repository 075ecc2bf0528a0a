// Serves GET /console, the web console (src/console), as a single self-contained HTML file. The
// page calls the JSON gateway, so it has no privileges beyond its user's. The runbooks that it
// links to are served as text under /console/runbooks/, because the browser may have no internet.
//
// The file is read at startup, because an upgrade may replace it while this process runs. The first
// request fills in `WRITE_MODE_ATTRIBUTE` and compresses the page off the main thread.

import { createHash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { promisify } from "node:util";
import { gzip } from "node:zlib";
import { plainText } from "../api/http/health-checks.ts";
import { embeddedFile } from "../io/embedded-files.ts";
import { packagePath } from "../io/package-files.ts";
import { loadRunbooks, type Runbooks } from "../io/runbooks.ts";
import type { HttpHandler, HttpRequest, HttpResponse } from "../wire/rpc.ts";

/** tools/bundle.ts writes the page next to the bundles. */
const PAGE = "dist/programs/console.html";

/**
 * The attribute that tells the page whether to offer writes without authentication, as it appears
 * in the file. Setting it to `data-changes="here"` enables such writes.
 */
const WRITE_MODE_ATTRIBUTE = 'data-changes=""';

const RUNBOOK_PATH = /^\/console\/runbooks\/([\w-]+)\.md$/;

interface Page {
  readonly plain: Uint8Array;
  readonly compressed: Uint8Array;
  readonly etag: string;
  readonly headers: readonly (readonly [string, string])[];
}

/** Returns the HTTP handler for /console, or undefined if `mode` is "off". */
export function consoleHandler(mode: "off" | "read" | "write"): HttpHandler | undefined {
  if (mode === "off") return undefined;
  const file = Promise.resolve(embeddedFile("console.html") ?? readFile(packagePath(PAGE)));
  // If the file is missing, only requests for the page fail.
  file.catch(() => {});
  const pages = new Map<boolean, Promise<Page>>();
  let runbooks: Runbooks | undefined;
  return (request) => {
    if (request.path === "/console/") return redirect("../console");
    const runbookName = RUNBOOK_PATH.exec(request.path)?.[1];
    if (request.path !== "/console" && runbookName === undefined) return undefined;
    if (request.method !== "GET" && request.method !== "HEAD") return notAllowed;
    if (runbookName !== undefined) {
      runbooks ??= loadRunbooks();
      if (!Object.hasOwn(runbooks, runbookName)) return undefined;
      return plainText(200, runbooks[runbookName]!);
    }
    const canWrite = mode === "write" && isLocalRequest(request);
    let page = pages.get(canWrite);
    if (page === undefined) {
      page = file.then((content) => buildPage(content, canWrite));
      pages.set(canWrite, page);
    }
    return page.then((built) => respond(request, built));
  };
}

const notAllowed: HttpResponse = { status: 405, headers: [["Allow", "GET, HEAD"]], body: "" };

function redirect(location: string): HttpResponse {
  return { status: 307, headers: [["Location", location]], body: "" };
}

/**
 * Reports whether the connection comes from this host, which includes a reverse proxy's. This only
 * guards against accidents, because without authentication the gateway accepts anyone's writes.
 */
function isLocalRequest({ remoteAddress }: HttpRequest): boolean {
  // "@" is the address of a client on a Unix socket.
  return /^(?:127\.|\[::1\]:|@)/.test(remoteAddress);
}

async function buildPage(file: Uint8Array, canWrite: boolean): Promise<Page> {
  const text = Buffer.from(file).toString();
  const filled = text.replace(WRITE_MODE_ATTRIBUTE, `data-changes="${canWrite ? "here" : ""}"`);
  const plain = Buffer.from(filled);
  return {
    plain,
    compressed: await promisify(gzip)(plain, { level: 9 }),
    etag: createHash("sha256").update(plain).digest("base64url").slice(0, 20),
    headers: pageHeaders(text),
  };
}

/** The CSP allows only the page's own script and style, same-origin requests, and no framing. */
function pageHeaders(text: string): [string, string][] {
  const hashOf = (tag: string): string => {
    const from = text.indexOf(">", text.indexOf(`<${tag}`)) + 1;
    const content = text.slice(from, text.indexOf(`</${tag}>`, from));
    return `'sha256-${createHash("sha256").update(content).digest("base64")}'`;
  };
  const policy = [
    "default-src 'none'",
    `script-src ${hashOf("script")}`,
    `style-src ${hashOf("style")}`,
    "connect-src 'self'",
    "img-src data:",
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
  ];
  return [
    ["Content-Type", "text/html; charset=utf-8"],
    ["Content-Security-Policy", policy.join("; ")],
    ["X-Content-Type-Options", "nosniff"],
    ["X-Frame-Options", "DENY"],
    ["Referrer-Policy", "no-referrer"],
    ["Cross-Origin-Resource-Policy", "same-origin"],
    // The browser must revalidate its cached copy on every load.
    ["Cache-Control", "no-cache"],
    ["Vary", "Accept-Encoding"],
  ];
}

function respond(request: HttpRequest, page: Page): HttpResponse {
  const isCompressed = /\bgzip\b/.test(request.header("accept-encoding") ?? "");
  const etag = `"${page.etag}${isCompressed ? "-gzip" : ""}"`;
  const headers = [...page.headers, ["ETag", etag] as const];
  const cachedTags = request.header("if-none-match")?.split(/,\s*/) ?? [];
  if (cachedTags.includes(etag)) return { status: 304, headers, body: "" };
  if (isCompressed) headers.push(["Content-Encoding", "gzip"]);
  return { status: 200, headers, body: isCompressed ? page.compressed : page.plain };
}
