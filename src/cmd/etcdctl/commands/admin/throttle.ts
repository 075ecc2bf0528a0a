// `etcdctl throttle add|list|remove`. A throttle limits the request rate of selected clients. The
// server validates and stores throttles, so the web console and these commands behave the same.

import { shortDurationText } from "../../../../base/duration-text.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import { parseTypedDuration } from "../../../../cli/typed-duration.ts";
import {
  DEFAULT_THROTTLE_MS,
  selectorFrom,
  selectorText,
  sumRejections,
  UNLIMITED,
} from "../../../../server/admission/throttle-keys.ts";
import {
  type ClientSelector,
  type ThrottleResponse,
  ThrottleResponse_DESCRIPTOR,
} from "../../../../wire/generated/messages/quorate.ts";
import { badArguments } from "../../../common/exit.ts";
import { messageView, tableView, type View } from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { endpointClients, queryAll, writeToOneMember } from "./endpoints.ts";
import { warnIfNotEnforced } from "./maintenance.ts";

const NS_PER_MS = 1e6;

const SELECTOR_HELP = `A selector is one or more conditions: user=NAME, cn=CERTIFICATE-NAME, address=IP or
agent=USER-AGENT. Use the values that "etcdctl top" shows. A client must match all conditions.`;

/** Parses arguments such as `user=shop address=10.0.0.7`. @throws Exit */
function parseSelector(args: readonly string[]): ClientSelector {
  const pairs = args.map((arg): [string, string] => {
    const [name = "", ...value] = arg.split("=");
    return [name, value.join("=")];
  });
  const selector = selectorFrom(pairs);
  if (selector === undefined || args.length === 0) {
    throw badArguments(
      "select clients with user=NAME, cn=NAME, address=IP or agent=TEXT, each at most once",
    );
  }
  return selector;
}

function limitText(perSecond: number): string {
  if (perSecond === UNLIMITED) return "-";
  return perSecond === 0 ? "blocked" : `${perSecond}/s`;
}

function throttlesView(response: ThrottleResponse): View {
  const rows = response.throttles.map(({ selector, expiresInMs, rejected, ...limit }) => [
    selectorText(selector!),
    limitText(limit.writesPerSecond),
    limitText(limit.readsPerSecond),
    expiresInMs < 0 ? "never" : shortDurationText(expiresInMs),
    String(rejected),
  ]);
  const headers = ["client", "write limit", "read limit", "expires in", "rejected"];
  return {
    ...messageView(response, ThrottleResponse_DESCRIPTOR),
    ...tableView((table) => [
      rows.length === 0 ? "No throttles are active.\n" : table(headers, rows),
    ]),
  };
}

export const throttleAdd: CommandBody<CtlSession> = {
  long: `Limits the clients that match a selector, and prints the active throttles. --rate or --block limits
their writes, and --read-rate or --block-reads limits their reads. Each member enforces the rates
separately, on the combined requests of all matching clients. Requests above a rate fail with
"etcdserver: too many requests".

${SELECTOR_HELP}
A new throttle replaces an existing throttle with the same selector, so give both limits to keep both.

These requests count as writes: puts, deletes, transactions that write, lease grants and revocations,
locks, elections, compactions, and changes to users and roles. These count as reads, whatever their
size: ranges, each page of a paginated list, and transactions that contain only ranges. Watches,
logins and lease renewals are not throttled.`,
  example: `  # 10 writes per second, for one hour
  etcdctl throttle add user=shop --rate 10

  # no writes for 10 minutes
  etcdctl throttle add cn=batch-job address=10.0.0.7 --block --for 10m

  # one read per second, and any number of writes
  etcdctl throttle add agent=report-job --read-rate 1`,
  prepare(flags) {
    const rate = flags.unsigned(
      "rate",
      0n,
      "maximum writes per second on each member, shared by all matching clients",
    );
    const block = flags.boolean("block", false, "reject all writes");
    const readRate = flags.unsigned(
      "read-rate",
      0n,
      "maximum reads per second on each member, shared by all matching clients",
    );
    const blockReads = flags.boolean("block-reads", false, "reject all reads");
    const duration = flags.durationNs(
      "for",
      DEFAULT_THROTTLE_MS * NS_PER_MS,
      "time until the throttle expires",
      parseTypedDuration,
    );
    const forever = flags.boolean("forever", false, "keep the throttle until it is removed");
    return async (session, args) => {
      const selector = parseSelector(args);
      if ([rate, readRate].some(({ changed, value }) => changed && value === 0n)) {
        throw badArguments("a rate must be positive; use --block or --block-reads instead");
      }
      if (rate.changed && block.value) throw badArguments("give either --rate or --block");
      if (readRate.changed && blockReads.value) {
        throw badArguments("give either --read-rate or --block-reads");
      }
      if (!rate.changed && !block.value && !readRate.changed && !blockReads.value) {
        throw badArguments("give --rate, --block, --read-rate or --block-reads");
      }
      if (forever.value && duration.changed) throw badArguments("give either --for or --forever");
      if (duration.value <= 0) throw badArguments("--for must be positive");
      const request = {
        selector,
        writesPerSecond: Number(rate.value),
        block: block.value,
        readsPerSecond: Number(readRate.value),
        blockReads: blockReads.value,
        durationMs: forever.value ? -1 : Math.ceil(duration.value / NS_PER_MS),
      };
      const response = await writeToOneMember(session, (admin) =>
        admin.throttleAdd(request, session.callOptions),
      );
      session.show(throttlesView(response));
      await warnIfNotEnforced(session, "throttles");
    };
  },
};

export const throttleRemove: CommandBody<CtlSession> = {
  long: `Removes a throttle and prints the throttles that remain. Give the selector exactly as
"etcdctl throttle list" shows it. The command fails if no throttle has that selector.`,
  example: "  etcdctl throttle remove cn=batch-job address=10.0.0.7",
  prepare: () => async (session, args) => {
    const selector = parseSelector(args);
    const response = await writeToOneMember(session, (admin) =>
      admin.throttleRemove({ selector }, session.callOptions),
    );
    session.show(throttlesView(response));
  },
};

export const throttleList: CommandBody<CtlSession> = {
  long: `Lists the active throttles of the cluster. REJECTED is the number of requests that a throttle has
rejected, summed over the members in --endpoints.`,
  prepare: () => async (session, args) => {
    if (args.length > 0) throw badArguments("throttle list command accepts no arguments");
    const clients = await endpointClients(session);
    const all = await queryAll(session, clients, (admin) =>
      admin.throttleList(session.callOptions),
    );
    const responses = [...all.values()];
    const throttles = sumRejections(responses.map((response) => response.throttles));
    session.show(throttlesView({ header: responses[0]!.header, throttles }));
  },
};
