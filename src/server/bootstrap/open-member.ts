// The entry point of a member, for the daemon and the simulator alike:
//
//   set evicted data aside ─► if empty, find a cluster ─► load the data ─► create the Member
//   └──────────── only with --auto-join ──────────────┘
//
// When the member calls `onRestart`, its owner stops it and calls `openMember` again.

import type { Io, Network, RequestNetwork } from "../../io/io.ts";
import { nextIteration, type Task } from "../../io/task.ts";
import { memberPaths } from "../../storage/data-dir.ts";
import { hasWal } from "../../storage/wal/segment.ts";
import { EvictedData } from "../auto-join/evicted-data.ts";
import { Joiner } from "../auto-join/joiner.ts";
import type { Member } from "../member/member.ts";
import type { JoinedCluster } from "../options.ts";
import { type Booted, boot } from "./boot.ts";
import { createMember, type MemberDeps } from "./create-member.ts";

/**
 * How long loading the data directory may run before it yields to the event loop. Signals and
 * health probes wait at most this long.
 */
const BOOT_SLICE_MS = 10;

export interface OpenMemberDeps extends MemberDeps {
  readonly io: Io & { readonly network: Network & RequestNetwork };
  /** Called repeatedly while a member with --auto-join waits, and with undefined afterward. */
  readonly onWaiting?: (reason: string | undefined) => void;
}

/**
 * Returns a member that is ready for `start`. With --auto-join, this can take indefinitely.
 *
 * @throws Error that names the remedy if the data directory cannot be used
 */
export function* openMember(deps: OpenMemberDeps): Task<Member> {
  const { io, options } = deps;
  if (options.autoJoin === undefined) new EvictedData(io.disk, options).unmark();
  const joined = options.autoJoin === undefined ? options.joined : yield* autoJoin(deps);
  const memberDeps = { ...deps, options: { ...options, joined } };
  return createMember(memberDeps, yield* bootInSlices(memberDeps));
}

/** Returns the cluster that has admitted this member. Undefined if it has data or bootstraps. */
function* autoJoin(deps: OpenMemberDeps): Task<JoinedCluster | undefined> {
  const { io, log, options, onWaiting = () => {} } = deps;
  for (;;) {
    const path = new EvictedData(io.disk, options).setAsideIfMarked();
    if (path !== undefined) log.warn("set aside the data of an evicted member", { path });
    if (hasWal(io.disk, memberPaths(options).wal)) return undefined;
    const decision = yield* new Joiner({ io, log, options, onWaiting }).run();
    onWaiting(undefined);
    if (decision.kind === "join") return decision.cluster;
    if (decision.kind === "bootstrap") return undefined;
    log.warn("the data directory was replaced during startup", { "data-dir": options.dataDir });
  }
}

/**
 * Bypasses the `JobQueue`, which would log slow steps as event-loop stalls even though there are no
 * clients to delay yet.
 */
function* bootInSlices(deps: MemberDeps): Task<Booted> {
  const { clock } = deps.io;
  const steps = boot(deps);
  for (;;) {
    const untilMs = clock.monotonicMs() + BOOT_SLICE_MS;
    do {
      const { done, value } = steps.next();
      if (done === true) return value;
    } while (clock.monotonicMs() < untilMs);
    yield* nextIteration(clock);
  }
}
