// `etcdutl recover`: flags, plan output and confirmation. server/bootstrap/recover.ts has the
// algorithm.

import { silentLogger } from "../../base/log.ts";
import { printable } from "../../base/printable.ts";
import type { CommandBody } from "../../cli/command.ts";
import { NodeRandom } from "../../io/node-random.ts";
import { toPromise } from "../../io/task.ts";
import { PeerTls } from "../../net/peer/peer-tls.ts";
import { PeerTransport } from "../../net/peer/transport.ts";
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
import { localRecordsOf } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName } from "../../wire/health-report.ts";
import { confirm } from "../common/confirm.ts";
import { badArguments, Exit, ExitCode } from "../common/exit.ts";
import { asOwner } from "./as-owner.ts";
import { requireFlags, type UtlSession } from "./utl-session.ts";

/** The value that Kubernetes recommends for a restore. It covers 11 days at 1,000 writes/s. */
const DEFAULT_BUMP = 1_000_000_000n;
/** Keeps revisions far below 2^53, up to which they are exact. */
const MAX_BUMP = 10n ** 14n;

export const recoverCommand: CommandBody<UtlSession> = {
  long: `Turns a stopped voter or learner into a new single-member cluster, after a majority has failed.

Fence the other members first; see "etcdctl runbook quorum-loss". Writes that this member has not
received are lost. The command shows its plan and asks for confirmation, and refuses if it can reach
a quorum. It keeps a copy of the old data, and can be interrupted and repeated. Afterward, start the
member with its usual flags.`,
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
    const yes = flags.boolean("yes", false, "do not ask for confirmation");
    return async (session, args) => {
      if (args.length > 0) throw badArguments("recover command accepts no arguments");
      if (bump.value > MAX_BUMP) throw badArguments(`--bump-revision must not exceed ${MAX_BUMP}`);
      const options = {
        dataDir: dataDir.value,
        walDir: walDir.value === "" ? undefined : walDir.value,
        bumpRevision: Number(bump.value),
        ignoresUnknown: ignoreUnknown.value,
        isConfirmed: yes.value,
      };
      await asOwner(options, (paths) => recover(session, { ...options, ...paths }));
    };
  },
};

interface CommandOptions extends RecoveryOptions {
  readonly ignoresUnknown: boolean;
  readonly isConfirmed: boolean;
}

async function recover(session: UtlSession, options: CommandOptions): Promise<void> {
  const { console, clock, disk } = session.deps;
  const recovery = new Recovery({ disk, clock, random: new NodeRandom() }, options);
  try {
    const plan = await recovery.plan();
    if (plan.isRepeat) console.err("This member has already been recovered.\n");
    else {
      const probed = await probe(session, options, plan);
      console.err(membersText(probed));
      const obstacle = findObstacle(plan, probed, options);
      if (obstacle !== undefined) throw new Exit(ExitCode.Error, obstacle);
      console.err(planText(plan));
      if (!options.isConfirmed) await confirm(console);
    }
    await recovery.run();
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
    return `  ${printable(`${name} ${STATE_TEXTS[state]}${error && `: ${error}`}`)}\n`;
  });
  return lines.length === 0 ? "" : `Other members:\n${lines.join("")}`;
}

function planText(plan: RecoveryPlan): string {
  const { self, revision, newRevision, alarms, oldDataPath } = plan;
  const name = printable(displayName(self));
  const lines = [
    "Plan:",
    `  1. Copy the current data to ${oldDataPath}.`,
    `  2. Make ${name} the only member and a voter. Remove all other members permanently.`,
    newRevision > revision
      ? `  3. Raise the revision from ${revision} to ${newRevision} and compact the history, so that clients list again.`
      : `  3. Continue at revision ${revision}. Clients that have seen a later one will miss changes without an error.`,
    `Writes after revision ${revision} are lost, if the cluster has accepted any.`,
    self.isLearner
      ? `${name} is a learner, so it can lack acknowledged writes even if it was connected.`
      : `${name} can lack the last acknowledged writes, and all since it was last connected.`,
    ...plan.doubts.map(printable),
    "Users are kept, and leases restart with their full TTL.",
    ...alarms.map(({ alarm }) =>
      alarm === AlarmType.CORRUPT
        ? "The CORRUPT alarm stays active. This member's data may be wrong; prefer another member or a backup."
        : "The NOSPACE alarm stays active.",
    ),
    "Members that this host cannot reach may still be serving clients. Continue only if they are fenced.",
  ];
  return `${lines.join("\n")}\n`;
}
