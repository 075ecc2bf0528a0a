import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, get, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { mockDns } from "../../../test/support/net/name-server.ts";
import { S3Agent, s3Trust } from "./s3-agent.ts";

test("the store's name is resolved like every other name", async (t) => {
  const nameServer = await mockDns(t, (query) => (query.startsWith("A ") ? ["127.0.0.1"] : []));
  const store = createServer((_, response) => response.writeHead(204).end());
  t.after(() => store.close().closeAllConnections());
  await once(store.listen(0, "127.0.0.1"), "listening");
  const before = process.env["no_proxy"];
  process.env["no_proxy"] = "*";
  t.after(() => {
    if (before === undefined) delete process.env["no_proxy"];
    else process.env["no_proxy"] = before;
  });
  const agent = new S3Agent("http:", s3Trust([]));
  const url = `http://store.test:${(store.address() as AddressInfo).port}/`;
  const [response] = (await once(get(url, { agent }), "response")) as [IncomingMessage];
  assert.equal(response.resume().statusCode, 204);
  assert.ok(nameServer.queries.includes("A store.test"));
});
