// Writes a V8 code cache that contains every function of a script. The release's own Node.js must
// run this program, because a cache is valid only for one V8 version and architecture.
//
//   node code-cache.ts write SCRIPT CACHE
//   node code-cache.ts check SCRIPT CACHE   fails if V8 would silently ignore the cache

import { readFileSync, writeFileSync } from "node:fs";
import { setFlagsFromString } from "node:v8";
import { Script } from "node:vm";

const [command, scriptPath, cachePath] = process.argv.slice(2) as [string, string, string];
const source = readFileSync(scriptPath, "latin1");
const filename = "etcd.cjs";

if (command === "write") {
  setFlagsFromString("--no-lazy");
  const script = new Script(source, { filename });
  // V8 accepts a cache only under the flags that were set when the cache was created.
  setFlagsFromString("--lazy");
  writeFileSync(cachePath, script.createCachedData());
} else {
  const script = new Script(source, { filename, cachedData: readFileSync(cachePath) });
  if (script.cachedDataRejected) throw new Error(`V8 rejected the code cache ${cachePath}`);
}
