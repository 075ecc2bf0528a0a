// GET /console: one page for operators, with everything in one file. Its code is in src/console; it
// calls the JSON gateway, so it can do nothing that its reader could not do without it.
//
// The file is read at the start, because the next release may replace it while this one runs. The
// first request fills it in and compresses it on another thread.

import { createHash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { promisify } from "node:util";
import { gzip } from "node:zlib";
import { embeddedFile } from "../io/embedded-files.ts";
import type { HttpHandler, HttpRequest, HttpResponse } from "../wire/rpc.ts";

/** tools/bundle.ts puts the page next to the programs. */
const PAGE: URL = new URL(
  import.meta.url.endsWith(".cjs") ? "./console.html" : "../../dist/programs/console.html",
  import.meta.url,
);

/** Tells the page what it may offer without authentication. */
const CHANGES_MARK = 'data-changes=""';

interface Page {
  readonly plain: Uint8Array;
  readonly compressed: Uint8Array;
  readonly tag: string;
  readonly headers: readonly (readonly [string, string])[];
}

/** Returns undefined for `off`. */
export function consoleHandler(mode: "off" | "read" | "write"): HttpHandler | undefined {
  if (mode === "off") return undefined;
  const file = Promise.resolve(embeddedFile("console.html") ?? readFile(PAGE));
  // Without the file, only requests for the page fail.
  file.catch(() => {});
  const pages = new Map<boolean, Promise<Page>>();
  return (request) => {
    if (request.path === "/console/") return redirect("../console");
    if (request.path !== "/console") return undefined;
    if (request.method !== "GET" && request.method !== "HEAD") return notAllowed;
    const mayChange = mode === "write" && isFromThisMachine(request);
    let page = pages.get(mayChange);
    if (page === undefined) {
      page = file.then((content) => makePage(content, mayChange));
      pages.set(mayChange, page);
    }
    return page.then((made) => answer(request, made));
  };
}

const notAllowed: HttpResponse = { status: 405, headers: [["Allow", "GET, HEAD"]], body: "" };

function redirect(location: string): HttpResponse {
  return { status: 307, headers: [["Location", location]], body: "" };
}

/** A proxy on this machine calls for others, and says so. */
function isFromThisMachine({ remoteAddress, header }: HttpRequest): boolean {
  if (header("forwarded") !== undefined || header("x-forwarded-for") !== undefined) return false;
  return /^(?:127\.|\[::1\]:|@)/.test(remoteAddress);
}

async function makePage(file: Uint8Array, mayChange: boolean): Promise<Page> {
  const text = Buffer.from(file).toString();
  const filled = text.replace(CHANGES_MARK, `data-changes="${mayChange ? "here" : ""}"`);
  const plain = Buffer.from(filled);
  return {
    plain,
    compressed: await promisify(gzip)(plain, { level: 9 }),
    tag: createHash("sha256").update(plain).digest("base64url").slice(0, 20),
    headers: pageHeaders(text),
  };
}

/** Only the page's own script and style run, it calls only this member, and nobody frames it. */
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
    // The browser asks each time whether its copy is current.
    ["Cache-Control", "no-cache"],
    ["Vary", "Accept-Encoding"],
  ];
}

function answer(request: HttpRequest, page: Page): HttpResponse {
  const isCompressed = /\bgzip\b/.test(request.header("accept-encoding") ?? "");
  const tag = `"${page.tag}${isCompressed ? "-gzip" : ""}"`;
  const headers = [...page.headers, ["ETag", tag] as const];
  const known = request.header("if-none-match")?.split(/,\s*/) ?? [];
  if (known.includes(tag)) return { status: 304, headers, body: "" };
  if (isCompressed) headers.push(["Content-Encoding", "gzip"]);
  return { status: 200, headers, body: isCompressed ? page.compressed : page.plain };
}
