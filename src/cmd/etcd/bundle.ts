// The server as one file of the package, so that the program and the embedded server share their
// code.

export { hideSecrets } from "../../cli/hide-secrets.ts";
export { startEtcd } from "../../embed/start-etcd.ts";
export { main } from "./main.ts";
