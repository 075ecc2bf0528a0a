// etcd's "simple" tokens: random strings that are known only to the members that applied the login.
// A token expires one TTL after its last use on this member, or when its user's password changes.
// As in etcd, tokens do not survive a restart.

import { Heap } from "../../base/heap.ts";
import { type AuthInfo, NO_USER } from "../../state/auth/permissions.ts";

/**
 * Limits the number of tokens, so that repeated logins cannot exhaust memory. Each user's limit is
 * the capacity that is still free: this number minus the tokens of all users. One user can thus
 * hold at most half of the total. When a user is at that limit, a login evicts that user's least
 * recently used token, never another user's token.
 */
const MAX_TOKENS = 400_000;
/** The number of tokens that a user may always hold, even if `MAX_TOKENS` has been reached. */
const MIN_TOKENS_PER_USER = 100;
/**
 * Maximum number of expired tokens to remove per login. Removal outpaces the one token that a login
 * adds, but stays cheap.
 */
const MAX_REMOVALS_PER_LOGIN = 8;

/** A user's tokens since the last password change, as a linked list in LRU order. */
interface Session {
  isRevoked: boolean;
  count: number;
  first: Token | undefined;
  last: Token | undefined;
}

interface Token {
  text: string;
  readonly username: string;
  readonly session: Session;
  previous: Token | undefined;
  next: Token | undefined;
  expiresMs: number;
  /**
   * The time by which the heap orders the token. It can be earlier than `expiresMs`, because using
   * the token updates only `expiresMs`. `#removeExpired` updates `dueMs` once that time has passed.
   */
  dueMs: number;
  /** Caches the identity that `find` last returned for this token. */
  authInfo: AuthInfo;
}

export class SimpleTokens {
  readonly #ttlMs: number;
  readonly #maxCount: number;
  readonly #byText = new Map<string, Token>();
  readonly #sessions = new Map<string, Session>();
  readonly #heap = new Heap<Token>((a, b) => a.dueMs < b.dueMs);
  #last: Token | undefined;

  constructor(ttlMs: number, maxCount: number = MAX_TOKENS) {
    this.#ttlMs = ttlMs;
    this.#maxCount = maxCount;
  }

  get count(): number {
    return this.#byText.size;
  }

  add(text: string, username: string, nowMs: number): void {
    this.#removeExpired(nowMs);
    const session = this.#sessionOf(username);
    const expiresMs = nowMs + this.#ttlMs;
    const userLimit = Math.max(MIN_TOKENS_PER_USER, this.#maxCount - this.#byText.size);
    const { first } = session;
    if (first !== undefined && session.count >= userLimit) {
      // Evict the user's least recently used token. Its object is reused for the new token, which
      // therefore also takes its place in the heap.
      this.#remove(first);
      first.text = text;
      first.expiresMs = expiresMs;
      this.#append(first);
      return;
    }
    const times = { expiresMs, dueMs: expiresMs };
    const links = { previous: undefined, next: undefined };
    const token: Token = { text, username, session, ...links, ...times, authInfo: NO_USER };
    this.#append(token);
    this.#heap.push(token);
  }

  /** Returns the token's user with the given auth revision, and extends the token's life. */
  find(text: string, authRevision: number, nowMs: number): AuthInfo | undefined {
    // Most calls carry the same token as the call before, often even the same string object.
    const token = this.#last?.text === text ? this.#last : this.#byText.get(text);
    if (token === undefined || token.session.isRevoked || token.expiresMs <= nowMs)
      return undefined;
    this.#last = token;
    token.expiresMs = nowMs + this.#ttlMs;
    if (token.next !== undefined) {
      unlink(token);
      link(token);
    }
    if (token.authInfo.authRevision !== authRevision) {
      token.authInfo = { username: token.username, authRevision };
    }
    return token.authInfo;
  }

  /** Invalidates all tokens of a user who was deleted or whose password has changed. */
  revokeUserTokens(username: string): void {
    const session = this.#sessions.get(username);
    if (session !== undefined) session.isRevoked = true;
    this.#sessions.delete(username);
  }

  clear(): void {
    this.#last = undefined;
    this.#byText.clear();
    this.#sessions.clear();
    this.#heap.clear();
  }

  #sessionOf(username: string): Session {
    let session = this.#sessions.get(username);
    if (session === undefined) {
      session = { isRevoked: false, count: 0, first: undefined, last: undefined };
      this.#sessions.set(username, session);
    }
    return session;
  }

  #removeExpired(nowMs: number): void {
    for (let i = 0; i < MAX_REMOVALS_PER_LOGIN; i++) {
      const first = this.#heap.peek();
      if (first === undefined || first.dueMs > nowMs) return;
      this.#heap.pop();
      if (first.expiresMs <= nowMs || first.session.isRevoked) {
        this.#remove(first);
      } else {
        first.dueMs = first.expiresMs;
        this.#heap.push(first);
      }
    }
  }

  #append(token: Token): void {
    this.#byText.set(token.text, token);
    link(token);
  }

  #remove(token: Token): void {
    this.#byText.delete(token.text);
    if (this.#last === token) this.#last = undefined;
    unlink(token);
  }
}

/** Appends the token to its session as the most recently used. */
function link(token: Token): void {
  const { session } = token;
  token.previous = session.last;
  token.next = undefined;
  if (session.last === undefined) session.first = token;
  else session.last.next = token;
  session.last = token;
  session.count++;
}

function unlink({ session, previous, next }: Token): void {
  if (previous === undefined) session.first = next;
  else previous.next = next;
  if (next === undefined) session.last = previous;
  else next.previous = previous;
  session.count--;
}
