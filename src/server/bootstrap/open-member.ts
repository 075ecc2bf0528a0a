// The entry point of the core:
//
//   set evicted data aside ─► if empty, find a cluster ─► load the data ─► create the Member
//   └──────────── only with --auto-join ──────────────┘
//
// If the data is damaged, startup takes one step to repair it and begins again.
//
// When the member calls `onRestart`, its owner stops it and calls `openMember` again.

import { assert } from "../../base/assert.ts";
import { isMediaError } from "../../base/file-error.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import { runInSlices, type Task } from "../../io/task.ts";
import { localRecordsOf } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { CreateAdditions, MemberHooks } from "../member/hooks.ts";
import type { Member } from "../member/member.ts";
import type { JoinedCluster } from "../options.ts";
import { type DamagedMember, repairAtStartup } from "../repair/at-startup.ts";
import { boot } from "./boot.ts";
import { createMember, type MemberDeps } from "./create-member.ts";

/**
 * If a startup needs more repairs than this, they do not last.
 * @fixed because damage to several files takes several repairs
 */
const REPAIRS_PER_STARTUP = 4;

export interface Additions<Hooks extends MemberHooks> {
  /** The part of auto-join that runs before there is a member. Undefined without --auto-join. */
  readonly joining: Joining | undefined;
  readonly create: CreateAdditions<Hooks>;
}

export interface Joining {
  /** Returns the cluster that has admitted this member. Undefined if it has data or bootstraps. */
  readonly findCluster: () => Task<JoinedCluster | undefined>;
  /** Waits until a quorum can do without this member's data, and marks it to be set aside. */
  readonly markOnceReplaceable: (self: DamagedMember) => Task;
}

/**
 * Returns a member that is ready for `start`. With --auto-join, this can take indefinitely.
 *
 * @throws Error that names the remedy if the data directory cannot be used
 */
export function* openMember<Hooks extends MemberHooks>(
  deps: MemberDeps,
  { joining, create }: Additions<Hooks>,
): Task<Member & { readonly additions: Hooks }> {
  const { io, options } = deps;
  assert((joining === undefined) === (options.autoJoin === undefined), "auto-join is half enabled");
  // An operator who turns --auto-join off has decided to use the data that it would set aside.
  if (joining === undefined) localRecordsOf(io.disk, options).remove(Records.evicted);
  const repairs: string[] = [];
  for (let count = 0; ; count++) {
    try {
      const joined = joining === undefined ? options.joined : yield* joining.findCluster();
      const memberDeps = { ...deps, options: { ...options, joined } };
      const booted = yield* runInSlices(io.clock, boot(memberDeps));
      const repaired = { ...booted, repairs: [...repairs, ...booted.repairs] };
      return createMember(memberDeps, repaired, create);
    } catch (error) {
      const isUndecided =
        isMediaError(error) || (error instanceof UnusableDataError && error.remedy === undefined);
      if (!isUndecided || count === REPAIRS_PER_STARTUP) throw error;
      const markOnceReplaceable = joining?.markOnceReplaceable;
      const repair = yield* repairAtStartup({ ...deps, markOnceReplaceable }, error);
      if (repair !== undefined) repairs.push(repair);
    }
  }
}
