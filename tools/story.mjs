// `npm run test:e2e -- NAME`: runs programs that use etcd, on Quorate. The comment at the top of
// each file in test/e2e says what it needs.
import { existsSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { prepare, root } from "./build.mjs";

await prepare();
const story = join(root, "dist", "test", "e2e", `${process.argv[2]}.js`);
if (!existsSync(story)) {
  console.error(`no story ${process.argv[2]}: see test/e2e`);
  process.exit(1);
}
await import(pathToFileURL(story).href);
