// The entry of the released etcdctl. Under the name etcdutl it is that program.

import { basename } from "node:path";
import { restoreArguments } from "../../cli/byte-text.ts";
import { crash, prepareRuntime, setTitle } from "./runtime.ts";

async function start(): Promise<void> {
  prepareRuntime();
  // Names such as etcdutl-3.7 count, too.
  const name = basename(process.argv0).includes("etcdutl") ? "etcdutl" : "etcdctl";
  if (name === "etcdctl") restoreArguments();
  const { hideSecrets, main } =
    name === "etcdctl" ? await import("../etcdctl/main.ts") : await import("../etcdutl/main.ts");
  setTitle(name, hideSecrets(process.argv.slice(2)));
  return main();
}

process.on("uncaughtException", crash);
start().catch(crash);
