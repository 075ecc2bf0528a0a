// Judges the state of a cluster: what is wrong, why, the commands that help, and the page of the
// manual with the rest. This module is pure.
//
//   trouble   act now            as the alerts of deploy/alerts.yml that wake somebody up
//   watch     act within days    as the others

import { spanText } from "../../base/duration-text.ts";
import { idText } from "../../state/members.ts";
import type { MemberHealthInit, TroubleInit } from "../../wire/generated/messages/quorate.ts";
import { type AlarmMember, AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { Limit, Whole } from "./limits.ts";

export interface MemberHealth extends Whole<MemberHealthInit> {
  readonly isLearner: boolean;
  /** undefined if it does not tell. */
  readonly slowness: Slowness | undefined;
}

/** Times that were usual in the last minutes; 0 if unknown. */
export interface Slowness {
  /** The slowest of a hundred writes to the log. */
  readonly logWriteMs: number;
  /** The longest time for which one request held up all others. */
  readonly stepMs: number;
}

export type Trouble = Whole<TroubleInit>;

interface Findings {
  readonly members: readonly MemberHealth[];
  readonly limits: readonly Limit[];
  readonly alarms: readonly AlarmMember[];
  /** -1 without a leader. */
  readonly mayFail: number;
  /** In the last `LEADER_CHANGES_MINUTES`. */
  readonly leaderChanges: number;
}

export const LEADER_CHANGES_MINUTES = 15;
const LEADER_CHANGES_MAX = 3;
const LOG_WRITE_MS_MAX = 100;
const STEP_MS_MAX = 250;

const DAY_MS = 24 * 3600_000;
/** Certificates take time: somebody must sign and distribute them. */
const CERTIFICATE_NOTICE_MS: number = 14 * DAY_MS;
const NOTICE_MS: number = 4 * DAY_MS;
/** A limit that is reached so soon is a matter of now, if it is half used: an import also ends. */
const URGENT_MS: number = DAY_MS;
const URGENT_SHARE = 0.5;
/** From this share on, whatever rises and falls may be full at any time. */
const FULL_SHARE = 0.9;
/** A member that is this far behind does not catch up by itself within a second. */
const LAG_MAX = 10_000;

export function judge(findings: Findings): Trouble[] {
  const all = [
    ...quorumTroubles(findings),
    ...dataTroubles(findings),
    ...spaceTroubles(findings),
    ...memberTroubles(findings),
    ...findings.limits.flatMap(limitTroubles),
    ...slowTroubles(findings),
  ];
  // Array.sort is stable: troubles of the same weight stay in this order.
  return all.sort((a, b) => Number(a.severity !== "trouble") - Number(b.severity !== "trouble"));
}

export function verdictOf(troubles: readonly Trouble[]): "well" | "watch" | "trouble" {
  return (troubles[0]?.severity ?? "well") as "well" | "watch" | "trouble";
}

const COUNTS = ["No", "One", "Two", "Three", "Four"];
const KIND_NAMES: Readonly<Record<string, string>> = { "prefix-quota": "quota of a prefix" };

/** "Well. One more member may fail. Next limit: certificate, in 23 days." */
export function summaryOf(
  about: Pick<Findings, "members" | "limits" | "mayFail"> & {
    readonly verdict: string;
    readonly troubles: readonly Trouble[];
  },
): string {
  const { verdict, troubles, members, limits, mayFail } = about;
  const [first] = troubles;
  const parts = [`${verdict.charAt(0).toUpperCase()}${verdict.slice(1)}.`];
  if (first !== undefined) parts.push(`${first.text}.`);
  if (members.length === 1) parts.push("There is only one member.");
  else if (mayFail >= 0) {
    const isMore = mayFail > 0 || members.some(({ reachable }) => !reachable);
    const who = `${isMore ? "more " : ""}${mayFail > 1 ? "members" : "member"}`;
    parts.push(`${COUNTS[mayFail] ?? mayFail} ${who} may fail.`);
  }
  const next = limits.find(({ reachedInMs }) => reachedInMs > 0);
  if (next !== undefined) {
    const { kind, reachedInMs } = next;
    parts.push(`Next limit: ${KIND_NAMES[kind] ?? kind}, in ${spanText(reachedInMs)}.`);
  }
  return parts.join(" ");
}

function page(name: string): string {
  return `docs/operate/${name}.md`;
}

export function nameOf({ id, name }: { readonly id: bigint; readonly name: string }): string {
  return name === "" ? idText(id) : printable(name);
}

/** Whoever adds a member chooses its name and URLs, and they end up in an operator's terminal. */
function printable(text: string): string {
  return text.replace(/\p{Cc}/gu, "?");
}

/** Returns one word for a shell, so that a copied command runs nothing else. */
function shellWord(text: string): string {
  return /^[\w.:/,@-]+$/.test(text) ? text : `'${printable(text).replaceAll("'", "'\\''")}'`;
}

function namesOf(members: readonly MemberHealth[]): string {
  return members.map(nameOf).join(", ");
}

function hostOf({ peerUrls }: MemberHealth): string {
  const [url = ""] = peerUrls;
  return URL.canParse(url) ? new URL(url).hostname : printable(url);
}

/** Returns how to start the service on the member's machine. */
function startOf(member: MemberHealth): string {
  const host = hostOf(member);
  return `systemctl start etcd  # on ${host === "" ? "" : `${host}, `}member ${nameOf(member)}`;
}

/** Returns how to replace a member by an empty one. */
function replacementOf(member: MemberHealth): string[] {
  const { id, peerUrls, isLearner } = member;
  const urls = shellWord(peerUrls.join(",") || "URL");
  const learner = isLearner ? " --learner" : "";
  return [
    `etcdctl member remove ${idText(id)}`,
    `etcdctl member add ${shellWord(nameOf(member))} --peer-urls ${urls}${learner}`,
  ];
}

function quorumTroubles({ members, mayFail }: Findings): Trouble[] {
  if (mayFail >= 0) return [];
  const voters = members.filter(({ isLearner }) => !isLearner);
  const down = voters.filter(({ reachable }) => !reachable);
  const responding = `${voters.length - down.length} of ${voters.length} voting members respond`;
  return [
    {
      severity: "trouble",
      text: "There is no leader, so nobody can write",
      cause:
        down.length === 0
          ? `${responding}, but they have not elected a leader: wait some seconds, then look at their logs`
          : `${responding}; missing: ${namesOf(down)}`,
      commands: down.map(startOf),
      page: page("lost-majority"),
    },
  ];
}

function dataTroubles({ members, alarms }: Findings): Trouble[] {
  const corrupt = alarms.filter(({ alarm }) => alarm === AlarmType.CORRUPT);
  const isNamed = ({ id }: MemberHealth): boolean =>
    corrupt.some(({ memberID }) => memberID === id);
  const different = members.filter((member) => member.differs || isNamed(member));
  if (different.length === 0 && corrupt.length === 0) return [];
  const refused =
    corrupt.length === 0 ? "" : "; all writes are refused until the alarm is disarmed";
  const isClear = different.length > 0 && different.length <= members.length / 2;
  return [
    {
      severity: "trouble",
      text: isClear
        ? `${namesOf(different)} has other data than the majority`
        : "Members have different data, and no majority agrees",
      cause: `a damaged disk, copied files, or a backup that was restored on one member${refused}`,
      commands: [
        "etcdctl endpoint hashkv --cluster -w table",
        ...(isClear ? different.flatMap(replacementOf) : []),
        "etcdctl alarm disarm  # when the member is replaced",
      ],
      page: page("damaged-member"),
    },
  ];
}

function spaceTroubles({ members, alarms }: Findings): Trouble[] {
  const full = alarms.filter(({ alarm }) => alarm === AlarmType.NOSPACE);
  if (full.length === 0) return [];
  const raised = members.filter(({ id }) => full.some(({ memberID }) => memberID === id));
  return [
    {
      severity: "trouble",
      text: "The quota is full, and writes are refused",
      cause: `the alarm NOSPACE is raised by ${namesOf(raised)}`,
      commands: ["etcdctl du", "etcdctl writers", "etcdctl reclaim  # after you have deleted keys"],
      page: page("no-space"),
    },
  ];
}

function memberTroubles({ members, mayFail }: Findings): Trouble[] {
  const down = members.filter(({ reachable }) => !reachable);
  const behind = members.filter(({ reachable, lag }) => reachable && lag > LAG_MAX);
  return [
    // Without a leader, the missing members are part of that trouble.
    ...(mayFail < 0 ? [] : down).map((member): Trouble => {
      const { seenMsAgo } = member;
      return {
        severity: "watch",
        text: `${nameOf(member)} does not respond`,
        cause:
          seenMsAgo < 0
            ? "it has not since this member started"
            : `it last did ${spanText(seenMsAgo)} ago`,
        commands: [startOf(member), "# if its data are lost:", ...replacementOf(member)],
        page: page("lost-member"),
      };
    }),
    ...behind.map((member): Trouble => {
      return {
        severity: "watch",
        text: `${nameOf(member)} is ${member.lag.toLocaleString("en-US")} log entries behind`,
        cause: "it was away and catches up, or its disk, processor or network is too slow",
        commands: ["etcdctl endpoint status --cluster -w table"],
        page: page("monitoring"),
      };
    }),
  ];
}

function slowTroubles({ members, leaderChanges }: Findings): Trouble[] {
  const troubles: Trouble[] = [];
  const add = (text: string, cause: string, commands: string[], name: string): void => {
    troubles.push({ severity: "watch", text, cause, commands, page: page(name) });
  };
  for (const member of members) {
    const { logWriteMs = 0, stepMs = 0 } = member.slowness ?? {};
    if (logWriteMs > LOG_WRITE_MS_MAX) {
      const text = `The disk of ${nameOf(member)} is slow: writes take ${Math.round(logWriteMs)} ms`;
      const cause = "other programs use it, or it is not made for many small writes";
      add(text, cause, ["iostat -x 1 5"], "monitoring");
    }
    if (stepMs > STEP_MS_MAX) {
      const text = `Single requests hold up all others on ${nameOf(member)}`;
      const cause = `for ${Math.round(stepMs)} ms; the log of the member names them`;
      add(text, cause, ['journalctl -u etcd | grep "long step"', "etcdctl writers"], "wild-client");
    }
  }
  if (leaderChanges > LEADER_CHANGES_MAX) {
    const text = `The leader changed ${leaderChanges} times in the last minutes`;
    const cause = "the network between the members or one of their machines is overloaded";
    add(text, cause, ["etcdctl endpoint status --cluster -w table"], "monitoring");
  }
  return troubles;
}

interface Remedy {
  readonly cause: string;
  readonly commands: readonly string[];
  readonly page: string;
}

const REMEDIES: Readonly<Record<string, Remedy>> = {
  quota: {
    cause: "live data grow",
    commands: ["etcdctl du", "etcdctl writers", "etcdctl forecast"],
    page: "no-space",
  },
  "prefix-quota": {
    cause: "puts below the prefix are refused when it is full",
    commands: ["etcdctl quota list", "etcdctl du"],
    page: "no-space",
  },
  disk: {
    cause: "a member stops when its disk is full",
    commands: ["df -h", "du -sh /var/lib/etcd/*/member/*"],
    page: "no-space",
  },
  memory: {
    cause: "all keys are in memory; when it is full, new keys and leases are refused",
    commands: ["etcdctl du", "etcdctl writers"],
    page: "no-space",
  },
  connections: {
    cause: "a client opens connections and does not close them, or the limit of open files is low",
    commands: ["etcdctl writers"],
    page: "wild-client",
  },
  certificate: {
    cause: "connections fail when it has ended; a new file is used without a restart",
    commands: [],
    page: "certificates",
  },
  backup: {
    cause: "the log of the member tells why the last backup failed",
    commands: ["journalctl -u etcd | grep backup"],
    page: "backup",
  },
};

function limitTroubles({ kind, reachedInMs, used, total, text, unit }: Limit): Trouble[] {
  const noticeMs = kind === "certificate" ? CERTIFICATE_NOTICE_MS : NOTICE_MS;
  const isNear = reachedInMs >= 0 && reachedInMs < noticeMs;
  const isFull = unit !== "seconds" && total > 0 && used >= FULL_SHARE * total;
  const remedy = REMEDIES[kind];
  if (remedy === undefined || !(isNear || isFull)) return [];
  // A full prefix does what its owner wanted, and an old backup does no harm yet.
  const canWait = kind === "prefix-quota" || kind === "backup";
  const isSoon = reachedInMs >= 0 && reachedInMs < URGENT_MS;
  const isUrgent = !canWait && isSoon && used >= URGENT_SHARE * total;
  const { cause, commands } = remedy;
  const severity = isUrgent ? "trouble" : "watch";
  return [{ severity, text, cause, commands, page: page(remedy.page) }];
}
