import { ETCD_API_VERSION, ETCD_VERSION } from "../../../base/etcd-version.ts";
import type { CommandBody } from "../../../cli/command.ts";
import { completionBody } from "../../../cli/completion.ts";
import { flagTable } from "../../../cli/execute.ts";
import type { CtlSession } from "../session/ctl-session.ts";

export const versionCommand: CommandBody<CtlSession> = {
  prepare: () => async (session) => {
    session.print(`etcdctl version: ${ETCD_VERSION}\nAPI version: ${ETCD_API_VERSION}\n`);
  },
};

export const completionCommand: CommandBody<CtlSession> = completionBody(
  "etcdctl",
  (session, text) => {
    session.print(text);
  },
);

export const optionsCommand: CommandBody<CtlSession> = {
  prepare: () => async (session) => {
    const table = flagTable(session.globals.flags.sorted());
    session.print(`The following options can be passed to any command:\n\n${table}`);
  },
};
