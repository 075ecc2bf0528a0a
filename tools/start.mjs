// `npm start [-- flags]`: installs, builds if needed, and runs a member in this process.
import { join } from "node:path";
import { prepare, root } from "./build.mjs";

await prepare();
process.argv.splice(1, 1, join(root, "bin", "etcd"));
await import("../bin/etcd");
