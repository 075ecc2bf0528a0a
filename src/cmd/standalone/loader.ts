// The main script of the standalone server binary. It runs the embedded bundle of etcd.ts with the
// V8 code cache (precompiled bytecode) from tools/release/code-cache.ts.
//
// Node.js can embed a code cache itself (`useCodeCache`), but that cache covers only top-level
// code. Every start would then parse and compile each function that it calls.

import { getRawAsset } from "node:sea";
import { compileFunction, Script } from "node:vm";

const asset = (name: string): Buffer => Buffer.from(getRawAsset(name) as ArrayBuffer);

const loadedModules = new Map<string, { exports: unknown }>();

/**
 * Extends `require` to the modules that tools/bundle.ts leaves out of the main bundle, such as the
 * S3 client. They are separate assets, so that startup does not spend time loading a code cache for
 * them.
 */
function requireEmbedded(id: string): unknown {
  if (!id.startsWith("./")) return require(id);
  let module = loadedModules.get(id);
  if (module === undefined) {
    const filename = id.slice("./".length);
    const parameters = ["exports", "require", "module"];
    const evaluate = compileFunction(asset(filename).toString(), parameters, { filename });
    module = { exports: {} };
    evaluate(module.exports, requireEmbedded, module);
    loadedModules.set(id, module);
  }
  return module.exports;
}

// The cache is empty in a binary that was built on another architecture. V8 then ignores it.
const options = { filename: "etcd.cjs", cachedData: asset("etcd.cache") };
const script = new Script(asset("etcd.js").toString("latin1"), options);
// The script evaluates to `function (require) { … }`, a wrapper around the bundle.
script.runInThisContext()(requireEmbedded);
