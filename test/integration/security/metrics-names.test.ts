// A key's name can be a secret, so no page that a scraper or a probe can fetch shows one unless the
// operator asks for it.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePort, freePorts } from "../../support/ports.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { eventually } from "../../support/until.ts";

const folder = temporaryDirectory("metrics-names");
const SECRET = "canary";

/** Returns the URLs of the metrics port and the client port, once a prefix quota is full. */
async function startMember(t: TestContext, name: string, flags: string[]): Promise<string[]> {
  const metricsUrl = `http://127.0.0.1:${await freePort()}`;
  const member = await MemberProcess.start(OUR_ETCD, join(folder, name), await freePorts(), [
    `--listen-metrics-urls=${metricsUrl}`,
    ...flags,
  ]);
  t.after(() => member.kill());
  await member.client.kv.put({ key: Buffer.from(`${SECRET}/a/b`), value: Buffer.alloc(2000) });
  const quota = ["quota", "set", `${SECRET}/`, "1K", "--yes"];
  execFileSync(programPath("etcdctl"), [`--endpoints=${member.endpoint}`, ...quota]);
  await eventually(async () => assert.match(await get(`${metricsUrl}/metrics`), /"prefix-quota"/));
  return [metricsUrl, `http://${member.endpoint}`];
}

async function get(url: string): Promise<string> {
  return (await fetch(url)).text();
}

test("by default, no page of either port names a key", async (t) => {
  const urls = await startMember(t, "default", ["--enable-pprof", "--metrics=extensive"]);
  for (const url of urls) {
    for (const path of ["/metrics", "/health", "/livez?verbose", "/readyz?verbose", "/debug/vars"])
      assert.doesNotMatch(await get(url + path), RegExp(SECRET), url + path);
  }
  for (const path of ["/console", "/debug/vars", "/debug/pprof/heap", "/v3/kv/range", "/version"])
    assert.equal((await fetch(urls[0] + path)).status, 404, path);
});

test("--metrics-show-names shows the prefixes on both ports", async (t) => {
  for (const url of await startMember(t, "asked", ["--metrics-show-names"])) {
    assert.match(await get(`${url}/metrics`), RegExp(`^quorate_prefix_keys.*${SECRET}/a/`, "m"));
  }
});
