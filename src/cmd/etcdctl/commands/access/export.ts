// `etcdctl auth export`.

import type { CommandBody } from "../../../../cli/command.ts";
import { badArguments } from "../../../common/exit.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { readState, withClient } from "./cluster.ts";
import { fileContentOf, jsonText, yamlText } from "./format-file.ts";

export const authExport: CommandBody<CtlSession> = {
  long: `Prints the users, roles, permissions and prefix quotas, and whether authentication is enabled, as
a file for "etcdctl apply". Passwords cannot be read, so the file leaves them as they are. With
authentication, the command requires the root role.`,
  example: "  etcdctl auth export > access.yaml",
  prepare: () => async (session, args) => {
    if (args.length > 0) throw badArguments("auth export command accepts no arguments");
    const state = await withClient(session, { command: "auth export" }, (client) =>
      readState(session, client),
    );
    const { content, omitted } = fileContentOf(state);
    for (const what of omitted) session.console.err(`warning: omitting ${what}\n`);
    session.show({ simple: () => [yamlText(content)], json: () => [`${jsonText(content)}\n`] });
  },
};
