import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { MemberOptions } from "../../server/options.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { HeaderTemplate } from "../../wire/kv-responses.ts";

/**
 * The dependencies common to all gRPC services. Each service's interface adds its own operations.
 */
export interface ServiceContext {
  readonly clock: Clock;
  readonly log: Logger;
  readonly options: MemberOptions;
  /** For reading only. Writes go through the Raft log. */
  readonly mvcc: Mvcc;
  readonly headers: ResponseHeaders;
}

interface TermAndRevision {
  readonly term: number;
  readonly revision: number;
}

/** Builds the ResponseHeader of each response. */
export class ResponseHeaders {
  /** For hot paths, which write the header directly into the output buffer. */
  readonly template: HeaderTemplate;
  /** A live view of the member's current term and revision. */
  readonly #current: TermAndRevision;

  constructor(template: HeaderTemplate, current: TermAndRevision) {
    this.template = template;
    this.#current = current;
  }

  get term(): number {
    return this.#current.term;
  }

  /** Returns the header as the first field of a response, with its tag and length. */
  encodeField(revision: number): Uint8Array {
    const field = new Uint8Array(this.template.size(revision, this.term));
    this.template.write(field, 0, revision, this.term);
    return field;
  }

  /** Returns the encoded header with the given revision, by default the current one. */
  encode(revision: number = this.#current.revision): Uint8Array {
    return this.template.encode(revision, this.term);
  }
}

/**
 * Reports whether an election timeout has passed since `sinceMs`. Within one election timeout, no
 * other member can become leader, and a lease that was just renewed cannot expire. If more time has
 * passed, for example because the process was paused, the caller must repeat its read barrier (the
 * ReadIndex check of a linearizable read) before it grants a lock or renews a lease.
 */
export function hasElectionTimeoutElapsed(
  { clock, options }: ServiceContext,
  sinceMs: number,
): boolean {
  return clock.monotonicMs() - sinceMs >= options.electionMs;
}
