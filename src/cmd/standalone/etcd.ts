// The entry point of `etcd` in the release executable.

import { main, redactSecrets } from "../etcd/bundle.ts";
import { prepareRuntime, setTitle } from "./runtime.ts";

prepareRuntime();
setTitle("etcd", redactSecrets(process.argv.slice(2)));
void main();
