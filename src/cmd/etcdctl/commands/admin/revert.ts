// `etcdctl revert`: flags, plan output and confirmation. client/revert.ts has the algorithm, and
// revert-target.ts finds the old keys.

import { bytesOf } from "../../../../base/byte-text.ts";
import { countOf } from "../../../../base/english.ts";
import { latin1 } from "../../../../base/latin1.ts";
import type { CommandBody } from "../../../../cli/command.ts";
import { quote } from "../../../../cli/go-text.ts";
import { isCompacted } from "../../../../client/history.ts";
import { missedCount } from "../../../../client/key-report.ts";
import {
  compactedText,
  isAction,
  type KeyVersion,
  planSections,
  REVERT_ACTIONS,
  Revert,
  type RevertOptions,
  type RevertStore,
  resultText,
  skipSections,
  writeCount,
} from "../../../../client/revert.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { Lease } from "../../../../client/rpc/lease.ts";
import { CheckedKv } from "../../../../client/rpc/response-checks.ts";
import type { KeyValue } from "../../../../wire/generated/messages/kv.ts";
import { confirm } from "../../../common/confirm.ts";
import { badArguments, Exit, ExitCode } from "../../../common/exit.ts";
import { render } from "../../../common/printers.ts";
import { ProgressLine } from "../../../common/progress-line.ts";
import { PAST_TIME_HELP, parseTimeArgument } from "../../../common/time-argument.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import {
  prefixRange,
  printText,
  readInChunks,
  reportJson,
  sectionsText,
  sendGuardedWrites,
} from "./bulk-keys.ts";
import { useOneCluster } from "./one-cluster.ts";
import {
  type Keyspace,
  type RevertTarget,
  type TargetRequest,
  withTarget,
} from "./revert-target.ts";

interface RevertRequest extends Omit<RevertOptions, "prefix">, TargetRequest {
  readonly prefix: Uint8Array;
  /** Empty to select all keys under the prefix. */
  readonly namespace: string;
  readonly dryRun: boolean;
  readonly yes: boolean;
}

/** Where the API server stores Services, under its --etcd-prefix. */
const SERVICES_PATH = "/services/specs/";
/** The API server records allocated ports in one key outside all namespaces. */
const NODE_PORT_WARNING =
  "Warning: the NodePorts of reverted Services stay unreserved for a few minutes, until the API " +
  "server repairs its allocations. Do not create Services meanwhile, or they may get the same ports.";

async function runRevert(session: CtlSession, request: RevertRequest): Promise<void> {
  const { prefix, namespace } = request;
  const { callOptions } = session;
  if ("unixMs" in request.point) printText(session, request.point.explanation);
  await useOneCluster(session);
  // Disable the client's failure log. The server is expected to reject some batches of writes,
  // which `Revert` then splits and retries, so the log would only be noise.
  const config = { ...(await session.config()), onFailure() {} };
  const client = await session.openClient(config, /* loggerName */ "");
  const kv = new CheckedKv(client);
  const leases = new Lease(client);
  const isSelected = namespace === "" ? undefined : namespaceFilter(latin1(prefix), namespace);
  const keyspace = { ...(await openKeyspace(session, kv, prefix)), isSelected };
  await withTarget(session, { keyspace, request }, (target) => {
    const { baseRevision } = keyspace;
    let hasWrittenService = false;
    const store: RevertStore = {
      readTarget: () => keyVersions(target.read()),
      targetChecksum: target.checksum,
      readBase: () => keyVersions(keyspace.read(baseRevision)),
      // A TTL of -1 means that the lease does not exist.
      leaseExists: async (id) => (await leases.leaseTimeToLive({ id }, callOptions)).ttl !== -1,
      write: async (writes) => {
        const succeeded = await sendGuardedWrites(session, kv, writes);
        hasWrittenService ||= writes.some(({ key, put }) => put && key.includes(SERVICES_PATH));
        return succeeded;
      },
    };
    const revert = new Revert(store, { ...request, prefix: latin1(prefix), isSelected });
    return planAndApply(session, revert, {
      request,
      target,
      baseRevision,
      hasWrittenService: () => hasWrittenService,
    });
  });
}

/** @throws Exit */
async function planAndApply(
  session: CtlSession,
  revert: Revert,
  context: {
    request: RevertRequest;
    target: RevertTarget;
    baseRevision: number;
    hasWrittenService: () => boolean;
  },
): Promise<void> {
  const { request, target, baseRevision } = context;
  const { prefix, namespace } = request;
  const isJson = session.style().format === "json";
  const print = (text: string): void => printText(session, text);
  const scope = namespace === "" ? "the keys" : `the Kubernetes namespace ${namespace}`;
  print(
    `Reverting ${scope} under ${quote(prefix)} from revision ${baseRevision} to ` +
      `revision ${target.revision}, read from ${target.source}.`,
  );
  const plan = await revert.plan().catch((error: unknown) => {
    throw new Exit(ExitCode.Error, `cannot plan the revert: ${errorText(error)}`);
  });
  print(sectionsText(planSections(plan)));
  if (plan.leaseExpired.count > 0 && !request.detachExpiredLeases) {
    print("To restore deleted keys without their expired leases, pass --detach-expired-leases.");
  }
  if (plan.delete.count > 0) print("To keep the new keys, pass --only=restore,overwrite.");
  const printJson = (result: string): void => {
    if (!isJson) return;
    const revisions = { baseRevision, targetRevision: target.revision };
    const reports = { plan: reportJson(plan), applied: reportJson(revert.result) };
    session.print(`${JSON.stringify({ result, ...revisions, ...reports })}\n`);
  };

  const total = writeCount(plan);
  if (total === 0 || request.dryRun) {
    print(total === 0 ? "There is nothing to revert." : "Dry run: nothing was changed.");
    printJson(total === 0 ? "no-changes" : "dry-run");
    return;
  }
  if (!request.yes) await confirm(session.console);
  const progress = new ProgressLine(session.console, session.deps.nowMs);
  const failureText = await revert
    .apply((doneCount) => progress.update(doneCount, total, countOf(doneCount, "key")))
    .then(() => undefined, errorText);
  progress.end();
  const { result } = revert;
  // The plan is still on the screen, with the keys that were expected to be skipped.
  const skipped = skipSections(result).filter(
    ({ outcome }) => result[outcome].count > plan[outcome].count,
  );
  if (skipped.length > 0) print(sectionsText(skipped));
  print(resultText(result));
  if (context.hasWrittenService()) print(NODE_PORT_WARNING);
  const missed = missedCount(result);
  printJson(failureText === undefined && missed === 0 ? "reverted" : "incomplete");
  // Suggest --to-revision, because a relative --to-time such as 10m would select a later revision
  // on the next run.
  const again = `run the command again with --to-revision=${target.revision}`;
  if (failureText !== undefined) {
    const advice = isCompacted({ message: failureText })
      ? compactedText(target.revision)
      : `It is safe to ${again}.`;
    throw new Exit(ExitCode.Error, `the revert is incomplete: ${failureText}. ${advice}`);
  }
  if (missed > 0) {
    const problem = `${countOf(missed, "key")} could not be reverted`;
    throw new Exit(ExitCode.Error, `${problem}. To see a new plan, ${again}.`);
  }
}

/**
 * Returns a reader for the keys under `prefix`, and records the current revision as `baseRevision`.
 * The plan compares that revision with the target. Reads are streamed, which bounds the memory of
 * client and member.
 */
async function openKeyspace(
  session: CtlSession,
  kv: CheckedKv,
  prefix: Uint8Array,
): Promise<Omit<Keyspace, "isSelected">> {
  const range = prefixRange(prefix);
  // Fails if the range cannot be read at `revision`. 0 means the current revision. A single key
  // would not show that, because a quiet key stays readable below an automatic compaction.
  const probe = (revision: number) =>
    kv.range({ ...range, revision, countOnly: true }, session.longRunningOptions);
  return {
    range,
    baseRevision: (await probe(0)).header.revision,
    probe,
    async *read(revision) {
      const chunks = readInChunks(session, kv, { ...range, revision });
      for await (const { kvs } of chunks) yield* kvs;
    },
  };
}

async function* keyVersions(
  kvs: AsyncIterable<KeyValue> | Iterable<KeyValue>,
): AsyncGenerator<KeyVersion> {
  for await (const { key, value, lease, modRevision } of kvs) {
    yield { key: latin1(key), value: latin1(value), lease, modRevision };
  }
}

/**
 * Returns a predicate that selects the keys of a Kubernetes namespace. Under the API server's
 * --etcd-prefix, they have these forms:
 *
 *   namespaces/NAMESPACE
 *   RESOURCE/NAMESPACE/NAME          built-in resources
 *   GROUP/RESOURCE/NAMESPACE/NAME    custom resources, and services/specs and services/endpoints
 *
 * The key of a cluster-scoped custom resource, GROUP/RESOURCE/NAME, looks like the second form. It
 * is excluded because a group always contains a dot and a resource does not.
 */
function namespaceFilter(prefix: string, namespace: string): (key: string) => boolean {
  const pattern = new RegExp(`^(namespaces/${namespace}|([^/.]+|[^/]+/[^/]+)/${namespace}/[^/]+)$`);
  // Without the slash, "/registry" would also select another API server's "/registry-staging".
  const root = prefix.endsWith("/") ? prefix : `${prefix}/`;
  return (key) => key.startsWith(root) && pattern.test(key.slice(root.length));
}

export const revertCommand: CommandBody<CtlSession> = {
  long: `Reverts the keys under a prefix to an earlier time or revision, without downtime. It shows its plan,
asks for confirmation, and writes the old values back as new revisions. The action for each key
depends on what has happened to the key since the target time or revision:

  restore     recreates a key that has been deleted
  overwrite   puts back the old value of a key that has changed
  delete      deletes a key that has been created

If another client changes a key after the plan was made, the key keeps that client's value. The
command lists such keys and exits with status 1. A key that a full prefix quota rejects is skipped
and listed too.

A key that has a lease is left alone and listed, because its owner may hold a lock. The keys of
former lock holders are not restored. Any other key that had a lease is attached to that lease
again, or skipped if the lease no longer exists.

Members know only approximately when a revision was made. If the keys changed close to --to-time,
the command looks up the exact revision in the continuous backup. If that is not possible, it lists
the candidates for --to-revision and changes nothing.

The old values come from the cluster. If the target revision has been compacted, they come from
continuous backup (--backup-continuous) instead. The command gets the backup location from the
members, and asks before it reads from there, even with --yes. In a script, pass --backup-dir.

The old values are verified before anything is written. A Quorate member does this by reading its
whole database. etcd has no checksums, so without a Quorate member, --endpoints must name two members.

The revert is not atomic. If it fails halfway, it is safe to repeat with the same --to-revision.
It requires permission to read and write the prefix.`,
  example: `  # show what has changed in the last 10 minutes
  etcdctl revert /shop/ --to-time 10m --dry-run

  # bring back deleted keys, and keep all other writes
  etcdctl revert /shop/ --to-revision 4711 --only restore

  # undo "kubectl delete namespace shop"
  etcdctl revert /registry/ --kubernetes-namespace shop --to-time "2026-01-31 13:05"`,
  prepare(flags) {
    const toTime = flags.string("to-time", "", `time to revert to: ${PAST_TIME_HELP}`);
    const toRevision = flags.unsigned("to-revision", 0n, "revision to revert to");
    const only = flags.strings("only", REVERT_ACTIONS, "actions to perform");
    const namespace = flags.string(
      "kubernetes-namespace",
      "",
      "revert only this namespace and its objects; the prefix must be the API server's --etcd-prefix",
    );
    const detach = flags.boolean(
      "detach-expired-leases",
      false,
      "if a deleted key's lease has expired, restore the key without a lease",
    );
    const backupDir = flags.string(
      "backup-dir",
      "",
      "read the old values from this directory or s3:// URL instead of the cluster",
    );
    const timeline = flags.string(
      "timeline",
      "",
      'ID of the timeline to read from --backup-dir (default: the current timeline). Each cluster restore starts a new timeline. "etcdutl backup list" shows the IDs',
    );
    const identityFiles = flags.strings(
      "age-identity",
      [],
      "private key files, in the format of the age tool, for decrypting backups",
    );
    const limit = flags.unsigned("limit", 20n, "number of keys to list per action; 0 lists all");
    const dryRun = flags.boolean("dry-run", false, "show the plan and exit");
    const yes = flags.boolean("yes", false, "do not ask for confirmation");
    return async (session, args) => {
      if (args.length !== 1) {
        const hint =
          args.length > 1 && toTime.changed ? "; quote a time that contains a space" : "";
        throw badArguments(`revert command needs one argument as the prefix${hint}`);
      }
      if (toTime.changed === toRevision.changed) {
        throw badArguments("give either --to-time or --to-revision");
      }
      if (toRevision.changed && toRevision.value === 0n) {
        throw badArguments("--to-revision must be positive");
      }
      if (timeline.changed && backupDir.value === "") {
        throw badArguments("--timeline requires --backup-dir");
      }
      const actions = only.value.filter(isAction);
      if (actions.length === 0 || actions.length < only.value.length) {
        throw badArguments(`--only must list one or more of ${REVERT_ACTIONS.join(", ")}`);
      }
      // An empty name, as from an unset shell variable, must not select the whole cluster.
      if (namespace.changed && !/^[a-z0-9-]+$/.test(namespace.value)) {
        throw badArguments(`${quote(namespace.value)} is not a valid namespace name`);
      }
      const silent = (): string[] => [];
      // Reject an unsupported --write-out before anything is changed.
      render({ simple: silent, json: silent }, session.style());
      await runRevert(session, {
        prefix: bytesOf(args[0]!),
        namespace: namespace.value,
        point: toTime.changed
          ? parseTimeArgument(toTime.value, Date.now())
          : { revision: Number(toRevision.value) },
        backupDir: backupDir.value,
        timeline: timeline.value,
        identityFiles: identityFiles.value,
        actions,
        detachExpiredLeases: detach.value,
        maxListedKeys: Number(limit.value) || Number.POSITIVE_INFINITY,
        dryRun: dryRun.value,
        yes: yes.value,
      });
    };
  },
};
