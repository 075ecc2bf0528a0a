import { bytesOf } from "../../../base/byte-text.ts";
import type { CommandBody } from "../../../cli/command.ts";
import type { CallEngine } from "../../../client/rpc/call-engine.ts";
import { Candidate, observeElection } from "../../../client/rpc/candidate.ts";
import { errorText } from "../../../client/rpc/error-text.ts";
import { Kv } from "../../../client/rpc/kv.ts";
import { Session as LeaseSession, SESSION_TTL_SECONDS } from "../../../client/rpc/session.ts";
import { CONTEXT_CANCELED } from "../../../net/grpc/client-errors.ts";
import { newRangeResponse } from "../../../wire/generated/messages/rpc-kv.ts";
import { badArguments, Exit, ExitCode } from "../../common/exit.ts";
import { type CtlSession, logLine } from "../session/ctl-session.ts";
import { rangeView } from "./kv.ts";

const TTL_SECONDS = 10n;

async function runLocked(
  session: CtlSession,
  ownership: Ownership,
  program: readonly string[],
): Promise<void> {
  const { runProgram } = await import("./watch.ts");
  const result = await runProgram(program, {
    ...session.deps.environment,
    ETCD_LOCK_KEY: Buffer.from(ownership.candidate.key).toString(),
    ETCD_LOCK_REV: String(ownership.candidate.header?.revision),
  });
  await ownership.candidate.leave();
  // The lock is released already, so the lease can be left to expire.
  ownership.lease.orphan();
  if (result.error !== "") throw new Exit(result.code, result.error);
}

export const lockCommand: CommandBody<CtlSession> = {
  long: `Acquires a named lock and holds it until the given command exits. If no command is given, the lock
is held until etcdctl is interrupted.

The command receives the lock's key and revision in ETCD_LOCK_KEY and ETCD_LOCK_REV. etcdctl exits
with the command's exit code.`,
  prepare(flags) {
    const ttl = flags.integer("ttl", TTL_SECONDS, "TTL of the lock's session in seconds");
    return async (session, args) => {
      const [name, ...program] = args;
      if (name === undefined) {
        throw badArguments("lock takes a lock name argument and an optional command to execute");
      }
      const ttlSeconds = sessionTtl(session, ttl.value);
      const value = new Uint8Array(0);
      const ownership = await acquire(session, { name, value, ttlSeconds });
      if (program.length > 0) await runLocked(session, ownership, program);
      else await holdUntilInterrupted(session, ownership);
    };
  },
};

/** Prints every change of the leader or its proposal until interrupted. */
async function observe(session: CtlSession, name: string): Promise<void> {
  const controller = new AbortController();
  const { signal } = controller;
  const interrupted = session.deps.interrupted();
  void interrupted.then(() => controller.abort());
  const engine = await connect(session, interrupted);
  for await (const { header, kv } of observeElection({ engine }, bytesOf(name), { signal })) {
    session.show(rangeView({ ...newRangeResponse(), header, kvs: [kv] }));
  }
}

export const electCommand: CommandBody<CtlSession> = {
  long: `Campaigns in an election with the given proposal and, once elected, stays the leader until
interrupted. With -l, only prints the leader as it changes.`,
  prepare(flags) {
    const listen = flags.boolean("listen", false, "observe leader changes without campaigning", {
      short: "l",
    });
    return async (session, args) => {
      const [name, proposal] = args;
      if (name === undefined || args.length > 2) {
        throw badArguments(
          "elect takes one election name argument and an optional proposal argument",
        );
      }
      if (listen.value && proposal !== undefined) {
        throw badArguments("proposal given but -l is set");
      }
      if (!listen.value && proposal === undefined) {
        throw badArguments("no proposal argument but -l not set");
      }
      if (proposal === undefined) return observe(session, name);
      const value = bytesOf(proposal);
      const options = { name, value, ttlSeconds: SESSION_TTL_SECONDS };
      await holdUntilInterrupted(session, await acquire(session, options));
    };
  },
};

// The code below is shared by `lock` and `elect`. Both wait in a queue for ownership of a name, and
// give up the ownership when the process is interrupted.

interface Ownership {
  readonly candidate: Candidate;
  /** The lease that keeps the candidate's key alive (etcd: concurrency.Session). */
  readonly lease: LeaseSession;
  /** Resolves when an OS signal interrupts the process. */
  readonly interrupted: Promise<void>;
}

/**
 * Returns the requested TTL if it is positive. Otherwise logs a warning and returns the default.
 */
function sessionTtl(session: CtlSession, seconds: bigint): number {
  if (seconds > 0n) return Number(seconds);
  const message = "WithTTL(): TTL should be > 0, preserving current TTL";
  const fields = { "current-session-ttl": SESSION_TTL_SECONDS };
  session.console.err(logLine("warn", "etcd-client", "etcdctl/lock.ts", message, fields));
  return SESSION_TTL_SECONDS;
}

/**
 * Connects to the cluster.
 * @throws Exit if a signal arrives while connecting, at which point there is nothing to clean up
 */
async function connect(session: CtlSession, interrupted: Promise<void>): Promise<CallEngine> {
  const canceled = interrupted.then(() => {
    throw new Exit(ExitCode.Error, CONTEXT_CANCELED.message);
  });
  return Promise.race([session.client(), canceled]);
}

/** Connects and blocks until we own the lock or win the election. @throws Exit if interrupted */
async function acquire(
  session: CtlSession,
  options: { name: string; value: Uint8Array; ttlSeconds: number },
): Promise<Ownership> {
  const interrupted = session.deps.interrupted();
  const controller = new AbortController();
  const { signal } = controller;
  void interrupted.then(() => controller.abort());
  const engine = await connect(session, interrupted);
  let lease: LeaseSession | undefined;
  try {
    const { ttlSeconds } = options;
    lease = await LeaseSession.open({ engine }, { ttlSeconds, call: { signal } });
    const candidate = new Candidate(lease, bytesOf(options.name));
    await candidate.enter(options.value, { signal });
    return { candidate, lease, interrupted };
  } catch (error) {
    await lease?.close().catch(() => {});
    throw new Exit(ExitCode.Error, errorText(error));
  }
}

/** Prints the owner's key and holds it until interrupted. @throws Exit if the lease expires */
async function holdUntilInterrupted(session: CtlSession, ownership: Ownership): Promise<void> {
  const { engine } = ownership.lease;
  session.show(
    rangeView(await new Kv(engine).range({ key: ownership.candidate.key }, session.callOptions)),
  );
  const lost = ownership.lease.lost.then(() => true);
  if (await Promise.race([lost, ownership.interrupted.then(() => false)])) {
    throw new Exit(ExitCode.Error, "session expired");
  }
  await ownership.candidate.leave();
  ownership.lease.orphan();
}
