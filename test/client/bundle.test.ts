// What a program loads at its start when a bundler has packed it with the client.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { build, type Metafile } from "esbuild";

const PACKAGE = fileURLToPath(new URL("../../../packages/client/dist/", import.meta.url));

/** docs/client.md names both sizes. */
const START_KB_MAX = 61;
const WHOLE_KB_MAX = 124;

const program = `import { connect } from "./index.js";
const etcd = await connect("127.0.0.1:2379");
await etcd.put("a", "1");
console.log(await etcd.get("a"));
for await (const change of etcd.watch("a")) console.log(change);`;

test("a bundled program loads the rare parts of the client only when it uses them", async () => {
  const { outputs } = await bundle(true);
  const [start] = Object.keys(outputs).filter((name) => name.endsWith("stdin.js"));
  const loaded = new Set([start!]);
  for (const name of loaded) {
    for (const { path, kind } of outputs[name]!.imports) {
      if (kind === "import-statement" && path in outputs) loaded.add(path);
    }
  }
  const sizes = [...loaded].map((name) => outputs[name]!.bytes);
  assert.ok(kilobytes(sizes) <= START_KB_MAX, `${kilobytes(sizes)} kB`);
  const whole = Object.values((await bundle(false)).outputs).map(({ bytes }) => bytes);
  assert.ok(kilobytes(whole) <= WHOLE_KB_MAX, `${kilobytes(whole)} kB`);
});

function kilobytes(sizes: readonly number[]): number {
  return sizes.reduce((sum, size) => sum + size, 0) / 1000;
}

async function bundle(splitting: boolean): Promise<Metafile> {
  const { metafile } = await build({
    stdin: { contents: program, resolveDir: PACKAGE },
    ...{ bundle: true, minify: true, metafile: true, write: false, splitting },
    ...{ platform: "node", format: "esm", outdir: "out" },
  });
  return metafile;
}
