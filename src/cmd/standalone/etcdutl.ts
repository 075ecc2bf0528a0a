// The entry point of `etcdutl` in the release executable.

import { main, redactSecrets } from "../etcdutl/main.ts";
import { crash, prepareRuntime, setTitle } from "./runtime.ts";

prepareRuntime();
setTitle("etcdutl", redactSecrets(process.argv.slice(2)));
process.on("uncaughtException", crash);
main().catch(crash);
