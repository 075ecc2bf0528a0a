// Identifies the user behind a call, and logs users in. Permissions are replicated state
// (state/auth). This file holds the per-member state: tokens and the password hashing queue.
//
//   call ─► token, or the certificate's common name ─► AuthInfo { username, authRevision }
//             reads    authorized immediately (state/auth/authorizer.ts)
//             writes   authorized before proposing, and again at apply time from the entry's header

import type { Logger } from "../../base/log.ts";
import type { Clock, Random } from "../../io/io.ts";
import { networkOf } from "../../net/remote-address.ts";
import type { AuthStoreListener } from "../../state/auth/auth-store.ts";
import { type AuthInfo, NO_USER } from "../../state/auth/permissions.ts";
import { simpleTokenText } from "../../state/auth/requests.ts";
import type { Access } from "../../state/auth/role-permissions.ts";
import type { State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeInternalAuthenticateRequest } from "../../wire/generated/messages/raft-internal.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Caller } from "../../wire/rpc.ts";
import { RpcError } from "../../wire/status.ts";
import { type AuthOptions, DEFAULT_AUTH } from "../options.ts";
import type { Proposer } from "../replication/proposals.ts";
import { JwtTokens } from "./jwt.ts";
import { type PasswordHasher, Passwords } from "./passwords.ts";
import { SimpleTokens } from "./simple-tokens.ts";

/** The fields of a call that identify its user. */
type Identified = Pick<Caller, "metadata" | "transport"> & {
  readonly origin: { readonly commonName: string; readonly remoteAddress: string };
};

const LETTERS = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const TOKEN_LETTERS = 16;
const BEARER = "Bearer ";
/**
 * Maximum attempts per login. A login is retried if the password changes while it is being checked.
 */
const LOGIN_ATTEMPTS_MAX = 5;
/**
 * User names from failed logins are truncated to this length in the log, because clients choose
 * them.
 */
const LOGGED_NAME_MAX = 100;

interface AuthenticationParts {
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Logger;
  readonly state: State;
  readonly proposals: Proposer;
  readonly options: { readonly auth?: AuthOptions | undefined };
  readonly hasher: PasswordHasher | undefined;
  /** Called when a user has lost permissions. */
  readonly onRightsLost: () => void;
}

export class Authentication implements AuthStoreListener {
  readonly #parts: AuthenticationParts;
  readonly #options: AuthOptions;
  readonly #random: Random;
  readonly #simple: SimpleTokens;
  readonly #jwt: JwtTokens | undefined;
  readonly #passwords: Passwords;

  constructor(parts: AuthenticationParts) {
    const { state, options } = parts;
    this.#parts = parts;
    this.#options = options.auth ?? DEFAULT_AUTH;
    this.#random = parts.random.fork("auth");
    const { tokens, simpleTokenTtlMs, bcryptCost } = this.#options;
    this.#simple = new SimpleTokens(simpleTokenTtlMs);
    if (typeof tokens === "object") this.#jwt = new JwtTokens(tokens);
    this.#passwords = new Passwords({
      accounts: state.authStore,
      random: this.#random,
      hasher: parts.hasher ?? noHasher,
      cost: bcryptCost,
    });
  }

  /** True when authentication is enabled and calls need a user. */
  get isEnabled(): boolean {
    return this.#parts.state.authStore.isEnabled;
  }

  /**
   * The identity for the member's own requests that need all permissions, such as revoking a lease.
   */
  get self(): AuthInfo {
    const { authStore } = this.#parts.state;
    return authStore.isEnabled ? { username: "root", authRevision: authStore.revision } : NO_USER;
  }

  /**
   * Returns the user who makes the call, NO_USER if it has no credentials, or an error if its token
   * is invalid.
   */
  identify(call: Identified): AuthInfo | RpcError {
    const { authStore } = this.#parts.state;
    if (!authStore.isEnabled) return NO_USER;
    const token = call.metadata("token") ?? call.metadata("authorization");
    if (token !== undefined) return this.#find(token) ?? Errors.InvalidAuthToken;
    const { commonName } = call.origin;
    if (!this.#options.clientCertAuth || commonName === "" || isForwarded(call)) return NO_USER;
    return { username: commonName, authRevision: authStore.revision };
  }

  /** Like `identify`, for the header of a log entry. An invalid token counts as none. */
  whoIs(call: Identified): AuthInfo {
    const who = this.identify(call);
    return who instanceof RpcError ? NO_USER : who;
  }

  /**
   * Returns why the call may not make a request that is served without a log entry, or null.
   * `field` is the request's field in InternalRaftRequest.
   */
  refuseRequest(
    call: Identified,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): RpcError | null {
    if (!this.isEnabled) return null;
    const who = this.identify(call);
    return who instanceof RpcError
      ? who
      : this.#parts.state.authorizer.check(who, field, bytes, start, end);
  }

  /**
   * Returns why the call may not access a range of keys, or null. If `rangeEnd` is "", only `key`
   * is checked.
   */
  refuseKeys(call: Identified, access: Access, key: string, rangeEnd: string): RpcError | null {
    if (!this.isEnabled) return null;
    const who = this.identify(call);
    if (who instanceof RpcError) return who;
    return this.#parts.state.permissions.checkKeys(who, access, key, rangeEnd);
  }

  /** Returns an error if `who` is not a valid user, or null. */
  refuseAnonymous(who: AuthInfo): RpcError | null {
    const { authStore } = this.#parts.state;
    if (!authStore.isEnabled) return null;
    if (who.username === "") return Errors.UserEmpty;
    // A JWT stays valid after its user's password changes, but its auth revision is then outdated.
    // The revision can also be ahead of the cluster's, after a restore from an older backup.
    return who.authRevision === authStore.revision ? null : Errors.AuthOldRevision;
  }

  /** Returns an error if `who` is not an administrator, or null. */
  refuseNonAdmin(who: AuthInfo): RpcError | null {
    return this.#parts.state.permissions.checkAdmin(who) ?? this.refuseAnonymous(who);
  }

  /** Like `refuseNonAdmin`, for a call whose user is not identified yet. */
  refuseNonAdminCall(call: Identified): RpcError | null {
    if (!this.isEnabled) return null;
    const who = this.identify(call);
    return who instanceof RpcError ? who : this.refuseNonAdmin(who);
  }

  /**
   * Returns why the call may not renew a lease, or null. The user needs permission for all keys of
   * the lease.
   */
  refuseRenewal(call: Identified, lease: bigint): RpcError | null {
    if (!this.isEnabled) return null;
    const { leases, permissions } = this.#parts.state;
    const who = this.identify(call);
    if (who instanceof RpcError) return who;
    return this.refuseAnonymous(who) ?? permissions.checkLease(who, leases.find(lease));
  }

  /** Hashes a new password. The result is base64, as requests carry it. */
  hashPassword(
    call: Identified,
    password: string,
    done: (result: string | RpcError) => void,
  ): void {
    this.#passwords.hash(password, hostOf(call), done);
  }

  /**
   * Verifies a user name and password and returns a token. The login goes through Raft, so that all
   * members know the token. The password is never written to the log.
   */
  logIn(
    call: Identified,
    name: string,
    password: string,
    done: (result: { readonly token: string; readonly revision: number } | RpcError) => void,
    attempt = 1,
  ): void {
    const { state, proposals, log, clock } = this.#parts;
    const { authStore } = state;
    if (!authStore.isEnabled) {
      done(Errors.AuthNotEnabled);
      return;
    }
    this.#passwords.check(name, password, hostOf(call), (error) => {
      if (error !== null) {
        const fields = { user: name.slice(0, LOGGED_NAME_MAX), error: error.message };
        log.warn("invalid authentication was requested", fields);
        done(error);
        return;
      }
      const checked = this.#hashOf(name);
      const simpleToken = this.#options.tokens === "simple" ? this.#letters() : "";
      const body = encodeInternalAuthenticateRequest({ name, simpleToken });
      proposals.propose(RequestField.Authenticate, body, 0, body.length, {
        settle: ({ error: refusal, index, revision }) => {
          const who = { username: name, authRevision: authStore.revision };
          if (refusal !== null) done(refusal);
          else if (this.#hashOf(name) !== checked) {
            if (attempt === LOGIN_ATTEMPTS_MAX) done(Errors.AuthFailed);
            else this.logIn(call, name, password, done, attempt + 1);
          } else if (simpleToken !== "") {
            done({ token: simpleTokenText(simpleToken, index), revision });
          } else {
            const token = this.#jwt?.issue(who, clock.wallMs()) ?? "";
            done(token instanceof RpcError ? token : { token, revision });
          }
        },
        fail: done,
      });
    });
  }

  // AuthStoreListener methods, called on every member.

  loggedIn(name: string, token: string): void {
    if (token !== "" && this.#options.tokens === "simple") {
      this.#simple.add(token, name, this.#parts.clock.monotonicMs());
    }
  }

  userChanged(name: string): void {
    this.#simple.endSession(name);
  }

  allChanged(): void {
    this.#simple.clear();
  }

  permissionsReduced(): void {
    this.#parts.onRightsLost();
  }

  // ---

  #find(text: string): AuthInfo | undefined {
    const { state, clock } = this.#parts;
    const token = text.startsWith(BEARER) ? text.slice(BEARER.length) : text;
    if (this.#jwt !== undefined) return this.#jwt.find(token, clock.wallMs());
    return this.#simple.find(token, state.authStore.revision, clock.monotonicMs());
  }

  #hashOf(name: string): string {
    const { password = [] } = this.#parts.state.authStore.user(name) ?? {};
    return Buffer.from(password).toString("latin1");
  }

  #letters(): string {
    const pick = (): string => LETTERS[this.#random.below(LETTERS.length)]!;
    return Array.from({ length: TOKEN_LETTERS }, pick).join("");
  }
}

/**
 * Reports whether the call comes through a JSON gateway. The certificate is then the gateway's and
 * does not identify the user. Gateways, including etcd's, add this metadata.
 */
function isForwarded(call: Identified): boolean {
  return call.transport === "gateway" || call.metadata("grpcgateway-accept") !== undefined;
}

function hostOf({ origin }: Identified): string {
  return networkOf(origin.remoteAddress.replace(/^\[|\]?:\d+$/g, ""));
}

// The fallback for members without a password hasher. Every password login fails.

const noHasher: PasswordHasher = {
  hash: (_password, _cost, done) => done(new Error("this member cannot hash passwords")),
  matches: (_password, _hash, done) => done(false),
};
