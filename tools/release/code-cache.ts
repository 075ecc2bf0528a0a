// Writes the V8 code cache of a program in the release executable. The release's own Node.js must
// run this file, because a cache is valid only for one V8 version and architecture.
//
//   node code-cache.ts write NAME   compiles NAME.js to NAME.cache
//   node code-cache.ts check NAME   fails if V8 would silently ignore the cache
//
// V8 loads a cache in full, which takes about 5 ms per megabyte. The caches of etcd and etcdutl
// contain every function. Scripts call etcdctl in loops, so its cache contains only the functions
// that `etcdctl get` runs. Other commands share most of those, and V8 compiles the rest on demand.

import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http2";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { setFlagsFromString } from "node:v8";
import { Script } from "node:vm";

/** A gRPC message of 10 bytes: a RangeResponse with an empty header and the pair "a" = "b". */
const RANGE_RESPONSE = Buffer.from("000000000a" + "0a00" + "12060a01612a0162", "hex");

const [command, name] = process.argv.slice(2);
const cachePath = `${name}.cache`;
const source = readFileSync(`${name}.js`, "latin1");
const filename = `${name}.cjs`;

if (command === "check") checkCache();
else if (name === "etcdctl") await cacheGetCommand();
else cacheAllFunctions();

function checkCache(): void {
  const script = new Script(source, { filename, cachedData: readFileSync(cachePath) });
  if (script.cachedDataRejected) throw new Error(`V8 rejected the code cache ${cachePath}`);
}

function cacheAllFunctions(): void {
  setFlagsFromString("--no-lazy");
  const script = new Script(source, { filename });
  // V8 accepts a cache only under the flags that were set when the cache was created.
  setFlagsFromString("--lazy");
  writeFileSync(cachePath, script.createCachedData());
}

/**
 * Runs `etcdctl get`, and writes the cache when it exits. The response is fixed, so that the same
 * functions run every time and the release stays reproducible.
 */
async function cacheGetCommand(): Promise<void> {
  const server = createServer((request, response) => {
    request.resume().on("end", () => {
      response.setHeader("content-type", "application/grpc");
      response.addTrailers({ "grpc-status": "0" });
      response.end(RANGE_RESPONSE);
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  process.argv = [...process.argv.slice(0, 2), `--endpoints=127.0.0.1:${port}`, "get", "a"];
  const script = new Script(source, { filename });
  process.on("exit", () => writeFileSync(cachePath, script.createCachedData()));
  script.runInThisContext()(createRequire(import.meta.url));
}
