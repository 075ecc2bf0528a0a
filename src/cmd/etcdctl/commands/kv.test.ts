import assert from "node:assert/strict";
import { test } from "node:test";
import type { Responder } from "../../../../test/support/fake-cluster.ts";
import { run } from "../../../../test/support/fake-etcdctl.ts";
import {
  decodeRangeRequest,
  encodeRangeResponse,
} from "../../../wire/generated/messages/rpc-kv.ts";

/** Fakes a server that stores these keys. */
function store(keys: readonly string[]): Responder {
  const sorted = [...keys].sort();
  return ({ message }) => {
    const { key, rangeEnd, limit } = decodeRangeRequest(message);
    const [from, to] = [key, rangeEnd].map((bytes) => Buffer.from(bytes).toString("latin1"));
    const isIn = (one: string): boolean => {
      return to === "" ? one === from : one >= from! && (to === "\0" || one < to!);
    };
    const found = sorted.filter(isIn);
    const kvs = found.slice(0, limit === 0 ? found.length : limit).map((one) => {
      return { key: Buffer.from(one), createRevision: 2, modRevision: 3, version: 2 };
    });
    return encodeRangeResponse({ kvs, more: kvs.length < found.length, count: found.length });
  };
}

const keys = [
  "/a/b",
  "/a/b/c",
  "/a/b/d",
  "/a/b.d/e/f",
  "/a/g",
  "/ab",
  "/a",
  "plain",
  "x/y",
  "/a//h",
];

for (const [prefix, lines] of [
  ["/a/", ["/a//", "/a/b", "/a/b.d/", "/a/b/", "/a/g"]],
  ["/a", ["/a//", "/a/b", "/a/b.d/", "/a/b/", "/a/g"]],
  ["", ["/a", "/a/", "/ab", "plain", "x/"]],
  ["/a/b.d/", ["/a/b.d/e/"]],
  ["/a/g", ["/a/g"]],
  ["/none", []],
] as const) {
  test(`ls ${prefix} lists one level`, async () => {
    const { out, code } = await run(["ls", ...(prefix === "" ? [] : [prefix])], {
      respond: store(keys),
    });
    assert.deepEqual([out, code], [lines.map((line) => `${line}\n`).join(""), 0]);
  });
}

test("ls prints the other formats like get", async () => {
  const respond = store(["/a/b/c", "/a/d"]);
  const { kvs, count } = JSON.parse((await run(["ls", "/a/", "-w", "json"], { respond })).out);
  const directory = { key: Buffer.from("/a/b/").toString("base64") };
  const key = { key: Buffer.from("/a/d").toString("base64"), create_revision: 2 };
  assert.deepEqual([kvs, count], [[directory, { ...key, mod_revision: 3, version: 2 }], 2]);
  assert.match(
    (await run(["ls", "/a/", "-w", "fields"], { respond })).out,
    /^"Key" : "\/a\/b\/"$/m,
  );
  assert.equal((await run(["ls", "a", "b"], { respond })).code, 128);
});

test("ls skips directory contents, and uses larger pages when there is nothing to skip", async () => {
  const many = (count: number, name: (at: number) => string): string[] =>
    Array.from({ length: count }, (_, at) => name(at));
  const few = await run(["ls", "/r/"], {
    respond: store(many(20_000, (at) => `/r/${at % 4}/${at}`)),
  });
  assert.equal(few.out, "/r/0/\n/r/1/\n/r/2/\n/r/3/\n");
  assert.ok(few.calls.length <= 5, `${few.calls.length} calls`);
  const flat = await run(["ls", "/r"], { respond: store(many(20_000, (at) => `/r/${at}`)) });
  assert.equal(flat.out.split("\n").length, 20_001);
  assert.ok(flat.calls.length <= 14, `${flat.calls.length} calls`);
});

test("ls neutralizes escape sequences on a terminal, and only there", async () => {
  const respond = store(["a\x1b[2J"]);
  assert.equal((await run(["ls"], { respond, isOutputTerminal: true })).out, "a?[2J\n");
  assert.equal((await run(["ls"], { respond })).out, "a\x1b[2J\n");
});
