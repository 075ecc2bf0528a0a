// The entry point of the standalone client binary. It acts as etcdutl when invoked by that name.

import { basename } from "node:path";
import { recoverNonUtf8Arguments } from "../../cli/byte-text.ts";
import { crash, prepareRuntime, setTitle } from "./runtime.ts";

async function start(): Promise<void> {
  prepareRuntime();
  // Also matches versioned names such as etcdutl-3.7.
  const name = basename(process.argv0).includes("etcdutl") ? "etcdutl" : "etcdctl";
  if (name === "etcdctl") recoverNonUtf8Arguments();
  const { redactSecrets, main } =
    name === "etcdctl" ? await import("../etcdctl/main.ts") : await import("../etcdutl/main.ts");
  setTitle(name, redactSecrets(process.argv.slice(2)));
  return main();
}

process.on("uncaughtException", crash);
start().catch(crash);
