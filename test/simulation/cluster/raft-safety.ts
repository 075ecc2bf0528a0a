// Checks raft's safety properties on every message sent: at most one leader per term, one vote per
// member and term, and log matching. The history spans restarts, so a member that loses its term or
// vote in a crash is caught by the messages that it sends afterward.

import { crc32 } from "node:zlib";
import type { Message } from "../../../src/wire/generated/messages/raft.ts";
import { MessageType } from "../../../src/wire/generated/messages/raft.ts";
import { require } from "./violation.ts";

/** An upper bound on terms, used to pack an index and a term into one map key. */
const MAX_TERMS = 1 << 20;

export class RaftSafety {
  readonly #leaders = new Map<number, bigint>();
  /** The candidate that each member voted for, by member and term. */
  readonly #votes = new Map<string, bigint>();
  /** The highest term that each member has sent: overall, and before its latest restart. */
  readonly #terms = new Map<bigint, number>();
  readonly #termsBefore = new Map<bigint, number>();
  /** The checksum of each entry, by index and term. */
  readonly #entries = new Map<number, number>();

  sent(message: Message): void {
    const { type, from, to, term } = message;
    this.#checkTerm(message);
    switch (type) {
      case MessageType.MsgApp:
      case MessageType.MsgHeartbeat:
      case MessageType.MsgSnap:
        // A repair snapshot has no term, and any member may send it.
        if (term > 0) this.#checkLeader(term, from);
        if (type === MessageType.MsgApp) this.#checkEntries(message);
        break;
      case MessageType.MsgVote:
        this.#checkVote(from, term, from);
        break;
      case MessageType.MsgVoteResp:
        if (!message.reject) this.#checkVote(from, term, to);
        break;
    }
  }

  /** Called when a new process of this member starts. */
  started(id: bigint): void {
    this.#termsBefore.set(id, this.#terms.get(id) ?? 0);
  }

  #checkTerm({ type, from, term, reject }: Message): void {
    // Pre-votes carry a term that the sender has not entered yet; some messages carry none.
    const isPreVote =
      type === MessageType.MsgPreVote || (type === MessageType.MsgPreVoteResp && !reject);
    // A heartbeat response may be sent before the term is durable. See raft/ready-cycle.ts.
    if (isPreVote || term === 0 || type === MessageType.MsgHeartbeatResp) return;
    // Only compare across restarts: messages that waited for an fsync can be sent after newer ones.
    const before = this.#termsBefore.get(from) ?? 0;
    require(term >= before, "a term survives a crash", () => {
      return `${hex(from)} sent term ${term} after term ${before}`;
    });
    if (term > (this.#terms.get(from) ?? 0)) this.#terms.set(from, term);
  }

  #checkLeader(term: number, id: bigint): void {
    const known = this.#leaders.get(term);
    if (known === id) return;
    require(known === undefined, "at most one leader per term", () => {
      return `term ${term} has ${hex(known!)} and ${hex(id)}`;
    });
    this.#leaders.set(term, id);
  }

  #checkVote(voter: bigint, term: number, candidate: bigint): void {
    const key = `${voter}/${term}`;
    const known = this.#votes.get(key);
    require(known === undefined || known === candidate, "a member votes once per term", () => {
      return `${hex(voter)} voted for both ${hex(known!)} and ${hex(candidate)} in term ${term}`;
    });
    this.#votes.set(key, candidate);
  }

  #checkEntries({ entries }: Message): void {
    for (const { index, term, data } of entries) {
      const key = index * MAX_TERMS + term;
      const known = this.#entries.get(key);
      const checksum = crc32(data);
      if (known === undefined) this.#entries.set(key, checksum);
      require((known ?? checksum) === checksum, "index and term identify one entry", () => {
        return `${term}/${index}`;
      });
    }
  }
}

const hex = (id: bigint): string => id.toString(16);
