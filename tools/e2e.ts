// `npm run test:e2e -- NAME [ARGS...]`: runs the end-to-end test test/e2e/NAME.ts. The comment at
// the top of each test lists its prerequisites and arguments.

import { existsSync } from "node:fs";
import { build } from "./build.ts";

const name = process.argv[2];
const test = new URL(`../test/e2e/${name}.ts`, import.meta.url);
if (name === undefined || !existsSync(test)) {
  console.error("usage: npm run test:e2e -- NAME, where test/e2e/NAME.ts exists");
  process.exit(1);
}
await build();
await import(test.href);
