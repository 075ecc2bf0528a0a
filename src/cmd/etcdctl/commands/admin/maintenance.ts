// `etcdctl auto-maintenance`, and helpers that the commands in this folder share.

import { numberText } from "../../../../base/english.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { printable } from "../../../../base/printable.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import type { Admin } from "../../../../client/rpc/generated/admin.ts";
import {
  type MaintenanceAction,
  type MaintenanceLogResponse,
  MaintenanceLogResponse_DESCRIPTOR,
} from "../../../../wire/generated/messages/quorate.ts";
import { badArguments } from "../../../common/exit.ts";
import { messageView, tableView, type View } from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { endpointClients, failureText, queryAny, queryWithFailover } from "./endpoints.ts";

/**
 * Warns about members that may not enforce quotas or throttles. Members that run etcd replicate
 * these settings but ignore them. The check uses one member's health report, so that the operator's
 * credentials go only to --endpoints.
 */
export async function warnIfNotEnforced(
  session: CtlSession,
  setting: "quotas" | "throttles",
): Promise<void> {
  const warn = (text: string): void => session.console.err(`warning: ${printable(text)}\n`);
  try {
    const { members } = await queryWithFailover(session, (admin) =>
      admin.status(session.callOptions),
    );
    for (const { name, reachable, report, probeError } of members) {
      // A member without a name has never started.
      if (report !== undefined || name === "") continue;
      const problem = reachable
        ? `it is not Quorate and does not enforce ${setting}`
        : `failed to check whether it enforces ${setting}: ${probeError}`;
      warn(`member ${name}: ${problem}`);
    }
  } catch (error) {
    warn(`failed to check whether all members enforce ${setting}: ${errorText(error)}`);
  }
}

/** Decodes a key or prefix as text for the terminal. */
export function keyText(key: Uint8Array): string {
  return printable(Buffer.from(key).toString()).replaceAll("\ufffd", "?");
}

export function rateText(rate: number): string {
  return rate >= 100 ? numberText(Math.round(rate)) : rate.toFixed(1);
}

const HEADERS = ["time", "member", "action", "result", "before", "after", "took", "reason"];

function cells(event: MaintenanceAction): string[] {
  return [
    `${new Date(event.unixMs).toISOString().slice(0, 19)}Z`,
    printable(event.member),
    event.revision === 0 ? event.action : `${event.action} ${event.revision}`,
    event.result,
    humanSize(event.bytesBefore),
    humanSize(event.bytesAfter),
    `${event.durationMs}ms`,
    event.reason,
  ];
}

function actionsView(response: MaintenanceLogResponse): View {
  return {
    ...messageView(response, MaintenanceLogResponse_DESCRIPTOR),
    ...tableView((table) => [
      table(HEADERS, response.actions.map(cells)),
      `\nThe connected member runs with --auto-maintenance=${response.autoMaintenance}.\n`,
    ]),
  };
}

/**
 * Returns the first working endpoint's response, with the actions of all members. The endpoint
 * relays the other members' logs, so that the operator's credentials go only to --endpoints.
 */
async function fetchAllActions(session: CtlSession): Promise<MaintenanceLogResponse> {
  const logOf = (memberId: bigint) => (admin: Admin) =>
    admin.maintenanceLog({ memberId }, session.callOptions);
  const { client, response } = await queryAny(session, await endpointClients(session), logOf(0n));
  const results = await Promise.allSettled(response.memberIds.map((id) => client.call(logOf(id))));
  const actions = results.flatMap((result) => {
    if (result.status === "fulfilled") return result.value.actions;
    const reason = printable(failureText(result.reason));
    session.console.err(`warning: a member's actions are not included: ${reason}\n`);
    return [];
  });
  const all = [...response.actions, ...actions].sort((a, b) => a.unixMs - b.unixMs);
  return { ...response, actions: all };
}

export const autoMaintenanceCommand: CommandBody<CtlSession> = {
  long: `Lists the recent auto-maintenance actions of all members, and their reasons. For a compaction, BEFORE
and AFTER show the bytes in use. For other actions, they show the file size. A compaction affects
every member, but is listed only for the one that requested it. A member forgets its actions when it
restarts.`,
  prepare: () => async (session, args) => {
    if (args.length > 0) throw badArguments("auto-maintenance command accepts no arguments");
    session.show(actionsView(await fetchAllActions(session)));
  },
};
