// Shared code of the maintenance commands. They query one endpoint, and report separately that a
// server is not Quorate and that a server is down.

import { spanText } from "../../../../base/duration-text.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { Care } from "../../../../client/care.ts";
import { Cluster } from "../../../../client/cluster.ts";
import { errorText } from "../../../../client/error-text.ts";
import {
  type ActionsResponse,
  ActionsResponse_DESCRIPTOR,
  type CareAction,
  encodeActionsResponse,
  encodeForecastResponse,
  type ForecastResponse,
  ForecastResponse_DESCRIPTOR,
} from "../../../../wire/generated/messages/quorate.ts";
import { Code, RpcError } from "../../../../wire/status.ts";
import type { Body } from "../../../flags/command.ts";
import type { CtlSession } from "../../ctl-session.ts";
import { badArguments, Exit, ExitCode } from "../../exit.ts";
import { drawTable, messageView, type View } from "../../printers.ts";
import { queryFirst } from "./endpoints.ts";

/**
 * Connects to the first endpoint. Each member keeps its own statistics, so the others are not
 * queried.
 */
export async function careOf(session: CtlSession): Promise<Care> {
  const { endpoints } = await session.config();
  return new Care(await session.callerOf(endpoints[0] ?? ""));
}

/**
 * Awaits a call to the endpoint number `at`, and turns its errors into messages for the user.
 * @throws Exit
 */
export async function asked<Result>(
  session: CtlSession,
  call: Promise<Result>,
  at = 0,
): Promise<Result> {
  try {
    return await call;
  } catch (error) {
    if (!(error instanceof RpcError) || error.code !== Code.Unimplemented) throw error;
    const { endpoints } = await session.config();
    throw new Exit(
      ExitCode.BadFeature,
      `this command requires a Quorate server (${endpoints[at]}: ${errorText(error)})`,
    );
  }
}

/** Warns about members that may not enforce a setting. etcd members replicate it but ignore it. */
export async function warnIfNotEnforced(
  session: CtlSession,
  setting: "quotas" | "throttles",
): Promise<void> {
  const cluster = new Cluster(await session.caller());
  const { members } = await cluster.memberList({ linearizable: false }, session.callOptions);
  for (const { name, clientURLs } of members) {
    if (clientURLs[0] === undefined) continue;
    try {
      await new Care(await session.callerOf(clientURLs[0])).quotas(session.callOptions);
    } catch (error) {
      const isEtcd = error instanceof RpcError && error.code === Code.Unimplemented;
      const problem = isEtcd
        ? `it is not Quorate and does not enforce ${setting}`
        : `failed to check whether it enforces ${setting}: ${errorText(error)}`;
      session.console.err(`warning: member ${name}: ${problem}\n`);
    }
  }
}

/** Decodes a key or prefix as text for the terminal. */
export function keyText(key: Uint8Array): string {
  return Buffer.from(key)
    .toString()
    .replace(/[\p{Cc}\ufffd]/gu, "?");
}

export function perSecond(amount: number, ms: number): string {
  const rate = ms <= 0 ? 0 : (amount * 1000) / ms;
  return rate >= 100 ? Math.round(rate).toLocaleString("en-US") : rate.toFixed(1);
}

const HEADS = ["time", "action", "result", "before", "after", "took", "reason"];

function cells(event: CareAction): string[] {
  return [
    new Date(event.unixMs).toISOString().slice(0, 19),
    event.revision === 0 ? event.action : `${event.action} ${event.revision}`,
    event.result,
    humanSize(event.bytesBefore),
    humanSize(event.bytesAfter),
    `${event.tookMs}ms`,
    event.reason,
  ];
}

function actionsView(response: ActionsResponse): View {
  const state = `self-care is ${response.selfCare}\n`;
  return {
    ...messageView(response, ActionsResponse_DESCRIPTOR, encodeActionsResponse),
    simple: () => [...response.actions.map((event) => `${cells(event).join(", ")}\n`), state],
    table: () => [drawTable(HEADS, response.actions.map(cells)), state],
  };
}

export const careCommand: Body<CtlSession> = {
  long: `Shows what self-care has done on a member, and why. The columns: time, action, result, size
before and after, duration, reason. For compactions the sizes are those in use, for other actions that
of the file.`,
  prepare: () => async (session, args) => {
    if (args.length > 0) throw badArguments("care command accepts no arguments");
    session.show(
      actionsView(await queryFirst(session, (care) => care.actions(session.callOptions))),
    );
  },
};

function when(ms: number): string {
  if (ms < 0) return "not at this rate";
  return ms === 0 ? "reached" : `in ${spanText(ms)}`;
}

function perHour(bytes: number): string {
  return `${bytes < 0 ? "-" : ""}${humanSize(Math.abs(bytes))}/h`;
}

function lines(response: ForecastResponse): [string, string][] {
  const { dbSizeQuota, selfCare, nextAction } = response;
  return [
    ["observed", spanText(response.windowMs)],
    ["file", humanSize(response.dbSize)],
    ["in use", `${humanSize(response.dbSizeInUse)}, +${perHour(response.inUseBytesPerHour)}`],
    ["live", `${humanSize(response.liveBytes)}, ${perHour(response.liveBytesPerHour)}`],
    ["history", `${humanSize(response.historyBytes)}, +${perHour(response.historyBytesPerHour)}`],
    ["revisions", `${response.revisionsPerHour}/h`],
    ["quota", dbSizeQuota === 0 ? "none" : humanSize(dbSizeQuota)],
    ["quota reached", when(response.quotaInMs)],
    ["… by live data alone", when(response.quotaOfLiveInMs)],
    ["self-care", nextAction === "" ? selfCare : `${selfCare}; next: ${nextAction}`],
  ];
}

function forecastView(response: ForecastResponse): View {
  return {
    ...messageView(response, ForecastResponse_DESCRIPTOR, encodeForecastResponse),
    simple: () => lines(response).map(([name, value]) => `${`${name}:`.padEnd(22)} ${value}\n`),
    table: () => [drawTable(["what", "value"], lines(response))],
  };
}

export const forecastCommand: Body<CtlSession> = {
  long: `Predicts when the database reaches its quota if it grows as in the last hour. The first
time assumes that nothing is compacted. The second one is for live data alone: when they reach the
quota, only a larger quota helps.`,
  prepare: () => async (session, args) => {
    if (args.length > 0) throw badArguments("forecast command accepts no arguments");
    session.show(
      forecastView(await queryFirst(session, (care) => care.forecast(session.callOptions))),
    );
  },
};
