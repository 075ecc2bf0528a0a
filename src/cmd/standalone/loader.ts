// The main script of the standalone server binary. It runs the embedded bundle of etcd.ts with the
// code cache from tools/release/code-cache.ts.
//
// Node.js can embed a code cache itself (`useCodeCache`), but that cache covers only top-level
// code. Every start would then parse and compile each function that it calls.

import { getRawAsset } from "node:sea";
import { Script } from "node:vm";

const asset = (name: string): Buffer => Buffer.from(getRawAsset(name) as ArrayBuffer);

// The cache is empty in a binary that was built on another architecture. V8 then ignores it.
const options = { filename: "etcd.cjs", cachedData: asset("etcd.cache") };
const script = new Script(asset("etcd.js").toString("latin1"), options);
script.runInThisContext()(require);
