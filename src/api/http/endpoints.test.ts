import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { startMemberWithAuth, startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { findRoot } from "../../../test/support/repository.ts";
import type { FullMember } from "../../additions/member.ts";
import { usageMetrics } from "../../additions/metrics.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { HttpRequest, HttpResponse } from "../../wire/rpc.ts";
import { clientHttpHandler, startingHttpHandler } from "./endpoints.ts";
import type { Metric } from "./exposition.ts";

const { member: idleMember, health } = startSingleMember();

function fetchPath(
  path: string,
  query = "",
  method = "GET",
  member: FullMember = idleMember,
  { mayBeDnsRebinding = false, includeNames = false } = {},
): HttpResponse {
  const handler = clientHttpHandler({
    clock: member.clock,
    hasGateway: true,
    metrics: usageMetrics(member),
    includeNames,
    member,
    health,
    processInfo: undefined as never,
  });
  const request: HttpRequest = {
    method,
    path,
    query: new URLSearchParams(query),
    header: () => undefined,
    remoteAddress: "127.0.0.1:1",
    mayBeDnsRebinding,
  };
  return handler(request) as HttpResponse;
}

test("an unclean path is redirected, as Go's ServeMux does", () => {
  const redirects: Record<string, string> = {
    "/a//../b": "/b",
    "//evil.example/": "/evil.example/",
    "/a//b'&c": "/a/b%27&c",
    '/a//b"><script>x</script>': "/a/b%22%3E%3Cscript%3Ex%3C/script%3E",
    "/a//\xe9\x7f": "/a/%E9%7F",
  };
  for (const [path, location] of Object.entries(redirects)) {
    const { status, headers, body } = fetchPath(path);
    assert.equal(status, 307);
    assert.deepEqual(headers[0], ["Location", location]);
    const href = location.replace("&", "&amp;");
    assert.equal(body, `<a href="${href}">Temporary Redirect</a>.\n\n`);
  }
  assert.deepEqual(fetchPath("/v3", "x=1", "POST").headers, [["Location", "/v3/?x=1"]]);
});

test("/debug/vars only accepts GET", () => {
  assert.equal(fetchPath("/debug/vars", "", "POST").status, 405);
});

/** Returns the body of /metrics, which is rendered asynchronously. */
async function scrape(member: FullMember, options = {}): Promise<string> {
  return String((await fetchPath("/metrics", "", "GET", member, options)).body);
}

test("metrics show key and client names only on request, and never to DNS rebinding", async () => {
  const request = encodePutRequest({ key: Buffer.from("api/x"), value: Buffer.from("1") });
  const open = startSingleMember();
  open.call(Paths.KV.Put, request);
  open.world.runFor(1000);
  const withAuth = startMemberWithAuth();
  withAuth.mustCall("ann", Paths.KV.Put, request);
  for (const member of [open.member, withAuth.served.member]) {
    const all = await scrape(member, { includeNames: true });
    assert.match(all, /^quorate_prefix_keys\{prefix="api\/"\} 1$/m);
    assert.match(all, /^quorate_client_writes_total\{[^}]*address="(?!\()[^}]*\} \d+$/m);
    for (const options of [{}, { includeNames: true, mayBeDnsRebinding: true }]) {
      const redacted = await scrape(member, options);
      assert.match(redacted, /^quorate_prefix_keys\{prefix="\(names hidden\)"\} 1$/m);
      assert.doesNotMatch(redacted, /api|address="(?!\(names hidden)/);
    }
  }
});

test("every dashboard panel whose names can be hidden says how to show them", async () => {
  const redacted = await scrape(idleMember);
  const hidden = [...redacted.matchAll(/^(\w+)\{.*\(names hidden\)/gm)].map(([, name]) => name!);
  const dashboard = readFileSync(join(findRoot(), "deploy", "dashboard.json"), "utf8");
  const panels: { description: string }[] = JSON.parse(dashboard).panels;
  const affected = panels.filter((panel) =>
    hidden.some((name) => JSON.stringify(panel).includes(name)),
  );
  assert.notEqual(affected.length, 0);
  for (const { description } of affected)
    assert.match(description, /\(names hidden\).*--metrics-show-names/);
});

test("/metrics is rendered in slices, and waiting requests share one rendering", async () => {
  const clock = new ManualClock();
  let count = 0;
  const source = (): number => ++count;
  const metrics = Array.from({ length: 1000 }, (_, at): Metric => {
    return { name: `n${at}`, kind: "gauge", help: "", source };
  });
  const handler = startingHttpHandler(clock, metrics);
  const header = (): undefined => undefined;
  const request = { method: "GET", path: "/metrics", query: new URLSearchParams(), header };
  const fetchPath = (): Promise<HttpResponse> =>
    handler({ ...request, remoteAddress: "" }) as Promise<HttpResponse>;
  const first = fetchPath();
  assert.ok(count > 0 && count < 500, `${count} in the first slice`);
  const later = [fetchPath(), fetchPath()];
  clock.advance(1);
  const page = await first;
  const [second, third] = await Promise.all(later);
  assert.equal(count, 2000);
  assert.notEqual(second!.body, page.body);
  assert.equal(second!.body, third!.body);
});

test("a metric that throws fails only the current scrape", async () => {
  let isBroken = true;
  const source = (): number => {
    if (isBroken) throw new Error("broken");
    return 7;
  };
  const metrics: Metric[] = [{ name: "n", kind: "gauge", help: "", source }];
  const handler = startingHttpHandler(new ManualClock(), metrics);
  const fetchPath = async (): Promise<HttpResponse | undefined> => {
    const query = new URLSearchParams();
    return handler({ method: "GET", path: "/metrics", query, header() {}, remoteAddress: "" });
  };
  await assert.rejects(fetchPath(), /broken/);
  isBroken = false;
  assert.match(String((await fetchPath())?.body), /^n 7$/m);
});
