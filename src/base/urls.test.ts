import assert from "node:assert/strict";
import { test } from "node:test";
import { parseGoUrl } from "./urls.ts";

/** The results of url.Parse(…).String() in Go 1.26. */
const PRINTED: Readonly<Record<string, string>> = {
  "HTTP://Host:1": "http://Host:1",
  "http://h:1#": "http://h:1",
  "http://h:1?": "http://h:1?",
  "http://h:1?a b#x y": "http://h:1?a b#x%20y",
  "http://\u00e9%e4:1": "http://%C3%A9%E4:1",
  "http://u%41:p:q@h:1": "http://uA:p%3Aq@h:1",
  "unix://h/a b": "unix://h/a%20b",
  "unix:///%41/[x]": "unix:///%41/[x]",
  "unix:/a b/%41[x]*": "unix:/a%20b/A%5Bx%5D%2A",
  "unix:a b": "unix:a b",
  "unix://": "unix:",
  "https://[fe80::1%25a b]:1": "",
  "http://[::1]x:1": "",
  "http://x[::1]:1": "",
  "http://h:1#%zz": "",
};

for (const [url, expected] of Object.entries(PRINTED)) {
  test(`${url} ${expected === "" ? "is rejected" : `is printed as ${expected}`}`, () => {
    if (expected === "") assert.throws(() => parseGoUrl(url), { name: "UrlError" });
    else assert.equal(parseGoUrl(url).text, expected);
  });
}

test("a UrlError exposes the substring that Go quotes", () => {
  assert.throws(() => parseGoUrl("http://h:x"), {
    message: 'invalid port ":x" after host',
    format: "invalid port %q after host",
    part: ":x",
  });
});
