// The entry point of `etcdctl` in the release executable.

import { main, recoverNonUtf8Arguments } from "../etcdctl/main.ts";
import { crash, prepareRuntime, redactCommandLine } from "./runtime.ts";

prepareRuntime();
recoverNonUtf8Arguments();
redactCommandLine();
process.on("uncaughtException", crash);
main().catch(crash);
