// `etcdutl recover`: flags, plan output and confirmation. server/bootstrap/recover.ts has the
// algorithm.

import { countOf, numberText } from "../../base/english.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { silentLogger } from "../../base/log.ts";
import { printable } from "../../base/printable.ts";
import type { CommandBody } from "../../cli/command.ts";
import { quote } from "../../cli/go-text.ts";
import { directoryFiles } from "../../daemon/backup/directory-files.ts";
import type { File } from "../../io/io.ts";
import { NodeRandom } from "../../io/node-random.ts";
import { toPromise } from "../../io/task.ts";
import { PeerTls } from "../../net/peer/peer-tls.ts";
import { PeerTransport } from "../../net/peer/transport.ts";
import type { ArchiveSource } from "../../server/backup/archive-catalog.ts";
import { isS3Location } from "../../server/backup/backup-store.ts";
import {
  findObstacle,
  type ProbedMember,
  probeMembers,
} from "../../server/bootstrap/quorum-probe.ts";
import {
  Recovery,
  type RecoveryOptions,
  type RecoveryPlan,
} from "../../server/bootstrap/recover.ts";
import { KEY_DOUBTS } from "../../server/salvage/report.ts";
import { localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName } from "../../wire/health-report.ts";
import { confirm } from "../common/confirm.ts";
import { badArguments, Exit, ExitCode } from "../common/exit.ts";
import { asOwner } from "./as-owner.ts";
import { decompressIfNeeded } from "./decompress.ts";
import { RecoveryProgress } from "./recovery-progress.ts";
import { requireFlags, type UtlSession } from "./utl-session.ts";

/** The value that Kubernetes recommends for a restore. It covers 11 days at 1,000 writes/s. */
const DEFAULT_BUMP = 1_000_000_000n;
/** Keeps revisions far below 2^53, up to which they are exact. */
const MAX_BUMP = 10n ** 14n;

/** Of each list in the report, the terminal shows this many lines. */
const MAX_SHOWN_LINES = 10;

export const recoverCommand: CommandBody<UtlSession> = {
  long: `Turns a stopped member into a new single-member cluster, after its files were damaged or a
majority has failed. It works on the files of Quorate and of etcd 3.5 to 3.7, and both can start on
the result. See "etcdctl runbook member-does-not-start" and "etcdctl runbook quorum-loss".

Fence any other members first. The command shows what it can recover and what may be lost, asks for
confirmation, and refuses if it can reach a quorum. It keeps a copy of the old data, and can be
interrupted and repeated. Afterward, start the member with its usual flags.`,
  validate: requireFlags("data-dir"),
  prepare(flags) {
    const dataDir = flags.string("data-dir", "", "data directory of the stopped member");
    const walDir = flags.string("wal-dir", "", "the member's --wal-dir, if it has one");
    const bump = flags.unsigned(
      "bump-revision",
      DEFAULT_BUMP,
      "amount to add to the revision, which is then marked as compacted (0 does neither)",
    );
    const ignoreUnknown = flags.boolean(
      "ignore-unknown-members",
      false,
      "continue although another member's peer port accepts connections without identifying itself",
    );
    const snapshotPath = flags.string(
      "snapshot",
      "",
      "an earlier snapshot of this cluster, to fill in what the database has lost",
    );
    const name = flags.string("name", "", "the member's name, if its WAL is lost");
    const disableAuth = flags.boolean(
      "disable-auth",
      false,
      "turn authentication off, if the root user is lost",
    );
    const yes = flags.boolean("yes", false, "do not ask for confirmation");
    return async (session, args) => {
      if (args.length > 0) throw badArguments("recover command accepts no arguments");
      if (bump.value > MAX_BUMP) throw badArguments(`--bump-revision must not exceed ${MAX_BUMP}`);
      const snapshot = await openSnapshot(session, snapshotPath.value);
      const options = {
        snapshot,
        name: name.value || undefined,
        disablesAuth: disableAuth.value,
        dataDir: dataDir.value,
        walDir: walDir.value === "" ? undefined : walDir.value,
        bumpRevision: Number(bump.value),
        ignoresUnknown: ignoreUnknown.value,
        isConfirmed: yes.value,
      };
      await asOwner(options, (paths) => recover(session, { ...options, ...paths })).finally(() =>
        snapshot?.close(),
      );
    };
  },
};

/** Runs before root is dropped, because the member's user often cannot read the backups. */
async function openSnapshot({ deps }: UtlSession, path: string): Promise<File | undefined> {
  if (path === "") return undefined;
  return (await decompressIfNeeded(deps.disk, path)) ?? deps.disk.open(path, { mode: "read" });
}

/**
 * Rejects S3, because the member does not record its S3 settings. The operator's credentials are no
 * substitute, because the location comes from a file that the service user can write.
 */
function openLocation(location: string): ArchiveSource {
  if (isS3Location(location))
    throw new Error("the bucket's endpoint and credentials are not known");
  return directoryFiles(location);
}

interface CommandOptions extends RecoveryOptions {
  readonly ignoresUnknown: boolean;
  readonly isConfirmed: boolean;
}

async function recover(session: UtlSession, options: CommandOptions): Promise<void> {
  const { console, clock, disk } = session.deps;
  const progress = new RecoveryProgress(session.deps);
  const onProgress = progress.update.bind(progress);
  const endProgress = (): void => progress.end();
  const recovery = new Recovery(
    { disk, clock, random: new NodeRandom(), onProgress, openLocation },
    options,
  );
  try {
    const plan = await toPromise(recovery.plan()).finally(endProgress);
    if (plan.isRepeat) console.err("This member has already been recovered.\n");
    else {
      const probed = await probe(session, options, plan);
      console.err(membersText(probed));
      const obstacle = findObstacle(plan, probed, options);
      if (obstacle !== undefined) throw new Exit(ExitCode.Error, obstacle);
      showReport(session, options, plan);
      console.err(planText(plan, options));
      if (!options.isConfirmed) await confirm(console);
    }
    await toPromise(recovery.run()).finally(endProgress);
    const name = printable(displayName(plan.self));
    session.print(
      `Recovered ${name} at revision ${plan.newRevision}. Start it with its usual flags.\n`,
    );
  } finally {
    recovery.close();
  }
}

async function probe(
  session: UtlSession,
  options: RecoveryOptions,
  plan: RecoveryPlan,
): Promise<ProbedMember[]> {
  const tls = loadPeerTls(session, options);
  const { clock } = session.deps;
  const network = new PeerTransport({ clock, log: silentLogger, listeners: [], tls });
  try {
    return await toPromise(probeMembers(network, plan));
  } finally {
    network.close();
  }
}

/** Returns undefined if the certificates are not known, for example because etcd ran the member. */
function loadPeerTls({ deps }: UtlSession, options: RecoveryOptions): PeerTls | undefined {
  const files = localRecordsOf(deps.disk, options).read(Records.peerTls);
  if (files === undefined) return undefined;
  try {
    const tlsOptions = { ...files, skipClientSanVerification: false };
    return new PeerTls(tlsOptions, { clock: deps.clock, log: silentLogger });
  } catch (error) {
    deps.console.err(`Cannot use the member's peer certificate: ${(error as Error).message}\n`);
    return undefined;
  }
}

const STATE_TEXTS: Readonly<Record<ProbedMember["state"], string>> = {
  quorum: "is running and has a quorum",
  "no quorum": "is running without a quorum, and may have newer data than this member",
  unknown: "seems to be running, but its state is unknown",
  unavailable: "is unavailable from this host",
};

function membersText(probed: readonly ProbedMember[]): string {
  const lines = probed.map(({ member, state, error }) => {
    const name = `${displayName(member)} (${member.isLearner ? "learner" : "voter"})`;
    const text = member.peerUrls.length === 0 ? "cannot be probed" : STATE_TEXTS[state];
    return `  ${printable(`${name} ${text}${error && `: ${error}`}`)}\n`;
  });
  return lines.length === 0 ? "" : `Other members:\n${lines.join("")}`;
}

function reportText({ diagnosis, report, revision }: RecoveryPlan, maxLines: number): string {
  const list = (title: string, items: readonly string[]): string[] => {
    const more = items.length > maxLines ? [`and ${numberText(items.length - maxLines)} more`] : [];
    const shown = [...items.slice(0, maxLines), ...more].map((item) => `  ${item}`);
    return items.length === 0 ? [] : [title, ...shown];
  };
  const state = `every write up to revision ${revision} (entry ${report.index}), where this member's files end`;
  const verdicts = {
    exact: `EXACT. It has ${state}.`,
    unverified: `NO LOSS FOUND, but not provably exact. It appears to have ${state}.`,
    inexact: "INEXACT. Acknowledged writes may be lost.",
  };
  const gaps = report.gaps.map(({ from, to }) =>
    to === Infinity
      ? `${from} and later, if there were any`
      : from === to
        ? `${from}`
        : `${from} to ${to}`,
  );
  const lines = [
    ...list("Damage:", diagnosis.action === "start" ? [] : [diagnosis.problem]),
    ...list("Sources:", report.sources),
    `Result: ${verdicts[report.verdict]}`,
    ...list(
      "Revisions that are not accounted for. Keys that they changed may be stale, missing or resurrected:",
      gaps,
    ),
    ...Object.entries(KEY_DOUBTS).flatMap(([kind, meaning]) => {
      const keys = [...report.keys]
        .filter(([, doubt]) => doubt === kind)
        .map(([key]) => key)
        .sort();
      return list(
        `${countOf(keys.length, "key")} ${meaning}:`,
        keys.map((key) => quote(latin1Bytes(key))),
      );
    }),
    ...report.notes,
  ];
  return `${lines.map(printable).join("\n")}\n`;
}

/** An inexact report is also saved, before the confirmation, so that it can be read first. */
function showReport({ deps }: UtlSession, options: RecoveryOptions, plan: RecoveryPlan): void {
  const [shown, full] = [reportText(plan, MAX_SHOWN_LINES), reportText(plan, Infinity)];
  deps.console.err(shown);
  const path = `${memberPaths(options).member}/recovery-report.txt`;
  deps.disk.remove(path);
  if (plan.report.verdict !== "inexact") return;
  const file = deps.disk.open(path, { mode: "create" });
  try {
    file.writeBlocking(Buffer.from(full), 0);
    file.syncBlocking();
  } finally {
    file.close();
  }
  if (shown !== full) deps.console.err(`The complete lists are in ${path}.\n`);
}

/** Says nothing about a cluster without users, such as most of those under Kubernetes. */
function authLines(plan: RecoveryPlan, { disablesAuth }: RecoveryOptions): string[] {
  if (plan.isAuthEnabled) return ["Authentication stays enabled."];
  if (disablesAuth) return ["Authentication will be disabled, so every client has full access."];
  if (!plan.hasUsers) return [];
  return [
    'The data has users, but authentication is disabled. If it was enabled, run "etcdctl auth enable".',
  ];
}

function planText(plan: RecoveryPlan, options: RecoveryOptions): string {
  const { self, revision, newRevision, alarms, oldDataPath } = plan;
  const name = printable(displayName(self));
  const clusterWarnings = [
    `Writes after revision ${revision} are lost, if the cluster has accepted any.`,
    self.isLearner
      ? `${name} is a learner, so it can lack acknowledged writes even if it was connected.`
      : `${name} can lack the last acknowledged writes, and all since it was last connected.`,
    "Members that this host cannot reach may still be serving clients. Continue only if they are fenced.",
  ];
  const lines = [
    "Plan:",
    `  1. Copy the current data to ${oldDataPath}.`,
    plan.others.length === 0
      ? "  2. Replace the database with this result, and start a new WAL."
      : `  2. Make ${name} the only member and a voter. Remove all other members permanently.`,
    newRevision > revision
      ? `  3. Raise the revision from ${revision} to ${newRevision} and compact the history, so that clients list again.`
      : `  3. Continue at revision ${revision}. Clients that have seen a later one will miss changes without an error.`,
    ...plan.doubts.map(printable),
    ...authLines(plan, options),
    "Leases restart with their full TTL.",
    ...alarms.map(({ alarm }) =>
      alarm === AlarmType.CORRUPT
        ? "The CORRUPT alarm stays active. This member's data may be wrong; prefer another member or a backup."
        : "The NOSPACE alarm stays active.",
    ),
    ...(plan.others.length === 0 ? [] : clusterWarnings),
  ];
  return `${lines.join("\n")}\n`;
}
