// `node --inspect tools/debug.mjs [flags]`: runs a member from separate modules, so that a
// debugger shows readable code. `bin/etcd` runs a minified bundle. Node 22.18 and newer run the
// TypeScript sources themselves, older versions the compiled files.
import { prepare } from "./build.mjs";

await prepare();
const runsTypeScript = process.features.typescript !== undefined && process.features.typescript;
const main = runsTypeScript ? "../src/cmd/etcd/main.ts" : "../dist/src/cmd/etcd/main.js";
await (await import(main)).main();
