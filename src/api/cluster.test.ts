import assert from "node:assert/strict";
import { test } from "node:test";
import { validatePeerUrls } from "./cluster.ts";

// Results of types.NewURLs in etcd 3.7.4 with Go 1.26.
const ACCEPTED: Readonly<Record<string, string>> = {
  " http://b:2 ": "http://b:2",
  "HTTP://Host:1": "http://Host:1",
  "https://[::1]:2380": "https://[::1]:2380",
  "http://[fe80::1%25eth0]:1": "http://[fe80::1%25eth0]:1",
  "http://10.0.0.4:238000": "http://10.0.0.4:238000",
  "http://10.0.0.4:99999": "http://10.0.0.4:99999",
  "http://10.0.0.4:": "http://10.0.0.4:",
  "http://:": "http://:",
  "http://u:p@h:1?q#f": "http://u:p@h:1?q#f",
  "http://h:1#": "http://h:1",
  "http://\u00e9%e4:1": "http://%C3%A9%E4:1",
  "unix:///run/m.sock": "unix:///run/m.sock",
  "unixs:m.sock": "unixs:m.sock",
};

const REJECTED: readonly string[] = [
  "",
  "bad",
  "127.0.0.1:1",
  "http://127.0.0.1",
  "http://a:1/path",
  "http://a:1/",
  "ftp://a:1",
  "http://a:x",
  "http://a b:1",
  "http://::1:2380",
  "http://[::1",
  "http://a%41:1",
  "http:a:1",
  "http://a:1\u0000",
];

for (const [url, normalized] of Object.entries(ACCEPTED)) {
  test(`etcd accepts ${url}`, () => assert.deepEqual(validatePeerUrls([url]), [normalized]));
}

for (const url of REJECTED) {
  test(`etcd rejects ${JSON.stringify(url)}`, () => {
    assert.equal(validatePeerUrls(["http://good:1", url]), undefined);
  });
}

test("peer URLs keep their order, and an empty or overlong list is rejected", () => {
  assert.equal(validatePeerUrls([]), undefined);
  assert.deepEqual(validatePeerUrls(["http://b:1", "http://a:1"]), ["http://b:1", "http://a:1"]);
  assert.equal(validatePeerUrls(Array<string>(2000).fill("http://a:1")), undefined);
});
