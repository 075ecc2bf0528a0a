// The entry point of `etcdutl` in the release executable.

import { main } from "../etcdutl/main.ts";
import { crash, prepareRuntime, redactCommandLine } from "./runtime.ts";

prepareRuntime();
redactCommandLine();
process.on("uncaughtException", crash);
main().catch(crash);
