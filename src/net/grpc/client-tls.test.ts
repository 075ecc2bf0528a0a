import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { createServer } from "node:tls";
import { CertificateAuthority } from "../../../test/support/net/authority.ts";
import { TestServer } from "../../../test/support/net/test-server.ts";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { dialErrorText } from "./client.ts";
import { cachedSecureContext, dialTls } from "./client-tls.ts";

const root = temporaryDirectory("client-tls");

test("certificates given as functions are read for each connection, and parsed only if changed", () => {
  const [old, next] = [
    new CertificateAuthority(root, "old"),
    new CertificateAuthority(root, "next"),
  ];
  let ca = old.cert;
  let reads = 0;
  const tls = {
    ca: (): string => {
      reads++;
      return ca;
    },
  };
  const first = cachedSecureContext(tls);
  assert.equal(cachedSecureContext(tls), first);
  ca = next.cert;
  assert.notEqual(cachedSecureContext(tls), first);
  assert.equal(reads, 3);
  assert.throws(() => cachedSecureContext({ cert: "nothing" }));
});

test("another server's certificate is rejected", async (t) => {
  const authority = new CertificateAuthority(root);
  const target = new TestServer({ tls: authority.issue("server", { hosts: ["127.0.0.1"] }) });
  t.after(() => target.close());
  const address = await target.listen("https://127.0.0.1:0");
  const where = { host: "127.0.0.1", port: Number(address.split(":")[1]) };
  const strict = { ca: authority.cert, servername: "etcd.example" };
  const error = await new Promise((resolve) => dialTls(where, strict).on("error", resolve));
  assert.match(String(error), /certificate is not valid for any names, but wanted to match etcd/);
});

test("the error for an expired certificate says when it expired", async (t) => {
  const authority = new CertificateAuthority(root);
  const target = new TestServer({ tls: authority.issue("late", { days: -1 }) });
  t.after(() => target.close());
  const address = await target.listen("https://127.0.0.1:0");
  const where = { host: "127.0.0.1", port: Number(address.split(":")[1]) };
  const error = await new Promise((resolve) =>
    dialTls(where, { ca: authority.cert }).on("error", resolve),
  );
  const text = dialErrorText(error as Error, { kind: "tcp", ...where }, /* isConnecting */ true);
  assert.match(text, /has expired or is not yet valid: current time \S+Z is after \S+Z$/);
});

test("the host name is sent as SNI; on a Unix socket it is the file name", async (t) => {
  const authority = new CertificateAuthority(root, "sni");
  const sniFor = async (name: string, listen: object): Promise<unknown> => {
    const { certFile, keyFile } = authority.issue(name, { hosts: [name] });
    const server = createServer({ cert: readFileSync(certFile), key: readFileSync(keyFile) });
    t.after(() => server.close());
    await once(server.listen(listen), "listening");
    const address = server.address() as AddressInfo | string;
    const target =
      typeof address === "string" ? { path: address } : { host: name, port: address.port };
    const socket = dialTls(target, { ca: authority.cert });
    const [[accepted]] = await Promise.all([
      once(server, "secureConnection"),
      once(socket, "secureConnect"),
    ]);
    socket.end();
    return accepted.resume().servername;
  };
  assert.equal(await sniFor("localhost", { host: "127.0.0.1", port: 0 }), "localhost");
  assert.equal(await sniFor("etcd.test", { path: join(root, "etcd.test:2379") }), "etcd.test");
});
