// `etcdutl recover`: flags, plan output and confirmation. salvage/recovery.ts has the algorithm.

import { silentLogger } from "../../base/log.ts";
import { printable, shellWord } from "../../base/printable.ts";
import type { CommandBody } from "../../cli/command.ts";
import { removeQuietly } from "../../io/io.ts";
import { NodeRandom } from "../../io/node-random.ts";
import { toPromise } from "../../io/task.ts";
import { PeerTls } from "../../net/peer/peer-tls.ts";
import { PeerTransport } from "../../net/peer/transport.ts";
import { findObstacle, type ProbedMember, probeMembers } from "../../salvage/quorum-probe.ts";
import {
  Recovery,
  type RecoveryOptions,
  type RecoveryPlan,
  recoverFile,
} from "../../salvage/recovery.ts";
import { hasLosses } from "../../salvage/report.ts";
import { localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName } from "../../wire/health-report.ts";
import { confirm } from "../common/confirm.ts";
import { badArguments, Exit, ExitCode } from "../common/exit.ts";
import { openSnapshot } from "../common/open-snapshot.ts";
import { textView } from "../common/printers.ts";
import { asOwner } from "./as-owner.ts";
import { RecoveryProgress } from "./recovery-progress.ts";
import { reportJson, reportText } from "./recovery-report.ts";
import type { UtlSession } from "./utl-session.ts";

/** Of each list in the report, the terminal shows this many lines. */
const MAX_SHOWN_LINES = 10;

const ALREADY_RECOVERED =
  "This member has already been recovered, so --snapshot and --disable-auth have no effect. To " +
  "recover it differently, first put member.before-recovery-* in place of member.\n";

export const recoverCommand: CommandBody<UtlSession> = {
  long: `Turns a stopped member into a new single-member cluster, after its files were damaged or a
majority has failed. It works on the files of Quorate and of etcd 3.4 to 3.7, and both can start on
the result. See "etcdctl runbook member-does-not-start" and "etcdctl runbook quorum-loss".

Fence any other members first. The command shows what it can recover and what may be lost, asks for
confirmation, and refuses if it can reach a quorum. It uses only the database, the WAL and
--snapshot, keeps a copy of the old data, and can be interrupted and repeated. Afterward, start the
member with its usual flags.

With --snapshot and --output instead of --data-dir, it salvages a lone damaged snapshot or database
file into a new snapshot.`,
  prepare(flags) {
    const dataDir = flags.string("data-dir", "", "data directory of the stopped member");
    const walDir = flags.string("wal-dir", "", "the member's --wal-dir, if it has one");
    const bump = flags.unsigned(
      "bump-revision",
      0n,
      "least amount to add to the revision (default: derived from the time); 0 keeps the revision and the history",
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
    const output = flags.string(
      "output",
      "",
      "write what is left of a damaged --snapshot to this file",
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
      session.checkOutputFormat();
      if (
        output.value === ""
          ? dataDir.value === ""
          : dataDir.value !== "" || snapshotPath.value === ""
      )
        throw badArguments("pass either --data-dir, or --snapshot and --output");
      if (output.value !== "")
        return recoverSnapshot(session, {
          inputPath: snapshotPath.value,
          outputPath: output.value,
          disablesAuth: disableAuth.value,
        });
      // The member's user often cannot read the backups, so open the file before dropping root.
      const snapshot =
        snapshotPath.value === ""
          ? undefined
          : await openSnapshot(session.deps.disk, snapshotPath.value);
      const options = {
        snapshot,
        name: name.value || undefined,
        disablesAuth: disableAuth.value,
        dataDir: dataDir.value,
        walDir: walDir.value === "" ? undefined : walDir.value,
        bumpRevision: bump.changed ? Number(bump.value) : undefined,
        ignoresUnknown: ignoreUnknown.value,
        isConfirmed: yes.value,
      };
      await asOwner(options, (paths) => recover(session, { ...options, ...paths })).finally(() =>
        snapshot?.close(),
      );
    };
  },
};

async function recoverSnapshot(
  session: UtlSession,
  options: Parameters<typeof recoverFile>[1],
): Promise<void> {
  const { inputPath, outputPath } = options;
  session.checkExists(inputPath);
  const { disk } = session.deps;
  if (disk.exists(outputPath)) throw badArguments(`${outputPath} already exists`);
  const decompressedPath = `${outputPath}.decompressed-${crypto.randomUUID()}`;
  const salvage = async () => {
    const input = await openSnapshot(disk, inputPath, decompressedPath);
    input.close();
    const deps = { ...session.deps, random: new NodeRandom() };
    const found = await toPromise(recoverFile(deps, { ...options, inputPath: input.path }));
    const sources = found.sources.map((text) => text.replace(input.path, () => inputPath));
    return { ...found, sources };
  };
  const report = await salvage().finally(() => removeQuietly(disk, decompressedPath));
  const next = `run "etcdutl snapshot restore ${shellWord(outputPath)}"`;
  const data = { path: outputPath, revision: report.revision, report: reportJson(report) };
  session.show(textView(reportText(report, next, Infinity), data));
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
  const recovery = new Recovery({ disk, clock, random: new NodeRandom(), onProgress }, options);
  try {
    const plan = await toPromise(recovery.plan()).finally(endProgress);
    if (plan.isRepeat) console.err(ALREADY_RECOVERED);
    else {
      const probed = await probe(session, options, plan);
      const obstacle = findObstacle(plan, probed, options);
      if (obstacle === undefined) showReport(session, options, plan);
      console.err(membersText(plan, probed));
      if (obstacle !== undefined) throw new Exit(ExitCode.Error, obstacle);
      console.err(planText(plan));
      if (!options.isConfirmed) await confirm(console);
    }
    await toPromise(recovery.run()).finally(endProgress);
    const member = displayName(plan.self);
    const revision = plan.newRevision;
    session.show(
      textView(
        `Recovered ${printable(member)} at revision ${revision}. Start it with its usual flags.\n`,
        { member, revision, report: plan.isRepeat ? undefined : reportJson(plan.report) },
      ),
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

function membersText({ others }: RecoveryPlan, probed: readonly ProbedMember[]): string {
  const lines = probed.map(({ member, state, error }) => {
    const name = others.includes(member)
      ? `${displayName(member)} (${member.isLearner ? "learner" : "voter"})`
      : `${member.peerUrls} (possibly a member)`;
    const text = member.peerUrls.length === 0 ? "cannot be probed" : STATE_TEXTS[state];
    return `  ${printable(`${name} ${text}${error && `: ${error}`}`)}\n`;
  });
  return lines.length === 0 ? "" : `Other members:\n${lines.join("")}`;
}

/** A report with losses is also saved, before the confirmation, so that it can be read first. */
function showReport({ deps }: UtlSession, options: RecoveryOptions, plan: RecoveryPlan): void {
  const next = "confirm the plan below and start the member";
  const shown = reportText(plan.report, next, MAX_SHOWN_LINES);
  const full = reportText(plan.report, next, Infinity);
  deps.console.err(shown);
  const path = `${memberPaths(options).member}/recovery-report.txt`;
  deps.disk.remove(path);
  if (!hasLosses(plan.report) && shown === full) return;
  const file = deps.disk.open(path, { mode: "create" });
  try {
    file.writeBlocking(Buffer.from(full), 0);
    file.syncBlocking();
  } finally {
    file.close();
  }
  if (shown !== full) deps.console.err(`The complete lists are in ${path}.\n`);
}

function planText(plan: RecoveryPlan): string {
  const { self, revision, newRevision, alarms, oldDataPath, diagnosis } = plan;
  const name = printable(displayName(self));
  const clusterWarnings = [
    `Writes after revision ${revision} are lost, if the cluster has accepted any.`,
    self.isLearner
      ? `${name} is a learner, so it can lack acknowledged writes even if it was connected.`
      : `${name} can lack the last acknowledged writes, and all since it was last connected.`,
    "Members that this host cannot reach may still be serving clients. Continue only if they are fenced.",
  ];
  const lines = [
    ...(diagnosis.action === "start" ? [] : [`Damage: ${printable(diagnosis.problem)}`]),
    "",
    "Plan:",
    `  1. Copy the current data to ${oldDataPath}.`,
    plan.others.length === 0
      ? "  2. Replace the database with this result, and start a new WAL."
      : `  2. Make ${name} the only member and a voter. Remove all other members permanently.`,
    newRevision > revision
      ? `  3. Raise the revision from ${revision} to ${newRevision} and compact the history, so that clients list again.`
      : `  3. Continue at revision ${revision}. A watch that has seen a later one misses changes if it resumes after the cluster has reached it again.`,
    ...plan.warnings.map(printable),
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
