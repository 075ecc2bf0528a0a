// The entry point of `etcdctl` in the release executable.

import { main, recoverNonUtf8Arguments, redactSecrets } from "../etcdctl/main.ts";
import { crash, prepareRuntime, setTitle } from "./runtime.ts";

prepareRuntime();
recoverNonUtf8Arguments();
setTitle("etcdctl", redactSecrets(process.argv.slice(2)));
process.on("uncaughtException", crash);
main().catch(crash);
