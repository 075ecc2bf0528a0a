// The etcdserverpb.Auth service: users, roles and tokens. Changes are proposed to the Raft log.
// Reads are linearizable and are served from this member's state after a read barrier.

import { IncrementalSort, StepBudget } from "../../base/incremental-sort.ts";
import { compareUtf8 } from "../../base/utf8-order.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import type { Proposer } from "../../server/replication/proposals.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import { type AuthStore, checkName, ROOT } from "../../state/auth/auth-store.ts";
import { Errors } from "../../wire/errors.ts";
import { encodePermission, PermissionType } from "../../wire/generated/messages/auth.ts";
import {
  decodeAuthDisableRequest,
  decodeAuthEnableRequest,
  decodeAuthenticateRequest,
  decodeAuthRoleAddRequest,
  decodeAuthRoleDeleteRequest,
  decodeAuthRoleGetRequest,
  decodeAuthRoleGrantPermissionRequest,
  decodeAuthRoleRevokePermissionRequest,
  decodeAuthUserAddRequest,
  decodeAuthUserChangePasswordRequest,
  decodeAuthUserDeleteRequest,
  decodeAuthUserGetRequest,
  decodeAuthUserGrantRoleRequest,
  decodeAuthUserRevokeRoleRequest,
  encodeAuthEnableResponse,
  encodeAuthenticateResponse,
  encodeAuthRoleGetResponse,
  encodeAuthRoleListResponse,
  encodeAuthStatusResponse,
  encodeAuthUserAddRequest,
  encodeAuthUserChangePasswordRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Method, UnaryCall } from "../../wire/rpc.ts";
import { RpcError } from "../../wire/status.ts";
import type { ServiceContext } from "../common/context.ts";
import { runForCall } from "../common/run-for-call.ts";
import { emptyRequestMethod, ProposalWaiter, sendBytes, sendChunks } from "../common/send.ts";

/** What the Auth service needs from the member. */
interface AuthBackend extends ServiceContext, Proposer {
  readonly reads: ReadBarrier;
  readonly auth: Authentication;
  /** Users and roles, for reading only. */
  readonly authStore: AuthStore;
}

/** The root role's effective permission, regardless of what has been granted to it. */
const ROOT_PERMISSION = encodePermission({
  permType: PermissionType.READWRITE,
  key: new Uint8Array(0),
  rangeEnd: new Uint8Array(1),
});

type Handle = Extract<Method, { kind: "unary" }>["handle"];

export function authMethods(member: AuthBackend): [string, Method][] {
  const unary = (handle: Handle): Method => ({ kind: "unary", handle });
  const { authStore } = member;
  return [
    ...passthroughMethods(member),
    [Paths.Auth.UserAdd, unary((call, ...request) => addUser(member, call, ...request))],
    [
      Paths.Auth.UserChangePassword,
      unary((call, ...request) => changePassword(member, call, ...request)),
    ],
    [Paths.Auth.Authenticate, unary((call, ...request) => authenticate(member, call, ...request))],
    [
      Paths.Auth.AuthStatus,
      emptyRequestMethod((call) =>
        afterReadBarrier(member, call, () => {
          const { isEnabled: enabled, revision: authRevision } = authStore;
          sendBytes(
            call,
            encodeAuthStatusResponse({ header: member.headers.at(), enabled, authRevision }),
          );
        }),
      ),
    ],
    listMethod(member, Paths.Auth.UserList, () => authStore.userNames),
    listMethod(member, Paths.Auth.RoleList, () => authStore.roleNames),
    [
      Paths.Auth.UserGet,
      unary((call, bytes, start, end) => {
        const { name } = decodeAuthUserGetRequest(bytes, start, end);
        afterReadBarrier(member, call, () => {
          const error = checkAdminOrSelf(member, call, (username) => username === name);
          const user = authStore.user(name);
          if (error !== null) call.fail(error);
          else if (user === undefined) call.fail(Errors.UserNotFound);
          else sendNames({ member, call, method: Paths.Auth.UserGet }, user.roles);
        });
      }),
    ],
    [
      Paths.Auth.RoleGet,
      unary((call, bytes, start, end) => {
        const { role } = decodeAuthRoleGetRequest(bytes, start, end);
        afterReadBarrier(member, call, () => sendRole(member, call, role));
      }),
    ],
  ];
}

/** Returns a method that lists all names in database (UTF-8 byte) order. */
function listMethod(member: AuthBackend, method: string, names: () => string[]): [string, Method] {
  const handle = (call: UnaryCall): void =>
    afterReadBarrier(member, call, () => sendSorted({ member, call, method }, names()));
  return [method, emptyRequestMethod(handle)];
}

/** Returns the methods whose requests are proposed unmodified. */
function passthroughMethods(member: AuthBackend): [string, Method][] {
  return PASSTHROUGH_REQUESTS.map(({ path, field, check }) => {
    const handle: Handle = (call, bytes, start, end) => {
      // Validate first, because every member must be able to decode the log entry.
      check(bytes, start, end);
      propose(member, call, field, bytes, start, end);
    };
    return [path, { kind: "unary", handle }];
  });
}

function propose(
  member: AuthBackend,
  call: UnaryCall,
  field: number,
  bytes: Uint8Array,
  start = 0,
  end: number = bytes.length,
): void {
  const response = new ProposalWaiter(call, ({ revision }) => {
    sendBytes(call, encodeAuthEnableResponse({ header: member.headers.at(revision) }));
  });
  member.propose(field, bytes, start, end, response, member.auth.authInfoOf(call));
}

/** Hashes the password before proposing the user, so that plaintext never enters the Raft log. */
function addUser(
  member: AuthBackend,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
): void {
  const { name, password, options } = decodeAuthUserAddRequest(bytes, start, end);
  const error = checkName(name);
  if (error !== null) {
    call.fail(error);
    return;
  }
  const add = (hashedPassword: string | RpcError): void => {
    if (hashedPassword instanceof RpcError) call.fail(hashedPassword);
    else {
      const request = encodeAuthUserAddRequest({ name, options, hashedPassword });
      propose(member, call, RequestField.AuthUserAdd, request);
    }
  };
  if (options?.noPassword === true) add("");
  else member.auth.hashPassword(call, password, add);
}

/** Accepts a hash in place of the password, as etcd does. */
function changePassword(
  member: AuthBackend,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
): void {
  const request = decodeAuthUserChangePasswordRequest(bytes, start, end);
  const { name, password } = request;
  const change = (hashedPassword: string | RpcError): void => {
    if (hashedPassword instanceof RpcError) call.fail(hashedPassword);
    else {
      const body = encodeAuthUserChangePasswordRequest({ name, hashedPassword });
      propose(member, call, RequestField.AuthUserChangePassword, body);
    }
  };
  if (password === "") change(request.hashedPassword);
  else member.auth.hashPassword(call, password, change);
}

function authenticate(
  member: AuthBackend,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
): void {
  const { name, password } = decodeAuthenticateRequest(bytes, start, end);
  afterReadBarrier(member, call, () => {
    member.auth.logIn(call, name, password, (result) => {
      if (result instanceof RpcError) call.fail(result);
      else {
        const header = member.headers.at(result.revision);
        sendBytes(call, encodeAuthenticateResponse({ header, token: result.token }));
      }
    });
  });
}

function sendRole(member: AuthBackend, call: UnaryCall, name: string): void {
  const { authStore } = member;
  const error = checkAdminOrSelf(member, call, (username) => {
    return authStore.user(username)?.roles.includes(name) === true;
  });
  const role = authStore.role(name);
  if (error !== null) call.fail(error);
  else if (role === undefined) call.fail(Errors.RoleNotFound);
  else {
    const permissions = role.permissions.map(({ message }) => message);
    const listCall = { member, call, method: Paths.Auth.RoleGet };
    sendPermissions(listCall, name === ROOT ? [ROOT_PERMISSION] : permissions);
  }
}

/** Returns an error unless the caller is an administrator or the subject of the request. */
function checkAdminOrSelf(
  { auth }: AuthBackend,
  call: UnaryCall,
  isSubject: (username: string) => boolean,
): RpcError | null {
  const error = auth.checkAdminCall(call);
  return error === null || isSubject(auth.authInfoOf(call).username) ? null : error;
}

/** Runs `respond` once this member has applied everything committed before the call. */
function afterReadBarrier(member: AuthBackend, call: UnaryCall, respond: () => void): void {
  if (member.reads.confirm({ ready: respond, fail: (error) => call.fail(error) })) respond();
}

/** An auth request that is proposed unmodified. */
interface PassthroughRequest {
  readonly path: string;
  readonly field: number;
  /** @throws ProtoError, RpcError for a request that must not enter the log */
  readonly check: (bytes: Uint8Array, start: number, end: number) => void;
}

const { Auth } = Paths;

const PASSTHROUGH_REQUESTS: readonly PassthroughRequest[] = [
  { path: Auth.AuthEnable, field: RequestField.AuthEnable, check: decodeAuthEnableRequest },
  { path: Auth.AuthDisable, field: RequestField.AuthDisable, check: decodeAuthDisableRequest },
  {
    path: Auth.UserDelete,
    field: RequestField.AuthUserDelete,
    check: decodeAuthUserDeleteRequest,
  },
  {
    path: Auth.UserGrantRole,
    field: RequestField.AuthUserGrantRole,
    check: decodeAuthUserGrantRoleRequest,
  },
  {
    path: Auth.UserRevokeRole,
    field: RequestField.AuthUserRevokeRole,
    check: decodeAuthUserRevokeRoleRequest,
  },
  { path: Auth.RoleAdd, field: RequestField.AuthRoleAdd, check: checkRoleAdd },
  {
    path: Auth.RoleDelete,
    field: RequestField.AuthRoleDelete,
    check: decodeAuthRoleDeleteRequest,
  },
  {
    path: Auth.RoleGrantPermission,
    field: RequestField.AuthRoleGrantPermission,
    check: decodeAuthRoleGrantPermissionRequest,
  },
  {
    path: Auth.RoleRevokePermission,
    field: RequestField.AuthRoleRevokePermission,
    check: decodeAuthRoleRevokePermissionRequest,
  },
];

function checkRoleAdd(bytes: Uint8Array, start: number, end: number): void {
  const error = checkName(decodeAuthRoleAddRequest(bytes, start, end).name);
  if (error !== null) throw error;
}

// List responses. There may be 100,000 users, roles or permissions, so they are sorted and encoded
// incrementally. Each step encodes a separate message with some of the items. This works because
// protobuf parses concatenated messages as one and merges their repeated fields.

/** Bytes encoded per step (under 0.5 ms). */
const STEP_BYTES = 50_000;
/** Fixed overhead per item, counted against `STEP_BYTES`. */
const ITEM_BYTES = 50;
/** Comparing this many characters costs as much as one element move in the sort. */
const CHARACTERS_PER_MOVE = 64;

/** A call to a method that returns a list. */
interface ListCall {
  readonly member: AuthBackend;
  readonly call: UnaryCall;
  readonly method: string;
}

/** Sends names in database (UTF-8 byte) order. */
function sendSorted(listCall: ListCall, names: readonly string[]): void {
  const budget = new StepBudget();
  const compare = (a: number, b: number): number => {
    const [left, right] = [names[a]!, names[b]!];
    budget.remaining -= Math.min(left.length, right.length) / CHARACTERS_PER_MOVE;
    return compareUtf8(left, right);
  };
  const sort = new IncrementalSort(names.length, compare, budget);
  runForCall(listCall.member, listCall.call, listCall.method, sort, () => {
    const sorted = Array.from(sort.order, (index) => names[index]!);
    sendNames(listCall, sorted);
  });
}

/**
 * Sends names in the given order. The UserList, RoleList and UserGet responses use the same field
 * number, so one encoder serves all three.
 */
function sendNames(listCall: ListCall, names: readonly string[]): void {
  const header = encodeAuthRoleListResponse({ header: listCall.member.headers.at() });
  sendList(listCall, header, names, (roles) => encodeAuthRoleListResponse({ roles }));
}

/** Sends encoded permissions. */
function sendPermissions(listCall: ListCall, permissions: readonly Uint8Array[]): void {
  const header = encodeAuthRoleGetResponse({ header: listCall.member.headers.at() });
  sendList(listCall, header, permissions, (perm) => encodeAuthRoleGetResponse({ perm }));
}

function sendList<Item extends { readonly length: number }>(
  { member, call, method }: ListCall,
  header: Uint8Array,
  items: readonly Item[],
  encode: (items: readonly Item[]) => Uint8Array,
): void {
  const chunks = [header];
  let sizeBytes = header.length;
  let next = 0;
  const step = (): boolean => {
    const start = next;
    for (let left = STEP_BYTES; left > 0 && next < items.length; next++) {
      left -= ITEM_BYTES + items[next]!.length;
    }
    const chunk = encode(items.slice(start, next));
    chunks.push(chunk);
    sizeBytes += chunk.length;
    return next === items.length;
  };
  runForCall(member, call, method, { step }, () => sendChunks(call, chunks, sizeBytes));
}
