// `etcdctl status`: whether the cluster is well, on one screen. Each member answers for all, so the
// answer of the one that reaches most members is shown.

import { spanText } from "../../../../base/duration-text.ts";
import { humanSize } from "../../../../base/human-size.ts";
import { pushAll } from "../../../../base/lists.ts";
import { Care } from "../../../../client/care.ts";
import { errorText } from "../../../../client/error-text.ts";
import {
  type CareStatusResponse,
  CareStatusResponse_DESCRIPTOR,
  encodeCareStatusResponse,
  type Limit,
  type MemberHealth,
  type Trouble,
} from "../../../../wire/generated/messages/quorate.ts";
import { STATUS_GREETING } from "../../../../wire/rpc.ts";
import { Code, RpcError } from "../../../../wire/status.ts";
import type { Body } from "../../../flags/command.ts";
import type { CtlSession } from "../../ctl-session.ts";
import { badArguments, Exit, ExitCode } from "../../exit.ts";
import { messageView, type View } from "../../printers.ts";

/** What scripts test. etcdctl's own codes say that nothing is known. */
const VERDICT_CODES: Readonly<Record<string, number>> = { well: 0, watch: 10, trouble: 11 };
const UNKNOWN_CODE = 1;

const WIDTH = 80;
/** A member needs up to a second itself, when others do not respond. */
const PATIENCE_MS = 1500;

const SILENCE =
  "no endpoint responds. Start the members: each responds three seconds after it has read its " +
  "data. See docs/operate/lost-majority.md";

/** The member works, but does not tell this user. */
const REFUSALS: readonly Code[] = [
  Code.InvalidArgument,
  Code.PermissionDenied,
  Code.Unauthenticated,
];

type Paint = (text: string, colour: "red" | "yellow" | "green") => string;

const COLOURS = { red: 31, yellow: 33, green: 32 } as const;

function painter({ console, environment }: CtlSession["world"]): Paint {
  const { NO_COLOR: noColour = "" } = environment;
  const isColoured = console.isOutputTerminal && noColour === "";
  return (text, colour) => (isColoured ? `\x1b[1;${COLOURS[colour]}m${text}\x1b[0m` : text);
}

const VERDICT_COLOURS = { well: "green", watch: "yellow", trouble: "red" } as const;

function colourOf(verdict: string): "red" | "yellow" | "green" {
  return VERDICT_COLOURS[verdict as keyof typeof VERDICT_COLOURS] ?? "red";
}

/** Breaks a text between words; later lines are indented. */
function wrapped(text: string, indent = ""): string {
  let line = "";
  let lines = "";
  for (const word of text.split(" ")) {
    if (line !== "" && indent.length + line.length + 1 + word.length > WIDTH) {
      lines += `${line}\n${indent}`;
      line = word;
    } else line = line === "" ? word : `${line} ${word}`;
  }
  return `${lines}${line}\n`;
}

/** Shortens a path or name at its beginning: the end tells more. */
function cut(text: string, width: number): string {
  return text.length <= width ? text : `…${text.slice(1 - width)}`;
}

function memberLine(member: MemberHealth, paint: Paint): string {
  const { name, id, reachable, role, seenMsAgo, lag, version, quorateVersion } = member;
  const title = cut(name === "" ? id.toString(16) : name, 15).padEnd(16);
  if (!reachable) {
    const seen = seenMsAgo < 0 ? "" : `, last seen ${spanText(seenMsAgo)} ago`;
    return `${title}${paint(`does not respond${seen}`, "red")}\n`;
  }
  const own = quorateVersion === "" ? version : `${version}/${quorateVersion}`;
  const data = `${member.revision} ${member.fingerprint}`;
  return (
    `${title}${role.padEnd(9)}${own.padEnd(14)}${(lag < 0 ? "?" : String(lag)).padStart(8)}` +
    `${(member.dbSize === 0 ? "?" : humanSize(member.dbSize)).padStart(9)}  ` +
    `${member.differs ? paint(`${data} differs`, "red") : member.comparedIndex === 0 ? "–" : data}\n`
  );
}

const MEMBER_HEAD =
  "member          role     version            lag database  revision, fingerprint\n";

/** Returns for each kind the limit that is nearest. */
function nearest(limits: readonly Limit[]): Limit[] {
  const share = ({ used, total }: Limit): number => (total > 0 ? used / total : 0);
  const byKind = new Map<string, Limit>();
  for (const limit of limits) {
    const known = byKind.get(limit.kind);
    // They are sorted by time.
    const isNearer = known?.reachedInMs === -1 && share(limit) > share(known);
    if (known === undefined || isNearer) byKind.set(limit.kind, limit);
  }
  return [...byKind.values()];
}

function limitLine({ kind, subject, used, total, unit, reachedInMs }: Limit): string {
  const amount = (value: number): string => {
    if (unit === "seconds") return spanText(value * 1000);
    return unit === "bytes" ? humanSize(value) : String(value);
  };
  const level = total > 0 && used >= 0 ? `${amount(used)} of ${amount(total)}` : "";
  const when =
    reachedInMs > 0 ? `in ${spanText(reachedInMs)}` : reachedInMs === 0 ? "reached" : "–";
  return `${kind.padEnd(14)}${cut(subject, 25).padEnd(26)}${level.padEnd(22)}${when}\n`;
}

const LIMIT_HEAD = `${"limit".padEnd(14)}${"of".padEnd(26)}${"used".padEnd(22)}reached\n`;

function troubleText({ severity, text, cause, commands, page }: Trouble, paint: Paint): string {
  const isNow = severity === "trouble";
  const title = paint(isNow ? "now:" : "soon:", isNow ? "red" : "yellow");
  return [
    `${title} ${wrapped(text, "  ")}`,
    `  ${wrapped(cause, "  ")}`,
    ...commands.map((command) => `    ${command}\n`),
    `  see ${page}\n`,
  ].join("");
}

function screen(response: CareStatusResponse, paint: Paint): string[] {
  const { verdict, summary, members, limits, troubles } = response;
  const [first = "", ...rest] = summary.split(/(?<=^\w+)/);
  return [
    `${paint(first, colourOf(verdict))}${wrapped(`${first}${rest.join("")}`).slice(first.length)}`,
    `\n${MEMBER_HEAD}`,
    ...members.map((member) => memberLine(member, paint)),
    `\n${LIMIT_HEAD}`,
    ...nearest(limits).map(limitLine),
    ...troubles.map((trouble) => `\n${troubleText(trouble, paint)}`),
  ];
}

function statusView(response: CareStatusResponse, paint: Paint): View {
  return {
    ...messageView(response, CareStatusResponse_DESCRIPTOR, encodeCareStatusResponse),
    simple: () => screen(response, paint),
    table: () => screen(response, paint),
  };
}

interface Asked {
  readonly endpoint: string;
  readonly response?: CareStatusResponse;
  readonly failure?: string;
  readonly isUnaware?: boolean;
  readonly isRefused?: boolean;
  readonly isLoginFailure?: boolean;
}

/** A login needs a leader. A member that has none responds without a login. */
async function ask(session: CtlSession, endpoint: string): Promise<Asked> {
  const asked = await askOnce(session, endpoint, {});
  if (asked.isRefused === true || asked.isLoginFailure !== true) return asked;
  const again = await askOnce(session, endpoint, { username: "" });
  return again.response === undefined ? asked : again;
}

async function askOnce(
  session: CtlSession,
  endpoint: string,
  login: { readonly username?: string },
): Promise<Asked> {
  try {
    const greeting = Buffer.from(STATUS_GREETING);
    const care = new Care(await session.callerOf(endpoint, { ...login, greeting }));
    return { endpoint, response: await care.status(session.callOptions) };
  } catch (error) {
    const failure = error instanceof Exit ? (error.text ?? "") : errorText(error);
    // A log-in fails before the call.
    const isLoginFailure = error instanceof Exit;
    const cause = isLoginFailure ? error.cause : error;
    const code = cause instanceof RpcError ? cause.code : undefined;
    const isRefused = code !== undefined && REFUSALS.includes(code);
    return { endpoint, failure, isUnaware: code === Code.Unimplemented, isRefused, isLoginFailure };
  }
}

/** Asks all endpoints. When one has responded, the others must soon. */
async function askAll(session: CtlSession, endpoints: readonly string[]): Promise<Asked[]> {
  const asked = new Map<string, Asked>(
    endpoints.map((endpoint) => [endpoint, { endpoint, failure: "timed out" }]),
  );
  let respond = (): void => {};
  const responded = new Promise<void>((resolve) => {
    respond = resolve;
  });
  const all = endpoints.map(async (endpoint) => {
    const one = await ask(session, endpoint);
    asked.set(endpoint, one);
    if (one.response !== undefined) respond();
  });
  await Promise.race([Promise.all(all), responded.then(() => session.world.sleep(PATIENCE_MS))]);
  return [...asked.values()];
}

/** Returns the addresses of the members that nobody has asked yet. */
function othersOf(asked: readonly Asked[]): string[] {
  const bare = (url: string): string => url.replace(/^\w+:\/\//, "");
  const known = new Set(asked.map(({ endpoint }) => bare(endpoint)));
  const members = asked.flatMap(({ response }) => response?.members ?? []);
  const urls = new Set(members.flatMap(({ clientUrls }) => clientUrls));
  return [...urls].filter((url) => !known.has(bare(url)));
}

/** The leader knows a little more than the others. */
function reachedOf({ header, members }: CareStatusResponse): number {
  const isLeader = members.some(({ id, role }) => id === header?.memberId && role === "leader");
  return members.filter(({ reachable }) => reachable).length + (isLeader ? 0.5 : 0);
}

export const statusCommand: Body<CtlSession> = {
  long: `Tells whether the cluster is well: how many more members may fail, which limit is reached next,
what is wrong, and the commands that help. It also works when members are down, and without a quorum;
what a member has said before it was lost is shown with its age.

All endpoints are asked, and the answer of the one that reaches most members is shown. Of each kind, the
nearest limit is listed; json has all.

Exit codes: 0 well; 10 act within days; 11 act now; 2 no endpoint responds; others as for all commands.`,
  prepare(flags) {
    const cluster = flags.boolean("cluster", false, "ask all members of the cluster");
    return async (session, args) => {
      if (args.length > 0) throw badArguments("status command accepts no arguments");
      const asked = await askAll(session, (await session.config()).endpoints);
      if (cluster.value) pushAll(asked, await askAll(session, othersOf(asked)));
      const responses = asked.flatMap(({ response }) => (response === undefined ? [] : [response]));
      const [best] = responses.sort((a, b) => reachedOf(b) - reachedOf(a));
      for (const { endpoint, failure, isUnaware } of asked) {
        // The others tell about a Go member.
        if (failure !== undefined && !isUnaware) {
          session.console.err(`no response from ${endpoint}: ${failure}\n`);
        }
      }
      if (best === undefined) {
        if (asked.some(({ isRefused }) => isRefused)) {
          const text = "the members work, but refuse to tell: check --user, or the certificate";
          throw new Exit(ExitCode.Error, text);
        }
        throw asked.some(({ isUnaware }) => isUnaware)
          ? new Exit(
              ExitCode.BadFeature,
              "the servers cannot tell: they are not Quorate, or too old",
            )
          : new Exit(ExitCode.BadConnection, SILENCE);
      }
      session.show(statusView(best, painter(session.world)));
      const code = VERDICT_CODES[best.verdict] ?? UNKNOWN_CODE;
      if (code !== 0) throw new Exit(code);
    };
  },
};
