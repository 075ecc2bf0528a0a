// The etcdserverpb.Auth service: users, roles and tokens. Changes are proposed to the Raft log.
// Reads are linearizable and are served from this member's state once it has caught up with the
// leader's commit index (the read barrier).

import { MoveCounter, sortIndexes } from "../../base/incremental-sort.ts";
import type { Steps } from "../../base/job.ts";
import { compareUtf8 } from "../../base/utf8-order.ts";
import type { WriteAdmission } from "../../server/admission/admission.ts";
import type { Authentication, Login } from "../../server/auth/authentication.ts";
import { HeldRequest, type RequestBudget } from "../../server/auth/held-request.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import { type AuthStore, checkName, ROOT } from "../../state/auth/auth-store.ts";
import { isValidRange, keyRangeOf } from "../../state/auth/role-permissions.ts";
import { Errors } from "../../wire/errors.ts";
import { encodePermission, PermissionType } from "../../wire/generated/messages/auth.ts";
import {
  type AuthRoleAddRequest,
  type AuthRoleGrantPermissionRequest,
  type AuthUserAddRequest,
  type AuthUserChangePasswordRequest,
  encodeAuthEnableResponse,
  encodeAuthRoleListResponse,
  encodeAuthUserAddRequest,
  encodeAuthUserChangePasswordRequest,
  sizeAuthRoleGetResponse,
  sizeAuthRoleListResponse,
  writeAuthRoleGetResponse,
  writeAuthRoleListResponse,
} from "../../wire/generated/messages/rpc-auth.ts";
import { METHODS, type MethodTypes, Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { decodeMessage } from "../../wire/protobuf/message-codec.ts";
import type { Method, UnaryCall } from "../../wire/rpc.ts";
import { unary } from "../../wire/rpc.ts";
import { RpcError } from "../../wire/status.ts";
import type { ServiceContext } from "../common/context.ts";
import {
  afterReadBarrier,
  type Encoder,
  ProposalWaiter,
  sendBytes,
  unaryRpc,
} from "../common/send.ts";
import { inGivenOrder, itemEncoder, sendList } from "../kv/list-sender.ts";

/** What the Auth service needs from the member. */
interface AuthBackend extends ServiceContext {
  readonly admission: WriteAdmission;
  readonly reads: ReadBarrier;
  readonly auth: Authentication;
  readonly budget: RequestBudget;
  /** Users and roles, for reading only. */
  readonly authStore: AuthStore;
}

/** The root role's effective permission, regardless of what has been granted to it. */
const ROOT_PERMISSION = encodePermission({
  permType: PermissionType.READWRITE,
  key: new Uint8Array(0),
  rangeEnd: new Uint8Array(1), // "\0": no upper bound.
});

/** The methods whose requests need no preparation, with their field in the log entry. */
const PASSTHROUGH_METHODS: ReadonlyMap<string, number> = new Map([
  [Paths.Auth.AuthEnable, RequestField.AuthEnable],
  [Paths.Auth.AuthDisable, RequestField.AuthDisable],
  [Paths.Auth.UserDelete, RequestField.AuthUserDelete],
  [Paths.Auth.UserGrantRole, RequestField.AuthUserGrantRole],
  [Paths.Auth.UserRevokeRole, RequestField.AuthUserRevokeRole],
  [Paths.Auth.RoleAdd, RequestField.AuthRoleAdd],
  [Paths.Auth.RoleDelete, RequestField.AuthRoleDelete],
  [Paths.Auth.RoleGrantPermission, RequestField.AuthRoleGrantPermission],
  [Paths.Auth.RoleRevokePermission, RequestField.AuthRoleRevokePermission],
]);

export function authMethods(member: AuthBackend): [string, Method][] {
  const { authStore } = member;
  return [
    ...Array.from(PASSTHROUGH_METHODS, ([path, field]) => passthroughMethod(member, path, field)),
    unaryRpc(Paths.Auth.UserAdd, (call, request) => addUser(member, call, request)),
    unaryRpc(Paths.Auth.UserChangePassword, (call, request) =>
      changePassword(member, call, request),
    ),
    unaryRpc(Paths.Auth.Authenticate, (call, { name, password }, send) => {
      const respond = (token: string, revision: number): void =>
        send({ header: member.headers.encode(revision), token });
      // A string takes up to two bytes per code unit.
      const sizeBytes = 2 * (name.length + password.length);
      logIn(member, new HeldRequest(member.budget, { call, name, password, respond }, sizeBytes));
    }),
    unaryRpc(Paths.Auth.AuthStatus, (call, _request, respond) => {
      afterReadBarrier(member, call, () => {
        const { isEnabled: enabled, revision: authRevision } = authStore;
        respond({ header: member.headers.encode(), enabled, authRevision });
      });
    }),
    listMethod(member, Paths.Auth.UserList, () => authStore.userNames),
    listMethod(member, Paths.Auth.RoleList, () => authStore.roleNames),
    unaryRpc(Paths.Auth.UserGet, (call, { name }) => {
      afterReadBarrier(member, call, () => {
        const error = checkAdminOrSelf(member, call, (username) => username === name);
        const user = authStore.user(name);
        if (error !== null) call.fail(error);
        else if (user === undefined) call.fail(Errors.UserNotFound);
        else sendItems({ member, call, method: Paths.Auth.UserGet }, [...user.roles], nameEncoder);
      });
    }),
    unaryRpc(Paths.Auth.RoleGet, (call, { role }) => {
      afterReadBarrier(member, call, () => sendRole(member, call, role));
    }),
  ];
}

function logIn({ auth, reads }: AuthBackend, held: HeldRequest<Login>): void {
  const ready = (): void => auth.logIn(held);
  if (auth.logsInLocally) ready();
  else if (reads.readyOrWait({ ready, fail: (error) => held.take()?.call.fail(error) })) ready();
}

/** Returns a method that lists all names in database (UTF-8 byte) order. */
function listMethod(
  member: AuthBackend,
  method: keyof MethodTypes,
  names: () => string[],
): [string, Method] {
  return unaryRpc(method, (call) => {
    afterReadBarrier(member, call, () =>
      sendItems({ member, call, method }, names(), nameEncoder, sortNames),
    );
  });
}

function passthroughMethod(member: AuthBackend, path: string, field: number): [string, Method] {
  const method = unary((call, bytes, start, end) => {
    // Decode first, because every member must be able to decode the log entry.
    const request = decodeMessage(METHODS.get(path)!.request, bytes, start, end);
    const error = checkBeforeProposal(path, request);
    if (error !== null) call.fail(error);
    else propose(member, call, field, bytes.subarray(start, end));
  });
  return [path, method];
}

/** Rejects the requests that an etcd member would apply differently, or would crash on. */
function checkBeforeProposal(path: string, request: unknown): RpcError | null {
  if (path === Paths.Auth.RoleAdd) return checkName((request as AuthRoleAddRequest).name);
  if (path !== Paths.Auth.RoleGrantPermission) return null;
  const { perm } = request as AuthRoleGrantPermissionRequest;
  return perm === undefined || isValidRange(keyRangeOf(perm)) ? null : Errors.InvalidAuthMgmt;
}

function propose(member: AuthBackend, call: UnaryCall, field: number, request: Uint8Array): void {
  const waiter = new ProposalWaiter(call, ({ revision }) => {
    // The response to every auth change has only a header, so one encoder serves them all.
    sendBytes(call, encodeAuthEnableResponse({ header: member.headers.encode(revision) }));
  });
  member.admission.writeMessage(call, field, request, waiter);
}

/** Hashes the password before proposing the user, so that plaintext never enters the Raft log. */
function addUser(member: AuthBackend, call: UnaryCall, request: AuthUserAddRequest): void {
  const { name, password, options } = request;
  const add = (hashedPassword: string | RpcError): void => {
    if (hashedPassword instanceof RpcError) call.fail(hashedPassword);
    else {
      const body = encodeAuthUserAddRequest({ name, options, hashedPassword });
      propose(member, call, RequestField.AuthUserAdd, body);
    }
  };
  const error = checkName(name);
  if (error !== null) call.fail(error);
  else if (options?.noPassword === true) add("");
  else member.auth.hashPassword(call, password, add);
}

/** Accepts a hash in place of the password, as etcd does. */
function changePassword(
  member: AuthBackend,
  call: UnaryCall,
  request: AuthUserChangePasswordRequest,
): void {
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

function sendRole(member: AuthBackend, call: UnaryCall, name: string): void {
  const { authStore } = member;
  const error = checkAdminOrSelf(member, call, (username) => {
    return authStore.user(username)?.roles.includes(name) === true;
  });
  const role = authStore.role(name);
  if (error !== null) call.fail(error);
  else if (role === undefined) call.fail(Errors.RoleNotFound);
  else {
    const permissions = role.permissions.map(({ message }) => message); // Already encoded.
    const listCall = { member, call, method: Paths.Auth.RoleGet };
    sendItems(listCall, name === ROOT ? [ROOT_PERMISSION] : permissions, permissionEncoder);
  }
}

/**
 * Returns an error unless the caller is an administrator or `isSubject` accepts its user name,
 * which means that the caller is asking about itself or one of its own roles.
 */
function checkAdminOrSelf(
  { auth }: AuthBackend,
  call: UnaryCall,
  isSubject: (username: string) => boolean,
): RpcError | null {
  const error = auth.checkAdminCall(call);
  return error === null || isSubject(auth.authInfoOf(call).username) ? null : error;
}

// List responses. There may be 100,000 users, roles or permissions, so they are sorted
// incrementally and streamed.

/**
 * The memory of a listing: a reference before and after the sort, and the sorter's two arrays.
 * @fixed It follows from `sortNames`.
 */
const LISTING_BYTES_PER_ITEM = 24;
/** Comparing this many characters costs as much as one of the sort's moves. */
const CHARACTERS_PER_MOVE = 64;

/** A call to a method that returns a list. */
interface ListCall {
  readonly member: AuthBackend;
  readonly call: UnaryCall;
  readonly method: string;
}

/** Returns names in database (UTF-8 byte) order. */
function* sortNames(names: readonly string[]): Steps<string[]> {
  const counter = new MoveCounter();
  const compare = (a: number, b: number): number => {
    const [left, right] = [names[a]!, names[b]!];
    counter.moves += Math.min(left.length, right.length) / CHARACTERS_PER_MOVE;
    return compareUtf8(left, right);
  };
  const order = yield* sortIndexes(names.length, compare, counter);
  return Array.from(order, (index) => names[index]!);
}

/** UserList, RoleList and UserGet use the same field number, so one encoder serves all three. */
const nameEncoder = itemEncoder(
  { size: sizeAuthRoleListResponse, write: writeAuthRoleListResponse },
  (name: string) => ({ roles: [name] }),
);
const permissionEncoder = itemEncoder(
  { size: sizeAuthRoleGetResponse, write: writeAuthRoleGetResponse },
  (permission: Uint8Array) => ({ perm: [permission] }),
);

/** `items` must not change afterward. */
function sendItems<Item>(
  { member, call, method }: ListCall,
  items: readonly Item[],
  encoder: Encoder<Item>,
  order: (items: readonly Item[]) => Steps<readonly Item[]> = inGivenOrder,
): void {
  // All responses have the header in the same field.
  const head = encodeAuthRoleListResponse({ header: member.headers.encode() });
  const heldBytes = items.length * LISTING_BYTES_PER_ITEM;
  sendList(member, call, () => ({ method, head, heldBytes, select: order(items), encoder }));
}
