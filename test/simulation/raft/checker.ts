// Checks raft's safety properties, which must hold despite message loss and crashes. Each event is
// checked in constant time, and a violation throws.

import type { Raft } from "../../../src/raft/raft.ts";
import type { ConfState, Entry, HardState } from "../../../src/raft/ready.ts";

export class RaftViolation extends Error {
  override name = "Violation";
}

function expect(condition: boolean, rule: string, detail: () => string): void {
  if (!condition) throw new RaftViolation(`${rule}: ${detail()}`);
}

/** An upper bound on the terms in any run. */
const MAX_TERMS = 1 << 20;

/** Bootstrapping writes one entry per initial member, and there are at most five. */
const MAX_BOOTSTRAP_ENTRIES = 5;

interface Committed {
  readonly entry: Entry;
  /** The hash of the state machine after this entry. */
  readonly state: number;
  readonly configuration: string;
  /** The term in which a member first applied the entry: every later leader must have it. */
  readonly term: number;
}

export class Checker {
  readonly #leaders = new Map<number, bigint>();
  /** Each entry's payload and its predecessor's term, keyed by index and term. */
  readonly #entries = new Map<number, { previousTerm: number; data: Uint8Array }>();
  readonly #confStateTexts = new WeakMap<ConfState, string>();
  readonly #committed = new Map<number, Committed>();
  /** The highest index that any member has applied. */
  committedIndex = 0;

  /** Checks a member after each of its steps. */
  afterStep(raft: Raft): void {
    if (!raft.isLeader) return;
    const known = this.#leaders.get(raft.term);
    if (known === raft.id) return;
    expect(known === undefined, "at most one leader per term", () => {
      return `term ${raft.term} has ${known} and ${raft.id}`;
    });
    this.#leaders.set(raft.term, raft.id);
    const newest = this.#committed.get(this.committedIndex);
    if (newest === undefined || newest.term >= raft.term) return;
    const term = raft.termAt(this.committedIndex);
    expect(term === newest.entry.term, "a leader has all committed entries", () => {
      return `${raft.id} in term ${raft.term} lacks ${newest.entry.term}/${newest.entry.index}`;
    });
  }

  /** Checks the entries that a member is about to persist. */
  appended(raft: Raft, entries: readonly Entry[]): void {
    let previousTerm = entries.length > 0 ? raft.termAt(entries[0]!.index - 1) : 0;
    for (const { index, term, data } of entries) {
      const key = index * MAX_TERMS + term;
      const known = this.#entries.get(key);
      if (known === undefined) this.#entries.set(key, { previousTerm, data });
      else {
        const isSame =
          known.data.length === data.length && known.data.every((b, i) => b === data[i]);
        expect(isSame, "index and term identify an entry", () => `${term}/${index}`);
        // The previous term is -1 if that entry has been compacted.
        const matches = previousTerm < 0 || known.previousTerm === previousTerm;
        expect(
          matches,
          "logs with the same entry have the same entries before it",
          () => `${term}/${index}`,
        );
      }
      previousTerm = term;
    }
  }

  /** Checks that a member's hard state never regresses, and that it votes once per term. */
  persisted(id: bigint, before: HardState, after: HardState): void {
    expect(after.term >= before.term, "the term never decreases", () => `${id}`);
    expect(after.commit >= before.commit, "the commit index never decreases", () => `${id}`);
    const keepsVote = after.term > before.term || before.vote === 0n || after.vote === before.vote;
    expect(keepsVote, "a member votes at most once per term", () => `${id} in term ${after.term}`);
  }

  applied(raft: Raft, entry: Entry, state: number, confState: ConfState): void {
    const known = this.#committed.get(entry.index);
    const configuration = this.#textOf(confState);
    if (known === undefined) {
      this.#committed.set(entry.index, { entry, state, configuration, term: raft.term });
      this.committedIndex = Math.max(this.committedIndex, entry.index);
      return;
    }
    expect(known.entry.term === entry.term, "committed entries never change", () => {
      return `${raft.id} applies ${entry.term}/${entry.index}, not term ${known.entry.term}`;
    });
    // The first entries add members that the initial configuration already contains.
    const isBootstrapEntry = entry.index <= MAX_BOOTSTRAP_ENTRIES;
    const isSame = isBootstrapEntry || known.configuration === configuration;
    const isEqual = known.state === state && isSame;
    expect(isEqual, "state machines and configurations are equal", () => {
      const difference = `${configuration}, not ${known.configuration}`;
      return `${raft.id} at ${entry.term}/${entry.index}: ${difference}`;
    });
  }

  #textOf(confState: ConfState): string {
    let text = this.#confStateTexts.get(confState);
    if (text === undefined) {
      text = textOf(confState);
      this.#confStateTexts.set(confState, text);
    }
    return text;
  }

  /** Checks at the end of a run that all members have the same configuration. */
  settled(confStates: readonly ConfState[]): void {
    const texts = new Set(confStates.map(textOf));
    expect(texts.size === 1, "all members have the same configuration", () =>
      [...texts].join(" or "),
    );
  }

  /** Checks a state that a member received as a snapshot. */
  installed(id: bigint, index: number, state: number): void {
    const known = this.#committed.get(index);
    expect(
      known !== undefined && known.state === state,
      "a snapshot contains a committed state",
      () => {
        return `${id} at ${index}`;
      },
    );
  }

  /**
   * Checks a read. `committedBefore` is the highest index applied anywhere when it was requested.
   */
  read(id: bigint, index: number, committedBefore: number): void {
    expect(index >= committedBefore, "a read sees all entries committed before it", () => {
      return `${id} would read at ${index}, ${committedBefore} was committed`;
    });
  }
}

function textOf(confState: ConfState): string {
  const { voters, votersOutgoing, learners, learnersNext, autoLeave } = confState;
  return `(${voters})&(${votersOutgoing}) ${learners} ${learnersNext} ${autoLeave}`;
}
