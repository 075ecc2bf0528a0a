// The entry point of the server bundle, which the `etcd` binary and the embedded server share.

export { redactSecrets } from "../../cli/redact.ts";
export { startEtcd } from "../../embed/start-etcd.ts";
export { main } from "./main.ts";
