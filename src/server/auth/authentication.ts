// Identifies the user behind a call, and logs users in. Permissions are replicated state
// (state/auth). This file holds the per-member state: tokens and the password hashing queue.
//
//   call ─► token, or the certificate's common name ─► AuthInfo { username, authRevision }
//             reads    authorized immediately (state/auth/authorizer.ts)
//             writes   authorized before proposing, and again at apply time from the entry's header

import type { Logger } from "../../base/log.ts";
import type { Clock, Random } from "../../io/io.ts";
import { type Task, type TaskScope, waitFor } from "../../io/task.ts";
import { networkOfRemoteAddress } from "../../net/remote-address.ts";
import type { AuthStoreListener } from "../../state/auth/auth-store.ts";
import {
  type AuthInfo,
  type Authorization,
  NO_USER,
  PendingLeaseCheck,
} from "../../state/auth/permissions.ts";
import { encodeLogout, simpleTokenText } from "../../state/auth/requests.ts";
import type { Access } from "../../state/auth/role-permissions.ts";
import type { State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeInternalAuthenticateRequest } from "../../wire/generated/messages/raft-internal.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Caller, UnaryCall } from "../../wire/rpc.ts";
import { RpcError, RpcFailure } from "../../wire/status.ts";
import { identify } from "../client-identity.ts";
import { type AuthOptions, DEFAULT_AUTH } from "../options.ts";
import { FILES_DELETED_ERROR } from "../replication/internal-error.ts";
import type { Waiter } from "../replication/proposals.ts";
import type { HeldRequest } from "./held-request.ts";
import { JwtTokens } from "./jwt.ts";
import { type LegacyAccess, LegacyRejections } from "./legacy-access.ts";
import { Lockouts } from "./lockouts.ts";
import { type PasswordHasher, Passwords } from "./passwords.ts";
import { Reauthorizer } from "./reauthorizer.ts";
import { SimpleTokens } from "./simple-tokens.ts";

/** The fields of a call that identify its user. */
type CallCredentials = Pick<Caller, "metadata" | "transport"> & {
  readonly clientInfo: {
    readonly commonName: string;
    readonly remoteAddress: string;
    readonly isCertificateLogin?: boolean;
  };
};

export interface Login {
  readonly call: UnaryCall;
  readonly name: string;
  readonly password: string;
  readonly respond: (token: string, revision: number) => void;
}

const LETTERS = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/** @fixed Part of etcd's token format. */
const TOKEN_LENGTH = 16;
const BEARER = "Bearer ";
/**
 * In these releases of etcd, the number in a simple token is higher by 1 than in later ones. We
 * accept both forms, and issue the early one while a peer needs it.
 */
const EARLY_35 = /^3\.5\.[012]\b/;
/**
 * Maximum attempts per login. A login is retried if the password changes while it is being checked.
 */
const MAX_LOGIN_ATTEMPTS = 5;
/**
 * User names from failed logins are truncated to this length in log messages, because a client can
 * send an arbitrarily long name.
 */
const MAX_LOGGED_NAME_LENGTH = 100;
/**
 * The requests that are used to detect a lockout. The success of other requests, such as a lease
 * grant, proves nothing, because they succeed even for a user without any permission.
 */
const KEY_REQUESTS: ReadonlySet<number> = new Set([
  RequestField.Range,
  RequestField.Put,
  RequestField.DeleteRange,
  RequestField.Txn,
]);

interface AuthenticationDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly random: Random;
  readonly log: Logger;
  readonly state: State;
  /** Proposes logins. */
  readonly admission: { writeInternal(field: number, request: Uint8Array, waiter: Waiter): void };
  readonly options: {
    readonly auth?: AuthOptions | undefined;
    readonly legacyAccess?: LegacyAccess | undefined;
    readonly keysPerStep?: number | undefined;
  };
  readonly hasher: PasswordHasher | undefined;
  /** Returns the versions that the peers are known to run, such as "3.5.1". */
  readonly peerVersions: () => readonly string[];
  readonly areFilesDeleted: () => boolean;
}

export class Authentication implements AuthStoreListener {
  readonly lockouts: Lockouts;
  readonly reauthorizer: Reauthorizer;
  readonly #deps: AuthenticationDeps;
  readonly #options: AuthOptions;
  readonly #random: Random;
  readonly #simpleTokens: SimpleTokens;
  readonly #jwt: JwtTokens | undefined;
  readonly #passwords: Passwords;
  readonly #legacyRejections: LegacyRejections;

  constructor(deps: AuthenticationDeps) {
    const { state, options } = deps;
    this.#deps = deps;
    this.lockouts = new Lockouts(deps.clock);
    this.reauthorizer = new Reauthorizer(deps);
    this.#options = options.auth ?? DEFAULT_AUTH;
    this.#legacyRejections = new LegacyRejections(deps.log);
    this.#random = deps.random.fork("auth");
    const { tokens, simpleTokenTtlMs, bcryptCost } = this.#options;
    this.#simpleTokens = new SimpleTokens(simpleTokenTtlMs);
    // `tokens` is "simple", "none", or the JWT options.
    if (typeof tokens === "object") this.#jwt = new JwtTokens(tokens);
    this.#passwords = new Passwords({
      authStore: state.authStore,
      random: this.#random,
      hasher: deps.hasher ?? noHasher,
      cost: bcryptCost,
    });
  }

  /** True when authentication is enabled and calls need a user. */
  get isEnabled(): boolean {
    return this.#deps.state.authStore.isEnabled;
  }

  /**
   * True if this member has left Raft because its files were deleted. It then logs in root users by
   * itself, so that they can save a snapshot. It rejects others, because it no longer learns of
   * changes to their passwords and permissions.
   */
  get logsInLocally(): boolean {
    return this.#deps.areFilesDeleted();
  }

  /** True if the calls that legacy-access.ts lists need no login. */
  get allowsLegacyAccess(): boolean {
    return this.#deps.options.legacyAccess === "allow";
  }

  /** Records the final rejection of such a call, so that an operator can find the setting. */
  recordLegacyRejection(method: string, { clientInfo }: Caller, error: RpcError): void {
    if (this.#deps.state.members.hasOldClients)
      this.#legacyRejections.record(method, clientInfo, error);
  }

  /**
   * The identity for the member's own requests that need all permissions, such as revoking a lease.
   */
  get systemUser(): AuthInfo {
    const { authStore } = this.#deps.state;
    return authStore.isEnabled ? { username: "root", authRevision: authStore.revision } : NO_USER;
  }

  /**
   * Returns the user who makes the call, NO_USER if it has no credentials, or an error if its token
   * is invalid.
   */
  identify(call: CallCredentials): AuthInfo | RpcError {
    const { authStore } = this.#deps.state;
    if (!authStore.isEnabled) return NO_USER;
    const token = tokenOf(call);
    if (token !== undefined) return this.#findUserByToken(token) ?? Errors.InvalidAuthToken;
    const { commonName, isCertificateLogin } = call.clientInfo;
    if (!this.#options.clientCertAuth || commonName === "") return NO_USER;
    if (isCertificateLogin !== true && isViaIntermediary(call)) return NO_USER;
    return { username: commonName, authRevision: authStore.revision };
  }

  /**
   * Like `identify`, but for the user to record in the header of a Raft log entry. Returns NO_USER
   * if the token is invalid.
   */
  authInfoOf(call: CallCredentials): AuthInfo {
    const authInfo = this.identify(call);
    return authInfo instanceof RpcError ? NO_USER : authInfo;
  }

  /**
   * Authorizes a request that is served without a Raft log entry, such as a read. Returns the error
   * to reject it with, or null if it is allowed. `field` is the request's field in
   * InternalRaftRequest.
   */
  checkRequest(
    call: CallCredentials,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): RpcError | null {
    if (!this.isEnabled) return null;
    const authInfo = this.identify(call);
    if (authInfo instanceof RpcError) return authInfo;
    const result = this.#deps.state.authorizer.check(authInfo, field, bytes, start, end);
    this.recordAuthorization(authInfo, field, result);
    // Only writes involve leases, and they are not served here. Fail closed anyway.
    return result instanceof PendingLeaseCheck ? Errors.PermissionDenied : result;
  }

  /** Records the authorizer's final decision on a client's request, to detect a lockout. */
  recordAuthorization({ username }: AuthInfo, field: number, result: Authorization): void {
    if (username === "" || !KEY_REQUESTS.has(field)) return;
    const { lockouts } = this;
    if (result === null) lockouts.onPermitted(username);
    else if (result === Errors.PermissionDenied) {
      // Permissions belong to the user, so all of the user's hosts are affected.
      const client = { user: username, certificateName: "", address: "", agent: "" };
      lockouts.onRejected("permissions", client, result.message);
    }
  }

  /**
   * Returns an error if the caller is not allowed to access a range of keys, and null otherwise. If
   * `rangeEnd` is "", only `key` is checked.
   */
  checkKeys(call: CallCredentials, access: Access, key: string, rangeEnd: string): RpcError | null {
    if (!this.isEnabled) return null;
    const authInfo = this.identify(call);
    if (authInfo instanceof RpcError) return authInfo;
    return this.#deps.state.permissions.checkKeys(authInfo, access, key, rangeEnd);
  }

  /** Returns an error if `authInfo` is not a valid user, and null otherwise. */
  checkUser(authInfo: AuthInfo): RpcError | null {
    const { authStore } = this.#deps.state;
    if (!authStore.isEnabled) return null;
    if (authInfo.username === "") return Errors.UserEmpty;
    // A JWT stays valid after its user's password changes, but its auth revision is then outdated.
    // The revision can also be ahead of the cluster's, after a restore from an older backup.
    return authInfo.authRevision === authStore.revision ? null : Errors.AuthOldRevision;
  }

  /** Returns an error if `authInfo` is not an administrator, and null otherwise. */
  checkAdmin(authInfo: AuthInfo): RpcError | null {
    return this.#deps.state.permissions.checkAdmin(authInfo) ?? this.checkUser(authInfo);
  }

  /** Like `checkAdmin`, for a call whose user is not identified yet. */
  checkAdminCall(call: CallCredentials): RpcError | null {
    if (!this.isEnabled) return null;
    const authInfo = this.identify(call);
    return authInfo instanceof RpcError ? authInfo : this.checkAdmin(authInfo);
  }

  /**
   * Returns an error if the caller is not allowed to renew a lease, and null otherwise. The user
   * needs permission for all keys of the lease.
   */
  checkRenewal(call: CallCredentials, lease: bigint): Authorization {
    const { leases, permissions } = this.#deps.state;
    // etcd 3.4 and early 3.5 never check a renewal, so their clients do not replace an expired
    // token for one. Patroni 3.0 would demote its primary instead.
    if (!this.isEnabled || this.allowsLegacyAccess) return null;
    const authInfo = this.identify(call);
    if (authInfo instanceof RpcError) return authInfo;
    if (authInfo.username === "") return Errors.UserEmpty;
    // Do not call `checkUser`, which rejects a JWT with an outdated auth revision. A keep-alive
    // stream cannot replace its JWT, so even a change to another user would end renewals that etcd
    // continues to accept.
    return permissions.checkLease(authInfo, leases.find(lease));
  }

  /** Hashes a new password. The result is base64, as requests carry it. */
  hashPassword(
    call: CallCredentials,
    password: string,
    done: (result: string | RpcError) => void,
  ): void {
    this.#passwords.hash(password, callerNetworkOf(call), done);
  }

  /** Like `hashPassword`, for a password from the member's configuration. @throws RpcFailure */
  hashOwnPassword(password: string): Task<string> {
    return waitFor((resume) => {
      this.#passwords.hash(password, /* host */ "", (result) =>
        resume(result instanceof RpcError ? new RpcFailure(result) : result),
      );
    });
  }

  /**
   * Verifies a user name and password and responds with a token. The login goes through Raft, so
   * that all members know the token. The password is never written to the Raft log.
   */
  logIn(held: HeldRequest<Login>, attempt = 1): void {
    if (held.request === undefined) return;
    if (!this.isEnabled) {
      held.take()?.call.fail(Errors.AuthNotEnabled);
      return;
    }
    // The callback must not refer to these values, because `held` may drop them while it waits.
    const { call, name, password } = held.request;
    this.#passwords.check(name, password, callerNetworkOf(call), (error) => {
      if (error === null) this.#issueToken(held, attempt);
      else this.#rejectLogin(held.take(), error);
    });
  }

  #rejectLogin(login: Login | undefined, error: RpcError): void {
    if (login === undefined) return;
    const { call, name } = login;
    // A substring would keep the whole name in memory.
    const user = Buffer.from(name.slice(0, MAX_LOGGED_NAME_LENGTH)).toString();
    this.#deps.log.warn("invalid authentication was requested", { user, error: error.message });
    // An overloaded member has not checked the password.
    if (error !== Errors.RequestTooManyRequests) {
      const client = identify({ ...call.clientInfo, agent: "" }, user);
      this.lockouts.onRejected("password", client, error.message);
    }
    call.fail(error);
  }

  /** Completes a login whose password has been verified. */
  #issueToken(held: HeldRequest<Login>, attempt: number): void {
    if (held.request === undefined) return;
    const { state, admission, clock } = this.#deps;
    const { name } = held.request;
    const fail = (error: RpcError): void => held.take()?.call.fail(error);
    const verifiedHash = this.#storedPasswordHash(name);
    const simpleToken = this.#options.tokens === "simple" ? this.#randomLetters() : "";
    const respond = (index: number, revision: number): void => {
      const isEarly = this.#deps.peerVersions().some((version) => EARLY_35.test(version));
      const authInfo = { username: name, authRevision: state.authStore.revision };
      const token =
        simpleToken === ""
          ? (this.#jwt?.issue(authInfo, clock.wallMs()) ?? "")
          : simpleTokenText(simpleToken, isEarly ? index + 1 : index);
      if (token instanceof RpcError) fail(token);
      else held.take()?.respond(token, revision);
    };
    if (!this.logsInLocally) {
      const body = encodeInternalAuthenticateRequest({ name, simpleToken });
      admission.writeInternal(RequestField.Authenticate, body, {
        settle: ({ error: rejection, index, revision }) => {
          if (rejection !== null) fail(rejection);
          else if (this.#storedPasswordHash(name) === verifiedHash) respond(index, revision);
          else if (attempt === MAX_LOGIN_ATTEMPTS) fail(Errors.AuthFailed);
          else this.logIn(held, attempt + 1);
        },
        fail,
      });
    } else if (state.authStore.isRoot(name)) {
      this.loggedIn(name, simpleTokenText(simpleToken, state.appliedIndex));
      respond(state.appliedIndex, state.mvcc.currentRevision);
    } else fail(FILES_DELETED_ERROR);
  }

  /**
   * Revokes the call's simple token on all members, or responds with false if it has none. This
   * member revokes it immediately, in case there is no quorum.
   */
  logOut(call: UnaryCall, respond: (isRevoked: boolean) => void): void {
    const token = tokenOf(call);
    if (token === undefined || !this.isEnabled || this.#options.tokens !== "simple") {
      respond(false);
      return;
    }
    this.loggedOut(token);
    const fail = (error: RpcError): void => call.fail(error);
    this.#deps.admission.writeInternal(RequestField.Authenticate, encodeLogout(token), {
      settle: ({ error }) => (error === null ? respond(true) : fail(error)),
      fail,
    });
  }

  // AuthStoreListener methods, called on every member.

  loggedIn(name: string, token: string): void {
    if (token !== "" && this.#options.tokens === "simple") {
      this.#simpleTokens.add(token, name, this.#deps.clock.monotonicMs());
    }
  }

  loggedOut(token: string): void {
    for (const text of [token, fromEarlyToken(token)]) this.#simpleTokens.revoke(text);
  }

  userChanged(name: string): void {
    this.#simpleTokens.revokeUserTokens(name);
  }

  allUsersChanged(): void {
    this.#simpleTokens.clear();
  }

  permissionsReduced(): void {
    this.reauthorizer.recheckAll();
  }

  #findUserByToken(token: string): AuthInfo | undefined {
    const { state, clock } = this.#deps;
    if (this.#jwt !== undefined) return this.#jwt.find(token, clock.wallMs());
    const { revision } = state.authStore;
    const nowMs = clock.monotonicMs();
    return (
      this.#simpleTokens.find(token, revision, nowMs) ??
      this.#simpleTokens.find(fromEarlyToken(token), revision, nowMs)
    );
  }

  #storedPasswordHash(name: string): string {
    const { password = [] } = this.#deps.state.authStore.user(name) ?? {};
    return Buffer.from(password).toString("latin1");
  }

  #randomLetters(): string {
    const pick = (): string => LETTERS[this.#random.below(LETTERS.length)]!;
    return Array.from({ length: TOKEN_LENGTH }, pick).join("");
  }
}

function tokenOf(call: CallCredentials): string | undefined {
  const text = call.metadata("token") ?? call.metadata("authorization");
  return text?.startsWith(BEARER) ? text.slice(BEARER.length) : text;
}

/**
 * Reports whether the certificate may belong to someone other than the caller. That is so for a
 * JSON gateway, which adds this metadata as etcd's does, and for a browser, which sends its
 * certificate on behalf of any web page.
 */
function isViaIntermediary(call: CallCredentials): boolean {
  return (
    call.transport === "gateway" ||
    call.metadata("grpcgateway-accept") !== undefined ||
    call.metadata("origin") !== undefined
  );
}

/** Returns the token for which etcd 3.5.0 to 3.5.2 would have issued `text`. */
function fromEarlyToken(text: string): string {
  return simpleTokenText(text.slice(0, TOKEN_LENGTH), Number(text.slice(TOKEN_LENGTH + 1)));
}

function callerNetworkOf({ clientInfo }: CallCredentials): string {
  return networkOfRemoteAddress(clientInfo.remoteAddress);
}

// The fallback for members without a password hasher. Every password login fails.

const noHasher: PasswordHasher = {
  hash: (_password, _cost, done) => done(new Error("this member cannot hash passwords")),
  matches: (_password, _hash, done) => done(false),
};
