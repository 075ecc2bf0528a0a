// etcd's gRPC proxy does not add its --namespace to the name of a lock or election. Clients of both
// kinds of proxy must still never hold the same one.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { Client } from "../../src/client/rpc/client.ts";
import { unaryMethod } from "../../src/client/rpc/methods.ts";
import { METHODS, Paths } from "../../src/wire/generated/services.ts";
import { Code } from "../../src/wire/status.ts";
import { etcdBinary } from "../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePort, freePorts } from "../support/ports.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { eventually } from "../support/until.ts";

const folder = temporaryDirectory("proxy-locks");

async function acquire(client: Client, path: string): Promise<void> {
  const { id: lease } = await client.lease.leaseGrant({ ttl: 600 });
  const { request, response } = METHODS.get(path)!;
  const method = unaryMethod(path, "write", request, response);
  await client.engine.unary(method, { name: Buffer.from(path), lease } as never);
}

test("what a client of etcd's proxy holds is not granted through Quorate's", async (t) => {
  const member = await MemberProcess.start(OUR_ETCD, join(folder, "member"), await freePorts());
  t.after(() => member.kill());
  const startProxy = async (program: string): Promise<Client> => {
    const address = `127.0.0.1:${await freePort()}`;
    const flags = [`--endpoints=${member.endpoint}`, `--listen-addr=${address}`, "--namespace=a/"];
    const proxy = spawn(program, ["grpc-proxy", "start", ...flags], {
      cwd: folder,
      stdio: "ignore",
    });
    const client = new Client({ endpoints: [address] });
    t.after(() => [client.close(), proxy.kill("SIGKILL")]);
    await eventually(() => client.kv.range({ key: Buffer.from("k") }));
    return client;
  };
  const [theirs, ours] = [await startProxy(etcdBinary("3.7")), await startProxy(OUR_ETCD)];
  for (const path of [Paths.Lock.Lock, Paths.Election.Campaign]) {
    await acquire(theirs, path);
    const name = Buffer.from(path);
    const { count } = await member.client.kv.range({
      key: name,
      rangeEnd: Buffer.from(`${path}0`),
    });
    assert.equal(count, 1, "etcd's proxy now adds the prefix, so the rejection is unnecessary");
    await assert.rejects(acquire(ours, path), { code: Code.FailedPrecondition });
  }
});
