// `npm run gen`: runs tools/gen-messages.ts. It is bundled for this by itself, because the sources
// may already use a field that has no code yet, and then do not compile.
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { build } from "esbuild";

const root = process.cwd();

const outfile = join(root, "dist", "gen-messages.mjs");
await build({
  entryPoints: [join(root, "tools", "gen-messages.ts")],
  ...{ bundle: true, platform: "node", format: "esm", outfile, logLevel: "warning" },
});
const { write } = await import(pathToFileURL(outfile).href);
write(root);
