import assert from "node:assert/strict";
import { test } from "node:test";
import { GuardedMember } from "../../../test/integration/auth/guarded-member.ts";
import { served } from "../../../test/simulation/watch/served-member.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import type { Member } from "../../server/member/member.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { HttpRequest, HttpResponse } from "../../wire/rpc.ts";
import { careMetrics } from "../metrics/metrics.ts";
import { clientHttpHandler, startingHttpHandler } from "./endpoints.ts";
import type { Metric } from "./exposition.ts";

const { member: idle } = served();

function ask(
  path: string,
  query = "",
  method = "GET",
  member: Member = idle,
  mayBeRebound = false,
): HttpResponse {
  const handler = clientHttpHandler({
    clock: member.clock,
    hasGateway: true,
    metrics: careMetrics(member),
    member,
    health: undefined as never,
    facts: undefined as never,
  });
  const request: HttpRequest = {
    method,
    path,
    query: new URLSearchParams(query),
    header: () => undefined,
    remoteAddress: "127.0.0.1:1",
    mayBeRebound,
  };
  return handler(request) as HttpResponse;
}

test("an unclean path is redirected, as Go's ServeMux does", () => {
  const moved: Record<string, string> = {
    "/a//../b": "/b",
    "//evil.example/": "/evil.example/",
    "/a//b'&c": "/a/b%27&c",
    '/a//b"><script>x</script>': "/a/b%22%3E%3Cscript%3Ex%3C/script%3E",
    "/a//\xe9\x7f": "/a/%E9%7F",
  };
  for (const [path, location] of Object.entries(moved)) {
    const { status, headers, body } = ask(path);
    assert.equal(status, 307);
    assert.deepEqual(headers[0], ["Location", location]);
    const href = location.replace("&", "&amp;");
    assert.equal(body, `<a href="${href}">Temporary Redirect</a>.\n\n`);
  }
  assert.deepEqual(ask("/v3", "x=1", "POST").headers, [["Location", "/v3/?x=1"]]);
});

test("/debug/vars only accepts GET", () => {
  assert.equal(ask("/debug/vars", "", "POST").status, 405);
});

/** Returns the body of /metrics, which is rendered asynchronously. */
async function metricsOf(member: Member): Promise<string> {
  return String((await ask("/metrics", "", "GET", member)).body);
}

test("metrics omit key and client names with authentication or possible DNS rebinding", async () => {
  const request = encodePutRequest({ key: Buffer.from("api/x"), value: Buffer.from("1") });
  const open = served();
  open.call(Paths.KV.Put, request);
  open.world.runFor(1000);
  const all = await metricsOf(open.member);
  assert.match(all, /^quorate_prefix_keys\{prefix="api\/"\} 1$/m);
  assert.match(all, /^quorate_client_writes_total\{[^}]*address="(?!\(other)[^}]*\} 1$/m);
  const rebound = await ask("/metrics", "", "GET", open.member, true);
  assert.doesNotMatch(String(rebound.body), /api|address="(?!\(other)/);
  const guarded = new GuardedMember();
  guarded.done("ann", Paths.KV.Put, request);
  const sums = await metricsOf(guarded.served.member);
  assert.match(sums, /^quorate_prefix_keys\{prefix="\(other\)"\} 1$/m);
  assert.doesNotMatch(sums, /api|address="(?!\(other)/);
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
  const ask = (): Promise<HttpResponse> =>
    handler({ ...request, remoteAddress: "" }) as Promise<HttpResponse>;
  const first = ask();
  assert.ok(count > 0 && count < 500, `${count} in the first slice`);
  const later = [ask(), ask()];
  clock.pass(1);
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
  const ask = async (): Promise<HttpResponse | undefined> => {
    const query = new URLSearchParams();
    return handler({ method: "GET", path: "/metrics", query, header() {}, remoteAddress: "" });
  };
  await assert.rejects(ask(), /broken/);
  isBroken = false;
  assert.match(String((await ask())?.body), /^n 7$/m);
});
