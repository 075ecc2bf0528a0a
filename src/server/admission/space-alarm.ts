// Raises the NOSPACE alarm through Raft, and disarms it when it is no longer needed. It also
// disarms the alarms of removed members, which would otherwise block all writes forever. etcd does
// not clear alarms when it applies a removal, so disarming needs a separate log entry.

import type { Logger } from "../../base/log.ts";
import { PeerError } from "../../io/peer-error.ts";
import { all, attempt, type Task, type TaskScope } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import {
  AlarmAction,
  type AlarmMember,
  AlarmType,
  encodeAlarmRequest,
} from "../../wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { callPeer, type PeerCaller } from "../peer-rpc.ts";
import type { Waiter } from "../replication/proposals.ts";
import { type InternalWriter, proposeInternal } from "./internal-write.ts";
import type { SpaceBudget } from "./space-budget.ts";

/**
 * Clients can raise any number of alarms, for members that do not exist.
 * @atLeast 8 Alarms that are still needed must not crowd out the others.
 */
const MAX_CONCURRENT_DISARMS = 64;

interface SpaceAlarmDeps extends PeerCaller {
  readonly log: Logger;
  readonly tasks: TaskScope;
  readonly raft: Pick<Raft, "isLeader">;
  readonly budget: Pick<SpaceBudget, "disarmBelowBytes">;
  readonly state: Pick<State, "alarms" | "members" | "mvcc">;
  readonly admission: InternalWriter;
}

export class SpaceAlarm {
  readonly #deps: SpaceAlarmDeps;
  #isRaising = false;
  #isDisarming = false;
  /** The alarms that `suspend` has proposed to raise again, until that is applied. */
  readonly #resuming = new Set<AlarmMember>();
  /** The requests to reject once the alarm is raised. */
  readonly #rejected: Waiter[] = [];

  constructor(deps: SpaceAlarmDeps) {
    this.#deps = deps;
  }

  /**
   * Raises the alarm unless it is active, and then fails the request that exceeded the quota. The
   * response waits for the alarm because, as with etcd, a script that lists the alarms next must
   * find it on any member. A request that is merely too large for the space that is left fails
   * without an alarm.
   */
  raise(request?: Waiter): void {
    if (!this.#isRaising && !this.#isActive && this.#isNeeded)
      this.#deps.tasks.spawn("raise NOSPACE", this.#raise());
    if (request === undefined) return;
    if (this.#isRaising) this.#rejected.push(request);
    else request.fail(Errors.NoSpace);
  }

  *#raise(): Task {
    const { log, memberId, admission } = this.#deps;
    const body = encodeAlarmRequest({
      action: AlarmAction.ACTIVATE,
      memberID: memberId,
      alarm: AlarmType.NOSPACE,
    });
    log.warn("alarm raised", { alarm: "NOSPACE", from: idText(memberId) });
    this.#isRaising = true;
    try {
      // If this fails, the next write that exceeds the quota raises the alarm again.
      yield* attempt(proposeInternal(admission, RequestField.Alarm, body));
    } finally {
      this.#isRaising = false;
      for (const request of this.#rejected.splice(0)) request.fail(Errors.NoSpace);
    }
  }

  get #isNeeded(): boolean {
    const { state, budget } = this.#deps;
    return state.mvcc.spaceUsage.liveBytes >= budget.disarmBelowBytes;
  }

  /**
   * Returns the NOSPACE alarms that this member sees no reason for. A follower considers only its
   * own. The leader considers all, because a member that is down cannot disarm its alarm.
   */
  obsoleteAlarms(): AlarmMember[] {
    const { state, raft, memberId } = this.#deps;
    if (!this.#isActive || this.#isNeeded) return [];
    return state.alarms
      .list(AlarmType.NOSPACE)
      .filter(({ memberID }) => raft.isLeader || memberID === memberId);
  }

  /** Disarms the `obsoleteAlarms` unless their members need them. True if it disarmed any. */
  *disarmObsolete(timeoutMs: number): Task<boolean> {
    const alarms = this.obsoleteAlarms().slice(0, MAX_CONCURRENT_DISARMS);
    return (yield* all(alarms.map((alarm) => this.#disarmIfAgreed(alarm, timeoutMs)))).includes(
      true,
    );
  }

  *#disarmIfAgreed(alarm: AlarmMember, timeoutMs: number): Task<boolean> {
    const { state, memberId, admission } = this.#deps;
    const peer = state.members.find(alarm.memberID);
    if (peer !== undefined && peer.id !== memberId) {
      const response = yield* callPeer(this.#deps, {
        peer,
        method: "Retention",
        request: {},
        timeoutMs,
      });
      // An etcd member's alarm is about its file. A member that does not respond raises its alarm
      // again if it still needs it.
      const isStillNeeded =
        response instanceof PeerError
          ? response.kind === "runs-etcd"
          : state.mvcc.spaceUsage.liveBytes >= response.disarmBelowBytes;
      if (isStillNeeded) return false;
    }
    const body = encodeAlarmRequest({ ...alarm, action: AlarmAction.DEACTIVATE });
    yield* proposeInternal(admission, RequestField.Alarm, body);
    return true;
  }

  /** True if NOSPACE would reject a put that is proposed now, unless `suspend` is called first. */
  get blocksNextPut(): boolean {
    return this.#isActive || this.#resuming.size > 0;
  }

  get #isActive(): boolean {
    return this.#deps.state.alarms.isActive(AlarmType.NOSPACE);
  }

  /**
   * Lets the request that is proposed next pass the alarm, by disarming the alarm before it and
   * raising it again afterward. Apply cannot make an exception instead, because etcd members would
   * reject the entry and diverge. Other writes that exceed the quota are still rejected before they
   * are proposed.
   */
  suspend(): void {
    const { state, tasks } = this.#deps;
    for (const alarm of [...state.alarms.list(AlarmType.NOSPACE), ...this.#resuming]) {
      if (state.members.find(alarm.memberID) === undefined) continue;
      tasks.spawn("suspend NOSPACE", attempt(this.#disarmBriefly(alarm)));
    }
  }

  /** If this fails halfway, the next write that exceeds the quota raises the alarm again. */
  *#disarmBriefly(alarm: AlarmMember): Task {
    const propose = (action: AlarmAction) =>
      proposeInternal(
        this.#deps.admission,
        RequestField.Alarm,
        encodeAlarmRequest({ ...alarm, action }),
      );
    const disarmed = (yield* propose(AlarmAction.DEACTIVATE)).alarms;
    // If another request has disarmed the alarm first, it must not be raised again.
    if (disarmed.length === 0) return;
    this.#resuming.add(alarm);
    try {
      yield* propose(AlarmAction.ACTIVATE);
    } finally {
      this.#resuming.delete(alarm);
    }
  }

  /**
   * Disarms one alarm of a removed member, if any. Call it after each batch of applied entries, so
   * that disarming one alarm leads to disarming the next. Followers propose this too, because in a
   * mixed cluster the leader may run etcd, which would not propose it.
   */
  disarmForRemovedMember(): void {
    const { alarms, members } = this.#deps.state;
    if (alarms.count === 0 || this.#isDisarming) return;
    const orphaned = alarms
      .list(/* all types */ AlarmType.NONE)
      .find(({ memberID }) => members.isRemoved(memberID));
    if (orphaned !== undefined) this.#deps.tasks.spawn("disarm an alarm", this.#disarm(orphaned));
  }

  *#disarm({ alarm, memberID }: AlarmMember): Task {
    const { log, admission } = this.#deps;
    const body = encodeAlarmRequest({ alarm, memberID, action: AlarmAction.DEACTIVATE });
    this.#isDisarming = true;
    const result = yield* attempt(proposeInternal(admission, RequestField.Alarm, body));
    this.#isDisarming = false;
    if (result instanceof Error) return;
    log.info("disarmed the alarm of a removed member", {
      alarm: alarm === AlarmType.CORRUPT ? "CORRUPT" : "NOSPACE",
      from: idText(memberID),
    });
  }
}
