// The process that run.ts starts for each group. It sends the group's rows back as one message.

import { preventExitDeadlock } from "../src/io/garbage-collector.ts";
import { GROUPS, type GroupRequest } from "./groups.ts";

preventExitDeadlock();
const { name, bench, certificate, args } = JSON.parse(process.argv[2]!) as GroupRequest;
// Members are unreferenced child processes, so waiting for one would not keep this process alive.
process.once("disconnect", () => process.exit(1));
const rows = await GROUPS.find((group) => group.name === name)!.measure(bench, certificate, args);
process.send!(rows, () => process.exit());
