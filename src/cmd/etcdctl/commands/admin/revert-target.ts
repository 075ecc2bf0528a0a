// Finds the revision that `etcdctl revert` returns to, and a source for the keys at that revision.

import { parseDuration, quote } from "../../../../cli/go-text.ts";
import { precisionText } from "../../../../client/revert.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { Errors } from "../../../../wire/errors.ts";
import type { KeyValue } from "../../../../wire/generated/messages/kv.ts";
import type { RevisionAtResponse } from "../../../../wire/generated/messages/quorate.ts";
import { isError, RpcError } from "../../../../wire/status.ts";
import { badArguments, Exit, ExitCode } from "../../../common/exit.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { endpointClients, queryAll } from "./endpoints.ts";

type RequestedTime = { readonly unixMs: number } | { readonly ageMs: number };
export type RequestedPoint = RequestedTime | { readonly revision: number };

/** The keys under the prefix in the running cluster. */
export interface Keyspace {
  /** The revision that was current when the command started. */
  readonly baseRevision: number;
  /** Rejects if the revision cannot be read. */
  probe(revision: number): Promise<unknown>;
  read(revision: number): AsyncIterable<KeyValue>;
}

interface RevertTarget {
  readonly revision: number;
  /** Completes the phrase "read from". */
  readonly source: string;
  /** How well the revision matches the requested time. Undefined if a revision was requested. */
  readonly precision: string | undefined;
  /** Yields the keys under the prefix in ascending order. May be called repeatedly. */
  read(): AsyncIterable<KeyValue>;
}

/** A timestamp needs a zone, because the host's zone is often not the user's. */
export function parseTime(text: string): RequestedTime {
  const unixMs = /^\d{4}-\d\d-\d\dT.+(Z|[+-]\d\d:\d\d)$/.test(text) ? Date.parse(text) : 0;
  if (unixMs > 0) return { unixMs };
  try {
    const ageMs = Math.round(parseDuration(text) / 1e6);
    if (ageMs > 0) return { ageMs };
  } catch {
    // The error below describes both formats.
  }
  throw badArguments(
    `invalid --to-time ${quote(text)}: expected a duration such as 10m, or a timestamp such as ` +
      "2026-01-31T13:05:00Z",
  );
}

/** @throws Exit or RpcError */
export async function findTarget(
  session: CtlSession,
  keyspace: Keyspace,
  point: RequestedPoint,
): Promise<RevertTarget> {
  const samples = "revision" in point ? undefined : await bestSamples(session, point);
  const revision = "revision" in point ? point.revision : samples!.revision;
  await keyspace.probe(revision).catch((error: unknown) => {
    if (!isError(error, Errors.Compacted)) throw error;
    throw new Exit(
      ExitCode.Error,
      `revision ${revision} has been compacted. See "etcdctl runbook accidental-delete".`,
    );
  });
  return {
    revision,
    source: "the live history",
    precision:
      samples &&
      `The requested time is ${new Date(samples.unixMs).toISOString()}. ${precisionText(samples)}`,
    read: () => keyspace.read(revision),
  };
}

/**
 * Queries all endpoints, because a member may have restarted or lagged at the time. No sample
 * contains a write from after the requested time, so the highest revision is the most precise.
 */
async function bestSamples(session: CtlSession, time: RequestedTime): Promise<RevisionAtResponse> {
  const responses = await queryAll(session, await endpointClients(session), (admin) =>
    admin.revisionAt(time, session.callOptions),
  ).catch((error: unknown) => {
    const reason = error instanceof RpcError ? error.message : errorText(error);
    throw new Exit(ExitCode.Error, `${reason}. Pass --to-revision instead.`);
  });
  return [...responses.values()].sort(
    (a, b) => b.revision - a.revision || b.sampleUnixMs - a.sampleUnixMs,
  )[0]!;
}
