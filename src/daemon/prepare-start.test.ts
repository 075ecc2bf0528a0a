import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { silentLogger } from "../base/log.ts";
import { parseClusterUrls } from "../config/urls.ts";
import type { Network } from "../io/io.ts";
import { NodeClock } from "../io/node-clock.ts";
import { NodeDisk } from "../io/node-disk.ts";
import { HttpClient } from "../net/peer/http-client.ts";
import { bindAll, type Listener } from "../net/server/listener.ts";
import type { LoadedConfig } from "./load-config.ts";
import { prepareStart } from "./prepare-start.ts";

/** Returns a minimal peer client that records the errors of failed requests in `failures`. */
function fakeNetwork(t: TestContext, failures: string[]): Pick<Network, "request"> {
  const client = new HttpClient({ tls: undefined, localAddress: undefined });
  t.after(() => client.close());
  return {
    request(url, { method, path, headers = {}, timeoutMs = 0 }, done) {
      client.call({ method, url, path, headers, timeoutMs }, (response) => {
        if (response instanceof Error) failures.push(response.message);
        done(response);
      });
    },
  };
}

test("new members that start together do not wait for each other", async (t) => {
  const names = ["a", "b", "c"];
  const ports: Listener[][] = [];
  for (const _ of names) ports.push(await bindAll(["http://127.0.0.1:0"]));
  t.after(() => {
    for (const [listener] of ports) listener!.close();
  });
  const urls = ports.map(([listener], index) => `${names[index]}=http://${listener!.address}`);
  const initialCluster = parseClusterUrls(urls.join(","));
  const failures: string[] = [];
  await Promise.all(
    names.map((name, index) => {
      const config = { name, initialClusterState: "new", initialClusterToken: "t" };
      const loaded = { config, log: silentLogger, memberInitialized: false, initialCluster };
      return prepareStart(loaded as unknown as LoadedConfig, {
        network: fakeNetwork(t, failures),
        clock: new NodeClock(),
        disk: new NodeDisk(),
        peerPort: ports[index]!,
      });
    }),
  );
  // Each of the three members sends a request to the other two, which must fail fast.
  assert.equal(failures.length, 6);
  assert.ok(!failures.includes("i/o timeout"), failures.join("\n"));
});

test("a restarted --auto-join member keeps an --initial-cluster that does not list it", async (t) => {
  const config = { name: "b", autoJoin: true, initialCluster: "a=http://a:2380" };
  const loaded = { config, log: silentLogger, memberInitialized: true };
  const { initialCluster } = await prepareStart(loaded as unknown as LoadedConfig, {
    network: fakeNetwork(t, []),
    clock: new NodeClock(),
    disk: new NodeDisk(),
    peerPort: [],
  });
  assert.deepEqual([...initialCluster.keys()], ["a"]);
});
