// `etcdctl backup` asks one member to take a managed backup, and waits for the result.

import { countOf } from "../../../../base/english.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { printable } from "../../../../base/printable.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import type { Admin } from "../../../../client/rpc/generated/admin.ts";
import {
  type BackupResponse,
  BackupResponse_DESCRIPTOR,
} from "../../../../wire/generated/messages/quorate.ts";
import { badArguments } from "../../../common/exit.ts";
import { messageView, render } from "../../../common/printers.ts";
import { ProgressLine } from "../../../common/progress-line.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { tryInOrder } from "./endpoints.ts";

async function takeBackup(session: CtlSession, admin: Admin): Promise<BackupResponse> {
  // The backup itself has no timeout, so first make sure that the member responds.
  await admin.maintenanceLog({}, { ...session.callOptions, requireLeader: true });
  let shown: { readonly step: string; readonly line: ProgressLine } | undefined;
  try {
    // Without a leader, the member would wait five minutes before it reports a failure.
    const options = { ...session.longRunningOptions, requireLeader: true };
    for await (const response of admin.backup(options)) {
      const { step, doneBytes, totalBytes } = response;
      if (step === "done") return response;
      if (shown?.step !== step) {
        // Each step has its own rate, and therefore its own estimate of the remaining time.
        shown?.line.end();
        shown = { step, line: new ProgressLine(session.console, session.deps.nowMs) };
      }
      const amount = totalBytes > 0 ? ` ${humanSize(doneBytes)} of ${humanSize(totalBytes)}` : "";
      shown.line.update(doneBytes, totalBytes, printable(step) + amount);
    }
  } finally {
    shown?.line.end();
  }
  throw new Error("the member ended the stream before the backup was complete");
}

export const backupCommand: CommandBody<CtlSession> = {
  long: `Makes a member take a backup to its --backup-dir, and waits until the backup is verified and
stored. The backup contains every write that was acknowledged before the command started. It is
encrypted and retained like the member's scheduled backups.

Any voting member can take the backup. The command tries --endpoints in order until one succeeds.
It needs a quorum, and the root role if authentication is enabled. The backup continues if you
interrupt the command.

To save a file on this host, or to back up a member that has no quorum, use "snapshot save".`,
  prepare: () => async (session, args) => {
    if (args.length > 0) throw badArguments("backup command accepts no arguments");
    const silent = (): string[] => [];
    // Reject an unsupported --write-out before the backup is taken.
    render({ simple: silent, json: silent, protobuf: silent }, session.style());
    const { client, response } = await tryInOrder(session, (admin) => takeBackup(session, admin));
    const { path, revision, keyCount, sizeBytes } = response;
    const content = `revision ${revision} (${countOf(keyCount, "key")}, ${humanSize(sizeBytes)})`;
    session.show({
      ...messageView(response, BackupResponse_DESCRIPTOR),
      simple: () => [
        `${client.endpoint} saved a verified backup of ${content} to ${printable(path)}\n`,
      ],
    });
  },
};
