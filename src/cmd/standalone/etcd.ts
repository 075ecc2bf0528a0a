// The entry point of `etcd` in the release executable.

import { main } from "../etcd/bundle.ts";
import { prepareRuntime, redactCommandLine } from "./runtime.ts";

prepareRuntime();
redactCommandLine();
void main();
