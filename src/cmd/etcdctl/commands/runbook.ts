// `etcdctl runbook [NAME]` prints the files of docs/runbooks. It needs neither a cluster nor
// network access, because an operator may have neither during an incident.

import { readdirSync, readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { fileURLToPath } from "node:url";
import type { CommandBody } from "../../../cli/command.ts";
import { embeddedFile } from "../../../io/embedded-files.ts";
import { badArguments } from "../../common/exit.ts";
import type { CtlSession } from "../session/ctl-session.ts";

const INDEX = "README";

/** Markdown text by file name, without the extension. */
type Runbooks = Readonly<Record<string, string>>;

/** Reads the runbooks of a checkout or an npm package. Release binaries embed the result. */
export function readRunbookFiles(): Runbooks {
  // In the bundle dist/programs/etcdctl.cjs, import.meta.url is a plain path.
  const root = import.meta.url.endsWith(".cjs")
    ? join(import.meta.url, "../../..")
    : fileURLToPath(new URL("../../../..", import.meta.url));
  const directory = join(root, "docs", "runbooks");
  const files = readdirSync(directory).sort();
  return Object.fromEntries(
    files.map((file) => [basename(file, ".md"), readFileSync(join(directory, file), "utf8")]),
  );
}

function loadRunbooks(): Runbooks {
  const embedded = embeddedFile("runbooks.json");
  return embedded === undefined ? readRunbookFiles() : JSON.parse(Buffer.from(embedded).toString());
}

export const runbookCommand: CommandBody<CtlSession> = {
  long: `Prints a runbook as Markdown. Without a name, lists all runbooks and explains their conventions.
It does not contact the cluster.`,
  example: "  etcdctl runbook quorum-loss | less",
  prepare: () => async (session, args) => {
    if (args.length > 1) throw badArguments("runbook command accepts at most one argument");
    // Also accept a link copied from another runbook: "member-down.md#replace-the-member".
    const name = (args[0] ?? INDEX).replace(/\.md(#.*)?$/, "");
    const runbooks = loadRunbooks();
    if (!Object.hasOwn(runbooks, name)) {
      const names = Object.keys(runbooks).filter((key) => key !== INDEX);
      throw badArguments(`unknown runbook "${name}"; choose one of ${names.join(", ")}`);
    }
    session.print(runbooks[name]!);
  },
};
