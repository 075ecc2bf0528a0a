// A member without any addition, which shows that the core stands alone.

import assert from "node:assert/strict";
import type { FullMember } from "../../../src/additions/member.ts";
import type { Task } from "../../../src/io/task.ts";
import type { MemberDeps } from "../../../src/server/bootstrap/create-member.ts";
import { openMember } from "../../../src/server/bootstrap/open-member.ts";
import type { AttachedMember, MemberHooks } from "../../../src/server/member/hooks.ts";
import type { Recorders } from "../../../src/server/recorders.ts";
import { newMemberReport } from "../../../src/wire/generated/messages/quorate.ts";

function ignore(): void {}

function recorders(): Recorders {
  return {
    events: { record: ignore, leaderChanged: ignore, compacted: ignore, membershipChanged: ignore },
    clients: {
      recordWrite: ignore,
      recordRejectedWrite: ignore,
      beginRead: ignore,
      addResponse: ignore,
    },
    activity: { finishRead: ignore, recordSlowWrite: ignore, watchCalls: new Set() },
  };
}

function attach({ coreReport }: AttachedMember): MemberHooks {
  const reject = (call: { readonly reject: (reason: string) => void }): void =>
    call.reject("this member has no additions");
  return {
    observer: {
      tick: ignore,
      published: ignore,
      heartbeatReceived: ignore,
      peersChanged: ignore,
      snapshotInstalled: ignore,
    },
    lifecycle: { starting: ignore, stopping: ignore, stopped: ignore, exiting: ignore },
    monitors: [],
    services: [],
    localReport: () => ({ ...newMemberReport(), ...coreReport() }),
    peerMethods: { Probe: reject, Diagnostics: reject },
    archiver: undefined,
    autoJoin: undefined,
  };
}

/** Takes the place of `openFullMember`. Any use of `additions` fails the test. */
export function* openBareMember(deps: MemberDeps): Task<FullMember> {
  const member = yield* openMember(deps, {
    joining: undefined,
    create: () => ({ recorders: recorders(), attach }),
  });
  return {
    ...member,
    get additions() {
      return assert.fail("this member has no additions");
    },
  };
}
