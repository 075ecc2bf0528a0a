// Deterministic simulation of a raft cluster with a trivial state machine, driven by a seed.
// Members crash and restart from their durable state, messages are lost, duplicated and reordered,
// and the configuration changes. The checker verifies safety at every step. At the end the faults
// stop, and the cluster must make progress.
//
//   one round:  faults ─► deliver due messages ─► each member: tick, client requests, Readies
//
// The seed also selects the limits, because small windows, messages and logs exercise rare paths.

import { silentLogger } from "../../../src/base/log.ts";
import type { Raft } from "../../../src/raft/raft.ts";
import type { ConfState, HardState, Ready } from "../../../src/raft/ready.ts";
import {
  type ConfChangeSingle,
  type ConfChangeType,
  type Message,
  MessageType,
} from "../../../src/wire/generated/messages/raft.ts";
import { Checker, RaftViolation } from "./checker.ts";
import {
  bytesOf,
  type MemberSettings,
  noConfState,
  numberOf,
  SimulatedMember,
} from "./simulated-member.ts";

/** An injected bug that the checker must detect. */
export interface Mutation {
  readonly restoreHardState?: (hardState: HardState) => HardState;
  readonly sendBeforeDurable?: boolean;
  readonly onSend?: (raft: Raft, message: Message) => void;
  readonly skipReadConfirmation?: boolean;
}

interface Envelope {
  readonly dueAt: number;
  readonly message: Message;
}

interface Faults {
  readonly lossPercent: number;
  readonly duplicatePercent: number;
  readonly maxDelayRounds: number;
  readonly maxWriteRounds: number;
  readonly crashPermille: number;
  readonly cutPermille: number;
  readonly changePermille: number;
}

const noFaults: Faults = {
  lossPercent: 0,
  duplicatePercent: 0,
  maxDelayRounds: 1,
  maxWriteRounds: 0,
  crashPermille: 0,
  cutPermille: 0,
  changePermille: 0,
};

/** Enough rounds after the last fault for several failed elections. */
const MAX_RECOVERY_ROUNDS = 1500;
const MAX_MEMBERS = 8;
/** How long a removed leader keeps running: etcd stops it after a short delay. */
const MAX_REMOVED_ROUNDS = 20;
/**
 * Clients pause while this many entries are uncommitted; otherwise small windows never catch up.
 */
const MAX_BACKLOG = 30;

export class Simulation {
  readonly #mutation: Mutation;
  readonly #randomBelow: (bound: number) => number;
  readonly #checker = new Checker();
  readonly #settings: MemberSettings;
  readonly #members: SimulatedMember[] = [];
  readonly #learnerPercent: number;
  /** The configuration before the first entry. */
  readonly #firstConfState: ConfState;
  #faults: Faults;
  #network: Envelope[] = [];
  /** Partitioned links, encoded as from × 16 + to. */
  #cut = new Set<number>();
  #round = 0;
  #hasClients = true;
  /** The number of entries that have been appended but not applied by any member. */
  #backlog = 0;
  #nextValue = 1;
  /** The highest applied index when each read was requested, by the read's number. */
  readonly #reads = new Map<number, number>();
  readCount = 0;
  leaderCount = 0;

  constructor(seed: number, mutation: Mutation = {}) {
    this.#mutation = mutation;
    const below = randomOf(seed);
    this.#randomBelow = below;
    this.#learnerPercent = below(3) === 0 ? 90 : 40;
    this.#faults = drawFaults(below);
    const count = [1, 2, 3, 3, 3, 4, 5, 5][below(8)]!;
    const ids = Array.from({ length: count }, (_, at) => BigInt(at + 1));
    this.#settings = drawSettings(below, this.#checker, mutation);
    // Some runs bootstrap a new cluster, others start with an existing configuration with learners.
    const voters = ids.slice(0, Math.max(1, Math.min(3, count)));
    const confState = { ...noConfState, voters, learners: ids.slice(voters.length) };
    this.#firstConfState = below(2) === 0 ? confState : noConfState;
    for (const id of ids) {
      if (this.#firstConfState === confState) this.#add(id);
      else this.#bootstrap(id, ids);
    }
  }

  #add(id: bigint): SimulatedMember {
    const member = new SimulatedMember(id, this.#settings, this.#firstConfState);
    this.#members.push(member);
    return member;
  }

  #bootstrap(id: bigint, ids: readonly bigint[]): void {
    const member = this.#add(id);
    member.raft.bootstrap(ids.map((peer) => ({ id: peer, context: new Uint8Array(0) })));
    // Servers start only after these entries are on disk.
    this.#takeReady(member);
    this.#finishReady(member);
  }

  /** @throws RaftViolation, or an InvariantError from raft itself */
  run(rounds: number): void {
    for (let round = 0; round < rounds; round++) this.#runRound();
    this.#recover();
  }

  /** Returns a table of the members' current state, to help debug a failure. */
  table(): string {
    const lines = this.#members.map(({ id, raft, isUp, state }) => {
      const { role, term, lead, commit, applied, firstIndex, lastIndex } = raft;
      const { voters, learners, votersOutgoing } = state.confState;
      return [
        `${id} ${isUp ? role : "down"} term ${term} lead ${lead} log ${firstIndex}-${lastIndex}`,
        `commit ${commit} applied ${applied} state ${state.index}`,
        `(${voters})&(${votersOutgoing})|${learners}`,
      ].join(" ");
    });
    const { randomBelow, log, ...raft } = this.#settings.raft;
    const progress = this.#newestLeader()?.raft.status().progress ?? new Map();
    for (const [id, status] of progress) lines.push(`${id}: ${Object.values(status).join(" ")}`);
    return [`round ${this.#round}`, JSON.stringify({ ...raft, ...this.#faults }), ...lines].join(
      "\n",
    );
  }

  #recover(): void {
    this.#faults = noFaults;
    this.#hasClients = false;
    this.#cut.clear();
    for (const member of this.#members) if (!member.isUp) member.restart();
    let marker = { index: 0, term: 0 };
    for (let left = MAX_RECOVERY_ROUNDS; left > 0; left--) {
      this.#runRound();
      const leader = this.#newestLeader();
      if (leader === undefined) continue;
      const { raft } = leader;
      // Entries of an earlier leader may be lost, so this leader must commit an entry of its own.
      if (marker.term !== raft.term) {
        const isProposed = raft.propose(bytesOf(this.#nextValue++)) === "ok";
        if (isProposed) marker = { index: raft.lastIndex, term: raft.term };
        continue;
      }
      const { voters, learners, votersOutgoing } = leader.state.confState;
      const members = this.#members.filter(({ id }) => [...voters, ...learners].includes(id));
      const isQuiet = votersOutgoing.length === 0 && raft.lastIndex >= marker.index;
      if (isQuiet && members.every(({ state }) => state.index === raft.lastIndex)) {
        this.#checker.settled(members.map((member) => member.raft.status().confState));
        return;
      }
    }
    throw new RaftViolation(`progress once faults stop: none in ${MAX_RECOVERY_ROUNDS} rounds`);
  }

  /** Ids are assigned in order. */
  #memberOf(id: bigint): SimulatedMember | undefined {
    return this.#members[Number(id) - 1];
  }

  #newestLeader(): SimulatedMember | undefined {
    let newest: SimulatedMember | undefined;
    for (const member of this.#members) {
      if (!member.isUp || !member.raft.isLeader) continue;
      if (newest === undefined || member.raft.term > newest.raft.term) newest = member;
    }
    return newest;
  }

  #runRound(): void {
    this.#round++;
    this.#injectFaults();
    this.#deliver();
    let lastIndex = 0;
    for (const { raft } of this.#members) lastIndex = Math.max(lastIndex, raft.lastIndex);
    this.#backlog = lastIndex - this.#checker.committedIndex;
    for (const member of [...this.#members]) {
      if (member.isUp) this.#stepMember(member);
      else if (this.#round >= member.upAgainAt) member.restart();
    }
  }

  #stepMember(member: SimulatedMember): void {
    const { raft } = member;
    // Skip some ticks, because clocks differ a little.
    if (this.#randomBelow(10) > 0) raft.tick();
    if (this.#hasClients) this.#submitRequests(member);
    // Applying a snapshot takes time, during which raft keeps running.
    if (this.#randomBelow(10) === 0) member.applyPendingSnapshot();
    if (member.ready !== undefined && this.#round >= member.writeDoneAt) this.#finishReady(member);
    while (member.ready === undefined && raft.hasReady()) {
      this.#takeReady(member);
      if (this.#round >= member.writeDoneAt) this.#finishReady(member);
    }
    this.#checker.afterStep(raft);
    if (member.isInConfiguration || !raft.isLeader) member.removedAt = 0;
    else if (member.removedAt === 0) member.removedAt = this.#round;
    else if (this.#round - member.removedAt > MAX_REMOVED_ROUNDS) {
      member.crash(Number.POSITIVE_INFINITY);
    }
  }

  #injectFaults(): void {
    const { cutPermille, crashPermille } = this.#faults;
    if (this.#randomBelow(1000) < cutPermille) this.#partition();
    if (this.#cut.size > 0 && this.#randomBelow(1000) < 40) this.#cut.clear();
    if (this.#randomBelow(1000) >= crashPermille) return;
    const victims = this.#randomBelow(20) === 0 ? this.#members : [this.#victim()];
    for (const member of victims) {
      if (member.isUp) member.crash(this.#round + this.#randomBelow(30));
    }
  }

  /**
   * Chooses the member for a fault, with a bias toward the leader, where it has the most effect.
   */
  #victim(): SimulatedMember {
    const leader = this.#randomBelow(2) === 0 ? this.#newestLeader() : undefined;
    return leader ?? this.#members[this.#randomBelow(this.#members.length)]!;
  }

  /** Partitions a group of members from the rest, in one direction or both. */
  #partition(): void {
    const group = new Set([Number(this.#victim().id)]);
    const isSplit = this.#randomBelow(2) === 0;
    for (let id = 1; isSplit && id <= MAX_MEMBERS; id++)
      if (this.#randomBelow(2) === 0) group.add(id);
    const kind = this.#randomBelow(4);
    for (let outside = 1; outside <= MAX_MEMBERS; outside++) {
      if (group.has(outside)) continue;
      for (const inside of group) {
        if (kind !== 0) this.#cut.add(inside * 16 + outside);
        if (kind !== 1) this.#cut.add(outside * 16 + inside);
      }
    }
  }

  /** Submits random client and operator requests to this member. */
  #submitRequests(member: SimulatedMember): void {
    const { raft } = member;
    const dice = this.#randomBelow(100);
    if (dice < 25 && this.#backlog < MAX_BACKLOG) {
      for (let count = this.#randomBelow(4); count >= 0; count--) {
        raft.propose(bytesOf(this.#nextValue++));
      }
    } else if (dice < 32) {
      const readId = this.#nextValue++;
      this.#reads.set(readId, this.#checker.committedIndex);
      const skipsConfirmation = this.#mutation.skipReadConfirmation === true && raft.isLeader;
      if (skipsConfirmation) this.#onRead(member, readId, raft.commit);
      else raft.readIndex(bytesOf(readId));
    } else if (dice === 33 && this.#randomBelow(10) === 0) {
      raft.transferLeadership(BigInt(this.#randomBelow(this.#members.length) + 1));
    } else if (dice === 34) {
      member.saveState();
    } else if (dice === 35 && this.#randomBelow(5) === 0) {
      raft.campaign();
    }
    if (this.#randomBelow(1000) < this.#faults.changePermille && raft.isLeader)
      this.#change(member);
  }

  /**
   * Proposes a single or a joint change. At most one voter is removed at a time and at least two
   * remain, because removed members may have longer logs, and the rest could not elect a leader
   * without them.
   */
  #change(leader: SimulatedMember): void {
    const context = new Uint8Array(0);
    const first = this.#drawChange(leader.state.confState);
    if (this.#randomBelow(3) > 0) {
      leader.raft.proposeConfChange({ ...first, id: 0n, context });
      return;
    }
    const changes = [first];
    // Add a second change only if the first adds a voter (type 0). Transition 1 is JointImplicit.
    if (first.type === 0) changes.push(this.#drawChange(leader.state.confState));
    leader.raft.proposeConfChange({ transition: 1, changes, context });
  }

  #drawChange({ voters, learners }: ConfState): ConfChangeSingle {
    // The change types are 0 (AddNode), 1 (RemoveNode) and 3 (AddLearnerNode).
    const isLearnerWanted = this.#randomBelow(100) < this.#learnerPercent;
    const addType = (isLearnerWanted ? 3 : 0) as ConfChangeType;
    if (this.#members.length < MAX_MEMBERS && this.#randomBelow(3) === 0) {
      const nodeId = BigInt(this.#members.length + 1);
      this.#add(nodeId);
      return { type: addType, nodeId };
    }
    const known = [...voters, ...learners];
    const nodeId = known[this.#randomBelow(known.length)] ?? 1n;
    if (learners.includes(nodeId)) return { type: addType, nodeId };
    const mayLeave = voters.length > 3 || (voters.length === 3 && this.#randomBelow(4) === 0);
    // Removed ids are never used again.
    const type = mayLeave ? ([1, 3, 1] as const)[this.#randomBelow(3)]! : 0;
    return { type, nodeId };
  }

  /** Takes a Ready from raft: a leader sends its messages, and the disk starts to write. */
  #takeReady(member: SimulatedMember): void {
    const mustWait = member.takeReady();
    const delay = mustWait ? this.#randomBelow(this.#faults.maxWriteRounds + 1) : 0;
    member.writeDoneAt = this.#round + delay;
    if (member.raft.isLeader || this.#mutation.sendBeforeDurable === true) this.#send(member);
  }

  #finishReady(member: SimulatedMember): void {
    const ready = member.ready!;
    if (ready.softState?.role === "leader") this.leaderCount++;
    member.finishWrite(ready);
    for (const { context, index } of ready.readStates) {
      this.#onRead(member, numberOf(context), index);
    }
    if (!member.isSent) this.#send(member);
    member.advance(ready);
  }

  #send(member: SimulatedMember): void {
    member.isSent = true;
    for (const message of (member.ready as Ready).messages) {
      this.#mutation.onSend?.(member.raft, message);
      if (message.type === MessageType.MsgSnap) fillSnapshot(member, message);
      this.#post(message);
      if (this.#randomBelow(100) < this.#faults.duplicatePercent) this.#post(message);
    }
  }

  #post(message: Message): void {
    const { lossPercent, maxDelayRounds } = this.#faults;
    const isCut = this.#cut.has(Number(message.from) * 16 + Number(message.to));
    if (!isCut && this.#randomBelow(100) >= lossPercent) {
      this.#network.push({ dueAt: this.#round + 1 + this.#randomBelow(maxDelayRounds), message });
    } else if (message.type === MessageType.MsgSnap || this.#randomBelow(4) === 0) {
      this.#report(message, /* isDelivered */ false);
    }
  }

  /** Reports the delivery status of a message to its sender, as the transport would. */
  #report(message: Message, isDelivered: boolean): void {
    const sender = this.#memberOf(message.from);
    if (sender === undefined || !sender.isUp) return;
    if (!isDelivered) sender.raft.reportUnreachable(message.to);
    if (message.type === MessageType.MsgSnap) sender.raft.reportSnapshot(message.to, isDelivered);
  }

  #deliver(): void {
    const due: Envelope[] = [];
    const later: Envelope[] = [];
    for (const envelope of this.#network)
      (envelope.dueAt <= this.#round ? due : later).push(envelope);
    this.#network = later;
    for (let left = due.length; left > 0; left--) {
      const at = this.#randomBelow(left);
      const { message } = due[at]!;
      due[at] = due[left - 1]!;
      const target = this.#memberOf(message.to);
      const isUp = target?.isUp === true;
      if (isUp) {
        target.raft.step(message);
        this.#checker.afterStep(target.raft);
      }
      if (message.type === MessageType.MsgSnap) this.#report(message, isUp);
    }
  }

  #onRead(member: SimulatedMember, readId: number, index: number): void {
    const committedBefore = this.#reads.get(readId);
    if (committedBefore === undefined) throw new RaftViolation(`unknown read ID ${readId}`);
    this.readCount++;
    this.#checker.read(member.id, index, committedBefore);
  }
}

/** Sends the latest applied state instead of the snapshot that raft requested, as etcd does. */
function fillSnapshot(member: SimulatedMember, message: Message): void {
  const { index, term, confState, value } = member.state;
  message.snapshot = { data: bytesOf(value), metadata: { index, term, confState } };
}

function drawFaults(below: (bound: number) => number): Faults {
  const sometimes = (percent: number, bound: number) => (below(100) < percent ? below(bound) : 0);
  return {
    lossPercent: sometimes(65, 25),
    duplicatePercent: below(10),
    maxDelayRounds: 1 + below(4),
    maxWriteRounds: below(4),
    crashPermille: sometimes(50, 50),
    cutPermille: sometimes(65, 80),
    changePermille: sometimes(60, 80),
  };
}

function drawSettings(
  below: (bound: number) => number,
  checker: Checker,
  { restoreHardState }: Mutation,
): MemberSettings {
  return {
    raft: {
      electionTicks: 3 + below(7),
      heartbeatTicks: 1 + below(2),
      preVote: below(4) > 0,
      checkQuorum: below(4) > 0,
      maxSizePerMessageBytes: below(3) === 0 ? 1 + below(60) : 1024 * 1024,
      maxInflightCount: 1 + below(6),
      maxInflightBytes: below(3) === 0 ? 1 + below(40) : 0,
      maxUncommittedBytes: below(3) === 0 ? 20 + below(60) : 0,
      randomBelow: below,
      log: silentLogger,
    },
    isPreVoteMixed: below(4) === 0,
    below,
    checker,
    compactEvery: below(3) === 0 ? 5 : 20 + below(100),
    keepEntries: below(12),
    restoreHardState,
  };
}

/** Returns a small, well-mixed random generator (splitmix32). */
function randomOf(seed: number): (bound: number) => number {
  let state = seed | 0;
  return (bound) => {
    state = (state + 0x9e3779b9) | 0;
    let z = state ^ (state >>> 16);
    z = Math.imul(z, 0x21f0aaad);
    z ^= z >>> 15;
    z = Math.imul(z, 0x735a2d97);
    return ((z ^ (z >>> 15)) >>> 0) % bound;
  };
}
