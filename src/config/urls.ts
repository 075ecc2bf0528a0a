// Parses peer and client URLs as etcd's flags do, including `unix://` sockets. We do not use WHATWG
// URLs, because member IDs are hashes of the exact spelling (`http://h:80` must keep its port) and
// error messages must match Go's.

import { type EtcdUrl, parseEtcdUrl, UrlError } from "../base/urls.ts";
import { ParseError, quote } from "../cli/go-text.ts";

export function isSecure(url: EtcdUrl): boolean {
  return url.scheme === "https" || url.scheme === "unixs";
}

export function isSocketFile(url: EtcdUrl): boolean {
  return url.scheme === "unix" || url.scheme === "unixs";
}

/** Returns the URLs in sorted order. @throws ParseError with etcd's error message */
export function parseUrls(texts: readonly string[]): EtcdUrl[] {
  return texts.map(parseUrl).sort(byText);
}

/** Parses a comma-separated list, sorts it and removes duplicates. @throws ParseError */
export function parseUniqueUrls(list: string): EtcdUrl[] {
  const urls = parseUrls(list.split(","));
  return urls.filter((url, index) => index === 0 || url.text !== urls[index - 1]!.text);
}

/** Parses `name=url,name=url2,other=url3`. A name may occur several times. @throws ParseError */
export function parseClusterUrls(list: string): Map<string, EtcdUrl[]> {
  const texts = new Map<string, string[]>();
  for (const pair of list.split(",")) {
    if (pair === "") continue;
    const equals = pair.indexOf("=");
    const name = equals < 0 ? pair : pair.slice(0, equals);
    const urls = texts.get(name) ?? [];
    urls.push(equals < 0 ? "" : pair.slice(equals + 1));
    texts.set(name, urls);
  }
  return new Map([...texts].map(([name, urls]) => [name, parseUrls(urls)]));
}

/** Returns the URLs as strings, in their original spelling. */
export function urlTexts(urls: readonly EtcdUrl[]): string[] {
  return urls.map((url) => url.text);
}

/** Formats the members as a sorted `name=url,name=url` list, the input of `parseClusterUrls`. */
export function formatClusterUrls(cluster: ReadonlyMap<string, readonly EtcdUrl[]>): string {
  const pairs = [...cluster].flatMap(([name, urls]) => urls.map((url) => `${name}=${url.text}`));
  return pairs.sort().join(",");
}

function byText(a: EtcdUrl, b: EtcdUrl): number {
  return a.text < b.text ? -1 : a.text > b.text ? 1 : 0;
}

function parseUrl(text: string): EtcdUrl {
  try {
    return parseEtcdUrl(text);
  } catch (error) {
    if (!(error instanceof UrlError)) throw new ParseError((error as Error).message);
    // `format` is Go's format string for the error, and `part` is the invalid part of the URL.
    const reason = error.format.replace("%q", () => quote(error.part));
    throw new ParseError(`parse ${quote(text.trim())}: ${reason}`);
  }
}
