// Module hooks that load .ts files by replacing their types with whitespace, as newer versions of
// Node.js do natively (with the same library). Lines and columns do not move, so stack traces,
// assertion messages, debuggers and coverage tools need no source maps. The hooks also turn the
// limits of production code into variables, which tests can shrink (limits/declarations.js).
//
// Every test process imports hundreds of modules, so the results are cached by content hash, and
// the transformer is loaded only on a cache miss.

import { createHash, randomUUID } from "node:crypto";
import { mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { relative } from "node:path";
import { fileURLToPath } from "node:url";
import { hasLimits, makeLimitsVariable } from "./limits/declarations.js";

const require = createRequire(import.meta.url);
const CACHE = fileURLToPath(new URL("../node_modules/.cache/typescript/", import.meta.url));
const ROOT = fileURLToPath(new URL("..", import.meta.url));
/** Part of every cache key, so that editing a transformation invalidates the cache. */
const SALT = createHash("sha1")
  .update(readFileSync(new URL(import.meta.url)))
  .update(readFileSync(new URL("limits/declarations.js", import.meta.url)))
  .digest();

export function resolve(specifier, context, nextResolve) {
  // Our imports spell out the file name, so the default resolver's file system calls are redundant.
  if (!/^\.\.?\/.*\.ts$/.test(specifier) || !context.parentURL?.endsWith(".ts")) {
    return nextResolve(specifier, context);
  }
  return { url: new URL(specifier, context.parentURL).href, shortCircuit: true };
}

export function load(url, context, nextLoad) {
  if (!url.startsWith("file:") || !url.endsWith(".ts")) return nextLoad(url, context);
  return { format: "module", source: cachedTransform(fileURLToPath(url)), shortCircuit: true };
}

function cachedTransform(path) {
  const source = readFileSync(path);
  const entry = CACHE + createHash("sha1").update(SALT).update(path).update(source).digest("hex");
  try {
    return readFileSync(entry, "utf8");
  } catch {
    // Cache miss.
  }
  const file = relative(ROOT, path);
  const text = source.toString();
  const code = transform(hasLimits(file) ? makeLimitsVariable(text, file) : text, path);
  try {
    mkdirSync(CACHE, { recursive: true });
    // Rename into place, because concurrent test processes must not read a partial entry.
    const temporary = `${entry}.${randomUUID()}`;
    writeFileSync(temporary, code);
    renameSync(temporary, entry);
  } catch {
    // A read-only checkout works without the cache.
  }
  return code;
}

function transform(source, path) {
  // Node.js supports `using` declarations only from version 24. The few tests that contain them
  // are compiled instead, with a source map.
  if (/^\s*(?:await )?using \w+ =/m.test(source)) {
    const options = { loader: "ts", target: "node20", sourcefile: path, sourcemap: "inline" };
    return require("esbuild").transformSync(source, options).code;
  }
  try {
    return require("@swc/wasm-typescript").transformSync(source, { mode: "strip-only" }).code;
  } catch (error) {
    // The transformer throws plain objects.
    throw new SyntaxError(`${path}:${error.startLine}: ${error.message}\n${error.snippet ?? ""}`);
  }
}
